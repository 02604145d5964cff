"""The audit writer accounts for every request, whatever floods and outages happen."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

import pytest
from structlog.testing import capture_logs

from tests.support.gateway import NOW
from warrener.core.errors import StoreUnavailableError
from warrener_services.control_plane.db.rows.audit import AuditEventRow
from warrener_services.gateway.state import audit


class Recorder:
    def __init__(self) -> None:
        self.now, self.is_available, self.batches = NOW, True, 0
        self.rows: list[AuditEventRow] = []
        self.writer = audit.AuditWriter(self.write, lambda: self.now)

    async def write(self, rows: Sequence[AuditEventRow]) -> None:
        if not self.is_available:
            raise StoreUnavailableError("the database is down")
        self.rows += rows
        self.batches += 1

    def record(self, user: str, status: int, count: int = 1, address: str = "192.0.2.1") -> None:
        row = AuditEventRow(self.now, user, "", address, "", "POST", "/x", status)
        for _ in range(count):
            self.writer.record(user, address, status, lambda: [row])

    def count_listed(self, **fields: object) -> int:
        return sum(all(getattr(row, name) == fields[name] for name in fields) for row in self.rows if row.method)


async def test_flood_of_rejections_is_counted_and_hides_nobody_else() -> None:
    log = Recorder()
    async with log.writer.start():
        log.record("", 401, 3_000)
        for number in range(3_000):
            log.record("", 401, address=f"2001:db8::{number}")
        log.record("eve", 403, 3_000)
        log.record("eve", 200, 3_000)
        log.record("ada", 403)
        log.now += timedelta(hours=1)
        log.record("eve", 404)
    assert log.count_listed(user="", address="192.0.2.1") == 250
    assert log.count_listed(user="") == log.count_listed(user="eve", status=403) == 1_000
    assert log.count_listed(status=200) == 3_000
    assert log.count_listed(user="ada") == log.count_listed(status=404) == 1
    assert sum(row.requests for row in log.rows) == 12_002
    assert log.batches == 1


async def test_events_outlast_an_outage_in_bounded_memory() -> None:
    log = Recorder()
    log.is_available = False
    for _ in range(3):
        log.record("ada", 202, audit.MAX_PENDING_EVENTS)
        log.now += timedelta(minutes=2)
        with pytest.raises(StoreUnavailableError):
            await log.writer.flush()
    log.is_available = True
    await log.writer.flush()
    await log.writer.flush()
    assert len(log.rows) == audit.MAX_PENDING_EVENTS + 1
    assert sum(row.requests for row in log.rows) == 3 * audit.MAX_PENDING_EVENTS


async def test_events_are_logged_if_the_gateway_stops_during_an_outage() -> None:
    log = Recorder()
    log.is_available = False
    with capture_logs() as lines:
        async with log.writer.start():
            log.record("ada", 202)
    assert [(line["user"], line["path"]) for line in lines] == [("ada", "/x")]
