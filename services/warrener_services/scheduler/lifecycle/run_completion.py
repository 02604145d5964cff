"""The end of a run: its closing tasks, and what a failure halts.

The outcome of a run before its closing tasks, as their templates read it.

It is written into their packed sections when the first of them may begin. So all of them read the same in each attempt,
however the others among them end.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Sequence

from warrener.core.ids import TaskRef
from warrener.core.json_utils import dump_json
from warrener.core.run_states import COUNTS_AS_CANCELLED, HALTED_PREFIX, InterimRunResult, compute_interim_result
from warrener.core.task_states import FINAL_TASK_STATES
from warrener.db.rows.commands import CANCEL_ALL_DETAIL, NewRunCommand
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.spec.policy import has_flag, parse_policy
from warrener_services.scheduler.lifecycle.child_runs import finish_parent_task
from warrener_services.scheduler.lifecycle.corrupt_tasks import fail_if_corrupt
from warrener_services.scheduler.lifecycle.successors import (
    can_handle_failure,
    is_joining,
    propagate_to_successors,
    start_task,
)
from warrener_services.scheduler.state.validation import find_row_fault
from warrener_services.scheduler.tick.tick import Tick


def reads_run_outcome(row: TaskRow) -> bool:
    """Tell whether a task is a closing one that reads the outcome of its run, or the ends of other tasks."""
    return row.templated and has_flag(row.policy, "closes") and "so_far" in json.loads(row.section)


def store_run_outcome(tick: Tick, row: TaskRow, outcome: InterimRunResult) -> None:
    """Give a closing task the outcome of its run, if it looks back."""
    if reads_run_outcome(row):
        tick.replace_spec(row, dump_json({**json.loads(row.section), "so_far": outcome._asdict()}), templated=True)


def recompute_run_outcome(tick: Tick, rows: Iterable[TaskRow], rerun: Sequence[TaskRow]) -> None:
    """Recompute the outcome for closing tasks that run again or have changed: the run's counts include their ends."""
    work = [row for row in rows if not has_flag(row.policy, "closes")]
    if not rerun or any(row.state not in FINAL_TASK_STATES for row in work):
        return  # closing tasks are told when the others have ended
    outcome = compute_interim_result(
        failed=sum(row.has_failed and not row.excused for row in work),
        cancelled=sum(row.state in COUNTS_AS_CANCELLED for row in work),
        outcome=_get_abort_outcome(work),
    )
    for row in rerun:
        store_run_outcome(tick, row, outcome)


def reset_run_outcome(tick: Tick, run: RunRow, rows: Collection[TaskRow], rerun: Collection[int]) -> None:
    """Forget what had decided the end of a run, as these tasks run again.

    If all of them are closing tasks, the aborts of the others stand. So does the end of another task that decides.
    """
    final_tasks = [row for row in rows if has_flag(row.policy, "closes")]
    is_only_final = {row.n for row in final_tasks}.issuperset(rerun)
    for row in filter(_get_task_abort_outcome, rows):
        if row.n in rerun or not is_only_final:
            tick.set_flag(row, "aborted", value=False)
    if not any(has_flag(row.policy, "decides") and row.n not in rerun for row in rows):
        run.outcome = _get_abort_outcome(final_tasks) or _get_abort_outcome(rows)


def _get_abort_outcome(rows: Iterable[TaskRow]) -> str | None:
    """Return the outcome that `abort_on` gave a run, if that stands; of two, the failure counts."""
    outcomes = {*filter(None, map(_get_task_abort_outcome, rows))}
    return "failed" if "failed" in outcomes else next(iter(outcomes), None)


def _get_task_abort_outcome(row: TaskRow) -> str | None:
    """Return the outcome with which a task has aborted its run, if that stands."""
    policy = parse_policy(row.policy) if has_flag(row.policy, "abort_on") else None
    if policy is None or policy.abort_on is None:
        return None
    return policy.abort_on.outcome if policy.aborted else None


_MAX_FAILURES_CHECKED = 1_000
"""How many failures of a run are looked at; with more, some stand."""


def propagate_task_results(tick: Tick) -> None:
    """Carry on what follows of ended tasks, and count them, until nothing changes any more."""
    while True:
        propagate_to_successors(tick)
        finalizing, failing = tick.update_run_counts()
        for run in failing:
            if _has_unrecoverable_failure(tick, run):
                request_halt(tick, run, "another task failed", include_running=run.on_failure == "fail_fast")
        ended, tick.runs.ended_children = tick.runs.ended_children, []
        if not finalizing and not ended:
            return
        for run in finalizing:
            _start_final_tasks(tick, run)
        for child in ended:
            finish_parent_task(tick, child)


def request_halt(tick: Tick, run: RunRow, reason: str, *, include_running: bool) -> None:
    """Have the unfinished tasks of a run cancelled, a bounded number at a time; `everything`: also those at work."""
    tick.changes.forwarded_commands.append(
        NewRunCommand(run.id, "halt", tick.now, reason, CANCEL_ALL_DETAIL if include_running else None)
    )
    if run.on_failure is not None and not run.on_failure.startswith(HALTED_PREFIX):
        run.on_failure = f"{HALTED_PREFIX}{run.on_failure}"
    tick.runs.mark_dirty(run)
    tick.state.schedule_poll(tick.now)


def _has_unrecoverable_failure(tick: Tick, run: RunRow) -> bool:
    """Tell whether a failure stands: no task that may still make up for it waits or runs."""
    stored = map(tick.get_current, tick.tx.tasks.list_for_display(run.id, _MAX_FAILURES_CHECKED))
    rows = {row.ref: row for row in (*stored, *tick.finished) if row.run == run.id}
    failed = {ref for ref, row in rows.items() if row.has_failed and not row.excused}
    awaited = {
        TaskRef(run.id, upstream)
        for upstream, condition, loaded in tick.tx.tasks.list_successors(failed)
        if can_handle_failure(loaded, condition) and tick.get_current(loaded).state not in FINAL_TASK_STATES
    }
    return not failed <= awaited


def _start_final_tasks(tick: Tick, run: RunRow) -> None:
    """Let the closing tasks of a run begin, as far as they need no other one."""
    assert run.closing is not None
    limit = run.closing + len(tick.finished)  # the store does not know the ends of this tick yet
    rows = [
        row
        for row in tick.list_cancellable_tasks(run, tick.tx.tasks.list_open(run.id, limit), limit)
        if _is_waiting_final_task(row)
    ]
    if len(rows) < run.closing:  # in this tick, a person has opened them again
        rows = [row for row in tick.list_run_tasks(run.id) if _is_waiting_final_task(row)]
    if len(rows) < run.unfinished:  # a damaged one has ended early, and nobody could tell that it closes
        run.closing = len(rows) or None
        tick.runs.mark_dirty(run)
        return
    outcome = compute_interim_result(failed=run.failed, cancelled=run.cancelled, outcome=run.outcome)
    for row in rows:
        tick.mark_dirty(row)
        row.unmet -= 1
        if fail_if_corrupt(tick, row):
            continue
        store_run_outcome(tick, row, outcome)
        if not row.unmet:
            start_task(tick, row)
    run.closing = None
    tick.runs.mark_dirty(run)


def _is_waiting_final_task(row: TaskRow) -> bool:
    return is_joining(row) and (has_flag(row.policy, "closes") or find_row_fault(row) is not None)
