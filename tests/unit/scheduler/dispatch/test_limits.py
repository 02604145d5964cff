"""Named limits: how much work goes on at a time under one name, over all runs."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from functools import partial
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, call, job
from tests.support.waiting import until
from warrener.core.errors import InvalidWorkflow
from warrener.core.ids import RunId
from warrener.core.kinds import Kind
from warrener.core.task_states import State
from warrener.db.rows.limits import LimitRow
from warrener.messages.dispatches import Order
from warrener.messages.reports import Outcome
from warrener.scheduling.limits import Portion
from warrener.workflow.planning.definition import Definition
from warrener_services.scheduler.dispatch.limits import declare, trade
from warrener_services.scheduler.loop import limit_allocator


def set_limit(rig: Rig, name: str, most: int) -> None:
    """Set a limit as a person does; the scheduler hears of it within a second."""
    rig.do(lambda tx: tx.limits.set(LimitRow(name, most, "anna", "", rig.now)))
    rig.wait(seconds=1)


@pytest.fixture
def worker(rig: Rig) -> Hand:
    worker = Hand("job-a", Kind.JOB, slots=50)
    rig.hire(worker)
    return worker


def ordered(rig: Rig) -> list[RunId]:
    """Return the runs whose tasks were ordered since the last question."""
    found = [order.run for order in rig.orders]
    rig.orders.clear()
    return found


def submit(rig: Rig, number: int, **fields: Any) -> list[RunId]:
    """Submit runs of one job, one after another."""
    found = []
    for _ in range(number):
        rig.now += timedelta(milliseconds=1)
        found.append(rig.submit({"a": job(**fields)}))
    return found


def end(rig: Rig, worker: Hand, order: Order, outcome: Outcome = Outcome.SUCCEEDED) -> None:
    """Let a worker claim an order, and report its end."""
    rig.deliver(worker.report(rig.grant(worker, order), outcome))


def test_no_more_tasks_go_on_than_a_limit_says(rig: Rig, worker: Hand) -> None:
    set_limit(rig, "licence", 2)
    runs = submit(rig, 5, limits=["licence"])
    first, second = rig.orders
    assert ordered(rig) == runs[:2]
    end(rig, worker, first)
    assert ordered(rig) == runs[2:3]
    end(rig, worker, second, Outcome.FAILED)
    assert ordered(rig) == runs[3:4]


def test_tasks_that_wait_for_a_limit_hide_no_others(rig: Rig, worker: Hand) -> None:
    set_limit(rig, "licence", 1)
    for _ in range(30):
        rig.submit({"a": job(limits="licence", priority=9)})
    ordered(rig)
    other = rig.submit({"a": job()})
    assert ordered(rig) == [other]


def test_a_task_takes_all_of_its_limits_or_none(rig: Rig, worker: Hand) -> None:
    set_limit(rig, "licence", 1)
    set_limit(rig, "tape", 3)
    holder = rig.submit({"a": job(limits=["licence"])})
    both = rig.submit({"a": job(limits=["licence", {"name": "tape", "weight": 2}])})
    tapes = submit(rig, 4, limits=["tape"])
    (order, *_) = rig.orders
    assert ordered(rig) == [holder, *tapes[:3]]
    end(rig, worker, order)
    assert ordered(rig) == []
    assert both not in ordered(rig)


def test_a_limit_that_is_raised_lets_more_begin_and_one_that_is_lowered_ends_nothing(rig: Rig, worker: Hand) -> None:
    set_limit(rig, "licence", 1)
    runs = submit(rig, 6, limits=["licence"])
    set_limit(rig, "licence", 4)
    orders = list(rig.orders)
    assert ordered(rig) == runs[:4]
    set_limit(rig, "licence", 2)
    for order in orders[:2]:
        end(rig, worker, order)
    assert ordered(rig) == []
    end(rig, worker, orders[2])
    assert ordered(rig) == runs[4:5]


def test_a_scheduler_that_begins_again_knows_what_is_taken(rig: Rig, worker: Hand) -> None:
    set_limit(rig, "licence", 2)
    runs = submit(rig, 4, limits=["licence"])
    order, _ = rig.orders
    ordered(rig)
    rig.crash()
    rig.hire(worker)
    assert ordered(rig) == []
    end(rig, worker, order)
    assert ordered(rig) == runs[2:3]


def test_a_family_bounds_each_of_its_names(rig: Rig, worker: Hand) -> None:
    set_limit(rig, "writer:*", 1)
    first = rig.submit({"a": job(limits=["writer:a"])})
    rig.submit({"a": job(limits=["writer:a"])})
    other = rig.submit({"a": job(limits=["writer:b"])})
    assert ordered(rig) == [first, other]


def test_a_call_with_a_limit_is_claimed_so_that_it_never_runs_twice_at_a_time(rig: Rig) -> None:
    set_limit(rig, "licence", 1)
    caller = Hand("caller", slots=5)
    rig.hire(caller)
    rig.submit({"a": call(limits=["licence"])})
    assert rig.routes[-1][2]


def test_a_task_that_waits_for_its_retry_holds_nothing(rig: Rig, worker: Hand) -> None:
    set_limit(rig, "licence", 1)
    again = rig.submit({"a": job(limits=["licence"], retry={"count": 1, "delay": "1h"})})
    other = rig.submit({"a": job(limits=["licence"])})
    (order,) = rig.orders
    assert ordered(rig) == [again]
    end(rig, worker, order, Outcome.FAILED)
    assert ordered(rig) == [other]
    assert rig.states(again)["a"] is State.WAITING


def test_a_scheduler_that_begins_with_very_many_lines_reads_them_in_several_ticks(rig: Rig, worker: Hand) -> None:
    set_limit(rig, "writer:*", 1)
    rig.submit({f"a{n}": job(limits=[f"writer:{n}"], weight=50) for n in range(300)})
    rig.crash()
    left = []
    for _ in range(3):
        rig.deliver()
        left.append(sum(line.window.low for line in rig.engine.book.lines))
    assert left[0] > 50
    assert left[-1] == 0


def test_a_workflow_has_a_bounded_number_of_lines() -> None:
    tasks = {f"a{n}": job(limits=[{"name": "licence", "weight": n + 1}]) for n in range(1_001)}
    with pytest.raises(InvalidWorkflow, match="more than 1,000 lines"):
        Definition.parse({"workflow": "w", "tasks": tasks})


def test_attempts_of_a_shard_without_an_owner_still_count(rig: Rig, worker: Hand) -> None:
    set_limit(rig, "tape", 3)
    (run,) = submit(rig, 1, limits="tape")
    assert ordered(rig) == [run]
    shard = rig.run(run).shard
    rig.do(lambda tx: tx.shards.release({shard: rig.epochs[shard]}))
    kept = {one: epoch for one, epoch in rig.epochs.items() if one != shard}
    asked = {"tape": (Portion(wanted=3, heaviest=1), 0)}  # its new book knows nothing of that attempt
    assert rig.do(lambda tx: trade(tx, "scheduler-a", kept, asked)) == {"tape": (2, 3)}


def test_two_schedulers_that_each_have_one_of_two_limits_do_not_swap_them_for_ever(rig: Rig) -> None:
    caps = {"scheduler-a": {"seat": 1, "tape": 0}, "scheduler-b": {"seat": 0, "tape": 1}}
    for name in ("seat", "tape"):
        set_limit(rig, name, 1)
    rig.do(lambda tx: tx.shards.take(tx.shards.all(), "scheduler-a"))
    rig.do(lambda tx: tx.shards.take(tx.shards.all()[:1], "scheduler-b"))
    rig.do(lambda tx: [tx.limits.keep(who, {n: Portion(c, 0, 1, 1) for n, c in caps[who].items()}) for who in caps])
    had_both = set()
    for who in [*caps] * 12:
        asked = {name: (Portion(wanted=1, heaviest=1), cap) for name, cap in caps[who].items()}
        epochs = {row.shard: row.epoch for row in rig.do(lambda tx: tx.shards.all()) if row.owner == who}
        found = rig.do(partial(trade, scheduler=who, epochs=epochs, asked=asked))
        caps[who] = {name: cap for name, (cap, _) in found.items()}
        assert all(sum(own[name] for own in caps.values()) <= 1 for name in asked)
        had_both |= {who} if all(caps[who].values()) else set()
    assert had_both == caps.keys()


def test_a_portion_that_was_kept_while_shards_moved_is_traded_though_nothing_uses_it(rig: Rig) -> None:
    limits = rig.engine.book.limits
    rig.do(lambda tx: tx.limits.keep("scheduler-a", {"tape": Portion(1)}))
    rig.do(lambda tx: tx.shards.release({0: rig.epochs[0]}))
    rig.do(lambda tx: declare(tx, "scheduler-a", rig.epochs, limits))
    assert limits.asked() == {"tape": (Portion(), 0)}


async def test_a_scheduler_trades_what_it_has_inherited_though_it_never_asks(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limit_allocator, "_EVERY_S", 0.01)
    traded = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        trading = tasks.create_task(limit_allocator.Portions(rig.engine, rig.store, rig.epochs, traded.set).run())
        await asyncio.sleep(0)  # it begins before the book is read
        rig.engine.book.peers.others, rig.engine.book.limits.caps = frozenset({"scheduler-b"}), {"tape": 1}
        await until(traded.is_set, within_s=5)
        trading.cancel()


@pytest.mark.parametrize("book", ["of the last session", "half read"])
async def test_a_scheduler_gives_nothing_away_before_it_has_read_its_book(rig: Rig, book: str) -> None:
    rig.do(lambda tx: tx.limits.keep("scheduler-a", {"tape": Portion(3)}))
    rig.engine.book.limits.caps = {"tape": 1}
    rig.engine.book.limits.is_declared = book != "half read"
    epochs = rig.epochs if book == "half read" else rig.do(lambda tx: tx.shards.take(tx.shards.all(), "rig"))
    await limit_allocator.Portions(rig.engine, rig.store, epochs, bool)._trade()
    assert rig.do(lambda tx: tx.limits.of("scheduler-a")) == {"tape": Portion(3)}


@pytest.mark.parametrize("running", [0, 3])
async def test_a_trade_that_a_new_book_overtakes_changes_nothing(
    rig: Rig, worker: Hand, monkeypatch: pytest.MonkeyPatch, running: int
) -> None:
    set_limit(rig, "tape", 3)
    submit(rig, running, limits="tape")
    set_limit(rig, "tape", 1)
    rig.engine.book.limits.caps = {"tape": 1}
    rig.engine.book.limits.used.clear()  # by a tick that will fail
    transact = rig.store.transact

    async def overtaken(work: Any) -> Any:
        await transact(lambda tx: rig.engine.load(tx, rig.epochs, rig.now))
        return await transact(work)

    with monkeypatch.context() as patch:
        patch.setattr(rig.store, "transact", overtaken)
        await limit_allocator.Portions(rig.engine, rig.store, rig.epochs, bool)._trade()
    assert rig.do(lambda tx: tx.limits.of("scheduler-a")).get("tape", Portion()).size == running


async def test_a_trade_does_not_raise_a_bound_that_was_lowered_meanwhile(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_limit(rig, "tape", 5)
    limits, transact = rig.engine.book.limits, rig.store.transact
    limits.caps = {"tape": 0}

    async def overtaken(work: Any) -> Any:
        found = await transact(work)
        limits.bound({"tape": 1})
        return found

    with monkeypatch.context() as patch:
        patch.setattr(rig.store, "transact", overtaken)
        gives_back = await limit_allocator.Portions(rig.engine, rig.store, rig.epochs, bool)._trade()
    assert (limits.caps, gives_back) == ({"tape": 1}, True)
