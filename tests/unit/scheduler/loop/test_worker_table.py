"""Tests for the `workers` table: what the scheduler writes to it, and what the gateway makes of the rows."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from tests.support.scheduler_harness import SchedulerHarness, make_job_worker, run_sync
from warrener.api.admin import WorkerView
from warrener.core.errors import FencedError
from warrener.messages.control import GossipMemberInfo, MembershipUpdate
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER, HEARTBEAT_TTL, Heartbeat, HostAttributes
from warrener.model.ids import InstanceId
from warrener_services.control_plane.db.rows.workers import WORKER_RETENTION, WORKER_TABLE_SHARD
from warrener_services.gateway.queries.workers import build_worker_views
from warrener_services.scheduler.loop.worker_table_writer import REFRESH_INTERVAL, WorkerTableWriter

SECOND = timedelta(seconds=1)


class Table:
    """The `workers` table with its writer, on the clock of a scheduler harness."""

    def __init__(self, harness: SchedulerHarness) -> None:
        self._harness = harness
        self._writer = WorkerTableWriter(harness.engine, harness.store, self, harness.epochs[WORKER_TABLE_SHARD])

    def now(self) -> datetime:
        return self._harness.now

    def write(self, *heartbeats: Heartbeat) -> list[WorkerView]:
        """Deliver heartbeats, let the writer run once, and return the workers."""
        self._harness.deliver(*heartbeats)
        run_sync(self._writer.write_changes())
        return self.read(self.now())

    def read(self, now: datetime) -> list[WorkerView]:
        return self._harness.transact(lambda tx: build_worker_views(tx, tx.workers.list_recent(now), now))


@pytest.fixture
def table(harness: SchedulerHarness) -> Table:
    return Table(harness)


def test_change_is_written_at_once(table: Table) -> None:
    worker = make_job_worker("a", slots=4)
    assert [(item.name, item.state, item.free) for item in table.write(worker.heartbeat())] == [("a", "up", 4)]
    assert [item.free for item in table.write(worker.heartbeat(free=1))] == [1]


def test_load_and_heartbeat_time_wait_for_refresh(harness: SchedulerHarness, table: Table) -> None:
    worker, first = make_job_worker("a"), harness.now
    table.write(worker.heartbeat())
    harness.now += SECOND
    assert [(item.load, item.last_heartbeat_at) for item in table.write(worker.heartbeat(load=0.5))] == [(0, first)]
    harness.now = first + REFRESH_INTERVAL
    assert [(item.load, item.last_heartbeat_at) for item in table.write()] == [(0.5, first + SECOND)]
    assert REFRESH_INTERVAL + SECOND < HEARTBEAT_OVERDUE_AFTER


def test_attributes_are_kept_until_their_digest_changes(table: Table) -> None:
    worker, attributes = make_job_worker("a"), HostAttributes(cores=8, software=["git"])
    table.write(worker.heartbeat(digest=attributes.digest, attributes=attributes))
    assert table.write(worker.heartbeat(digest=attributes.digest, free=0))[0].attributes == attributes
    assert table.write(worker.heartbeat(digest="other"))[0].attributes is None


def test_worker_is_silent_after_heartbeat_timeout(harness: SchedulerHarness, table: Table) -> None:
    table.write(make_job_worker("a", slots=3).heartbeat())
    (fresh,) = table.read(harness.now + HEARTBEAT_TTL)
    (silent,) = table.read(harness.now + HEARTBEAT_TTL + SECOND)
    assert (fresh.state, fresh.free) == ("up", 3)
    assert (silent.state, silent.free, silent.note) == ("silent", 0, "")


def test_silent_worker_has_note_if_no_scheduler_is_running(harness: SchedulerHarness, table: Table) -> None:
    table.write(make_job_worker("a").heartbeat())
    harness.transact(lambda tx: tx.shards.renew(harness.epochs, harness.now))
    (silent,) = table.read(harness.now + HEARTBEAT_TTL + SECOND)
    assert silent.state == "silent"
    assert "no scheduler is recording heartbeats" in silent.note


def test_worker_of_a_failed_host_is_silent_until_its_next_heartbeat(harness: SchedulerHarness, table: Table) -> None:
    worker = make_job_worker("a")
    table.write(worker.heartbeat(member="node"))
    harness.deliver(MembershipUpdate(members=[GossipMemberInfo(name="node", status="failed")]))
    assert [item.state for item in table.write()] == ["silent"]
    harness.now += SECOND
    assert [item.state for item in table.write(worker.heartbeat(member="node"))] == ["up"]


def test_worker_is_silent_after_clock_was_set_back(harness: SchedulerHarness, table: Table) -> None:
    table.write(make_job_worker("a").heartbeat())
    assert [row.state for row in table.read(harness.now - timedelta(minutes=10))] == ["silent"]


def test_leaving_worker_is_listed_as_gone_and_later_deleted(harness: SchedulerHarness, table: Table) -> None:
    worker, first = make_job_worker("a"), harness.now
    table.write(worker.heartbeat())
    assert [(item.state, item.free) for item in table.write(worker.heartbeat(state="leaving"))] == [("gone", 0)]
    harness.now += WORKER_RETENTION + SECOND
    assert [item.name for item in table.write(make_job_worker("b").heartbeat())] == ["b"]
    assert table.read(first) == []


def test_number_of_rows_is_bounded(harness: SchedulerHarness, table: Table) -> None:
    harness.engine.state.fleet.max_workers = 1
    for name in "abcde":
        harness.now += REFRESH_INTERVAL
        worker = make_job_worker(name)
        found = table.write(worker.heartbeat(), worker.heartbeat(state="leaving"))
    assert [item.name for item in found] == ["d", "e"]


def test_previous_writer_is_fenced(harness: SchedulerHarness, table: Table) -> None:
    harness.acquire_shards()
    with pytest.raises(FencedError):
        table.write(make_job_worker("a").heartbeat())
    assert table.read(harness.now) == []


def test_new_writer_ignores_heartbeats_from_before_it_started(harness: SchedulerHarness) -> None:
    worker = make_job_worker("a")
    harness.deliver(worker.heartbeat())
    harness.now += SECOND
    table = Table(harness)
    assert table.write() == []
    assert len(table.write(worker.heartbeat())) == 1


@pytest.mark.parametrize(("stored_instance", "state"), [(None, "gone"), ("z" * 16, "up")])
def test_new_writer_records_shutdown_from_before_it_started_unless_worker_has_restarted(
    harness: SchedulerHarness, table: Table, stored_instance: InstanceId | None, state: str
) -> None:
    worker = make_job_worker("a")
    table.write(worker.heartbeat())
    harness.deliver(worker.heartbeat(state="leaving"))
    if stored_instance is not None:
        (row,) = harness.transact(lambda tx: tx.workers.list_recent(harness.now))
        harness.transact(lambda tx: tx.workers.save([row._replace(instance_id=stored_instance)]))
    harness.now += SECOND
    assert [item.state for item in Table(harness).write()] == [state]


@pytest.mark.parametrize(
    "damage",
    [
        "state = 'asleep'",
        "apps = '5'",
        "cached = '[]'",
        "dedicated = printf('%.20000c', '[')",
        "slots = 'many'",
        "load = -1",
        "speed = 9e999",
    ],
)
def test_corrupt_row_does_not_hide_other_workers(harness: SchedulerHarness, table: Table, damage: str) -> None:
    table.write(make_job_worker("a").heartbeat(), make_job_worker("b").heartbeat())
    harness.transact(lambda tx: tx.workers._connection.exec_driver_sql(f"UPDATE workers SET {damage} WHERE name = 'a'"))
    assert [item.name for item in table.write()] == ["b"]
