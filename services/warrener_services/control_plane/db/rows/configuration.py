"""Row types for the installation-wide configuration.

It consists of the settings that can change while services run, and the recent versions of the targets file and the
scheduling file, which administrators apply.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime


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


@dataclass(frozen=True, slots=True)
class ConfigFileRow:
    """One version of a configuration file. `text` is its content as JSON, and `by` is the user who applied it."""

    version: int
    text: str
    by: str
    at: datetime


@dataclass(frozen=True, slots=True)
class SecretRow:
    """A secret of a project's jobs. `sealed` is the result of `warrener.messages.encryption.seal`."""

    project: str
    name: str
    sealed: str
    by: str
    at: datetime
