"""Estimates task run times and critical paths from workflow definitions and the run time history.

All runs of a definition have the same dependencies, so its critical paths are cached until the expected run times
change.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence

from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.graph import compute_upward_ranks
from warrener.workflow.planning.plan import RunPlan
from warrener.workflow.spec.policy import parse_policy
from warrener_services.scheduler.lifecycle.expansion import DEFAULT_DURATION_S
from warrener_services.scheduler.state.run_times import MAX_TASKS_PER_WORKFLOW, MIN_RUN_TIME_S, RunTimeHistory
from warrener_services.scheduler.state.scheduler_state import CriticalPaths, SchedulerState
from warrener_services.scheduler.tick.tick import Tick

_MAX_CACHED_PLANS = 256
_MAX_CACHED_TASKS = 2_000


def get_longest_paths(tick: Tick, plan: RunPlan) -> Sequence[float]:
    """Return, for each task, the expected number of seconds from its start to the end of the run."""
    state = tick.state
    cached = state.paths.get(plan.digest)
    if cached is not None and cached.version in (None, state.history.get_version(plan.name)):
        return cached.seconds
    uses_history = any(task.policy.expected_duration_s is None for task in plan.tasks)
    if uses_history and not state.history.is_loaded(plan.name):
        state.history.load(plan.name, tick.tx.run_times.get_means(plan.name, MAX_TASKS_PER_WORKFLOW))
    seconds = compute_upward_ranks([task.needs for task in plan.tasks], _list_expected_s(plan, state.history))
    _cache_paths(state, plan, CriticalPaths(state.history.get_version(plan.name) if uses_history else None, seconds))
    return seconds


def preload_run_times(tick: Tick, workflows: Iterable[str]) -> None:
    """Load the run time history of several workflows in one query, instead of one query per workflow later."""
    history = tick.state.history
    if unread := {name for name in workflows if not history.is_loaded(name)}:
        for name, means_s in sorted(tick.tx.run_times.get_means_by_workflow(unread, MAX_TASKS_PER_WORKFLOW).items()):
            history.load(name, means_s)


def _list_expected_s(plan: RunPlan, history: RunTimeHistory) -> list[float]:
    found = (
        history.get_expected_s(plan.name, task.name)
        if task.policy.expected_duration_s is None
        else task.policy.expected_duration_s
        for task in plan.tasks
    )
    return [DEFAULT_DURATION_S if seconds is None else seconds for seconds in found]


def _cache_paths(state: SchedulerState, plan: RunPlan, paths: CriticalPaths) -> None:
    state.paths.pop(plan.digest, None)
    if len(plan.tasks) <= _MAX_CACHED_TASKS:
        state.paths[plan.digest] = paths
    if len(state.paths) > _MAX_CACHED_PLANS:
        del state.paths[next(iter(state.paths))]


def get_expected_s(history: RunTimeHistory, row: TaskRow) -> float | None:
    """Return a task's expected run time: the declared value if there is one, otherwise the historical mean."""
    declared_s = parse_policy(row.policy).expected_duration_s
    return history.get_expected_s(row.workflow, _get_history_name(row)) if declared_s is None else declared_s


def get_max_duration_s(history: RunTimeHistory, row: TaskRow) -> float:
    """Return an upper bound for an attempt's run time: its timeout, else its 95th percentile, else infinity."""
    policy = parse_policy(row.policy)
    if policy.timeout_s is not None:
        return math.inf if row.tries and policy.retry.grow and policy.retry.grow.timeout else policy.timeout_s
    seconds = get_expected_s(history, row)
    return math.inf if seconds is None else history.get_p95_s(row.workflow, _get_history_name(row), seconds)


def get_backfill_duration_s(history: RunTimeHistory, row: TaskRow) -> float:
    """Return the run time that decides whether a task may backfill reserved capacity.

    A declared `expected_duration` without a timeout counts as infinite, because nothing enforces it.
    """
    policy = parse_policy(row.policy)
    return (
        math.inf
        if policy.timeout_s is None and policy.expected_duration_s is not None
        else get_max_duration_s(history, row)
    )


def record_run_time(state: SchedulerState, row: TaskRow, seconds: float, reporter: str) -> None:
    """Update the speed of the host, and add the task's run time to the history, normalized to speed 1.

    Tasks that declare their expected run time are not added to the history.
    """
    worker = state.fleet.get(reporter) if seconds > MIN_RUN_TIME_S else None
    if worker is not None and not worker.jobs_outlive_worker:
        task = row.workflow, _get_history_name(row)
        state.fleet.speeds.record(row.kind, worker.host, task, seconds, get_expected_s(state.history, row))
        seconds *= worker.speed
    if parse_policy(row.policy).expected_duration_s is None:
        state.history.record(row.workflow, _get_history_name(row), seconds)


def _get_history_name(row: TaskRow) -> str:
    """Return the name under which a task's run times are recorded. All items of a map use the map's name."""
    return row.name if row.parent is None else row.name.partition("[")[0]
