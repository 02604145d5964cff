"""Database rows that were edited by hand or corrupted on disk are quarantined, and all other work continues."""

from __future__ import annotations

from contextlib import suppress

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, finish_call, job, submit_run
from warrener.core.errors import StoreUnavailableError
from warrener.core.pools import PoolQueue
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import TaskState
from warrener.db.rows.runs import RunFilter
from warrener.db.tables import parse_headers
from warrener.db.tables import tasks as tasks_table
from warrener.messages.submissions import CancelRunsMessage
from warrener_services.gateway.queries.runs import build_run_detail, find_run

DAMAGES = (
    "policy = 'broken'",
    "policy = '[]'",
    "flags = 'many'",
    "wait_type = 'unknown'",
    "wait_state = '{'",
    "wait_state = printf('%.20000c', '[')",
    """policy = '{"delay_s": 1e300}'""",
    "scheduling_key = x'ff41'",
    "scheduling_key = 'licence*0@job'",
    """policy = '{"lease_s": "long"}'""",
    "spec = '{'",
    "spec = '[1]'",
    "spec = ''",
    "state = 'lost in thought'",
    "kind = 'nothing'",
    "priority = -3",
    "slots = -1",
    "slots = 0",
    "attempt = -7",
    "tries = -1",
    "minus_path_s = 'x'",
    "ready_at = 'yesterday'",
    "deadline_at = -9000000000000000000",
    "due_at = 9223372036854775807",
    "name = CAST(x'ff41' AS TEXT)",
    "priority = 'high'",
    "attempt = 0.5",
    "slots = 1.5",
    "scheduling_key = printf('%.300c', 'x')",
    "name = printf('%.300c', 'x')",
    "workflow = printf('%.300c', 'x')",
    "instance_id = NULL",
    "worker = NULL",
    "join_verdicts = 'many'",
)


@pytest.mark.sampled
@pytest.mark.parametrize("damage", [*DAMAGES, "name = name"])
@pytest.mark.parametrize("state", ["ready", "running", "waiting"])
def test_corrupt_task_row_does_not_block_other_runs(damage: str, state: str) -> None:
    """This must also hold after scheduler restarts, while the corrupt row still exists."""
    harness, worker = SchedulerHarness(), FakeWorker("job-a", TaskKind.JOB)
    if state == "running":
        harness.add_workers(worker)
    bad = harness.submit({"a": job(), "b": job(needs=["a"])})
    if state == "running":
        harness.grant(worker, harness.last_dispatch("a"))
    n = int(state == "waiting")
    write = f"UPDATE tasks SET {damage} WHERE run = '{bad}' AND n = {n}"
    harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql(write))
    for _ in range(2):
        # The first read detects invalid UTF-8 and fails. The second read succeeds.
        with suppress(StoreUnavailableError):
            harness.crash()
            harness.add_workers(worker)
        harness.crash()
        harness.add_workers(worker)
        good = harness.submit({"a": job(), "b": job(needs=["a"])})
        for name in "ab":
            dispatch = next(
                dispatch
                for dispatch in reversed(harness.dispatches)
                if (dispatch.run, dispatch.task_name) == (good, name)
            )
            harness.deliver(worker.report(harness.grant(worker, dispatch)))
        harness.advance(seconds=40)
        assert harness.get_run(good).state == RunState.SUCCEEDED


@pytest.mark.parametrize(
    "damage",
    [
        "needs SET condition = 'unknown'",
        "needs SET condition = 'case', cases = '{'",
        "needs SET condition = 'case', cases = '5'",
        "needs SET condition = 'case', cases = NULL",
        "needs SET condition = 'case', cases = printf('%.20000c', '[')",
        """tasks SET policy = '{"delay_s": 1e300}' WHERE name = 'b'""",
    ],
)
def test_corrupt_dependency_or_delay_fails_only_its_task(
    harness: SchedulerHarness, call_worker: FakeWorker, damage: str
) -> None:
    run = harness.submit({"a": call(), "b": call(needs=["a"]), "c": call()})
    harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE {damage}"))
    finish_call(harness, call_worker, "a")
    finish_call(harness, call_worker, "c")
    assert harness.get_states(run) == {"a": "succeeded", "b": "failed", "c": "succeeded"}
    assert "is corrupt" in harness.get_task(run, 1).message


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_finally_tasks_start_on_time_although_one_is_corrupt(
    harness: SchedulerHarness, call_worker: FakeWorker, is_cancelled: bool
) -> None:
    tasks = {"a": call(), "b": call(), "bad": call(), "last": call()}
    run = submit_run(harness, tasks, **{"finally": ["bad", "last"]})
    harness.transact(
        lambda tx: tx.tasks._connection.exec_driver_sql("UPDATE tasks SET policy = 'broken' WHERE name = 'bad'")
    )
    finish_call(harness, call_worker, "a")
    assert harness.get_states(run)["last"] is TaskState.WAITING
    if is_cancelled:
        harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    finish_call(harness, call_worker, "b")
    finish_call(harness, call_worker, "last")
    assert harness.get_states(run)["bad"] is (TaskState.CANCELLED if is_cancelled else TaskState.FAILED)
    assert harness.get_run(run).state in FINAL_RUN_STATES


EDGES = (2**63 - 1, -(2**63), 253_402_300_800_000_000, "'yesterday'")
"""Values that are not valid timestamps. The database stores microseconds, and a manual edit can write anything."""


