"""The versions of the targets file."""

from __future__ import annotations

from sqlalchemy import Connection, delete, func, insert, select

from warrener.store.targets import TargetsRow
from warrener.stores.tables import targets

_KEPT = 100
"""How many versions are kept."""


class SqlTargetsFiles:
    """Queries over `targets`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def version(self) -> int:
        newest: int = self._connection.execute(select(func.coalesce(func.max(targets.c.version), 0))).scalar_one()
        return newest

    def newest(self) -> TargetsRow | None:
        row = self._connection.execute(select(targets).order_by(targets.c.version.desc()).limit(1)).one_or_none()
        return None if row is None else TargetsRow(row.version, row.text, row.by, row.at)

    def add(self, row: TargetsRow) -> None:
        self._connection.execute(
            insert(targets), {"version": row.version, "text": row.text, "by": row.by, "at": row.at}
        )
        self._connection.execute(delete(targets).where(targets.c.version <= row.version - _KEPT))
