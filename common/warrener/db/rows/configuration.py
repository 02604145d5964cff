"""Settings of all programs that change while they run.

The files that admins apply, in all of their versions of late: the targets file and the scheduling file.
"""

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


@dataclass(frozen=True, slots=True)
class FileVersion:
    """A version of a file. `text` is JSON; `by` is who has applied it."""

    version: int
    text: str
    by: str
    at: datetime


class AdminFile(Protocol):
    """The versions of one file. They count from 1."""

    def version(self) -> int:
        """Return the newest version; 0 if there never was a file."""
        ...

    def newest(self) -> FileVersion | None:
        """Return the file that holds now."""
        ...

    def add(self, row: FileVersion) -> None:
        """Let a new version hold; raises StoreRefused if there is one of this number. Very old ones are removed."""
        ...
