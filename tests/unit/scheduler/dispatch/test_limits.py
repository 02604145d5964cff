"""Named limits: how much work goes on at a time under one name, over all runs."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from functools import partial
from typing import Any

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from tests.support.waiting import wait_until
from warrener.core.errors import InvalidWorkflowError
from warrener.core.ids import RunId
from warrener.core.kinds import TaskKind
from warrener.core.task_states import TaskState
from warrener.db.rows.limits import LimitRow
from warrener.messages.dispatches import Dispatch
from warrener.messages.reports import AttemptOutcome
from warrener.scheduling.limits import LimitAllocation
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener_services.scheduler.dispatch.limits import declare_allocations, rebalance_allocations
from warrener_services.scheduler.loop import limit_allocator


def set_limit(harness: SchedulerHarness, name: str, maximum: int) -> None:
    """Set a limit as a person does; the scheduler hears of it within a second."""
    harness.transact(lambda tx: tx.limits.set(LimitRow(name, maximum, "anna", "", harness.now)))
    harness.advance(seconds=1)


@pytest.fixture
def worker(harness: SchedulerHarness) -> FakeWorker:
    worker = FakeWorker("job-a", TaskKind.JOB, slots=50)
    harness.add_workers(worker)
    return worker


def ordered(harness: SchedulerHarness) -> list[RunId]:
    """Return the runs whose tasks were ordered since the last question."""
    found = [dispatch.run for dispatch in harness.dispatches]
    harness.dispatches.clear()
    return found


def submit(harness: SchedulerHarness, number: int, **fields: Any) -> list[RunId]:
    """Submit runs of one job, one after another."""
    found = []
    for _ in range(number):
        harness.now += timedelta(milliseconds=1)
        found.append(harness.submit({"a": job(**fields)}))
    return found


def end(
    harness: SchedulerHarness,
    worker: FakeWorker,
    dispatch: Dispatch,
    outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED,
) -> None:
    """Let a worker claim an order, and report its end."""
    harness.deliver(worker.report(harness.grant(worker, dispatch), outcome))


def test_no_more_tasks_go_on_than_a_limit_says(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "licence", 2)
    runs = submit(harness, 5, limits=["licence"])
    first, second = harness.dispatches
    assert ordered(harness) == runs[:2]
    end(harness, worker, first)
    assert ordered(harness) == runs[2:3]
    end(harness, worker, second, AttemptOutcome.FAILED)
    assert ordered(harness) == runs[3:4]


def test_tasks_that_wait_for_a_limit_hide_no_others(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "licence", 1)
    for _ in range(30):
        harness.submit({"a": job(limits="licence", priority=9)})
    ordered(harness)
    other = harness.submit({"a": job()})
    assert ordered(harness) == [other]


def test_a_task_takes_all_of_its_limits_or_none(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "licence", 1)
    set_limit(harness, "tape", 3)
    holder = harness.submit({"a": job(limits=["licence"])})
    both = harness.submit({"a": job(limits=["licence", {"name": "tape", "weight": 2}])})
    tapes = submit(harness, 4, limits=["tape"])
    (dispatch, *_) = harness.dispatches
    assert ordered(harness) == [holder, *tapes[:3]]
    end(harness, worker, dispatch)
    assert ordered(harness) == []
    assert both not in ordered(harness)


def test_a_limit_that_is_raised_lets_more_begin_and_one_that_is_lowered_ends_nothing(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    set_limit(harness, "licence", 1)
    runs = submit(harness, 6, limits=["licence"])
    set_limit(harness, "licence", 4)
    dispatches = list(harness.dispatches)
    assert ordered(harness) == runs[:4]
    set_limit(harness, "licence", 2)
    for dispatch in dispatches[:2]:
        end(harness, worker, dispatch)
    assert ordered(harness) == []
    end(harness, worker, dispatches[2])
    assert ordered(harness) == runs[4:5]


def test_a_scheduler_that_begins_again_knows_what_is_taken(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "licence", 2)
    runs = submit(harness, 4, limits=["licence"])
    dispatch, _ = harness.dispatches
    ordered(harness)
    harness.crash()
    harness.add_workers(worker)
    assert ordered(harness) == []
    end(harness, worker, dispatch)
    assert ordered(harness) == runs[2:3]


def test_a_family_bounds_each_of_its_names(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "writer:*", 1)
    first = harness.submit({"a": job(limits=["writer:a"])})
    harness.submit({"a": job(limits=["writer:a"])})
    other = harness.submit({"a": job(limits=["writer:b"])})
    assert ordered(harness) == [first, other]


def test_a_call_with_a_limit_is_claimed_so_that_it_never_runs_twice_at_a_time(harness: SchedulerHarness) -> None:
    set_limit(harness, "licence", 1)
    caller = FakeWorker("caller", slots=5)
    harness.add_workers(caller)
    harness.submit({"a": call(limits=["licence"])})
    assert harness.routes[-1][2]


def test_a_task_that_waits_for_its_retry_holds_nothing(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "licence", 1)
    again = harness.submit({"a": job(limits=["licence"], retry={"count": 1, "delay": "1h"})})
    other = harness.submit({"a": job(limits=["licence"])})
    (dispatch,) = harness.dispatches
    assert ordered(harness) == [again]
    end(harness, worker, dispatch, AttemptOutcome.FAILED)
    assert ordered(harness) == [other]
    assert harness.get_states(again)["a"] is TaskState.WAITING


def test_a_scheduler_that_begins_with_very_many_lines_reads_them_in_several_ticks(
    harness: SchedulerHarness, worker: FakeWorker
) -> None:
    set_limit(harness, "writer:*", 1)
    harness.submit({f"a{n}": job(limits=[f"writer:{n}"], weight=50) for n in range(300)})
    harness.crash()
    left = []
    for _ in range(3):
        harness.deliver()
        left.append(sum(line.window.needs_refill for line in harness.engine.state.ready_queues))
    assert left[0] > 50
    assert left[-1] == 0


def test_a_workflow_has_a_bounded_number_of_lines() -> None:
    tasks = {f"a{n}": job(limits=[{"name": "licence", "weight": n + 1}]) for n in range(1_001)}
    with pytest.raises(InvalidWorkflowError, match="more than 1,000 lines"):
        WorkflowDefinition.parse({"workflow": "w", "tasks": tasks})


def test_attempts_of_a_shard_without_an_owner_still_count(harness: SchedulerHarness, worker: FakeWorker) -> None:
    set_limit(harness, "tape", 3)
    (run,) = submit(harness, 1, limits="tape")
    assert ordered(harness) == [run]
    shard = harness.get_run(run).shard
    harness.transact(lambda tx: tx.shards.release({shard: harness.epochs[shard]}))
    stored = {one: epoch for one, epoch in harness.epochs.items() if one != shard}
    request = {"tape": (LimitAllocation(wanted=3, max_weight=1), 0)}  # its new book knows nothing of that attempt
    assert harness.transact(lambda tx: rebalance_allocations(tx, "scheduler-a", stored, request)) == {"tape": (2, 3)}


def test_two_schedulers_that_each_have_one_of_two_limits_do_not_swap_them_for_ever(harness: SchedulerHarness) -> None:
    caps = {"scheduler-a": {"seat": 1, "tape": 0}, "scheduler-b": {"seat": 0, "tape": 1}}
    for name in ("seat", "tape"):
        set_limit(harness, name, 1)
    harness.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "scheduler-a"))
    harness.transact(lambda tx: tx.shards.acquire(tx.shards.list_all()[:1], "scheduler-b"))
    harness.transact(
        lambda tx: [
            tx.limits.save_allocations(who, {n: LimitAllocation(c, 0, 1, 1) for n, c in caps[who].items()})
            for who in caps
        ]
    )
    had_both = set()
    for who in [*caps] * 12:
        request = {name: (LimitAllocation(wanted=1, max_weight=1), cap) for name, cap in caps[who].items()}
        epochs = {row.shard: row.epoch for row in harness.transact(lambda tx: tx.shards.list_all()) if row.owner == who}
        found = harness.transact(partial(rebalance_allocations, scheduler=who, epochs=epochs, requests=request))
        caps[who] = {name: cap for name, (cap, _) in found.items()}
        assert all(sum(own[name] for own in caps.values()) <= 1 for name in request)
        had_both |= {who} if all(caps[who].values()) else set()
    assert had_both == caps.keys()


def test_a_portion_that_was_kept_while_shards_moved_is_traded_though_nothing_uses_it(harness: SchedulerHarness) -> None:
    limits = harness.engine.state.limits
    harness.transact(lambda tx: tx.limits.save_allocations("scheduler-a", {"tape": LimitAllocation(1)}))
    harness.transact(lambda tx: tx.shards.release({0: harness.epochs[0]}))
    harness.transact(lambda tx: declare_allocations(tx, "scheduler-a", harness.epochs, limits))
    assert limits.build_requests() == {"tape": (LimitAllocation(), 0)}


async def test_a_scheduler_trades_what_it_has_inherited_though_it_never_asks(
    harness: SchedulerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limit_allocator, "_REBALANCE_INTERVAL_S", 0.01)
    traded = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        trading = tasks.create_task(
            limit_allocator.LimitAllocator(harness.engine, harness.store, harness.epochs, traded.set).run()
        )
        await asyncio.sleep(0)  # it begins before the book is read
        harness.engine.state.peers.others, harness.engine.state.limits.caps = frozenset({"scheduler-b"}), {"tape": 1}
        await wait_until(traded.is_set, timeout_s=5)
        trading.cancel()


@pytest.mark.parametrize("state", ["of the last session", "half read"])
async def test_a_scheduler_gives_nothing_away_before_it_has_read_its_book(
    harness: SchedulerHarness, state: str
) -> None:
    harness.transact(lambda tx: tx.limits.save_allocations("scheduler-a", {"tape": LimitAllocation(3)}))
    harness.engine.state.limits.caps = {"tape": 1}
    harness.engine.state.limits.is_declared = state != "half read"
    epochs = (
        harness.epochs
        if state == "half read"
        else harness.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "rig"))
    )
    await limit_allocator.LimitAllocator(harness.engine, harness.store, epochs, bool)._rebalance()
    assert harness.transact(lambda tx: tx.limits.get_scheduler_allocations("scheduler-a")) == {
        "tape": LimitAllocation(3)
    }


@pytest.mark.parametrize("running", [0, 3])
async def test_a_trade_that_a_new_book_overtakes_changes_nothing(
    harness: SchedulerHarness, worker: FakeWorker, monkeypatch: pytest.MonkeyPatch, running: int
) -> None:
    set_limit(harness, "tape", 3)
    submit(harness, running, limits="tape")
    set_limit(harness, "tape", 1)
    harness.engine.state.limits.caps = {"tape": 1}
    harness.engine.state.limits.used.clear()  # by a tick that will fail
    transact = harness.store.transact

    async def overtaken(work: Any) -> Any:
        await transact(lambda tx: harness.engine.load(tx, harness.epochs, harness.now))
        return await transact(work)

    with monkeypatch.context() as patch:
        patch.setattr(harness.store, "transact", overtaken)
        await limit_allocator.LimitAllocator(harness.engine, harness.store, harness.epochs, bool)._rebalance()
    assert (
        harness.transact(lambda tx: tx.limits.get_scheduler_allocations("scheduler-a"))
        .get("tape", LimitAllocation())
        .size
        == running
    )


async def test_a_trade_does_not_raise_a_bound_that_was_lowered_meanwhile(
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
        gives_back = await limit_allocator.LimitAllocator(
            harness.engine, harness.store, harness.epochs, bool
        )._rebalance()
    assert (limits.caps, gives_back) == ({"tape": 1}, True)
