"""Row types and queries for the installation-wide configuration.

It consists of the settings that can change while services run, and the recent versions of the targets file and the
scheduling file, which administrators apply.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol


@dataclass(frozen=True, slots=True)
class SettingRow:
    """An installation-wide setting. A `value` of `None` means that the setting was unset.

    `version` is taken from a counter that increases with every change to any setting.
    """

    name: str
    value: str | None
    version: int
    at: datetime


def get_setting_values(rows: Sequence[SettingRow]) -> dict[str, str]:
    """Return the values of all settings that are currently set, by name."""
    return {row.name: row.value for row in rows if row.value is not None}


class SettingQueries(Protocol):
    """Queries for the installation-wide settings that can change at run time."""

    def list_all(self) -> Sequence[SettingRow]:
        """Return all rows, sorted by name. The highest `version` is the version of the whole configuration."""
        ...

    def set(self, name: str, value: str | None, at: datetime) -> int:
        """Set a setting, or unset it with `None`, and return the new configuration version.

        Raises:
            StoreRejectedError: If a concurrent call took the same version.
        """
        ...


@dataclass(frozen=True, slots=True)
class ConfigFileRow:
    """One version of a configuration file. `text` is its content as JSON, and `by` is the user who applied it."""

    version: int
    text: str
    by: str
    at: datetime


class ConfigFileQueries(Protocol):
    """Queries for the versions of one configuration file, which are numbered from 1."""

    def get_version(self) -> int:
        """Return the newest version number, or 0 if no file was ever applied."""
        ...

    def get_latest(self) -> ConfigFileRow | None:
        """Return the version that is currently in effect, if there is one."""
        ...

    def add(self, row: ConfigFileRow) -> None:
        """Store a new version, which takes effect, and delete very old versions.

        Raises:
            StoreRejectedError: If a version with this number already exists.
        """
        ...
