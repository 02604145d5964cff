"""SQL queries for the installation-wide settings and for the versioned configuration files."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from functools import cache

from sqlalchemy import Connection, Executable, Table, delete, func, insert, select, update

from warrener.db.rows.configuration import ConfigFileRow, SettingRow
from warrener.db.tables import configuration, installation


class SettingQueries:
    """Queries for the installation-wide settings that can change at run time.

    Each setting that was ever set has one row, with the version at which it last changed.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def list_all(self) -> Sequence[SettingRow]:
        """Return all rows, sorted by name. The highest `version` is the version of the whole configuration."""
        rows = self._connection.execute(select(configuration).order_by(configuration.c.name))
        return [SettingRow(row.name, row.value, row.version, row.at) for row in rows]

    def set(self, name: str, value: str | None, at: datetime) -> int:
        """Set a setting, or unset it with `None`, and return the new configuration version.

        Raises:
            StoreRejectedError: If a concurrent call took the same version.
        """
        self._connection.execute(select(installation).with_for_update())  # Serializes writers.
        newest = select(func.coalesce(func.max(configuration.c.version), 0))
        version: int = self._connection.execute(newest).scalar_one() + 1
        values = {"value": value, "version": version, "at": at}
        changed = update(configuration).where(configuration.c.name == name).values(values)
        if not self._connection.execute(changed).rowcount:
            self._connection.execute(insert(configuration), {"name": name, **values})
        return version


_RETAINED_VERSIONS = 100
"""The number of versions that are kept of each file."""


@cache
def _newest_version(table: Table) -> Executable:
    """Return the query for a table's newest version. It is cached, because schedulers poll with it."""
    return select(func.coalesce(func.max(table.c.version), 0))


class ConfigFileQueries:
    """Queries for the versions of one configuration file, which are numbered from 1."""

    def __init__(self, connection: Connection, table: Table) -> None:
        self._connection, self._table = connection, table

    def get_version(self) -> int:
        """Return the newest version number, or 0 if no file was ever applied."""
        newest: int = self._connection.execute(_newest_version(self._table)).scalar_one()
        return newest

    def get_latest(self) -> ConfigFileRow | None:
        """Return the version that is currently in effect, if there is one."""
        row = self._connection.execute(
            select(self._table).order_by(self._table.c.version.desc()).limit(1)
        ).one_or_none()
        return None if row is None else ConfigFileRow(row.version, row.text, row.by, row.at)

    def add(self, row: ConfigFileRow) -> None:
        """Store a new version, which takes effect, and delete very old versions.

        Raises:
            StoreRejectedError: If a version with this number already exists.
        """
        self._connection.execute(
            insert(self._table), {"version": row.version, "text": row.text, "by": row.by, "at": row.at}
        )
        self._connection.execute(delete(self._table).where(self._table.c.version <= row.version - _RETAINED_VERSIONS))
