"""The versions of the files that admins apply."""

from __future__ import annotations

from functools import cache

from sqlalchemy import Connection, Executable, Table, delete, func, insert, select

from warrener.store.admin_files import FileVersion

_KEPT = 100
"""How many versions are kept."""


@cache
def _newest_version(table: Table) -> Executable:
    """Build the query once, because schedulers poll with it."""
    return select(func.coalesce(func.max(table.c.version), 0))


class SqlAdminFile:
    """Queries over `targets`, or over `scheduling`."""

    def __init__(self, connection: Connection, table: Table) -> None:
        self._connection, self._table = connection, table

    def version(self) -> int:
        newest: int = self._connection.execute(_newest_version(self._table)).scalar_one()
        return newest

    def newest(self) -> FileVersion | None:
        row = self._connection.execute(
            select(self._table).order_by(self._table.c.version.desc()).limit(1)
        ).one_or_none()
        return None if row is None else FileVersion(row.version, row.text, row.by, row.at)

    def add(self, row: FileVersion) -> None:
        self._connection.execute(
            insert(self._table), {"version": row.version, "text": row.text, "by": row.by, "at": row.at}
        )
        self._connection.execute(delete(self._table).where(self._table.c.version <= row.version - _KEPT))
