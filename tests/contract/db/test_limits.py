"""Contract tests for storing limits and their per-scheduler allocations."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.databases import DAY, NOW, RUN, StoreFactory, insert_tasks, make_run_row, make_task_row
from warrener.model.task_queues import TaskQueue
from warrener.model.task_states import TaskState
from warrener.scheduling.limits import LimitUse, SchedulerLimitShare
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import parse_policy
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, LimitUsageChanges, RunChanges
from warrener_services.control_plane.db.rows.limits import (
    FairShareUsageRow,
    LimitedTaskCount,
    LimitRow,
    RetainedLimitUnitsRow,
    TaskUsingLimit,
    TokenBucketRow,
)


async def test_limit_replaces_previous_one(store: Store) -> None:
    first, later = LimitRow("licence", 3, "anna", "", NOW), LimitRow("licence", 5, "ben", "more", NOW + DAY)
    for row in (first, later):
        await store.transact(lambda tx, row=row: tx.limits.set(row))  # type: ignore[misc]
    assert await store.read(lambda tx: tx.limits.list_all()) == [later]
    assert await store.transact(lambda tx: tx.limits.remove("licence"))
    assert not await store.transact(lambda tx: tx.limits.remove("licence"))


async def test_tasks_are_counted_by_their_limits(store: Store) -> None:
    key = SchedulingKey("job", (LimitUse("licence", 1), LimitUse("tape", 2)))
    rows = [
        make_task_row(RUN, 0, scheduling_key=key, state=TaskState.RUNNING, dispatched_at=NOW),
        make_task_row(RUN, 1, scheduling_key=key),
        make_task_row(RUN, 2, scheduling_key=key, state=TaskState.SUCCEEDED),
        make_task_row(RUN, 3),
    ]
    await insert_tasks(store, *rows)
    assert (rows[0].task_queue, rows[0].limits) == ("job", key.limits)
    assert await store.read(lambda tx: tx.limits.count_limited_tasks()) == [
        LimitedTaskCount(key, True, 1),
        LimitedTaskCount(key, False, 1),
    ]
    assert await store.read(lambda tx: tx.limits.count_in_flight([1])) == [LimitedTaskCount(key, True, 1)]
    assert not await store.read(lambda tx: tx.limits.count_in_flight([2]))
    assert await store.read(lambda tx: tx.limits.list_tasks([key], 9, in_flight=True)) == [
        TaskUsingLimit(RUN, "t0", NOW)
    ]
    assert await store.read(lambda tx: tx.limits.list_tasks([key], 9, in_flight=False)) == [
        TaskUsingLimit(RUN, "t1", NOW)
    ]
    loaded = await store.read(lambda tx: tx.tasks.list_in_flight([1]))
    assert [(row.task_queue, row.limits) for row in loaded] == [("job", key.limits)]


async def test_allocations_are_stored_per_scheduler(store: Store) -> None:
    await store.transact(
        lambda tx: tx.limits.save_allocations(
            "a", {"x": SchedulerLimitShare(2, 1, 0, 0), "y": SchedulerLimitShare(0, 0, 3, 2)}
        )
    )
    await store.transact(lambda tx: tx.limits.save_allocations("b", {"x": SchedulerLimitShare(1, 1, 1, 1)}))
    found = await store.read(lambda tx: tx.limits.get_allocations(["x"]))
    assert found == {"x": {"a": SchedulerLimitShare(2, 1, 0, 0), "b": SchedulerLimitShare(1, 1, 1, 1)}}
    await store.transact(lambda tx: tx.limits.save_allocations("a", {"x": SchedulerLimitShare()}))
    assert await store.read(lambda tx: tx.limits.get_scheduler_allocations("a")) == {
        "y": SchedulerLimitShare(0, 0, 3, 2)
    }
    await store.transact(lambda tx: tx.limits.delete_other_allocations(["b"]))
    assert await store.read(lambda tx: tx.limits.get_scheduler_allocations("a")) == {}
    assert await store.read(lambda tx: tx.limits.get_scheduler_allocations("b")) == {
        "x": SchedulerLimitShare(1, 1, 1, 1)
    }


@pytest.mark.slow
async def test_scheduler_can_have_allocations_for_very_many_limits(store: Store) -> None:
    allocations = {f"writer:{n}": SchedulerLimitShare(1, 1, 0, 0) for n in range(40_000)}
    for _ in range(2):
        await store.transact(lambda tx: tx.limits.save_allocations("a", allocations))
    assert len(await store.read(lambda tx: tx.limits.get_allocations(allocations))) == len(allocations)


@pytest.mark.slow
async def test_limit_lock_prevents_lost_allocation_updates(store: Store, store_factory: StoreFactory) -> None:
    def take_one(tx: Transaction) -> None:
        tx.limits.lock()
        tx.limits.save_allocations(
            "a", {"x": SchedulerLimitShare(tx.limits.get_scheduler_allocations("a")["x"].size + 1, 0, 0, 0)}
        )

    await store.transact(lambda tx: tx.limits.save_allocations("a", {"x": SchedulerLimitShare(1, 0, 0, 0)}))
    await asyncio.gather(*(item.transact(take_one) for item in (store, store_factory()) for _ in range(10)))
    assert await store.read(lambda tx: tx.limits.get_scheduler_allocations("a")) == {
        "x": SchedulerLimitShare(21, 0, 0, 0)
    }


async def test_retained_limits_are_added_and_removed(store: Store) -> None:
    stored = RetainedLimitUnitsRow(RUN, 0, "tape", 2, 1, NOW)
    await store.transact(lambda tx: tx.write(ChangeSet(limits=LimitUsageChanges(retained=[stored]))))
    assert await store.read(lambda tx: (tx.limits.list_retained([1]), tx.limits.list_retained([2]))) == ([stored], [])
    await store.transact(lambda tx: tx.write(ChangeSet(limits=LimitUsageChanges(released=[stored[:3]]))))
    assert await store.read(lambda tx: tx.limits.list_retained()) == []


async def test_token_buckets_and_share_usage_are_replaced_and_purged(store: Store) -> None:
    bucket, usage = (
        TokenBucketRow("api", 0.5, NOW, NOW + DAY),
        FairShareUsageRow(TaskQueue("job"), "ada", "a", 1e9 + 0.25, NOW),
    )
    for _ in range(2):
        await store.transact(lambda tx: tx.limits.save_buckets([bucket]))
        await store.transact(lambda tx: tx.write(ChangeSet(limits=LimitUsageChanges(share_usage=[usage]))))
    assert await store.read(lambda tx: tx.limits.get_buckets(["api", "other"])) == {"api": bucket}
    assert await store.read(
        lambda tx: (tx.limits.list_share_usage(NOW - DAY), tx.limits.list_share_usage(exclude_scheduler="a"))
    ) == ([usage], [])
    await store.transact(lambda tx: tx.limits.purge(NOW + 2 * DAY, NOW + DAY))
    assert await store.read(lambda tx: (tx.limits.get_buckets(["api"]), tx.limits.list_share_usage())) == ({}, [])


async def test_runs_are_found_by_concurrency_key(store: Store) -> None:
    rows = [
        make_run_row(f"k{n}", concurrency="p/x", blocked=blocked, accepted_at=NOW + n * DAY)
        for n, blocked in enumerate((False, True, None, True))
    ]
    await store.transact(lambda tx: tx.write(ChangeSet(runs=RunChanges(new=[*rows, make_run_row()]))))
    assert {run.key for run in await store.read(lambda tx: tx.runs.list_by_concurrency_key("p/x", 1))} == {
        "k0",
        "k1",
        "k2",
    }
    assert await store.read(lambda tx: tx.runs.count_unfinished_by("owner")) == {"me": 5}


async def test_tasks_are_found_by_queue_position_and_by_worker(store: Store) -> None:
    ready = [make_task_row(RUN, n, level=5 - n) for n in range(3)]
    done = make_task_row(
        RUN, 3, state=TaskState.SUCCEEDED, worker="a", policy=parse_policy('{"together":{"by":"host"}}')
    )
    await insert_tasks(store, *ready, done, make_task_row(RUN, 4, state=TaskState.RUNNING, worker="a"))
    assert await store.read(
        lambda tx: [len(tx.tasks.list_ahead_of(row, [row.scheduling_key], 9)) for row in ready]
    ) == [2, 1, 0]
    assert await store.read(
        lambda tx: tx.tasks.list_ahead_of(ready[0], [SchedulingKey("env"), SchedulingKey("job")], 9)
    ) == [
        (RUN, "t2"),
        (RUN, "t1"),
    ]
    assert await store.read(lambda tx: tx.tasks.find_affinity_worker(RUN)) == "a"
    assert [row.n for row in await store.read(lambda tx: tx.tasks.list_by_workers(["a"]))] == [4]
