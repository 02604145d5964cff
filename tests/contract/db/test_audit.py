"""The queries of the audit log, and its retention."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from warrener.core.clock import SystemClock
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.rows.audit import AuditEventFilter, AuditEventRow
from warrener_services.scheduler.loop.retention import PURGE_BATCH_ROWS, RetentionCleaner, RetentionPolicy


async def test_events_are_filtered_and_expire(store: Store) -> None:
    now = datetime.now(UTC)
    old = AuditEventRow(now - timedelta(days=2), "ada", "", "", "a", "POST", "/runs", 202, '{"runs":["r1"]}')
    rows = [
        old,
        AuditEventRow(now, "bob", "", "", "b", "POST", "/runs/R1/cancel", 403),
        AuditEventRow(now, "", "", "", "", "PUT", "/100%", 401),
    ]
    await store.transact(lambda tx: tx.audit.add(rows))

    async def find(projects: list[str] | None = None, **filters: Any) -> list[int]:
        return [row.id for row in await store.read(lambda tx: tx.audit.find(AuditEventFilter(projects, 9, **filters)))]

    assert await find() == [3, 2, 1]
    assert await find([]) == await find(["default"]) == []
    assert await find(["a", "b"]) == await find(search="r1") == await find(before=3) == [2, 1]
    assert await find(search="%") == await find(user="") == [3]
    assert await find(rejected_only=True) == await find(since=now) == [3, 2]
    assert await find(until=now) == [1]

    await RetentionCleaner(store, SystemClock(), lambda _: RetentionPolicy()).purge({0: 0})
    assert await find() == [3, 2, 1]
    await store.transact(lambda tx: tx.audit.add([old] * PURGE_BATCH_ROWS))
    policy = RetentionPolicy(audit_retention=timedelta(days=1))
    await RetentionCleaner(store, SystemClock(), lambda _: policy).purge({0: 0})
    assert await find() == [3, 2]
