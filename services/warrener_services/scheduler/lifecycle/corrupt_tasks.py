"""Fails tasks whose database row is corrupt, so that their runs do not wait for them forever."""

from __future__ import annotations

from warrener.core.errors import FailureCause
from warrener.core.task_states import Transition
from warrener.db.rows.tasks import TaskRow, is_active
from warrener_services.scheduler.state.validation import find_row_fault
from warrener_services.scheduler.tick.tick import Tick


def fail_if_corrupt(tick: Tick, row: TaskRow) -> bool:
    """Fail a task if its row is corrupt, and return whether it was."""
    fault = find_row_fault(row)
    if fault is None:
        return False
    was_active = is_active(row)
    tick.transition(row, Transition.FAIL, cause=FailureCause.ERROR, message=f"its database row is corrupt: {fault}")
    if was_active:  # The corrupt row may no longer show which groups it was counted in, so recount all of them.
        tick.throttles.recount(row.run)
    return True
