"""The outcome of a run before its closing tasks, as their templates read it.

It is written into their packed sections when the first of them may begin. So all of them read the same in each attempt,
however the others among them end.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Sequence

from warrener.runs import COUNTS_AS_CANCELLED, SoFar, so_far
from warrener.states import FINAL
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
