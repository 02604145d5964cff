"""The end of a run: its closing tasks, and what a failure halts."""

from __future__ import annotations

from warrener.ids import TaskRef
from warrener.runs import HALTED, so_far
from warrener.states import FINAL
from warrener.store.intents import EVERYTHING, Wish
from warrener.store.runs import RunRow
from warrener.store.tasks import TaskRow
from warrener.workflows.fields.policy import is_said
from warrener_services.scheduler.book.soundness import fault_of
from warrener_services.scheduler.tick.tick import Tick

from .children import end_parent
from .damaged import fail_damaged
from .outcomes import tell_outcome
from .successors import follow, is_joining, may_excuse, stand_in_line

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
