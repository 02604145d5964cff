"""Build the list of tasks across runs, and the statistics of tasks."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from datetime import datetime

from warrener.api.tasks import DurationStatsView, StatsView, TaskStatsView, TimedTaskList, TimedTaskView
from warrener.formats.field_types import MAX_RESPONSE_ITEMS
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.monitoring import FinishedTaskTimes, TimedTask
from warrener_services.gateway.queries.runs import build_views


def build_timed_task_list(
    tx: Transaction, states: Collection[TaskState], workflow: str | None, now: datetime, limit: int
) -> TimedTaskList:
    """List the tasks of all runs that are in one of these states, longest first."""

    def build(task: TimedTask) -> TimedTaskView:
        duration_s = task.since and max(0.0, ((task.finished_at or now) - task.since).total_seconds())
        return TimedTaskView.from_row(task, duration_s=duration_s)

    found, is_complete = tx.monitoring.list_longest_tasks(states, workflow, now, limit + 1)
    return TimedTaskList(tasks=build_views(found[:limit], build), has_more=len(found) > limit, is_complete=is_complete)


def build_stats(tx: Transaction, workflow: str | None, since: datetime | None) -> StatsView:
    """Compute the statistics of the tasks that have finished since a time, for one workflow or for all."""
    found, run_count, is_complete = tx.monitoring.list_task_times(workflow, since)
    by_task: dict[tuple[str, str], list[FinishedTaskTimes]] = defaultdict(list)
    for task in found:
        by_task[task.workflow, str(task.name).partition("[")[0]].append(task)
    views = build_views(by_task.items(), lambda entry: _build_task_stats(*entry[0], entry[1]))
    views.sort(key=lambda view: (view.workflow, -view.run_time.p50_s if view.run_time else 1, view.task))
    is_complete &= len(views) <= MAX_RESPONSE_ITEMS
    return StatsView(tasks=views[:MAX_RESPONSE_ITEMS], runs=run_count, is_complete=is_complete)


def _build_task_stats(workflow: str, name: str, tasks: Sequence[FinishedTaskTimes]) -> TaskStatsView:
    executed = [task for task in tasks if not task.is_cached]
    return TaskStatsView(
        workflow=workflow,
        task=name,
        count=len(tasks),
        failed=sum(task.has_failed for task in tasks),
        cached=len(tasks) - len(executed),
        run_time=summarize_durations(task.run_time_s for task in executed if not task.has_failed),
        queue_time=summarize_durations(task.queue_time_s for task in executed),
    )


def summarize_durations(durations_s: Iterable[float | None]) -> DurationStatsView | None:
    """Return the nearest-rank percentiles of the known durations, or `None` if none is known."""
    known = sorted(duration_s for duration_s in durations_s if duration_s is not None)
    if not known:
        return None
    p50_s, p95_s = (known[math.ceil(percent * len(known) / 100) - 1] for percent in (50, 95))
    return DurationStatsView(p50_s=p50_s, p95_s=p95_s, max_s=known[-1])
