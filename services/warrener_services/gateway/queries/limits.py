"""Limits as the gateway shows them: their bounds, who has them, and who waits."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from warrener.api.admin import HoldView, LimitDetail, LimitTask, LimitView
from warrener.core.ids import TaskRef
from warrener.core.task_queues import limits_in
from warrener.core.task_states import State
from warrener.db.base import Transaction
from warrener.db.rows.limits import Holder, bounds_in, taken
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.limits import ATTEMPT, bound_of, entry_of, uses_of
from warrener.scheduling.scheduling_key import read_profile

_FIRST = 20
"""How many tasks are named that have a limit or wait for it."""


def limit_views(tx: Transaction) -> list[LimitView]:
    """Read every limit that was set or is named by a task, by name."""
    rows = {limit.name: limit for limit in tx.limits.all()}
    bounds = {name: limit.most for name, limit in rows.items()}
    standing = tx.limits.standing()
    used = taken((one for one in standing if one.in_flight), tx.limits.kept())
    for hold in tx.limits.holds():
        used[hold.name] += hold.weight
    waiting, too_heavy = Counter[str](), Counter[str]()
    for one in standing:
        for name, weight, _ in () if one.in_flight else uses_of(limits_in(one.line)):
            waiting[name] += one.tasks
            too_heavy[name] += one.tasks * (weight > (bound_of(name, bounds) or 0))
    found = []
    for name in sorted(rows.keys() | used.keys() | waiting.keys()):
        row = rows.get(name)
        about: dict[str, Any] = {} if row is None else {"by": row.by, "reason": row.reason, "at": row.at}
        if (its := entry_of(name, rows)) is not None and its.rate is not None:
            about |= {"rate": str(its.rate), "burst": its.rate.burst}
        about |= {"used": used[name], "waiting": waiting[name], "too_heavy": too_heavy[name]}
        found.append(LimitView(name=name, most=bound_of(name, bounds), **about))
    return found


def limits_of(tx: Transaction, tasks: Iterable[TaskRow]) -> dict[str, LimitView]:
    """Read the limits by name, if any of these tasks waits for one."""
    if not any(task.limits and task.state is State.READY for task in tasks):
        return {}
    return {view.name: view for view in limit_views(tx)}


def limit_detail(tx: Transaction, view: LimitView) -> LimitDetail:
    """Add the tasks that have a limit, and the first ones that wait for it."""
    uses = {
        one.line: use for one in tx.limits.standing() for use in uses_of(limits_in(one.line)) if use.name == view.name
    }
    kept = [one for one in tx.limits.kept() if one.name == view.name][:_FIRST]
    names = {ref: row.name for ref, row in tx.tasks.load([TaskRef(one.run, one.n) for one in kept]).items()}
    holders = [Holder(one.run, names.get(TaskRef(one.run, one.n), ""), one.at) for one in kept]
    holders += tx.limits.tasks([line for line, use in uses.items() if use.keep == ATTEMPT], _FIRST, in_flight=True)
    return LimitDetail(
        **dict(view),
        held_by=[_task(one) for one in holders],
        holds=hold_views(tx, view.name),
        next=[_task(one) for one in tx.limits.tasks(uses, _FIRST, in_flight=False)],
    )


def hold_views(tx: Transaction, name: str) -> list[HoldView]:
    """Read the holds of a limit. One is granted once the schedulers have given back so much of their portions."""
    free = bound_of(name, bounds_in(tx.limits)) or 0
    free -= sum(one.size for one in tx.limits.portions([name]).get(name, {}).values())
    return [
        HoldView(**one._asdict(), granted=(free := free - one.weight) >= 0)
        for one in tx.limits.holds()
        if one.name == name
    ]


def rated(views: Mapping[str, LimitView], task: TaskRow) -> str:
    """Name the rates of a task; empty without any."""
    known = (views[use.name] for use in uses_of(task.limits) if use.name in views)
    return " and ".join(f"its limit {one.name} lets tasks start at a rate of {one.rate}" for one in known if one.rate)


def full(views: Mapping[str, LimitView], task: TaskRow) -> str | None:
    """Say which limit of a task has no room, and why; None if all have."""
    for name, weight, keep in uses_of(task.limits):
        if keep != ATTEMPT and keep[0] in read_profile(task.profile).marks:
            continue  # it has this one already
        view = views.get(name)
        if view is None or view.most is None:
            return f"there is no limit {name} any more: `warrener limits set {name} 5`"
        if weight > view.most:
            return f"it takes {weight} of its limit {name}, which is {view.most}: `warrener limits set {name} {weight}`"
        if view.used + weight > view.most:
            says = f"{view.used} of {view.most} of its limit {name} are taken"
            says += f", and it needs {weight}" if weight > 1 else ""
            return f"{says}: `warrener limits show {name}` names who has them"
    return None


def _task(one: Holder) -> LimitTask:
    return LimitTask(run=one.run, task=one.task, since=one.since)
