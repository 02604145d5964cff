"""The end of a run: its closing tasks, and what a failure halts.

The outcome of a run before its closing tasks, as their templates read it.

It is written into their packed sections when the first of them may begin. So all of them read the same in each attempt,
however the others among them end.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Sequence

from warrener.core.ids import TaskRef
from warrener.core.json_utils import compact
from warrener.core.run_states import COUNTS_AS_CANCELLED, HALTED, SoFar, so_far
from warrener.core.task_states import FINAL
from warrener.db.rows.commands import EVERYTHING, Wish
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.spec.policy import is_said, policy_of
from warrener_services.scheduler.lifecycle.child_runs import end_parent
from warrener_services.scheduler.lifecycle.corrupt_tasks import fail_damaged
from warrener_services.scheduler.lifecycle.successors import follow, is_joining, may_excuse, stand_in_line
from warrener_services.scheduler.state.validation import fault_of
from warrener_services.scheduler.tick.tick import Tick


def looks_back(row: TaskRow) -> bool:
    """Tell whether a task is a closing one that reads the outcome of its run, or the ends of other tasks."""
    return row.templated and is_said(row.policy, "closes") and "so_far" in json.loads(row.section)


def tell_outcome(tick: Tick, row: TaskRow, outcome: SoFar) -> None:
    """Give a closing task the outcome of its run, if it looks back."""
    if looks_back(row):
        tick.rewrite(row, compact({**json.loads(row.section), "so_far": outcome._asdict()}), templated=True)


def recall_outcome(tick: Tick, rows: Iterable[TaskRow], again: Sequence[TaskRow]) -> None:
    """Recompute the outcome for closing tasks that run again or have changed: the run's counts include their ends."""
    work = [row for row in rows if not is_said(row.policy, "closes")]
    if not again or any(row.state not in FINAL for row in work):
        return  # closing tasks are told when the others have ended
    outcome = so_far(
        failed=sum(row.has_failed and not row.excused for row in work),
        cancelled=sum(row.state in COUNTS_AS_CANCELLED for row in work),
        outcome=_aborted_as(work),
    )
    for row in again:
        tell_outcome(tick, row, outcome)


def forget_outcome(tick: Tick, run: RunRow, rows: Collection[TaskRow], again: Collection[int]) -> None:
    """Forget what had decided the end of a run, as these tasks run again.

    If all of them are closing tasks, the aborts of the others stand. So does the end of another task that decides.
    """
    closing = [row for row in rows if is_said(row.policy, "closes")]
    only_closes = {row.n for row in closing}.issuperset(again)
    for row in filter(_abort_of, rows):
        if row.n in again or not only_closes:
            tick.say(row, "aborted", value=False)
    if not any(is_said(row.policy, "decides") and row.n not in again for row in rows):
        run.outcome = _aborted_as(closing) or _aborted_as(rows)


def _aborted_as(rows: Iterable[TaskRow]) -> str | None:
    """Return the outcome that `abort_on` gave a run, if that stands; of two, the failure counts."""
    outcomes = {*filter(None, map(_abort_of, rows))}
    return "failed" if "failed" in outcomes else next(iter(outcomes), None)


def _abort_of(row: TaskRow) -> str | None:
    """Return the outcome with which a task has aborted its run, if that stands."""
    policy = policy_of(row.policy) if is_said(row.policy, "abort_on") else None
    if policy is None or policy.abort_on is None:
        return None
    return policy.abort_on.outcome if policy.aborted else None


_FAILURES = 1_000
"""How many failures of a run are looked at; with more, some stand."""


def close(tick: Tick) -> None:
    """Carry on what follows of ended tasks, and count them, until nothing changes any more."""
    while True:
        follow(tick)
        ending, failing = tick.close_runs()
        for run in failing:
            if _has_lost(tick, run):
                halt_soon(tick, run, "another task failed", everything=run.on_failure == "fail_fast")
        ended, tick.runs.ended_children = tick.runs.ended_children, []
        if not ending and not ended:
            return
        for run in ending:
            _begin_closing(tick, run)
        for child in ended:
            end_parent(tick, child)


def halt_soon(tick: Tick, run: RunRow, reason: str, *, everything: bool) -> None:
    """Have the unfinished tasks of a run cancelled, a bounded number at a time; `everything`: also those at work."""
    tick.changes.wanted.append(Wish(run.id, "halt", tick.now, reason, EVERYTHING if everything else None))
    if run.on_failure is not None and not run.on_failure.startswith(HALTED):
        run.on_failure = f"{HALTED}{run.on_failure}"
    tick.runs.touch(run)
    tick.book.look_by(tick.now)


def _has_lost(tick: Tick, run: RunRow) -> bool:
    """Tell whether a failure stands: no task that may still make up for it waits or runs."""
    stored = map(tick.row, tick.tx.tasks.first_of_run(run.id, _FAILURES))
    rows = {row.ref: row for row in (*stored, *tick.finished) if row.run == run.id}
    failed = {ref for ref, row in rows.items() if row.has_failed and not row.excused}
    awaited = {
        TaskRef(run.id, upstream)
        for upstream, condition, loaded in tick.tx.tasks.successors(failed)
        if may_excuse(loaded, condition) and tick.row(loaded).state not in FINAL
    }
    return not failed <= awaited


def _begin_closing(tick: Tick, run: RunRow) -> None:
    """Let the closing tasks of a run begin, as far as they need no other one."""
    assert run.closing is not None
    most = run.closing + len(tick.finished)  # the store does not know the ends of this tick yet
    rows = [row for row in tick.open_tasks(run, tick.tx.tasks.open_of_run(run.id, most), most) if _waits(row)]
    if len(rows) < run.closing:  # in this tick, a person has opened them again
        rows = [row for row in tick.tasks_of(run.id) if _waits(row)]
    if len(rows) < run.unfinished:  # a damaged one has ended early, and nobody could tell that it closes
        run.closing = len(rows) or None
        tick.runs.touch(run)
        return
    outcome = so_far(failed=run.failed, cancelled=run.cancelled, outcome=run.outcome)
    for row in rows:
        tick.note(row)
        row.unmet -= 1
        if fail_damaged(tick, row):
            continue
        tell_outcome(tick, row, outcome)
        if not row.unmet:
            stand_in_line(tick, row)
    run.closing = None
    tick.runs.touch(run)


def _waits(row: TaskRow) -> bool:
    return is_joining(row) and (is_said(row.policy, "closes") or fault_of(row) is not None)
