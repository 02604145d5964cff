"""Predict how a run would execute: its workers and placement costs, its timing on an idle fleet, and its bottleneck."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import timedelta
from functools import cache, partial
from itertools import chain
from operator import itemgetter
from typing import Any, NamedTuple

from warrener.api.admin import LimitView, PlannedTaskView, RunPlanView
from warrener.api.runs import DryRunTaskView
from warrener.core.task_kinds import WORKERLESS_KINDS, TaskKind
from warrener.core.task_queues import TaskQueue
from warrener.db.rows.limits import LimitRow
from warrener.db.rows.runs import RunRow
from warrener.scheduling.critical_paths import build_successor_lists, compute_upward_ranks
from warrener.scheduling.joins import ON_EACH
from warrener.scheduling.limits import KEEP_FOR_ATTEMPT, find_limit_entry
from warrener.scheduling.placement.resources import get_cache_keys
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan, TaskPlan
from warrener.workflows.planning.run_admission import format_concurrency_full
from warrener.workflows.worker_matching import build_planned_candidate
from warrener_services.gateway.explain.placement import PlacementExplainer
from warrener_services.gateway.explanation_formatting import format_duration, format_list
from warrener_services.gateway.queries.limits import list_limit_views

_MAX_LISTED_TASKS = 200
_MAX_ATTEMPTS = 10**9
_EXTERNAL_WAIT_TEXT = {
    "awaits": "starts only when its `awaits` conditions are met",
    "defer": "may wait for an external callback",
}


def build_plan_view(
    explainer: PlacementExplainer,
    definition: WorkflowDefinition,
    plan: RunPlan,
    run: RunRow,
    warnings: Sequence[str],
    *,
    dry_run: Sequence[DryRunTaskView] = (),
) -> RunPlanView:
    """Build the predicted execution plan of a run. Tasks that `dry_run` shows as cached or skipped take no time."""
    explainer = explainer.for_project(run.project)
    actions = defaultdict[str, Counter[str]](Counter)
    for predicted in dry_run:
        actions[predicted.name.partition("[")[0].partition("/")[0]][predicted.action] += 1
    idle = {name for name, counts in actions.items() if counts.keys() <= {"cached", "skip"}}
    means_s = explainer.get_mean_durations_s(plan.run.project, plan.name)
    durations_s = [0.0 if task.name in idle else _estimate_duration_s(task, means_s) for task in plan.tasks]
    limit_rows = {row.name: row for row in explainer.tx.limits.list_all()}
    spans = _compute_spans(explainer, definition, plan, durations_s, limit_rows)
    visible, limits = plan.tasks[:_MAX_LISTED_TASKS], {item.name: item for item in list_limit_views(explainer.tx)}
    placed = [_describe_placement(explainer, task, run, durations_s[task.n]) for task in visible]
    blockers = [
        [*_list_blockers(explainer, task, run, limits), *_describe_external_waits(task, "awaits")] for task in visible
    ]
    stopped = {task.n for task in visible if blockers[task.n] or placed[task.n].get("best_worker") == ""}
    # The longest path from the start to a task is the task's upward rank in the reversed graph.
    graph = build_successor_lists([task.needs for task in plan.tasks])
    ends_s = compute_upward_ranks(graph, [math.inf if n in stopped else item.added_s for n, item in enumerate(spans)])
    count_child_attempts: Callable[[str], int] = cache(
        lambda name: max(
            _count_max_attempts(task, count_child_attempts) for task in definition.children[name].task_templates
        )
    )
    tasks = [
        PlannedTaskView(
            name=task.name,
            task_class=task.policy.task_class,
            priority=task.priority,
            limits=_format_limits(task),
            start_s=None if task.n in stopped else _get_finite(_compute_start_s(task, spans, ends_s)),
            end_s=_get_finite(ends_s[task.n]),
            attempts=_count_max_attempts(task, count_child_attempts),
            **placed[task.n],
        )
        for task in visible
    ]
    # A task of unknown duration counts as zero here, so the result is still a lower bound.
    path_s = max(compute_upward_ranks(graph, [_get_finite(item.added_s) or 0.0 for item in spans]))
    bounds = _list_lower_bounds(explainer, plan, [_get_finite(seconds) or 0.0 for seconds in durations_s], limit_rows)
    path = [(path_s, "its critical path")]
    # The path through a map can tie with the limit that makes its items wait. Prefer the limit, which explains more.
    has_waves = any(item.tail_s for item in spans)
    seconds, reason = max([*bounds, *path] if has_waves else [*path, *bounds], key=itemgetter(0))
    bound = f"The run will take at least {format_duration(timedelta(seconds=min(seconds, 1e12)))}, because of {reason}."
    if unknown := [task.name for task in plan.tasks if durations_s[task.n] == math.inf]:
        lacking = (
            "The run's duration is unknown: "
            f"there is no `expected_duration` value and no run history for {format_list(unknown)}."
        )
        bound = f"{lacking} {bound}" if seconds else lacking
    others = [message for task in visible for message in _describe_external_waits(task, "defer")]
    others += [_describe_cache_hits(name, counts) for name, counts in actions.items() if counts["cached"]]
    others += [
        f"{task.name} is counted as one item, because its item list is not known until the run starts"
        for task in visible
        if (for_each := _get_for_each(task)) and not for_each.keys() & {"size", "of"}
    ]
    all_warnings = list(dict.fromkeys((*warnings, *chain(*blockers), *others, *_list_warnings(explainer, plan, run))))[
        :_MAX_LISTED_TASKS
    ]
    return RunPlanView(
        workflow=plan.name, tasks=tasks, omitted=len(plan.tasks) - len(tasks), bound=bound, warnings=all_warnings
    )


def _describe_cache_hits(name: str, actions: Counter[str]) -> str:
    if actions["cached"] == actions.total():
        return f"{name} is cached"
    return f"{name} is partly cached ({actions['cached']:,} of {actions.total():,}); its times assume that nothing is"


def _describe_external_waits(task: TaskPlan, *fields: str) -> list[str]:
    """Return a note for each of `fields` (`awaits`, `defer`) that a task uses, on how it affects timing."""
    data = {**task.spec.get("data", {}), **task.spec.get("item_data", {})} if task.policy.uses_events else {}
    return [f"{task.name} {_EXTERNAL_WAIT_TEXT[field]}" for field in fields if field in data]


def _estimate_duration_s(task: TaskPlan, means_s: Mapping[str, float]) -> float:
    if task.policy.expected_duration_s is not None:
        return task.policy.expected_duration_s
    return 0.0 if task.kind is TaskKind.SWITCH else means_s.get(task.name, math.inf)


class _PredictedTaskTiming(NamedTuple):
    """The predicted timing of a task. For a `for_each` task, it covers all items.

    Attributes:
        added_s: The time from the end of its dependencies to its own end.
        tail_s: The time from the end of its first item to its own end. A map that follows it item by item can start
            this much earlier.
    """

    added_s: float
    tail_s: float = 0.0


def _compute_spans(
    explainer: PlacementExplainer,
    definition: WorkflowDefinition,
    plan: RunPlan,
    durations_s: Sequence[float],
    limits: Mapping[str, LimitRow],
) -> list[_PredictedTaskTiming]:
    """Predict how much time each task of a run adds after its dependencies have finished.

    A `for_each` task runs its items in waves, as many at a time as its limits allow.
    """
    slots = cache(partial(_count_slots, explainer))
    spans = [_PredictedTaskTiming(seconds) for seconds in durations_s]
    maps = [task for task in plan.tasks if _get_for_each(task) and math.isfinite(durations_s[task.n])]
    # In a chain of maps, each map must be handled before its follower. It has the higher upward rank.
    ranks = compute_upward_ranks([task.needs for task in plan.tasks], [1.0] * len(plan.tasks))
    for task in sorted(maps, key=lambda task: -ranks[task.n]):
        for_each, item_s = _get_for_each(task), durations_s[task.n]
        bounds = [for_each.get("max_parallel"), *map(definition.groups.get, task.policy.groups)]
        if task.kind not in WORKERLESS_KINDS:
            bounds.append(slots(task.scheduling_key.task_queue) // task.slots)
        for name, units, _ in task.scheduling_key.limits:
            bounds.append((row.maximum or 0) // units if (row := find_limit_entry(name, limits)) is not None else None)
        size = _count_items(plan, task)
        waves = math.ceil(size / min(filter(None, bounds), default=size or 1))
        head_start_s = spans[for_each["of"]].tail_s if "of" in for_each else 0.0
        added_s = max(item_s, waves * item_s - head_start_s)
        spans[task.n] = (
            _PredictedTaskTiming(added_s, head_start_s + added_s - item_s) if size else _PredictedTaskTiming(0.0)
        )
    return spans


def _compute_start_s(task: TaskPlan, spans: Sequence[_PredictedTaskTiming], ends_s: Sequence[float]) -> float:
    return max(
        (ends_s[n] - (spans[n].tail_s if task.conditions.get(n) == ON_EACH else 0.0) for n in task.needs), default=0.0
    )


def _get_for_each(task: TaskPlan) -> Mapping[str, Any]:
    for_each: Mapping[str, Any] = task.spec.get("for_each", {})
    return for_each


def _count_items(plan: RunPlan, task: TaskPlan) -> int:
    """Return the number of items of a task, or 1 if it is not a map or its size is not known yet."""
    for_each = _get_for_each(task)
    return int((_get_for_each(plan.tasks[for_each["first"]]) if "first" in for_each else for_each).get("size", 1))


def _count_slots(explainer: PlacementExplainer, task_queue: TaskQueue) -> int:
    return sum(node.capacity.slots for node in explainer.list_nodes(task_queue) if explainer.is_up(node))


def _format_limits(task: TaskPlan) -> str:
    return ", ".join(
        f"{units} of " * (units > 1) + name + f" (held for the whole {keep})" * (keep != KEEP_FOR_ATTEMPT)
        for name, units, keep in task.scheduling_key.limits
    )


def _get_finite(seconds: float) -> float | None:
    return seconds if math.isfinite(seconds) else None


def _count_max_attempts(task: TaskPlan, count_child_attempts: Callable[[str], int]) -> int:
    """Return the maximum number of tries of a task, multiplied by those within any child workflow that it runs."""
    inner = count_child_attempts(task.spec.get("template", task.spec)["name"]) if task.kind is TaskKind.WORKFLOW else 1
    return min((task.policy.retry.count + 1) * inner, _MAX_ATTEMPTS)


def _describe_placement(
    explainer: PlacementExplainer, task: TaskPlan, run: RunRow, duration_s: float
) -> dict[str, Any]:
    if task.kind in WORKERLESS_KINDS:
        return {}
    task_queue, candidate = task.scheduling_key.task_queue, build_planned_candidate(task, run)
    keys = () if task.is_unresolved else get_cache_keys(task.kind, task.spec)
    inputs = {key: node.cached[key] for key in keys for node in explainer.list_nodes(task_queue) if key in node.cached}
    best, cost_terms = explainer.find_best_worker(
        task_queue, candidate._replace(inputs=tuple(inputs.items()), expected_duration_s=_get_finite(duration_s) or 0.0)
    )
    return {
        "workers": explainer.describe_candidates(task_queue, candidate),
        "best_worker": best,
        "cost_s": {name: ms / 1000 for name, ms in cost_terms.items()},
    }


def _list_lower_bounds(
    explainer: PlacementExplainer, plan: RunPlan, durations_s: Sequence[float], limits: Mapping[str, LimitRow]
) -> Iterator[tuple[float, str]]:
    """Yield lower bounds on a run's duration in seconds, each with a phrase that names the bottleneck.

    There is one bound for the slots of each task queue, and one for each concurrency limit and rate limit.
    """
    work, taken, starts = defaultdict[TaskQueue, float](float), defaultdict[str, float](float), Counter[str]()
    for task in plan.tasks:
        items = _count_items(plan, task)
        work[task.scheduling_key.task_queue] += items * task.slots * durations_s[task.n]
        for name, units, _ in task.scheduling_key.limits:
            taken[name] += items * units * durations_s[task.n]
            starts[name] += items
    for task_queue, slot_s in work.items():
        if slots := _count_slots(explainer, task_queue):
            yield slot_s / slots, f"the {slots:,} slot{'s' * (slots > 1)} of task queue {task_queue}"
    for name, seconds in taken.items():
        if (row := find_limit_entry(name, limits)) is not None and row.maximum:
            yield seconds / row.maximum, f"the limit {name} (maximum: {row.maximum:,})"
        if row is not None and row.rate is not None:
            yield (
                (starts[name] - row.rate.burst) * row.rate.per_s / row.rate.starts,
                f"the rate limit {name} ({row.rate})",
            )


def _list_blockers(
    explainer: PlacementExplainer, task: TaskPlan, run: RunRow, limits: Mapping[str, LimitView]
) -> Iterator[str]:
    """Yield the reasons, other than a lack of workers, why a task could not start now."""
    uses = task.scheduling_key.limits
    names = {"workflow": run.workflow, "class": task.policy.task_class, "kind": task.kind, "owner": run.owner}
    if paused := explainer.describe_pause(
        [*names.items(), ("project", run.project), *(("limit", use.name) for use in uses)]
    ):
        yield paused.text
    if reserve_conflict := explainer.describe_reserve_conflict(
        task.scheduling_key.task_queue, task.slots, task.policy.task_class
    ):
        yield reserve_conflict
    for name, units, _ in uses:
        if (view := find_limit_entry(name, limits)) is not None and view.used + units > (view.maximum or 0):
            yield f"the limit {name} currently has too little capacity: {view.used:,} of {view.maximum or 0:,} in use"


def _list_warnings(explainer: PlacementExplainer, plan: RunPlan, run: RunRow) -> Iterator[str]:
    """Yield warnings about fair shares, reserved slots and concurrent runs that may delay a planned run."""
    for task_queue in sorted({task.scheduling_key.task_queue for task in plan.tasks}):
        if share := explainer.describe_fair_share(task_queue, run):
            yield share
        for name, reserve in explainer.policy.reserves.get(task_queue, {}).items():
            if reserve.strict:
                yield (
                    f"`low_priority_share` does not apply to the slots of task queue {task_queue} that are "
                    "strictly reserved "
                    f"for class {name}"
                )
    others = explainer.tx.runs.list_by_concurrency_key(run.concurrency, run.max_runs or 1) if run.concurrency else ()
    if len(others) >= (run.max_runs or 1):
        yield (
            f"{format_concurrency_full(run, [item for item in others if not item.blocked])} (when_full: "
            f"{run.when_full})"
        )
