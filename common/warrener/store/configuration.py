"""Settings of all programs that change while they run."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol


@dataclass(frozen=True, slots=True)
class ConfiguredRow:
    """A setting of all programs; None: the setting is not configured any more.

    `version` counts changes of any setting.
    """

    name: str
    value: str | None
    version: int
    at: datetime


def values_of(rows: Sequence[ConfiguredRow]) -> dict[str, str]:
    """Return the values of the settings that are configured, by name."""
    return {row.name: row.value for row in rows if row.value is not None}


class Configuration(Protocol):
    """The configuration of all programs while they run."""

    def all(self) -> Sequence[ConfiguredRow]:
        """Return every row, by name; the largest version is that of the whole."""
        ...

    def set(self, name: str, value: str | None, at: datetime) -> int:
        """Set a value, or with None unset it; return the new version. Of two calls at once, one raises StoreRefused."""
        ...
