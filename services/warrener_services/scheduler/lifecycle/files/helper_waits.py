"""Makes a task wait for a *helper* task, which works on files on a worker."""

from __future__ import annotations

from datetime import timedelta

from warrener.messages.files import FILES_FIELD
from warrener.model.task_states import DeferredWaitType, TaskTransition
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.stored_spec import StoredSpec
from warrener_services.scheduler.tick.tick import Tick

ENDED_REQUEST = StoredSpec.from_fields({FILES_FIELD: {}})
_RECHECK_DELAY = timedelta(seconds=1)


def wait_for_helper(tick: Tick, row: TaskRow, helper: TaskRow, message: str) -> None:
    """Defer a task until a helper has finished. One is enough, because the task then checks everything again."""
    add_waiter(tick, row, helper)
    tick.update_wait_state(row, awaited_helper=helper.n)
    tick.transition(row, TaskTransition.DEFER, wait_type=DeferredWaitType.FILES, message=message, due_at=None)


def add_waiter(tick: Tick, row: TaskRow, helper: TaskRow) -> None:
    """Have the end of a helper wake a task."""
    if row.n not in helper.wait_state.waiters:
        tick.update_wait_state(helper, waiters=(*helper.wait_state.waiters, row.n))


def postpone(tick: Tick, row: TaskRow, message: str | None) -> None:
    """Start a task again in a moment, because its run cannot get a helper yet."""
    tick.set_timer(row, tick.now + _RECHECK_DELAY)
    row.message = message
