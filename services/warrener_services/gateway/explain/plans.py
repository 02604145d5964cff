"""The plan of a run: its workers and costs, its times if nothing else ran, and what bounds it."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import timedelta
from functools import cache, partial
from itertools import chain
from operator import itemgetter
from typing import Any, NamedTuple

from warrener.api.admin import LimitView, PlannedTask, PlanView
from warrener.core.kinds import WITHOUT_WORKERS, Kind
from warrener.core.task_queues import Lane, lane_in, limits_in
from warrener.db.rows.runs import RunRow
from warrener.scheduling.graph import successors_of, upward_ranks
from warrener.scheduling.limits import ATTEMPT, entry_of, uses_of
from warrener.scheduling.placement.resources import cache_keys
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.plan import Plan, TaskPlan
from warrener.workflow.planning.submission import fullness
from warrener.workflow.worker_matching import planned_candidate
from warrener_services.gateway.explain.formatting import listed, span
from warrener_services.gateway.explain.placement import Outlook
from warrener_services.gateway.queries.limits import limit_views

_SHOWN = 200
_MOST_ATTEMPTS = 10**9
_OUTSIDE = {
    "awaits": "begins only when its `awaits` are met",
    "cache": "takes next to no time if the cache has its result",
    "defer": "may wait for an answer from outside",
}


def plan_view(outlook: Outlook, definition: Definition, plan: Plan, run: RunRow, warnings: Sequence[str]) -> PlanView:
    """Show how a run would go."""
    lengths_s = [_length_s(task, outlook.means_s(plan.name)) for task in plan.tasks]
    spans = _spans(outlook, definition, plan, lengths_s)
    shown, limits = plan.tasks[:_SHOWN], {one.name: one for one in limit_views(outlook.tx)}
    placed = [_placed(outlook, task, run, lengths_s[task.n]) for task in shown]
    hindrances = [[*_hindrances(outlook, task, run, limits), *_outside(task, "awaits")] for task in shown]
    stopped = {task.n for task in shown if hindrances[task.n] or placed[task.n].get("best") == ""}
    # The longest path from the beginning is the upward rank of the reversed graph.
    graph = successors_of([task.needs for task in plan.tasks])
    ends_s = upward_ranks(graph, [math.inf if n in stopped else one.added_s for n, one in enumerate(spans)])
    within: Callable[[str], int] = cache(
        lambda name: max(_attempts(task, within) for task in definition.children[name].written)
    )
    tasks = [
        PlannedTask(
            name=task.name, task_class=task.policy.task_class, priority=task.priority, limits=_limits(task),
            start_s=None if task.n in stopped else _known(_start_s(task, spans, ends_s)),
            end_s=_known(ends_s[task.n]), attempts=_attempts(task, within), **placed[task.n],
        )
        for task in shown
    ]  # fmt: skip
    # A task of unknown length takes no time here, so the result is still a lower bound.
    path_s = max(upward_ranks(graph, [_known(one.added_s) or 0.0 for one in spans]))
    bounds = _bounds(outlook, plan, [_known(seconds) or 0.0 for seconds in lengths_s])
    path = [(path_s, "its longest path")]
    # The path through a map can be as long as the bound that makes its items wait, which explains more.
    has_waves = any(one.tail_s for one in spans)
    seconds, reason = max([*bounds, *path] if has_waves else [*path, *bounds], key=itemgetter(0))
    bound = f"It takes at least {span(timedelta(seconds=min(seconds, 1e12)))}, because of {reason}."
    if unknown := [task.name for task in plan.tasks if lengths_s[task.n] == math.inf]:
        lacking = f"Its time is unknown: there is neither `expect` nor a history for {listed(unknown)}."
        bound = f"{lacking} {bound}" if seconds else lacking
    others = [says for task in shown for says in _outside(task, "cache", "defer")]
    others += [
        f"{task.name} counts as one item, because its list is not known before the run"
        for task in shown
        if (each := _for_each(task)) and not each.keys() & {"size", "of"}
    ]
    told = list(dict.fromkeys((*warnings, *chain(*hindrances), *others, *_warnings(outlook, plan, run))))[:_SHOWN]
    return PlanView(workflow=plan.name, tasks=tasks, left_out=len(plan.tasks) - len(tasks), bound=bound, warnings=told)


def _outside(task: TaskPlan, *fields: str) -> list[str]:
    """Say how the times of a task depend on the world outside its run."""
    data = {**task.section.get("data", {}), **task.section.get("item_data", {})} if task.policy.dispatched else {}
    return [f"{task.name} {_OUTSIDE[field]}" for field in fields if field in data]


def _length_s(task: TaskPlan, means_s: Mapping[str, float]) -> float:
    if task.policy.expect_s is not None:
        return task.policy.expect_s
    return 0.0 if task.kind is Kind.SWITCH else means_s.get(task.name, math.inf)


class _Span(NamedTuple):
    """The time of a task with all of its items.

    Attributes:
        added_s: How long after the end of its dependencies it ends.
        tail_s: How long before its end its first item ends. A map that follows it item by item can start then.
    """

    added_s: float
    tail_s: float = 0.0


def _spans(outlook: Outlook, definition: Definition, plan: Plan, lengths_s: Sequence[float]) -> list[_Span]:
    """Compute the span of each task. A map runs its items in waves, as many at once as its bounds allow."""
    slots = cache(partial(_slots, outlook))
    limits = {row.name: row for row in outlook.tx.limits.all()}
    spans = [_Span(seconds) for seconds in lengths_s]
    maps = [task for task in plan.tasks if _for_each(task) and math.isfinite(lengths_s[task.n])]
    # In a chain, the followed map has to come first, and it has the longer path behind it.
    ranks = upward_ranks([task.needs for task in plan.tasks], [1.0] * len(plan.tasks))
    for task in sorted(maps, key=lambda task: -ranks[task.n]):
        each, item_s = _for_each(task), lengths_s[task.n]
        bounds = [each.get("max_parallel"), *map(definition.groups.get, task.policy.groups)]
        if task.kind not in WITHOUT_WORKERS:
            bounds.append(slots(lane_in(task.lane)) // task.weight)
        for name, weight, _ in uses_of(limits_in(task.lane)):
            bounds.append((row.most or 0) // weight if (row := entry_of(name, limits)) is not None else None)
        size = _size(plan, task)
        waves = math.ceil(size / min(filter(None, bounds), default=size or 1))
        head_start_s = spans[each["of"]].tail_s if "of" in each else 0.0
        added_s = max(item_s, waves * item_s - head_start_s)
        spans[task.n] = _Span(added_s, head_start_s + added_s - item_s) if size else _Span(0.0)
    return spans


def _start_s(task: TaskPlan, spans: Sequence[_Span], ends_s: Sequence[float]) -> float:
    followed = _for_each(task).get("of")
    return max((ends_s[n] - (spans[n].tail_s if n == followed else 0.0) for n in task.needs), default=0.0)


def _for_each(task: TaskPlan) -> Mapping[str, Any]:
    each: Mapping[str, Any] = task.section.get("for_each", {})
    return each


def _size(plan: Plan, task: TaskPlan) -> int:
    """Return how many times a task runs; 1 if that is not known yet."""
    each = _for_each(task)
    return int((_for_each(plan.tasks[each["first"]]) if "first" in each else each).get("size", 1))


def _slots(outlook: Outlook, lane: Lane) -> int:
    return sum(one.whole.slots for one in outlook.places(lane) if outlook.by_name[one.worker].state == "up")


def _limits(task: TaskPlan) -> str:
    return ", ".join(
        f"{weight} of " * (weight > 1) + name + f" (kept by the {keep})" * (keep != ATTEMPT)
        for name, weight, keep in uses_of(limits_in(task.lane))
    )


def _known(seconds: float) -> float | None:
    return seconds if math.isfinite(seconds) else None


def _attempts(task: TaskPlan, within: Callable[[str], int]) -> int:
    """Return the most tries of a task; those within the workflow that it runs multiply."""
    inner = within(task.section.get("template", task.section)["name"]) if task.kind is Kind.WORKFLOW else 1
    return min((task.policy.retry.count + 1) * inner, _MOST_ATTEMPTS)


def _placed(outlook: Outlook, task: TaskPlan, run: RunRow, length_s: float) -> dict[str, Any]:
    if task.kind in WITHOUT_WORKERS:
        return {}
    lane, one = lane_in(task.lane), planned_candidate(task, run)
    keys = () if task.templated else cache_keys(task.kind, task.section)
    inputs = {key: place.cached[key] for key in keys for place in outlook.places(lane) if key in place.cached}
    best, terms = outlook.best(lane, one._replace(inputs=tuple(inputs.items()), length_s=_known(length_s) or 0.0))
    return {
        "workers": outlook.counted(lane, one),
        "best": best,
        "cost_s": {name: ms / 1000 for name, ms in terms.items()},
    }


def _bounds(outlook: Outlook, plan: Plan, lengths_s: Sequence[float]) -> Iterator[tuple[float, str]]:
    """Yield the least times of a run by the slots of each lane, and by each limit and rate."""
    work, taken, starts = defaultdict[Lane, float](float), defaultdict[str, float](float), Counter[str]()
    for task in plan.tasks:
        items = _size(plan, task)
        work[lane_in(task.lane)] += items * task.weight * lengths_s[task.n]
        for name, weight, _ in uses_of(limits_in(task.lane)):
            taken[name] += items * weight * lengths_s[task.n]
            starts[name] += items
    for lane, slot_s in work.items():
        if slots := _slots(outlook, lane):
            yield slot_s / slots, f"the {slots:,} slot{'s' * (slots > 1)} of {lane}"
    rows = {row.name: row for row in outlook.tx.limits.all()}
    for name, seconds in taken.items():
        if (row := entry_of(name, rows)) is not None and row.most:
            yield seconds / row.most, f"the limit {name}, which is {row.most:,}"
        if row is not None and row.rate is not None:
            yield (starts[name] - row.rate.burst) * row.rate.per_s / row.rate.starts, f"the rate of {name}, {row.rate}"


def _hindrances(outlook: Outlook, task: TaskPlan, run: RunRow, limits: Mapping[str, LimitView]) -> Iterator[str]:
    """Yield what would keep a task from starting now, besides its workers."""
    uses = uses_of(limits_in(task.lane))
    names = {"workflow": run.workflow, "class": task.policy.task_class, "kind": task.kind, "owner": run.owner}
    if paused := outlook.paused([*names.items(), ("project", run.project), *(("limit", use.name) for use in uses)]):
        yield paused
    if too_heavy := outlook.too_heavy(lane_in(task.lane), task.weight, task.policy.task_class):
        yield too_heavy
    for name, weight, _ in uses:
        if (view := entry_of(name, limits)) is not None and view.used + weight > (view.most or 0):
            yield f"the limit {name} has no room now: {view.used:,} of {view.most or 0:,} are taken"


def _warnings(outlook: Outlook, plan: Plan, run: RunRow) -> Iterator[str]:
    """Yield what may hold a run up beside its own work."""
    for lane in sorted({lane_in(task.lane) for task in plan.tasks}):
        if share := outlook.share(lane, run):
            yield share
        for name, reserve in outlook.file.reserves.get(lane, {}).items():
            if reserve.strict:
                yield f"no floor holds in the slots of {lane} that the class {name} has reserved strictly"
    others = outlook.tx.runs.concurrent(run.concurrency, run.most_runs or 1) if run.concurrency else ()
    if len(others) >= (run.most_runs or 1):
        yield f"{fullness(run, [one for one in others if not one.blocked])} (when_full: {run.when_full})"
