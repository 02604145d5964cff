"""SQL queries for the `suspensions` table."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from datetime import datetime

from sqlalchemy import select

from warrener_services.control_plane.db.queries.base import BaseQueries
from warrener_services.control_plane.db.rows.suspensions import ActiveSuspensions, SuspensionRow
from warrener_services.control_plane.db.tables import suspensions

# Schedulers poll with this query, so it is built once.
_SELECT_ALL = select(suspensions).order_by(suspensions.c.scope, suspensions.c.name)


class SuspensionQueries(BaseQueries):
    """Queries for suspensions, which are operators' drains of workers and pauses of tasks."""

    def list_all(self) -> Sequence[SuspensionRow]:
        """Return all suspensions, including those that have ended, sorted by scope and name."""
        return self._fetch_all(SuspensionRow, _SELECT_ALL)

    def load(self, now: datetime) -> ActiveSuspensions:
        """Return the suspensions that are active or planned at this time."""
        rows = self.list_all()
        return ActiveSuspensions(
            (row for row in rows if row.is_active(now)), (row for row in rows if row.is_planned(now))
        )

    def set(self, row: SuspensionRow) -> None:
        """Store a suspension, replacing any earlier one with the same scope and name."""
        self._upsert(suspensions, [asdict(row)])

    def delete(self, scope: str, name: str) -> bool:
        """Delete a suspension, and return whether it existed."""
        return bool(self._delete(suspensions, suspensions.c.scope == scope, suspensions.c.name == name))
