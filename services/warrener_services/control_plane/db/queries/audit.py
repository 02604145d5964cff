"""SQL queries for the `audit_events` table."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from sqlalchemy import insert, or_, select

from warrener_services.control_plane.db.queries.base import BaseQueries
from warrener_services.control_plane.db.rows.audit import MIN_REJECTED_STATUS, AuditEventFilter, AuditEventRow
from warrener_services.control_plane.db.tables import audit_events, get_field_names


class AuditEventQueries(BaseQueries):
    """Queries for the installation's audit log. Events are never changed."""

    def add(self, rows: Sequence[AuditEventRow]) -> None:
        """Append one or more events. The database assigns their IDs."""
        names = [name for name in get_field_names(AuditEventRow) if name != "id"]
        self._connection.execute(insert(audit_events), [{name: getattr(row, name) for name in names} for row in rows])

    def find(self, filters: AuditEventFilter) -> list[AuditEventRow]:
        """Return the events that match, newest first."""
        columns = audit_events.c
        query = select(audit_events).order_by(columns.id.desc()).limit(filters.limit)
        if filters.projects is not None:
            query = query.where(columns.project.in_(sorted(filters.projects)))
        if filters.user is not None:
            query = query.where(columns.user == filters.user)
        if text := filters.search:
            query = query.where(or_(*(columns[name].icontains(text, autoescape=True) for name in ("path", "detail"))))
        if filters.rejected_only:
            query = query.where(columns.status >= MIN_REJECTED_STATUS)
        if filters.since is not None:
            query = query.where(columns.at >= filters.since)
        if filters.until is not None:
            query = query.where(columns.at < filters.until)
        if filters.before is not None:
            query = query.where(columns.id < filters.before)
        return self._fetch_all(AuditEventRow, query)

    def delete_expired(self, before: datetime, limit: int) -> int:
        """Delete up to `limit` events from before a time, and return their number."""
        expired = select(audit_events.c.id).where(audit_events.c.at < before).limit(limit)
        return self._delete(audit_events, audit_events.c.id.in_(expired))
