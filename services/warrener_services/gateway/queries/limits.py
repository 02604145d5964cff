"""Views of named limits: their maximums, the tasks that hold them, and the tasks that are waiting for them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

from warrener.api.admin import LimitDetailView, LimitTaskView, LimitView
from warrener.core.ids import TaskRef
from warrener.db.base import Transaction
from warrener.db.rows.limits import TaskUsingLimit, compute_limit_usage
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT, LimitUse, find_limit_entry, get_limit_maximum
from warrener_services.gateway.explanation_formatting import Explanation

_MAX_LISTED_TASKS = 20
"""The maximum number of holding or waiting tasks that are listed for a limit."""


def list_limit_views(tx: Transaction) -> list[LimitView]:
    """Return every limit that has been set or is used by a task, sorted by name."""
    rows = {limit.name: limit for limit in tx.limits.list_all()}
    bounds = {name: limit.maximum for name, limit in rows.items()}
    demand = tx.limits.count_limited_tasks()
    used = compute_limit_usage((item for item in demand if item.in_flight), tx.limits.list_retained())
    waiting = Counter[str]()
    oversized = Counter[str]()
    for item in demand:
        for name, units, _ in () if item.in_flight else item.key.limits:
            waiting[name] += item.tasks
            oversized[name] += item.tasks * (units > (get_limit_maximum(name, bounds) or 0))
    found = []
    for name in sorted(filter(tx.limits.is_visible, rows.keys() | used.keys() | waiting.keys())):
        row = rows.get(name)
        fields: dict[str, Any] = {} if row is None else {"by": row.by, "reason": row.reason, "at": row.at}
        if (entry := find_limit_entry(name, rows)) is not None and entry.rate is not None:
            fields |= {"rate": str(entry.rate), "burst": entry.rate.burst}
        fields |= {"used": used[name], "waiting": waiting[name], "oversized": oversized[name]}
        found.append(LimitView(name=name, maximum=get_limit_maximum(name, bounds), **fields))
    return found


def build_limit_detail(tx: Transaction, view: LimitView) -> LimitDetailView:
    """Extend a limit's view with the tasks that hold it and the first tasks that are waiting for it."""
    uses = {
        item.key: use for item in tx.limits.count_limited_tasks() for use in item.key.limits if use.name == view.name
    }
    retained = [item for item in tx.limits.list_retained() if item.name == view.name]
    visible = tx.runs.load({item.run for item in retained})
    retained = [item for item in retained if item.run in visible][:_MAX_LISTED_TASKS]
    names = {ref: row.name for ref, row in tx.tasks.load([TaskRef(item.run, item.n) for item in retained]).items()}
    holders = [TaskUsingLimit(item.run, names.get(TaskRef(item.run, item.n), ""), item.at) for item in retained]
    holders += tx.limits.list_tasks(
        [key for key, use in uses.items() if use.keep == KEEP_FOR_ATTEMPT],
        _MAX_LISTED_TASKS,
        in_flight=True,
    )
    return LimitDetailView(
        **dict(view),
        held_by=[LimitTaskView.from_row(item) for item in holders],
        next=[LimitTaskView.from_row(item) for item in tx.limits.list_tasks(uses, _MAX_LISTED_TASKS, in_flight=False)],
    )


def describe_rate_limits(views: Mapping[str, LimitView], task: TaskRow) -> str:
    """Describe the rate limits that apply to a task. Return an empty string if there are none."""
    known = (views[use.name] for use in task.limits if use.name in views)
    return " and ".join(f"its limit {item.name} restricts task starts to {item.rate}" for item in known if item.rate)


def find_full_limit(views: Mapping[str, LimitView], task: TaskRow) -> LimitUse | None:
    """Return the task's use of the first named limit that has too few free units for it, if there is one."""
    for use in task.limits:
        if use.keep != KEEP_FOR_ATTEMPT and task.scheduling_key.retained_limits:
            continue  # The task already holds this limit.
        view = views.get(use.name)
        if view is None or view.maximum is None or view.used + use.units > view.maximum:
            return use
    return None


def describe_full_limit(views: Mapping[str, LimitView], task: TaskRow) -> Explanation | None:
    """Describe the first named limit that has too few free units for a task, or return `None` if there is none."""
    if (use := find_full_limit(views, task)) is None:
        return None
    name = use.name
    units = use.units
    view = views.get(use.name)
    if view is None or view.maximum is None:
        return Explanation(
            f"Limit {name} no longer exists",
            f"its limit {name} no longer exists; create it with `warrener admin set limit/{name} 5`",
        )
    if units > view.maximum:
        return Explanation(
            f"Limit {name} is too low",
            f"it needs {units} units of the limit {name}, whose maximum is {view.maximum}; "
            f"raise it with `warrener admin set limit/{name} {units}`",
        )
    message = f"its limit {name} has {view.used} of {view.maximum} units in use"
    message += f", and it needs {units}" if units > 1 else ""
    return Explanation(f"Limit {name} is full", f"{message}; `warrener admin get limit/{name}` lists the holders")
