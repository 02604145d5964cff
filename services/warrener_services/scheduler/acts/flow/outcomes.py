"""The outcome of a run before its closing tasks, as their templates read it.

It is written into their packed sections when the first of them may begin. So all of them read the same in each attempt,
however the others among them end.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence

from warrener.runs import COUNTS_AS_CANCELLED, RunState, SoFar, so_far
from warrener.states import FINAL, Move, SkipReason, State
from warrener.store.runs import RunRow
from warrener.store.tasks import TaskRow
from warrener.values.json_text import compact
from warrener.workflows.fields.policy import is_said, policy_of
from warrener_services.scheduler.tick.tick import Tick


def looks_back(row: TaskRow) -> bool:
    """Tell whether a task is a closing one that reads the outcome of its run, or the ends of other tasks."""
    return row.templated and is_said(row.policy, "closes") and "so_far" in json.loads(row.section)


def tell_outcome(tick: Tick, row: TaskRow, outcome: SoFar) -> None:
    """Give a closing task the outcome of its run, if it looks back."""
    if looks_back(row):
        tick.rewrite(row, compact({**json.loads(row.section), "so_far": outcome._asdict()}), templated=True)


def recall_outcome(tick: Tick, run: RunRow, rows: Iterable[TaskRow], again: Sequence[TaskRow]) -> SoFar | None:
    """Find the outcome anew for closing tasks that run again or have changed: the run counts their own ends, too.

    Return it, unless nobody was told.
    """
    work = [row for row in rows if not is_said(row.policy, "closes")]
    if not again or any(row.state not in FINAL for row in work):
        return None  # closing tasks are told when the others have ended
    aborted = _aborted_as(work)
    run.outcome = run.outcome or aborted
    outcome = so_far(
        failed=sum(row.has_failed and not row.excused for row in work),
        cancelled=sum(row.state in COUNTS_AS_CANCELLED for row in work),
        outcome=aborted,
    )
    for row in again:
        tell_outcome(tick, row, outcome)
    return outcome


def skip_undo(tick: Tick, row: TaskRow, outcome: SoFar) -> bool:
    """Skip a task that undoes another one if the run has not failed; return whether it was skipped."""
    if outcome.failed or outcome.state == RunState.FAILED or not is_said(row.policy, "undoes"):
        return False
    tick.move(row, Move.SKIP, cause=SkipReason.NEED, message="the run has not failed")
    return True


def _aborted_as(work: Sequence[TaskRow]) -> str | None:
    """Return the outcome that `abort_on` gave a run; None if it gave none, or if a person let the run go on since."""
    done = [row for row in work if row.state is not State.CANCELLED]
    last = max((row.ordered_at for row in done if row.ordered_at and not is_said(row.policy, "cleans")), default=None)
    outcome = None
    for row in done:
        rule = policy_of(row.policy).abort_on if is_said(row.policy, "abort_on") else None
        code = 0 if row.state is State.SUCCEEDED else row.exit_code
        if rule and rule.exit == code and row.ordered_at and row.finished_at and (not last or last <= row.finished_at):
            outcome = outcome if outcome == "failed" else rule.outcome
    return outcome
