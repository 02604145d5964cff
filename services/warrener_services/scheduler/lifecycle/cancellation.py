"""Cancels a single task, whatever its state."""

from __future__ import annotations

from datetime import timedelta

from warrener.core.errors import FailureCause
from warrener.core.task_queues import get_queue_app
from warrener.core.task_states import TaskState, TaskTransition
from warrener.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.deferral import stop_external_job
from warrener_services.scheduler.tick.tick import Tick

CANCEL_CONFIRM_TIMEOUT = timedelta(seconds=5)
"""How long a cancelled attempt that has no lease may still send its report.

Such an attempt is an unclaimed function call, or has lost its worker with `on_lost: hold`.
"""


def cancel_task(tick: Tick, row: TaskRow, reason: str | None, *, include_teardown: bool = False) -> None:
    """Cancel an unfinished task, and store the reason as its message.

    A map finishes when its items do. With `include_teardown`, the task does not wait for its external job to stop.
    """
    old_state = row.state
    open_map = tick.state.maps.get(row.ref)
    if old_state is TaskState.DEFERRED and open_map is not None and open_map.row.ended < open_map.row.created:
        tick.tasks.mark_dirty(row)
        row.cause = FailureCause.CANCELLED
        row.message = reason
        open_map.is_cancelling = True
        tick.state.maps.mark_pending(row.ref)
        return
    if old_state is TaskState.DEFERRED and not include_teardown and stop_external_job(tick, row):
        return
    if old_state in (TaskState.WAITING, TaskState.READY, TaskState.DEFERRED):
        tick.transition(row, TaskTransition.CANCEL, cause=FailureCause.CANCELLED, message=reason)
        return
    direct = old_state is TaskState.DISPATCHED and get_queue_app(row.task_queue) is not None
    # A held task (`on_lost: hold`) no longer has a lease, so its worker gets a short time to confirm.
    due_at = row.due_at if row.due_at is not None and not direct else tick.now + CANCEL_CONFIRM_TIMEOUT
    if row.instance_id is None:
        tick.state.attempts.leases.pop(row.ref, None)
    tick.transition(row, TaskTransition.CANCEL, due_at=due_at, message=reason)
    if row.instance_id is not None:
        tick.outbox.stop(row, "cancelled")
    elif not direct:  # The task cannot start any more, because its claim will be refused.
        tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
