"""Invalid values in the rows of one run cannot stop the other runs, and do not make that run hang."""

from __future__ import annotations

from contextlib import suppress

import pytest

from tests.support.error_guard import guard_errors
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, call, job
from warrener.core.errors import StoreRejectedError
from warrener.model.ids import RunId
from warrener.model.run_states import FINAL_RUN_STATES
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import FINAL_TASK_STATES
from warrener_services.control_plane.db.tables import parse_headers, runs, tasks
from warrener_services.gateway.queries.runs import build_run_detail, find_run

BAD_VALUES = ("'[1]?'", "'[1]'", "printf('%.300c', '?')", "-7", "9223372036854775807", "NULL")
UNCHECKED_COLUMNS = {"project", "first_run", "site", "site_directory", "paused_at"}
"""The columns that only validated input reaches, or in which any value means something, such as an absent site."""
COLUMNS = [
    f"{table.name}.{column.name}"
    for table in (runs, tasks)
    for column in table.c
    if not column.primary_key and column.name not in UNCHECKED_COLUMNS
]
CASES = [
    (column, value)
    for column in COLUMNS
    for value in BAD_VALUES
    if column != "tasks.scheduling_key" or "?" in value  # Any other text is the name of a task queue.
    if column != "tasks.name" or "printf" not in value  # Planning limits the length, and events rely on that.
]
WORKFLOW = {"running": job(), "ready": call(), "waiting": job(needs=["running", "ready"])}


def execute(harness: SchedulerHarness, statement: str) -> None:
    harness.transact(lambda tx: tx._connection.exec_driver_sql(statement))


def work_until_finished(harness: SchedulerHarness, workers: list[FakeWorker], ids: list[RunId]) -> None:
    """Let the workers finish every dispatched task, for at most ten simulated minutes."""
    for _ in range(30):
        harness.add_workers(*workers)
        while harness.dispatches:
            dispatch = harness.dispatches.pop()
            worker = next(worker for worker in workers if worker.kind == dispatch.task_kind)
            harness.deliver(worker.claim(dispatch))
            while worker.grants:
                harness.deliver(worker.report(worker.grants.pop()))
        if all(harness.get_run(run).state in FINAL_RUN_STATES for run in ids):
            return
        harness.advance(seconds=20)


@pytest.mark.sampled
@pytest.mark.parametrize(("column", "value"), CASES)
def test_bad_value_is_rejected_or_affects_only_its_run(harness: SchedulerHarness, column: str, value: str) -> None:
    job_worker = FakeWorker("job-a", TaskKind.JOB)
    harness.add_workers(job_worker)
    bad = harness.submit(WORKFLOW)
    harness.grant(job_worker, harness.dispatches.pop())
    good = harness.submit(WORKFLOW)
    table, name = column.split(".")
    with suppress(StoreRejectedError):
        execute(
            harness, f"""UPDATE {table} SET "{name}" = {value} WHERE {"id" if table == "runs" else "run"} = '{bad}'"""
        )

    guard_errors(harness)
    harness.crash()
    harness.deliver(job_worker.report(job_worker.grants.pop()))
    work_until_finished(harness, [job_worker, FakeWorker("call-a")], [bad, good])

    assert harness.get_run(good).state == "succeeded"
    assert harness.get_run(bad).state in FINAL_RUN_STATES
    assert {*harness.get_states(bad).values()} <= FINAL_TASK_STATES


def test_deeply_nested_json_does_not_break_queries() -> None:
    """Such a value once stopped gateways from showing the run, any dead letter, or their own health."""
    harness, endless = SchedulerHarness(), "[" * 20_000
    run = harness.submit({"a": job()})
    harness.transact(lambda tx: tx.runs._connection.exec_driver_sql(f"UPDATE runs SET params = '{endless}'"))
    assert harness.transact(lambda tx: build_run_detail(tx, find_run(tx, run))).params == {"damaged": endless[:1_000]}
    assert parse_headers(endless) == {}
