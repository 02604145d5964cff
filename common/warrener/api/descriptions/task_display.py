"""Presents the tasks in a run's status the way that users think of them."""

from __future__ import annotations

import shlex
from collections import Counter, defaultdict
from collections.abc import Sequence

from warrener.api.descriptions.map_progress import format_map_progress
from warrener.api.runs import RunDetailView
from warrener.api.tasks import MapItemsView, TaskView
from warrener.formats.durations import format_elapsed
from warrener.model.task_kinds import get_map_name
from warrener.model.task_states import (
    FINAL_TASK_STATES,
    HIDDEN_ROLES,
    TOP_LEVEL_ROLES,
    TaskRole,
    TaskState,
    get_active_state,
)

UNSTARTED_STATES = (
    TaskState.READY,
    TaskState.DISPATCHED,
    TaskState.UNREACHABLE,
    TaskState.QUEUED,
    TaskState.SUSPENDED,
)


def is_internal(task: TaskView) -> bool:
    """Return whether Warrener added a task, to list the items of a map, to publish results or to run a function."""
    return task.role in HIDDEN_ROLES or task.role is TaskRole.PUBLISH or not task.is_counted


def list_own_tasks(run: RunDetailView) -> list[TaskView]:
    """Return the tasks, maps and calls that the user wrote, in the order of the definition."""
    own = (task for task in run.tasks if task.role in TOP_LEVEL_ROLES and not is_internal(task))
    return sorted(own, key=lambda task: task.n)


def list_top_level_tasks(run: RunDetailView) -> list[TaskView]:
    """Like `list_own_tasks`, but the calls of a workflow function's map are one entry if the run lists them all."""
    tasks = list_own_tasks(run)
    maps = defaultdict[str, list[TaskView]](list)
    if run.omitted:
        return tasks
    for task in (task for task in tasks if "[" in task.name):
        maps[get_map_name(task.name)].append(task)
    # A map can still grow while it is the function's latest call, or while an earlier call has not ended.
    open_n = min((task.n for task in tasks if task.state not in FINAL_TASK_STATES), default=tasks[-1].n if tasks else 0)
    combined = (
        _combine_calls(name, calls, has_ended=run.is_finished or calls[-1].n < open_n) for name, calls in maps.items()
    )
    return sorted([*(task for task in tasks if "[" not in task.name), *combined], key=lambda task: task.n)


def _combine_calls(name: str, calls: Sequence[TaskView], *, has_ended: bool) -> TaskView:
    """Return the view that a map with these items would have."""
    counts = Counter[str](call.state for call in calls)
    items = MapItemsView(
        size=len(calls),
        counts=counts,
        cached=sum(call.cache_hit for call in calls),
        started_at=min((call.started_at for call in calls if call.started_at), default=None),
    )
    state = next((call.state for call in calls if call.state is not TaskState.SUCCEEDED), TaskState.SUCCEEDED)
    finished_at = max((call.finished_at for call in calls if call.finished_at), default=None)
    fields = {"state": state, "finished_at": finished_at} if has_ended else {"state": TaskState.DEFERRED}
    blank = dict.fromkeys(("finished_at", "wait_type", "cache_miss")) | {"message": format_map_progress(items)}
    return calls[0].model_copy(update={**blank, **fields, "name": name, "items": items})


def list_failed_tasks(run: RunDetailView) -> list[TaskView]:
    """Return the listed tasks, items and calls that have failed for good, without maps and the tasks Warrener added."""
    failed = (task for task in run.tasks if task.state in (TaskState.FAILED, TaskState.EXPIRED))
    return [task for task in failed if task.items is None and not is_internal(task)]


def count_progress(run: RunDetailView) -> tuple[int, int]:
    """Return how many of a run's tasks and map items have ended, and how many it is known to have."""
    if run.omitted:
        return sum(run.counts.get(state, 0) for state in FINAL_TASK_STATES), sum(run.counts.values())
    done = total = 0
    for task in list_own_tasks(run):
        size = task.items.size if task.items else 1
        ended = sum(task.items.counts.get(state, 0) for state in FINAL_TASK_STATES) if task.items else 0
        done = done + (size if task.state in FINAL_TASK_STATES else ended)
        total = total + size
    return done, total


def get_display_state(task: TaskView) -> str:
    """Return a task's state as a user thinks of it. A map is running while its items are, for example."""
    if task.state is TaskState.SUCCEEDED:
        is_cached = task.items.cached == task.items.size if task.items else task.cache_hit
        return "cached" if is_cached else task.state
    if task.state is TaskState.DEFERRED:
        if task.items:
            return get_active_state(task.items.counts) or TaskState.WAITING
        return TaskState.RUNNING if task.wait_type in ("callback", "driver") else TaskState.WAITING
    return TaskState.QUEUED if task.state in (TaskState.READY, TaskState.DISPATCHED) else task.state


def format_run_time(run: RunDetailView) -> str:
    """Format how long a run has taken."""
    return format_elapsed(run.accepted_at, run.finished_at)


def format_task_time(task: TaskView) -> str:
    """Format how long a task or map has taken. The text is empty if it has not run."""
    started_at = task.items.started_at if task.items else task.started_at
    if started_at is None or get_display_state(task) == "cached":
        return ""
    return format_elapsed(started_at, task.finished_at)


def format_logs_command(run: str, task: str) -> str:
    """Return the command that shows a task's log."""
    return f"warrener logs {run} {shlex.quote(task)}"
