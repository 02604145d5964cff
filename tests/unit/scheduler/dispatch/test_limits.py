"""Tests for named limits, which bound the number of concurrent tasks across all runs."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from functools import partial
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from tests.support.waiting import wait_until
from warrener.core.errors import InvalidWorkflowError
from warrener.messages.dispatches import Dispatch
from warrener.messages.reports import AttemptOutcome
from warrener.model.ids import RunId
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener.scheduling.limits import SchedulerLimitShare
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.control_plane.db.rows.limits import LimitRow
from warrener_services.scheduler.loop import limit_allocator
from warrener_services.scheduler.loop.limit_allocator import rebalance_allocations


def set_limit(harness: SchedulerHarness, name: str, maximum: int) -> None:
    """Set a limit as an operator would, and advance by the second that the scheduler needs to notice it."""
    harness.transact(lambda tx: tx.limits.set(LimitRow(name, maximum, "anna", "", harness.now)))
    harness.advance(seconds=1)


@pytest.fixture
def worker(harness: SchedulerHarness) -> FakeWorker:
    worker = FakeWorker("job-a", TaskKind.JOB, slots=50)
    harness.add_workers(worker)
    return worker


def pop_dispatched_runs(harness: SchedulerHarness) -> list[RunId]:
    """Return the run of each dispatch since the previous call, and clear the recorded dispatches."""
    found = [dispatch.run for dispatch in harness.dispatches]
    harness.dispatches.clear()
    return found


def submit(harness: SchedulerHarness, number: int, **fields: Any) -> list[RunId]:
    """Submit `number` runs of one job each, one millisecond apart."""
    found = []
    for _ in range(number):
        harness.now += timedelta(milliseconds=1)
        found.append(harness.submit({"a": job(**fields)}))
    return found


def finish_attempt(
    harness: SchedulerHarness,
    worker: FakeWorker,
    dispatch: Dispatch,
    outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED,
) -> None:
    """Claim a dispatch as the worker, and report the given outcome."""
    harness.deliver(worker.report(harness.grant(worker, dispatch), outcome))


def test_concurrent_tasks_do_not_exceed_limit(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "licence", 2)
    runs = submit(harness, 5, limits=["licence"])
    first, second = harness.dispatches
    assert pop_dispatched_runs(harness) == runs[:2]
    finish_attempt(harness, worker, first)
    assert pop_dispatched_runs(harness) == runs[2:3]
    finish_attempt(harness, worker, second, AttemptOutcome.FAILED)
    assert pop_dispatched_runs(harness) == runs[3:4]


def test_tasks_waiting_for_limit_do_not_block_others(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "licence", 1)
    for _ in range(30):
        harness.submit({"a": job(limits="licence", priority=9)})
    pop_dispatched_runs(harness)
    other = harness.submit({"a": job()})
    assert pop_dispatched_runs(harness) == [other]


def test_task_acquires_all_of_its_limits_or_none(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "licence", 1)
    set_limit(harness, "tape", 3)
    holder = harness.submit({"a": job(limits=["licence"])})
    both = harness.submit({"a": job(limits=["licence", {"name": "tape", "units": 2}])})
    tapes = submit(harness, 4, limits=["tape"])
    (dispatch, *_) = harness.dispatches
    assert pop_dispatched_runs(harness) == [holder, *tapes[:3]]
    finish_attempt(harness, worker, dispatch)
    assert pop_dispatched_runs(harness) == []
    assert both not in pop_dispatched_runs(harness)


def test_raising_limit_starts_more_tasks_and_lowering_it_stops_none(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    set_limit(harness, "licence", 1)
    runs = submit(harness, 6, limits=["licence"])
    set_limit(harness, "licence", 4)
    dispatches = list(harness.dispatches)
    assert pop_dispatched_runs(harness) == runs[:4]
    set_limit(harness, "licence", 2)
    for dispatch in dispatches[:2]:
        finish_attempt(harness, worker, dispatch)
    assert pop_dispatched_runs(harness) == []
    finish_attempt(harness, worker, dispatches[2])
    assert pop_dispatched_runs(harness) == runs[4:5]


def test_limit_usage_is_restored_after_scheduler_restart(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "licence", 2)
    runs = submit(harness, 4, limits=["licence"])
    dispatch, _ = harness.dispatches
    pop_dispatched_runs(harness)
    harness.crash()
    harness.add_workers(worker)
    assert pop_dispatched_runs(harness) == []
    finish_attempt(harness, worker, dispatch)
    assert pop_dispatched_runs(harness) == runs[2:3]


def test_wildcard_limit_applies_to_each_matching_name_separately(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "writer:*", 1)
    first = harness.submit({"a": job(limits=["writer:a"])})
    harness.submit({"a": job(limits=["writer:a"])})
    other = harness.submit({"a": job(limits=["writer:b"])})
    assert pop_dispatched_runs(harness) == [first, other]


def test_call_with_limit_requires_claim(harness: SchedulerHarness) -> None:
    set_limit(harness, "licence", 1)
    caller = FakeWorker("caller", slots=5)
    harness.add_workers(caller)
    harness.submit({"a": call(limits=["licence"])})
    assert harness.routes[-1][2]


def test_task_waiting_for_retry_releases_its_limit(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "licence", 1)
    retrying_run = harness.submit({"a": job(limits=["licence"], retries={"count": 1, "delay": "1h"})})
    other = harness.submit({"a": job(limits=["licence"])})
    (dispatch,) = harness.dispatches
    assert pop_dispatched_runs(harness) == [retrying_run]
    finish_attempt(harness, worker, dispatch, AttemptOutcome.FAILED)
    assert pop_dispatched_runs(harness) == [other]
    assert harness.get_states(retrying_run)["a"] is TaskState.WAITING


@pytest.mark.slow
def test_many_ready_queues_are_loaded_over_several_ticks_after_restart(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    set_limit(harness, "writer:*", 1)
    harness.submit({f"a{n}": job(limits=[f"writer:{n}"], slots=50) for n in range(300)})
    harness.crash()
    left = []
    for _ in range(3):
        harness.deliver()
        left.append(sum(ready_queue.window.needs_refill for ready_queue in harness.engine.state.ready_queues))
    assert left[0] > 50
    assert left[-1] == 0


@pytest.mark.slow
def test_workflow_with_too_many_ready_queues_is_rejected() -> None:
    tasks = {f"a{n}": job(limits=[{"name": "licence", "units": n + 1}]) for n in range(1_001)}
    with pytest.raises(InvalidWorkflowError, match="more than 1,000 different combinations"):
        WorkflowDefinition.parse({"workflow": "w", "tasks": tasks})


def test_attempts_in_leaderless_shard_still_count_against_limit(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "tape", 3)
    (run,) = submit(harness, 1, limits="tape")
    assert pop_dispatched_runs(harness) == [run]
    shard = harness.get_run(run).shard
    harness.transact(lambda tx: tx.shards.release({shard: harness.epochs[shard]}))
    stored = {one: epoch for one, epoch in harness.epochs.items() if one != shard}
    # The scheduler's reloaded state does not include the attempt in the released shard.
    request = {"tape": (SchedulerLimitShare(wanted=3, max_units=1), 0)}
    assert harness.transact(lambda tx: rebalance_allocations(tx, "scheduler-a", stored, request)) == {"tape": (2, 3)}


def test_schedulers_each_holding_one_of_two_limits_do_not_swap_them_forever(harness: SchedulerHarness) -> None:
    caps = {"scheduler-a": {"seat": 1, "tape": 0}, "scheduler-b": {"seat": 0, "tape": 1}}
    for name in ("seat", "tape"):
        set_limit(harness, name, 1)
    harness.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "scheduler-a"))
    harness.transact(lambda tx: tx.shards.acquire(tx.shards.list_all()[:1], "scheduler-b"))
    harness.transact(
        lambda tx: [
            tx.limits.save_allocations(
                scheduler, {n: SchedulerLimitShare(c, 0, 1, 1) for n, c in caps[scheduler].items()}
            )
            for scheduler in caps
        ]
    )
    had_both = set()
    for scheduler in [*caps] * 12:
        request = {name: (SchedulerLimitShare(wanted=1, max_units=1), cap) for name, cap in caps[scheduler].items()}
        epochs = {
            row.shard: row.epoch for row in harness.transact(lambda tx: tx.shards.list_all()) if row.leader == scheduler
        }
        found = harness.transact(partial(rebalance_allocations, scheduler=scheduler, epochs=epochs, requests=request))
        caps[scheduler] = {name: cap for name, (cap, _) in found.items()}
        assert all(sum(own[name] for own in caps.values()) <= 1 for name in request)
        had_both |= {scheduler} if all(caps[scheduler].values()) else set()
    assert had_both == caps.keys()


def test_unused_allocation_kept_during_shard_move_is_rebalanced(harness: SchedulerHarness) -> None:
    limits = harness.engine.state.limits
    harness.transact(lambda tx: tx.limits.save_allocations("scheduler-a", {"tape": SchedulerLimitShare(1)}))
    harness.transact(lambda tx: tx.shards.release({0: harness.epochs[0]}))
    harness.transact(lambda tx: limits.load(tx, "scheduler-a", harness.epochs, ()))
    assert limits.build_requests() == {"tape": (SchedulerLimitShare(), 0)}


async def test_inherited_allocation_is_rebalanced_without_demand(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limit_allocator, "_REBALANCE_INTERVAL_S", 0.01)
    rebalanced = asyncio.Event()
    harness.engine.state.peers.others = frozenset({"scheduler-b"})
    async with asyncio.TaskGroup() as tasks:
        allocator_task = tasks.create_task(
            limit_allocator.LimitAllocator(harness.engine, harness.store, harness.epochs, rebalanced.set).run()
        )
        await asyncio.sleep(0)  # Start the allocator before the scheduler state is loaded.
        harness.engine.state.limits.caps = {"tape": 1}
        await wait_until(rebalanced.is_set, timeout_s=5)
        allocator_task.cancel()


@pytest.mark.parametrize("state", ["of the last session", "half read"])
async def test_scheduler_releases_no_allocation_before_its_state_is_loaded(
    harness: SchedulerHarness, state: str
) -> None:
    harness.transact(lambda tx: tx.limits.save_allocations("scheduler-a", {"tape": SchedulerLimitShare(3)}))
    harness.engine.state.limits.caps = {"tape": 1}
    harness.engine.state.limits.is_declared = state != "half read"
    epochs = (
        harness.epochs
        if state == "half read"
        else harness.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "rig"))
    )
    await limit_allocator.LimitAllocator(harness.engine, harness.store, epochs, bool)._rebalance()
    assert harness.transact(lambda tx: tx.limits.get_scheduler_allocations("scheduler-a")) == {
        "tape": SchedulerLimitShare(3)
    }


@pytest.mark.parametrize("running", [0, 3])
async def test_rebalance_interrupted_by_state_reload_changes_nothing(
    harness: SchedulerHarness, worker: FakeWorker, monkeypatch: pytest.MonkeyPatch, running: int
) -> None:
    set_limit(harness, "tape", 3)
    submit(harness, running, limits="tape")
    set_limit(harness, "tape", 1)
    harness.engine.state.limits.caps = {"tape": 1}
    harness.engine.state.limits.used.clear()  # Simulate a change made by a tick that will fail.
    transact = harness.store.transact

    async def overtaken(work: Any) -> Any:
        await transact(lambda tx: harness.engine.load(tx, harness.epochs, harness.now))
        return await transact(work)

    with monkeypatch.context() as patch:
        patch.setattr(harness.store, "transact", overtaken)
        await limit_allocator.LimitAllocator(harness.engine, harness.store, harness.epochs, bool)._rebalance()
    assert (
        harness.transact(lambda tx: tx.limits.get_scheduler_allocations("scheduler-a"))
        .get("tape", SchedulerLimitShare())
        .size
        == running
    )


async def test_rebalance_does_not_raise_limit_that_was_lowered_concurrently(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_limit(harness, "tape", 5)
    limits, transact = harness.engine.state.limits, harness.store.transact
    limits.caps = {"tape": 0}

    async def overtaken(work: Any) -> Any:
        found = await transact(work)
        limits.set_maximums({"tape": 1})
        return found

    with monkeypatch.context() as patch:
        patch.setattr(harness.store, "transact", overtaken)
        has_excess = await limit_allocator.LimitAllocator(
            harness.engine, harness.store, harness.epochs, bool
        )._rebalance()
    assert (limits.caps, has_excess) == ({"tape": 1}, True)
