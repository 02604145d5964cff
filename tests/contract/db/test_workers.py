"""Contract tests for the queries of the `workers` table."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import patch

from warrener.api.admin import WorkerView
from warrener.messages.heartbeats import Heartbeat, HostAttributes
from warrener.model.task_kinds import TaskKind
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.queries import workers
from warrener_services.control_plane.db.rows.workers import WORKER_RETENTION, WorkerRow
from warrener_services.gateway.queries.workers import build_worker_views

NOW = datetime(2026, 11, 21, 12, tzinfo=UTC)


def make_row(name: str, at: datetime = NOW, **fields: Any) -> WorkerRow:
    defaults = {
        "instance_id": "b",
        "seq": 1,
        "task_kind": TaskKind.JOB,
        "site": "s",
        "host": "h",
        "slots": 4,
        "free": 3,
    }
    return WorkerRow.from_heartbeat(Heartbeat(worker=name, **defaults | fields), at)


async def test_worker_is_read_back_unchanged_and_replaced_by_name(store: Store) -> None:
    row = make_row(
        "a",
        apps=["demo"],
        host="h\0",
        member="m\0",
        limit=2,
        load=0.5,
        disk_free_mib=2**44,
        attributes=HostAttributes(cores=8, labels={"rack": "\0"}),
        dedicated=["owner=ada"],
        standby_hosts=["\0"],
        cached={"key": 5},
    )
    await store.transact(lambda tx: tx.workers.save([make_row("a")]))
    await store.transact(lambda tx: tx.workers.save([row]))
    assert await store.read(lambda tx: tx.workers.list_recent(NOW)) == [row]


async def test_only_changed_workers_are_parsed_again(store: Store) -> None:
    def list_views(tx: Transaction, now: datetime = NOW) -> list[WorkerView]:
        return build_worker_views(tx, tx.workers.list_recent(now), now)

    await store.transact(lambda tx: tx.workers.save([make_row(f"w{n:02}") for n in range(100)]))
    await store.read(list_views)
    await store.transact(lambda tx: tx.workers.save([make_row("w07", free=1)]))
    with (
        patch.object(workers, "_decode", wraps=workers._decode) as decode,
        patch.object(WorkerView, "from_row", wraps=WorkerView.from_row) as build,
    ):
        assert [view.free for view in await store.read(list_views)] == [3] * 7 + [1] + [3] * 92
    assert (decode.call_count, build.call_count) == (1, 1)
    later = await store.read(lambda tx: list_views(tx, NOW + timedelta(minutes=5)))
    assert {view.state for view in later} == {"silent"}
    assert await store.read(lambda tx: tx.workers.list_recent(NOW, ["w07", "absent"])) == [make_row("w07", free=1)]


async def test_workers_are_listed_by_kind_and_name(store: Store) -> None:
    rows = [make_row("z", task_kind=TaskKind.ENV), make_row("b"), make_row("a")]
    await store.transact(lambda tx: tx.workers.save(rows))
    assert [row.name for row in await store.read(lambda tx: tx.workers.list_recent(NOW))] == ["z", "a", "b"]


async def test_purge_deletes_old_future_and_excess_rows(store: Store) -> None:
    second = timedelta(seconds=1)
    times = {
        "old": NOW - WORKER_RETENTION - second,
        "excess": NOW - second,
        "kept": NOW,
        "future": NOW + WORKER_RETENTION + second,
    }
    await store.transact(lambda tx: tx.workers.save([make_row(name, at) for name, at in times.items()]))
    await store.transact(lambda tx: tx.workers.purge(NOW, 1))
    left = await store.read(lambda tx: {row.name for at in times.values() for row in tx.workers.list_recent(at)})
    assert left == {"kept"}
