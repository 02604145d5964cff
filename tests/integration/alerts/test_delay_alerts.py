"""Alerts that are detected by polling the database: missed deadlines, stuck runs and backlogs."""

from __future__ import annotations

from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.gateway import set_run_state
from warrener.model.alerts import AlertKind
from warrener.model.ids import RunId, new_run_id
from warrener.model.task_queues import TaskQueue
from warrener.model.task_states import TaskState
from warrener.scheduling.ordering import NEVER
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import parse_policy
from warrener_services.alerts.delay_alerts import DelayAlertThresholds, RunDelayMonitor
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges, TaskChanges
from warrener_services.control_plane.db.rows.alerts import ProcessedAlerts
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import ConditionalTaskUpdate, TaskRow
from warrener_services.control_plane.db.store import SqlStore, open_store
from warrener_services.control_plane.rules.stored_spec import EMPTY_SPEC

NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)
_rng = Random(1)


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[SqlStore]:
    store = open_store(f"sqlite:///{tmp_path / 'store.db'}")
    await store.migrate(shards=4)
    yield store
    await store.close()


async def add(store: SqlStore, number: int, **task: Any) -> RunId:
    run = new_run_id(NOW, 1, _rng)
    rows = [
        TaskRow(
            **{
                "run": run,
                "n": n,
                "shard": 1,
                "name": f"t{n}",
                "kind": "job",
                "workflow": "w",
                "scheduling_key": SchedulingKey(TaskQueue("job")),
                "spec": EMPTY_SPEC,
                "templated": False,
                "policy": parse_policy("{}"),
                "priority": 4,
                "slots": 1,
                "deadline_at": NEVER,
                "fanout": 0,
                "state": TaskState.READY,
                "unmet_needs": 0,
                "level": 5,
                "ready_at": NOW,
                **task,
            }
        )
        for n in range(number)
    ]
    row = RunRow(run, 1, "ada", str(run), "w", "d", "{}", None, None, "running", NOW, number, number)
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[row]), tasks=TaskChanges(new=rows))))
    return run


async def poll_and_store(monitor: RunDelayMonitor, store: SqlStore, **later: float) -> list[tuple[str, str, bool]]:
    """Poll the monitor and store the new alerts, as the alert processor does."""
    now = NOW + timedelta(**later)
    found = await monitor.poll(now)

    def keep(tx: Transaction) -> None:
        tx.write(ChangeSet(alerts=[(alert, at) for alert, at in found if not alert.resolved]))
        tx.alerts.save_processed(ProcessedAlerts(opened=[row.id for row in tx.alerts.list_unprocessed(999)]), now)

    await store.transact(keep)
    return [(alert.kind, alert.subject, alert.resolved) for alert, _ in found if alert.kind != AlertKind.BACKLOG]


def make_monitor(store: SqlStore, backlog: int = 99) -> RunDelayMonitor:
    return RunDelayMonitor(store, lambda: DelayAlertThresholds(backlog, timedelta(hours=1)))


async def test_missed_deadline_is_reported_once(store: SqlStore) -> None:
    run = await add(store, 2, deadline_at=NOW + timedelta(minutes=1))
    monitor = make_monitor(store)

    assert await poll_and_store(monitor, store, seconds=50) == []
    late = [(AlertKind.DEADLINE_MISSED, f"{run}/t{n}", False) for n in range(2)]
    assert await poll_and_store(monitor, store, seconds=60) == late
    assert await poll_and_store(monitor, store, seconds=65) == []


@pytest.mark.parametrize(("deadline_s", "idle_s"), [(20, 20), (3600, 60)])
async def test_monitor_sleeps_until_the_next_deadline_or_for_a_minute(
    store: SqlStore, deadline_s: int, idle_s: int
) -> None:
    await add(store, 1, deadline_at=NOW + timedelta(seconds=deadline_s))

    assert await make_monitor(store).get_idle_time(NOW) == timedelta(seconds=idle_s)


async def test_run_is_reported_stuck_until_it_makes_progress(store: SqlStore) -> None:
    run = await add(store, 1)
    monitor = make_monitor(store)

    assert await poll_and_store(monitor, store, minutes=59) == []
    assert await poll_and_store(monitor, store, minutes=61) == [(AlertKind.RUN_STUCK, run, False)]
    assert await poll_and_store(monitor, store, minutes=63) == []

    def move(tx: Transaction) -> None:
        (row,) = tx.tasks.list_by_run(run)
        row.dispatched_at = NOW + timedelta(minutes=64)
        tx.write(ChangeSet(tasks=TaskChanges(updated=[ConditionalTaskUpdate(row, row.state, row.attempt)])))

    await store.transact(move)
    assert await poll_and_store(monitor, store, minutes=65) == [(AlertKind.RUN_STUCK, run, True)]


@pytest.mark.slow
async def test_stuck_runs_beyond_one_page_are_reported_once_and_resolved(
    store: SqlStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener_services.alerts.delay_alerts._PAGE_SIZE", 2)
    runs = [await add(store, 1) for _ in range(5)]
    monitor = make_monitor(store)

    reported = [found for n in range(8) for found in await poll_and_store(monitor, store, minutes=61 + n)]
    assert sorted(reported) == sorted((AlertKind.RUN_STUCK, run, False) for run in runs)

    def move(tx: Transaction) -> None:
        (row,) = tx.tasks.list_by_run(runs[-1])
        row.dispatched_at = NOW + timedelta(minutes=70)
        tx.write(ChangeSet(tasks=TaskChanges(updated=[ConditionalTaskUpdate(row, row.state, row.attempt)])))

    await store.transact(move)
    reported = [found for n in range(3) for found in await poll_and_store(monitor, store, minutes=71 + n)]
    assert (AlertKind.RUN_STUCK, runs[-1], True) in reported


async def test_backlog_alert_repeats_periodically_and_resolves_at_half_threshold(store: SqlStore) -> None:
    run = await add(store, 10)
    monitor = make_monitor(store, backlog=9)

    async def reported(**later: float) -> list[bool]:
        return [alert.resolved for alert, _ in await monitor.poll(NOW + timedelta(**later)) if alert.kind == "backlog"]

    assert await reported(seconds=0) == [False]
    assert await reported(seconds=5) == []
    assert await reported(minutes=11) == [False]

    def start(tx: Transaction) -> None:
        rows = tx.tasks.list_by_run(run)
        for row in rows[:6]:
            was, row.state = row.state, TaskState.RUNNING
            tx.write(ChangeSet(tasks=TaskChanges(updated=[ConditionalTaskUpdate(row, was, row.attempt)])))

    await store.transact(start)
    assert await reported(minutes=12) == [True]
    assert await reported(minutes=13) == []


async def test_predicted_deadline_miss_is_reported_once_and_resolves_with_run(store: SqlStore) -> None:
    run = await add(
        store, 3, deadline_at=NOW + timedelta(minutes=9), policy=parse_policy('{"expected_duration_s":600}')
    )
    monitor = make_monitor(store)
    assert await poll_and_store(monitor, store) == [("deadline-at-risk", run, False)]
    assert await poll_and_store(monitor, store, minutes=1) == []
    await set_run_state(store, run, "succeeded")
    assert await poll_and_store(monitor, store, minutes=2) == [("deadline-at-risk", run, True)]
