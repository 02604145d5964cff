"""Limits as the gateway shows them: their bounds, who has them, and who waits."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

from warrener.client.views.fleet import LimitDetail, LimitTask, LimitView
from warrener.lanes import limits_in
from warrener.rules.limits import bound_of, uses_of
from warrener.states import State
from warrener.store import Transaction
from warrener.store.limits import Holder
from warrener.store.tasks import TaskRow

_FIRST = 20
"""How many tasks are named that have a limit or wait for it."""


def limit_views(tx: Transaction) -> list[LimitView]:
    """Read every limit that was set or is named by a task, by name."""
    rows = {limit.name: limit for limit in tx.limits.all()}
    bounds = {name: limit.most for name, limit in rows.items()}
    used: Counter[str] = Counter()
    waiting: Counter[str] = Counter()
    for one in tx.limits.standing():
        for name, weight in uses_of(limits_in(one.line)):
            if one.in_flight:
                used[name] += weight * one.tasks
            else:
                waiting[name] += one.tasks
    found = []
    for name in sorted(rows.keys() | used.keys() | waiting.keys()):
        row = rows.get(name)
        about = {} if row is None else {"by": row.by, "reason": row.reason, "at": row.at}
        found.append(LimitView(name=name, most=bound_of(name, bounds), used=used[name], waiting=waiting[name], **about))
    return found


def limits_of(tx: Transaction, tasks: Iterable[TaskRow]) -> dict[str, LimitView]:
    """Read the limits by name, if any of these tasks waits for one."""
    if not any(task.limits and task.state is State.READY for task in tasks):
        return {}
    return {view.name: view for view in limit_views(tx)}


def limit_detail(tx: Transaction, view: LimitView) -> LimitDetail:
    """Add the tasks that have a limit, and the first ones that wait for it."""
    lines = {
        one.line for one in tx.limits.standing() if view.name in {use.name for use in uses_of(limits_in(one.line))}
    }
    return LimitDetail(
        **dict(view),
        held_by=[_task(one) for one in tx.limits.tasks(lines, _FIRST, in_flight=True)],
        next=[_task(one) for one in tx.limits.tasks(lines, _FIRST, in_flight=False)],
    )


def full(views: Mapping[str, LimitView], limits: str) -> str | None:
    """Say which limit of a task has no room, and why; None if all have."""
    for name, weight in uses_of(limits):
        view = views.get(name)
        if view is None or view.most is None:
            return f"there is no limit {name} any more: `warrener limits set {name} 5`"
        if weight > view.most:
            return f"it takes {weight} of its limit {name}, which is {view.most}: `warrener limits set {name} {weight}`"
        if view.used + weight > view.most:
            taken = f"{view.used} of {view.most} of its limit {name} are taken"
            return f"{taken}: `warrener limits show {name}` names who has them"
    return None


def _task(one: Holder) -> LimitTask:
    return LimitTask(run=one.run, task=one.task, since=one.since)
