"""SQL queries for the installation-wide settings, the projects' secrets and the versioned configuration files."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from datetime import datetime
from functools import cache

from sqlalchemy import Connection, Executable, Table, func, insert, select, update

from warrener.formats.json_utils import Json, dump_json
from warrener_services.control_plane.db.queries.base import BaseQueries
from warrener_services.control_plane.db.rows.configuration import ConfigFileRow, SecretRow, SettingRow
from warrener_services.control_plane.db.tables import configuration, installation, secrets


class SettingQueries(BaseQueries):
    """Queries for the installation-wide settings that can change at run time.

    Each setting that was ever set has one row, with the version at which it last changed.
    """

    def list_all(self) -> Sequence[SettingRow]:
        """Return all rows, sorted by name. The highest `version` is the version of the whole configuration."""
        return self._fetch_all(SettingRow, select(configuration).order_by(configuration.c.name))

    def set(self, name: str, value: str | None, at: datetime) -> int:
        """Set a setting, or unset it with `None`, and return the new configuration version.

        Raises:
            StoreRejectedError: If a concurrent call took the same version.
        """
        self._lock_installation()
        version: int = self._connection.execute(_newest_version(configuration)).scalar_one() + 1
        self._upsert(configuration, [asdict(SettingRow(name, value, version, at))])
        return version


class SecretQueries(BaseQueries):
    """Queries for the sealed secrets of projects, and for the public key that seals them."""

    def list_all(self, project: str) -> Sequence[SecretRow]:
        return self._fetch_all(SecretRow, select(secrets).where(secrets.c.project == project).order_by(secrets.c.name))

    def put(self, row: SecretRow) -> None:
        self._upsert(secrets, [asdict(row)])

    def delete(self, project: str, name: str) -> bool:
        """Delete a secret, and return whether it existed."""
        return bool(self._delete(secrets, secrets.c.project == project, secrets.c.name == name))

    def get_public_key(self) -> str | None:
        return self._connection.execute(select(installation.c.secrets_public_key)).scalar()

    def get_call_token_key(self) -> str | None:
        return self._connection.execute(select(installation.c.call_token_key)).scalar()

    def set_call_token_key(self, key: str) -> None:
        if self.get_call_token_key() != key:
            self._connection.execute(update(installation).values(call_token_key=key))

    def set_public_key(self, key: str) -> None:
        if self.get_public_key() != key:
            self._connection.execute(update(installation).values(secrets_public_key=key))


_RETAINED_VERSIONS = 100
"""The number of versions that are kept of each file."""


@cache
def _newest_version(table: Table) -> Executable:
    """Return the query for a table's newest version. It is cached, because schedulers poll with it."""
    return select(func.coalesce(func.max(table.c.version), 0))


class ConfigFileQueries(BaseQueries):
    """Queries for the versions of one configuration file, which are numbered from 1."""

    def __init__(self, connection: Connection, table: Table) -> None:
        super().__init__(connection)
        self._table = table

    def get_version(self) -> int:
        """Return the newest version number, or 0 if no file was ever applied."""
        newest: int = self._connection.execute(_newest_version(self._table)).scalar_one()
        return newest

    def get_latest(self) -> ConfigFileRow | None:
        """Return the newest version, if there is one."""
        return self._fetch_first(ConfigFileRow, select(self._table).order_by(self._table.c.version.desc()))

    def get_effective(self) -> ConfigFileRow | None:
        """Return the newest version. If that is empty, it has the default's content, as if no file had been applied."""
        row = self.get_latest()
        return replace(row, text=dump_json(self.get_default())) if row and row.text == "{}" else row

    def get_default(self) -> Mapping[str, Json]:
        """Return the content of version 0, which is empty if there is none."""
        row = self._fetch_first(ConfigFileRow, select(self._table).where(self._table.c.version == 0))
        return {} if row is None else json.loads(row.text)

    def set_default(self, content: Mapping[str, Json] | None, now: datetime) -> None:
        """Store or remove version 0, which is in effect unless a file is applied. No service may be running."""
        self._delete(self._table, self._table.c.version == 0)
        if content is not None:
            self._connection.execute(insert(self._table), asdict(ConfigFileRow(0, dump_json(content), "default", now)))

    def add(self, row: ConfigFileRow) -> None:
        """Store a new version, which takes effect, and delete very old versions.

        Raises:
            StoreRejectedError: If a version with this number already exists.
        """
        self._connection.execute(insert(self._table), asdict(row))
        self._delete(self._table, self._table.c.version <= row.version - _RETAINED_VERSIONS)
