"""Settings of all programs that change while they run.

The files that admins apply, in all of their versions of late: the targets file and the scheduling file.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol


@dataclass(frozen=True, slots=True)
class SettingRow:
    """A setting of all programs; None: the setting is not configured any more.

    `version` counts changes of any setting.
    """

    name: str
    value: str | None
    version: int
    at: datetime


def get_setting_values(rows: Sequence[SettingRow]) -> dict[str, str]:
    """Return the values of the settings that are configured, by name."""
    return {row.name: row.value for row in rows if row.value is not None}


class SettingQueries(Protocol):
    """The configuration of all programs while they run."""

    def list_all(self) -> Sequence[SettingRow]:
        """Return every row, by name; the largest version is that of the whole."""
        ...

    def set(self, name: str, value: str | None, at: datetime) -> int:
        """Set a value, or with None unset it; return the new version. Of two calls at once, one raises StoreRefused."""
        ...


@dataclass(frozen=True, slots=True)
class ConfigFileRow:
    """A version of a file. `text` is JSON; `by` is who has applied it."""

    version: int
    text: str
    by: str
    at: datetime


class ConfigFileQueries(Protocol):
    """The versions of one file. They count from 1."""

    def get_version(self) -> int:
        """Return the newest version; 0 if there never was a file."""
        ...

    def get_latest(self) -> ConfigFileRow | None:
        """Return the file that holds now."""
        ...

    def add(self, row: ConfigFileRow) -> None:
        """Let a new version hold; raises StoreRefused if there is one of this number. Very old ones are removed."""
        ...
