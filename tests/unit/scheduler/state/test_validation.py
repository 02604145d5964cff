"""Damaged rows are left aside until they are mended."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish, job
from warrener.core.errors import Cause
from warrener.core.ids import RunId
from warrener.core.kinds import Kind
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes
from warrener.db.rows.commands import Wish
from warrener.messages.reports import Outcome


def test_a_row_that_nothing_can_be_done_with_is_left_aside(rig: Rig, worker: Hand) -> None:
    bad = rig.submit({"a": job(retry={"count": 1, "delay": "1s"})})
    rig.deliver(worker.report(rig.grant(worker, rig.take_order()), Outcome.FAILED, cause=Cause.EXIT))
    good = rig.submit({"a": job(retry={"count": 1, "delay": "1s"})})
    rig.deliver(worker.report(rig.grant(worker, rig.take_order()), Outcome.FAILED, cause=Cause.EXIT))
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET policy = 'broken' WHERE run = '{bad}'"))
    rig.wait(seconds=3)
    assert (rig.task(bad).state, rig.task(good).state) == (State.WAITING, State.ORDERED)
    rig.wait(seconds=1)
    assert [alert.subject for alert in rig.alerts if alert.kind == "row-aside"] == [f"{bad}/0"]
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET policy = '{{}}' WHERE run = '{bad}'"))
    rig.wait(minutes=2)
    assert rig.task(bad).state is not State.WAITING


def test_a_ready_task_that_was_read_damaged_is_not_ordered_before_it_is_read_anew(rig: Rig) -> None:
    run = rig.submit({"a": job(priority=4)})
    [row] = rig.engine.book.ready.values()
    row.priority = 99
    rig.hire(worker := Hand("job-a", Kind.JOB))
    rig.wait(seconds=2)
    assert rig.task(run).state is State.READY
    rig.wait(minutes=2)
    rig.deliver(worker.beat())
    rig.wait(seconds=1)
    assert rig.take_order("a").priority == 4


def test_a_ready_task_that_was_left_aside_is_found_once_it_is_mended(rig: Rig) -> None:
    run = rig.submit({"a": job(priority=4)})
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET priority = 99"))
    rig.crash()
    rig.wait(seconds=2)
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET priority = 4"))
    rig.wait(minutes=2)
    rig.hire(Hand("job-a", Kind.JOB))
    rig.wait(seconds=1)
    assert rig.task(run).state is State.ORDERED


def damage(rig: Rig, name: str) -> None:
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET policy = '{' WHERE name = ?", (name,)))


def cancel(rig: Rig, run: RunId) -> None:
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "cancel", rig.now, None, None)])))
    rig.wait(seconds=1)


@pytest.mark.parametrize("is_read_anew", [False, True])
@pytest.mark.parametrize(
    ("tasks", "top"),
    [
        ({"bad": job()}, {}),
        ({"bad": job(for_each={"over": [1, 2]})}, {}),
        ({"a": call(), "bad": call(), "last": call(needs=["bad"])}, {"finally": ["bad", "last"]}),
    ],
    ids=["a running job", "a map", "a closing task"],
)
def test_one_cancel_ends_a_run_with_a_damaged_task(
    rig: Rig, worker: Hand, caller: Hand, tasks: dict[str, Any], top: dict[str, Any], *, is_read_anew: bool
) -> None:
    run = begin(rig, tasks, **top)
    rig.wait(seconds=1)
    if "job" in tasks["bad"]:
        rig.grant(worker, rig.take_order("bad[0]" if "for_each" in tasks["bad"] else "bad"))
    damage(rig, "bad")
    if is_read_anew:
        rig.own()
    cancel(rig, run)
    for _ in range(5):
        rig.wait(seconds=10)
    assert rig.run(run).state == RunState.CANCELLED


def test_a_damaged_task_that_is_approved_fails_instead_of_spoiling_orders(rig: Rig, caller: Hand) -> None:
    run = begin(rig, {"a": call(approve=True)})
    rig.wait(seconds=1)
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET section = '{'"))
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, "approve", rig.now, None, '{"tasks": ["a"]}')])))
    rig.wait(seconds=2)
    assert (rig.run(run).state, rig.orders) == (RunState.FAILED, [])
    assert "damaged" in str(rig.task(run).message)


def test_a_cancel_brings_no_damaged_row_into_the_book(rig: Rig, worker: Hand) -> None:
    run, grant = rig.start(worker)
    damage(rig, "a")
    rig.own()
    cancel(rig, run)
    rig.deliver(worker.report(grant))
    assert not rig.engine.book.in_flight
    rig.wait(minutes=1)
    assert rig.run(run).state == RunState.CANCELLED


@pytest.mark.parametrize("code", [0, 1])
def test_a_damaged_task_fails_with_its_inner_run_and_makes_room(rig: Rig, caller: Hand, code: int) -> None:
    tasks = {"bad": {"workflow": "inner"}, "held": call(delay="3s")}
    run = begin(rig, tasks, max_parallel=1, workflows={"inner": {"tasks": {"x": call()}}})
    for _ in range(5):
        rig.wait(seconds=1)
    damage(rig, "bad")
    finish(rig, caller, "x", code=code)
    rig.wait(seconds=1)
    assert rig.states(run) == {"bad": State.FAILED, "held": State.ORDERED}
