"""Completes runs: starts their `finally` tasks, and halts them after a failure.

The templates of `finally` tasks can read the run's outcome so far. That outcome is written into their unresolved specs
when the first of them can start. Every attempt of every `finally` task therefore sees the same value, regardless of how
the other `finally` tasks end.
"""

from __future__ import annotations

from warrener.model.ids import TaskRef
from warrener.model.run_states import RunResultBeforeFinally, compute_interim_result
from warrener.model.task_states import FINAL_TASK_STATES, TaskFlag
from warrener_services.control_plane.db.rows.run_commands import CANCEL_ALL_DETAIL
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.dependencies import (
    can_handle_failure,
    is_joining,
    propagate_to_successors,
    start_task,
)
from warrener_services.scheduler.tick.tick import Tick


def reads_run_outcome(row: TaskRow) -> bool:
    """Return whether a task is a `finally` task that reads its run's outcome or the results of other tasks."""
    return row.templated and row.policy.is_finally and row.spec.reads_run_status


def store_run_outcome(tick: Tick, row: TaskRow, outcome: RunResultBeforeFinally) -> None:
    """Write the run's outcome so far into the spec of a `finally` task, if the task reads it."""
    if reads_run_outcome(row):
        tick.tasks.replace_spec(row, row.spec.replace(run_status=outcome._asdict()), templated=True)


_MAX_FAILURES_CHECKED = 1_000
"""The maximum number of failures checked for a handler task. If a run has more, some count as unhandled."""


def propagate_task_results(tick: Tick) -> None:
    """Propagate finished tasks to their successors and runs until nothing changes any more."""
    while True:
        propagate_to_successors(tick)
        finalizing, failing = tick.runs.count_finished(tick.tasks.take_uncounted())
        for run in failing:
            if _has_unrecoverable_failure(tick, run):
                request_halt(tick, run, "another task failed", include_running=run.on_failure == "fail_fast")
        if not finalizing:
            return
        for run in finalizing:
            _start_final_tasks(tick, run)


def request_halt(tick: Tick, run: RunRow, reason: str, *, include_running: bool) -> None:
    """Queue a command that cancels a run's unstarted tasks in batches, and its running tasks if `include_running`."""
    tick.add_command(run.id, "halt", reason, CANCEL_ALL_DETAIL if include_running else None)
    run.halted = True
    tick.runs.mark_dirty(run)


def _has_unrecoverable_failure(tick: Tick, run: RunRow) -> bool:
    """Return whether a run has a failure that no waiting or running handler task can still recover from."""
    stored = map(tick.tasks.get_current, tick.tx.tasks.list_for_display(run.id, _MAX_FAILURES_CHECKED))
    rows = {row.ref: row for row in (*stored, *tick.tasks.finished) if row.run == run.id}
    failed = {ref for ref, row in rows.items() if row.has_failed and not row.excused and _has_failed_now(row)}
    awaited = {
        TaskRef(run.id, upstream)
        for upstream, condition, loaded in tick.tx.tasks.list_successors(failed)
        if can_handle_failure(loaded, condition) and tick.tasks.get_current(loaded).state not in FINAL_TASK_STATES
    }
    return not failed <= awaited


def _has_failed_now(row: TaskRow) -> bool:
    """Return whether a failure is new. An earlier one must not halt the tasks that a user has selected for a rerun."""
    return TaskFlag.NOT_REPEATED not in row.flags


def _start_final_tasks(tick: Tick, run: RunRow) -> None:
    """Start a run's `finally` tasks after all others have finished, except those that need another `finally` task."""
    assert run.final_task_count is not None
    # Tasks that finished in this tick are still unfinished in the database.
    limit = run.final_task_count + len(tick.tasks.finished)
    rows = [
        row
        for row in tick.tasks.list_cancellable(run, tick.tx.tasks.list_open(run.id, limit), limit)
        if is_joining(row) and row.policy.is_finally
    ]
    # The count is too high if a `finally` task has ended early, because a user has skipped one that it needs.
    if len(rows) < run.unfinished:
        run.final_task_count = len(rows) or None
        tick.runs.mark_dirty(run)
        return
    outcome = compute_interim_result(failed=run.failed, cancelled=run.cancelled, outcome=run.outcome)
    for row in rows:
        tick.tasks.mark_dirty(row)
        row.unmet_needs -= 1
        store_run_outcome(tick, row, outcome)
        if not row.unmet_needs:
            start_task(tick, row)
    run.final_task_count = None
    tick.runs.mark_dirty(run)
