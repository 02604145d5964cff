"""Views of named limits, with the tasks that hold them or are waiting for them, and of fair shares."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any

from warrener.api.admin import FairShareView, LimitDetailView, LimitTaskView, LimitView, SuspensionView
from warrener.model.ids import TaskRef
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT, StartRateLimit, find_limit_entry, get_limit_maximum
from warrener.scheduling.ordering import compute_decay, get_share_weight
from warrener.workflows.scheduling_policy import SchedulingPolicy
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.limits import TaskUsingLimit, TokenBucketRow, compute_limit_usage
from warrener_services.gateway.queries.runs import build_views
from warrener_services.gateway.queries.statuses import Obstacle, build_status, format_task_count, iter_pause_obstacles

_MAX_LISTED_TASKS = 20
"""The maximum number of holding or waiting tasks that are listed for a limit."""
_MAX_LISTED_MEMBERS = 100


def list_limit_views(tx: Transaction, now: datetime) -> list[LimitView]:
    """Return every limit that has been set or is used by a task, sorted by name."""
    rows = {limit.name: limit for limit in tx.limits.list_all()}
    bounds = {name: limit.maximum for name, limit in rows.items()}
    demand = tx.limits.count_limited_tasks()
    used = compute_limit_usage((item for item in demand if item.in_flight), tx.limits.list_retained())
    waiting = defaultdict[str, Counter[int]](Counter)
    for item in demand:
        for name, units, _ in () if item.in_flight else item.key.limits:
            waiting[name][units] += item.tasks
    names = sorted(filter(tx.limits.is_visible, rows.keys() | used.keys() | waiting.keys()))
    rates = {name: entry.rate for name in names if (entry := find_limit_entry(name, rows)) and entry.rate}
    buckets = tx.limits.get_buckets(rates) if rates else {}
    suspensions = tx.suspensions.load(now)

    def build(name: str) -> LimitView:
        row = rows.get(name)
        maximum = get_limit_maximum(name, bounds)
        fields: dict[str, Any] = {} if row is None else {"by": row.by, "reason": row.reason, "at": row.at}
        if rate := rates.get(name):
            fields |= {"rate": str(rate), "burst": rate.burst}
        if pause := suspensions.find_active([("limit", name)]) or suspensions.find_planned([("limit", name)]):
            fields["pause"] = SuspensionView.from_row(pause)
        obstacles = [
            *iter_pause_obstacles(suspensions, ("limit", name), "Paused", now),
            *_iter_capacity_obstacles(name, maximum, used[name], waiting[name]),
            *_iter_rate_obstacles(rate, buckets.get(name), now),
        ]
        return LimitView(
            name=name,
            maximum=maximum,
            used=used[name],
            waiting=waiting[name].total(),
            oversized=_count_larger(waiting[name], maximum or 0),
            status=build_status(obstacles, "Available"),
            **fields,
        )

    return build_views(names, build)


def _count_larger(waiting: Mapping[int, int], units: int) -> int:
    """Count the tasks that need more than some units. `waiting` has the number of tasks for each number of units."""
    return sum(count for needed, count in waiting.items() if needed > units)


def _iter_capacity_obstacles(
    name: str, maximum: int | None, used: int, waiting: Mapping[int, int]
) -> Iterator[Obstacle]:
    if maximum is None:
        reason = f"Its tasks wait until it is set again with `warrener admin set limit/{name} 5`."
        yield Obstacle(reason, "Removed", "error")
        return
    oversized = _count_larger(waiting, maximum)
    if used >= maximum:
        yield Obstacle(f"No unit is free: {used:,} of {maximum:,} are in use.", "Full")
    elif blocked := _count_larger(waiting, maximum - used) - oversized:
        reason = f"Too few units are free for {format_task_count(blocked)}: {used:,} of {maximum:,} are in use."
        yield Obstacle(reason, "Full")
    if oversized:
        reason = (
            f"The whole limit is too low for {format_task_count(oversized)}, which cannot start until it is raised."
        )
        yield Obstacle(reason, "Too low")


def _iter_rate_obstacles(
    rate: StartRateLimit | None, bucket: TokenBucketRow | None, now: datetime
) -> Iterator[Obstacle]:
    if rate and bucket and rate.refill(bucket.tokens, (now - bucket.at).total_seconds()) < 1:
        yield Obstacle(f"Its rate of {rate} is used up, so tasks start only as that rate allows.", "Rate used up")


def build_limit_detail(tx: Transaction, view: LimitView, visible_limits: Iterable[LimitView]) -> LimitDetailView:
    """Extend a limit's view with the first tasks that hold it or wait for it. Those of other projects are counted.

    No task uses a pattern itself, so that gets the tasks of all limits which it defines.
    """
    defined = {name: name for name in tx.limits.get_maximums()} if view.name.endswith("*") else {}

    def is_covered(name: str) -> bool:
        return view.name in (name, find_limit_entry(name, defined))

    members = [one for one in visible_limits if one.name != view.name and is_covered(one.name)]
    members.sort(key=lambda one: (-one.waiting, -one.used))
    counts = tx.limits.count_limited_tasks()
    uses = {item.key: use for item in counts for use in item.key.limits if is_covered(use.name)}
    waiting = sum(item.tasks for item in counts if not item.in_flight and item.key in uses)
    attempt_keys = {key for key, use in uses.items() if use.keep == KEEP_FOR_ATTEMPT}
    hidden = [item for item in tx.monitoring.count_hidden_tasks() if item.key in uses]
    all_retained = [item for item in tx.limits.list_retained() if is_covered(item.name)]
    visible = tx.runs.load({item.run for item in all_retained})
    retained = [item for item in all_retained if item.run in visible]
    listed = retained[:_MAX_LISTED_TASKS]
    names = {ref: row.name for ref, row in tx.tasks.load([TaskRef(item.run, item.n) for item in listed]).items()}
    holders = [TaskUsingLimit(item.run, names.get(TaskRef(item.run, item.n), ""), item.at) for item in listed]
    holders += tx.limits.list_tasks(attempt_keys, _MAX_LISTED_TASKS, in_flight=True)
    hidden_attempts = sum(item.number for item in hidden if item.in_flight and item.key in attempt_keys)
    return LimitDetailView(
        **dict(view) | {"waiting": waiting},
        members=members[:_MAX_LISTED_MEMBERS],
        held_by=[LimitTaskView.from_row(item) for item in holders],
        next=[LimitTaskView.from_row(item) for item in tx.limits.list_tasks(uses, _MAX_LISTED_TASKS, in_flight=False)],
        holders=len(all_retained) + sum(item.tasks for item in counts if item.in_flight and item.key in attempt_keys),
        other_holders=len(all_retained) - len(retained) + hidden_attempts,
        other_waiting=sum(item.number for item in hidden if not item.in_flight),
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
