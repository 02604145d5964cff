"""Rows that somebody wrote by hand, or a disk has damaged: each is left aside, and everything else goes on."""

from __future__ import annotations

from contextlib import suppress

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, call, finish, job
from warrener.core.errors import StoreUnavailable
from warrener.core.kinds import Kind
from warrener.core.run_states import FINAL, RunState
from warrener.core.task_states import State
from warrener.db.queries.diagnostics import read_headers
from warrener.db.rows.runs import RunFilter
from warrener.messages.submissions import CancelRuns
from warrener_services.gateway.queries.runs import find_run, run_detail

DAMAGES = (
    "policy = 'broken'", "policy = '[]'", """policy = '{"lease_s": "long"}'""", "section = '{'", "section = '[1]'",
    "section = ''", "state = 'lost in thought'", "kind = 'nothing'", "priority = -3", "weight = -1", "weight = 0",
    "attempt = -7", "tries = -1", "minus_path_s = 'x'", "ready_at = 'yesterday'", "deadline_at = -9000000000000000000",
    "due_at = 9223372036854775807", "name = CAST(x'ff41' AS TEXT)", "priority = 'high'", "attempt = 0.5",
    "weight = 1.5", "lane = printf('%.300c', 'x')", "name = printf('%.300c', 'x')", "workflow = printf('%.300c', 'x')",
    "boot = NULL", "worker = NULL",
)  # fmt: skip


@pytest.mark.parametrize("damage", [*DAMAGES, "name = name"])
@pytest.mark.parametrize("state", ["ready", "running", "waiting"])
def test_a_damaged_task_keeps_no_other_from_its_end(damage: str, state: str) -> None:
    """Also after restarts, while the row is still there."""
    rig, worker = Rig(), Hand("job-a", Kind.JOB)
    if state == "running":
        rig.hire(worker)
    bad = rig.submit({"a": job(), "b": job(needs=["a"])})
    if state == "running":
        rig.grant(worker, rig.take_order("a"))
    n = int(state == "waiting")
    write = f"UPDATE tasks SET {damage} WHERE run = '{bad}' AND n = {n}"
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql(write))
    for _ in range(2):
        with suppress(StoreUnavailable):  # what is no text is found at the first reading, and read at the second
            rig.crash()
            rig.hire(worker)
        rig.crash()
        rig.hire(worker)
        good = rig.submit({"a": job(), "b": job(needs=["a"])})
        for name in "ab":
            order = next(one for one in reversed(rig.orders) if (one.run, one.task_name) == (good, name))
            rig.deliver(worker.report(rig.grant(worker, order)))
        rig.wait(seconds=40)
        assert rig.run(good).state == RunState.SUCCEEDED


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_closing_tasks_begin_in_their_time_though_one_of_them_was_damaged(
    rig: Rig, caller: Hand, is_cancelled: bool
) -> None:
    tasks = {"a": call(), "b": call(), "bad": call(), "last": call()}
    run = begin(rig, tasks, **{"finally": ["bad", "last"]})
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET policy = 'broken' WHERE name = 'bad'"))
    finish(rig, caller, "a")
    assert rig.states(run)["last"] is State.WAITING
    if is_cancelled:
        rig.deliver(CancelRuns(owner="me", runs=[run]))
    finish(rig, caller, "b")
    finish(rig, caller, "last")
    assert rig.states(run)["bad"] is (State.CANCELLED if is_cancelled else State.FAILED)
    assert rig.run(run).state in FINAL


EDGES = (2**63 - 1, -(2**63), 253_402_300_800_000_000, "'yesterday'")
"""Moments that no calendar has: the store keeps microseconds, and whoever writes by hand may write anything."""


@pytest.mark.parametrize("moment", EDGES, ids=str)
@pytest.mark.parametrize("column", ["logical_time", "accepted_at", "finished_at"])
def test_a_run_at_an_impossible_moment_keeps_no_other_from_its_end(column: str, moment: object) -> None:
    rig, worker = Rig(), Hand("job-a", Kind.JOB)
    bad = rig.submit({"a": job()})
    write = f"UPDATE runs SET {column} = {moment} WHERE id = '{bad}'"
    rig.do(lambda tx: tx.runs._connection.exec_driver_sql(write))
    rig.crash()
    rig.hire(worker)
    good = rig.submit({"a": job()})
    order = next(one for one in reversed(rig.orders) if one.run == good)
    rig.deliver(worker.report(rig.grant(worker, order)))
    assert rig.run(good).state == RunState.SUCCEEDED
    assert good in {run.id for run in rig.do(lambda tx: tx.runs.list(RunFilter()))}


def test_a_run_whose_state_was_damaged_ends_as_its_tasks_do(rig: Rig) -> None:
    rig.hire(worker := Hand("job-a", Kind.JOB))
    run = rig.submit({"a": job()})
    write = f"UPDATE runs SET state = 'lost in thought' WHERE id = '{run}'"
    rig.do(lambda tx: tx.runs._connection.exec_driver_sql(write))
    rig.crash()
    rig.hire(worker)
    assert rig.run(run).state is RunState.RUNNING
    rig.deliver(worker.report(rig.grant(worker, rig.take_order())))
    assert rig.run(run).state is RunState.SUCCEEDED
    rig.do(lambda tx: tx.runs._connection.exec_driver_sql(write))
    assert rig.run(run).state is RunState.SUCCEEDED


def test_lists_in_lists_without_end_hide_nothing_else() -> None:
    """Gateways could show neither the run, nor any parked message, nor their own health."""
    rig, endless = Rig(), "[" * 20_000
    run = rig.submit({"a": job()})
    rig.do(lambda tx: tx.runs._connection.exec_driver_sql(f"UPDATE runs SET params = '{endless}'"))
    assert rig.do(lambda tx: run_detail(tx, find_run(tx, run))).params == {"damaged": endless[:1_000]}
    assert read_headers(endless) == {}


@pytest.mark.parametrize("damage", ["weight = -1", "policy = '[]'"])
def test_a_run_is_cancelled_beside_its_damaged_task_which_frees_no_slots(damage: str) -> None:
    rig, worker = Rig(), Hand("job-a", Kind.JOB)
    rig.hire(worker)
    run = begin(rig, {"a": job(), "b": job()}, max_parallel=1)
    rig.grant(worker, rig.take_order("a"))
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET {damage} WHERE n = 0"))
    rig.crash()
    lane = rig.engine.book.lanes["job"]
    before = lane.in_flight
    rig.deliver(CancelRuns(owner="me", runs=[run]))
    assert (rig.states(run), lane.in_flight) == ({"a": "cancelling", "b": "cancelled"}, before)
    rig.wait(minutes=1)
    assert (rig.run(run).state, lane.in_flight) == ("cancelled", 0)


def test_a_task_that_adds_others_beside_a_damaged_one_fails_and_says_why(rig: Rig, worker: Hand) -> None:
    run = rig.submit({"a": job(adds=True), "b": job(needs=["a"])})
    grant = rig.grant(worker, rig.take_order("a"))
    rig.do(lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET section = '[1]' WHERE n = 1"))
    rig.deliver(worker.report(grant, output={"tasks": {"x": job()}}))
    assert "the row of b is damaged" in rig.task(run).message
