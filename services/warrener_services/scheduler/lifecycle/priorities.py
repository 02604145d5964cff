"""Changes the priority of existing tasks. It decides only when they start, so it is not part of their definition."""

from __future__ import annotations

from datetime import datetime

from warrener.core.task_states import TaskState, TaskTransition
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.ordering import get_aged_level, get_initial_level
from warrener.workflows.scheduling_policy import DEFAULT_CLASS
from warrener_services.scheduler.tick.tick import Tick


def get_max_priority(tick: Tick, row: TaskRow) -> int:
    """Return the highest priority that a task's class allows."""
    return tick.state.scheduling.policy.get_max_priority(row.policy.task_class or DEFAULT_CLASS)


def set_priority(tick: Tick, row: TaskRow, priority: int) -> None:
    """Give a task a priority, as far as its class allows. A task that is in flight or finished keeps its own."""
    state = row.state
    priority = min(priority, get_max_priority(tick, row))
    if row.priority == priority or state not in (TaskState.WAITING, TaskState.READY, TaskState.DEFERRED):
        return
    ready_at = row.ready_at
    queued_at = row.queued_at
    if state is TaskState.READY:
        tick.transition(row, TaskTransition.HOLD, due_at=None)  # Its position in the ready queue changes.
    row.priority = priority
    row.level = get_initial_level(priority)
    tick.tasks.replace_spec(row, row.spec, templated=row.templated)  # The priority is written with the spec.
    if state is TaskState.READY:
        tick.make_ready(row, TaskTransition.NEEDS_MET)
        restore_queue_time(tick, row, ready_at, queued_at)


def restore_queue_time(tick: Tick, row: TaskRow, ready_at: datetime | None, queued_at: datetime | None) -> None:
    """Restore the original queue times of a task that was made ready again, so that it keeps its position."""
    if ready_at and row.state is TaskState.READY and (row.ready_at, row.queued_at) != (ready_at, queued_at):
        level = get_aged_level(row.priority, tick.now - ready_at)
        tick.update_task(row, ready_at=ready_at, queued_at=queued_at, level=level)
