"""Views of named limits, with the tasks that hold them or are waiting for them, and of fair shares."""

from __future__ import annotations

from collections import Counter, defaultdict
from datetime import datetime, timedelta
from typing import Any

from warrener.api.admin import FairShareView, LimitDetailView, LimitTaskView, LimitView
from warrener.model.ids import TaskRef
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT, find_limit_entry, get_limit_maximum
from warrener.scheduling.ordering import compute_decay, get_share_weight
from warrener.workflows.scheduling_policy import SchedulingPolicy
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.limits import TaskUsingLimit, compute_limit_usage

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


def list_fair_share_views(tx: Transaction, policy: SchedulingPolicy, now: datetime) -> list[FairShareView]:
    """Return how much of each task queue each owner or project has recently used, largest usage first.

    Each view also has the share to which that owner or project is entitled: its weight relative to the weights of all
    recent users of the task queue.
    """
    if policy.shares is None:
        return []
    used = defaultdict[tuple[str, str], float](float)
    totals = defaultdict[str, float](float)
    weights = defaultdict[str, float](float)
    for row in tx.limits.list_share_usage(now - min(4 * policy.shares.half_life, timedelta(days=30))):
        used[row.task_queue, row.key] += row.slot_s * compute_decay(
            (now - row.at).total_seconds(), policy.shares.half_life.total_seconds()
        )
    for (task_queue, key), slot_s in used.items():
        totals[task_queue] += slot_s
        weights[task_queue] += get_share_weight(key, policy.shares.weights)
    return [
        FairShareView(
            task_queue=task_queue,
            key=key,
            slot_s=slot_s,
            used=slot_s / totals[task_queue],
            entitled=get_share_weight(key, policy.shares.weights) / weights[task_queue],
        )
        for (task_queue, key), slot_s in sorted(used.items(), key=lambda entry: -entry[1])
        if slot_s > 0
    ]