@pytest.mark.parametrize("moment", EDGES, ids=str)
@pytest.mark.parametrize("column", ["logical_time", "accepted_at", "finished_at"])
def test_run_with_invalid_timestamp_does_not_block_other_runs(column: str, moment: object) -> None:
    harness, worker = SchedulerHarness(), FakeWorker("job-a", TaskKind.JOB)
    bad = harness.submit({"a": job()})
    write = f"UPDATE runs SET {column} = {moment} WHERE id = '{bad}'"
    harness.transact(lambda tx: tx.runs._connection.exec_driver_sql(write))
    harness.crash()
    harness.add_workers(worker)
    good = harness.submit({"a": job()})
    dispatch = next(dispatch for dispatch in reversed(harness.dispatches) if dispatch.run == good)
    harness.deliver(worker.report(harness.grant(worker, dispatch)))
    assert harness.get_run(good).state == RunState.SUCCEEDED
    assert good in {run.id for run in harness.transact(lambda tx: tx.runs.list(RunFilter()))}


def test_corrupt_run_state_is_derived_from_tasks(harness: SchedulerHarness) -> None:
    harness.add_workers(worker := FakeWorker("job-a", TaskKind.JOB))
    run = harness.submit({"a": job()})
    write = f"UPDATE runs SET state = 'lost in thought' WHERE id = '{run}'"
    harness.transact(lambda tx: tx.runs._connection.exec_driver_sql(write))
    harness.crash()
    harness.add_workers(worker)
    assert harness.get_run(run).state is RunState.RUNNING
    harness.deliver(worker.report(harness.grant(worker, harness.last_dispatch())))
    assert harness.get_run(run).state is RunState.SUCCEEDED
    harness.transact(lambda tx: tx.runs._connection.exec_driver_sql(write))
    assert harness.get_run(run).state is RunState.SUCCEEDED


def test_deeply_nested_json_does_not_break_queries() -> None:
    """Such a value once stopped gateways from showing the run, any dead letter, or their own health."""
    harness, endless = SchedulerHarness(), "[" * 20_000
    run = harness.submit({"a": job()})
    harness.transact(lambda tx: tx.runs._connection.exec_driver_sql(f"UPDATE runs SET params = '{endless}'"))
    assert harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run))).params == {"damaged": endless[:1_000]}
    assert parse_headers(endless) == {}


@pytest.mark.parametrize("damage", ["slots = -1", "policy = '[]'"])
def test_cancelling_run_with_corrupt_task_keeps_slot_count_correct(damage: str) -> None:
    harness, worker = SchedulerHarness(), FakeWorker("job-a", TaskKind.JOB)
    harness.add_workers(worker)
    run = submit_run(harness, {"a": job(), "b": job()}, max_parallel=1)
    harness.grant(worker, harness.last_dispatch("a"))
    harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE tasks SET {damage} WHERE n = 0"))
    harness.crash()
    task_queue = harness.engine.state.attempts.queue_loads[PoolQueue("job")]
    before = task_queue.in_flight
    harness.deliver(CancelRunsMessage(owner="me", runs=[run]))
    assert (harness.get_states(run), task_queue.in_flight) == ({"a": "cancelling", "b": "cancelled"}, before)
    harness.advance(minutes=1)
    assert (harness.get_run(run).state, task_queue.in_flight) == ("cancelled", 0)


@pytest.mark.sampled
@pytest.mark.parametrize("column", [column.name for column in tasks_table.c if not column.primary_key])
def test_run_can_be_cancelled_whatever_a_task_column_contains(column: str) -> None:
    """Each value is written to a running, a ready and a waiting task, in a run of its own."""
    harness, worker = SchedulerHarness(), FakeWorker("job-a", TaskKind.JOB)
    harness.add_workers(worker)
    runs = {}
    for value in ("'nonsense'", "x'ff41'", "-7", "0"):
        runs[value] = harness.submit({"a": job(), "b": call(), "c": job(needs=["a"])})
        harness.grant(worker, harness.last_dispatch("a"))
    for value, run in runs.items():
        write = f"""UPDATE tasks SET "{column}" = {value} WHERE run = '{run}'"""
        harness.transact(lambda tx, write=write: tx.tasks._connection.exec_driver_sql(write))
    harness.crash()
    harness.deliver(CancelRunsMessage(owner="me", runs=list(runs.values())))
    for _ in range(3):
        harness.advance(minutes=1)
    assert {value: harness.get_run(run).state for value, run in runs.items()} == dict.fromkeys(runs, "cancelled")


@pytest.mark.parametrize(
    "damage",
    [
        "tasks SET join_verdicts = 'many' WHERE n = 1 AND run",
        """tasks SET policy = '{"repeats": true}' WHERE run""",
        "runs SET site = x'ff41' WHERE id",
        "runs SET site = 'local', site_directory = x'ff41' WHERE id",
    ],
)
def test_value_that_is_used_when_a_task_ends_does_not_block_other_runs(
    harness: SchedulerHarness, worker: FakeWorker, damage: str
) -> None:
    bad = harness.submit({"a": job(), "b": job(needs=["a"], join="all_done")})
    grant = harness.grant(worker, harness.last_dispatch("a"))
    harness.transact(lambda tx: tx.tasks._connection.exec_driver_sql(f"UPDATE {damage} = '{bad}'"))
    harness.crash()
    harness.add_workers(worker)
    harness.deliver(worker.report(grant))
    good = harness.submit({"c": job()})
    harness.deliver(worker.report(harness.grant(worker, harness.last_dispatch("c"))))
    assert harness.get_run(good).state == RunState.SUCCEEDED
    harness.deliver(CancelRunsMessage(owner="me", runs=[bad]))
    harness.advance(minutes=1)
    assert harness.get_run(bad).state in FINAL_RUN_STATES
