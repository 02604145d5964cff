"""Tasks whose row in the database is damaged: they fail before their run waits for them."""

from __future__ import annotations

from warrener.core.errors import Cause
from warrener.core.task_states import Move
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.run_throttle import is_going
from warrener_services.scheduler.state.validation import fault_of
from warrener_services.scheduler.tick.tick import Tick


def fail_damaged(tick: Tick, row: TaskRow) -> bool:
    """Fail a task that nobody can work with; return whether it is one."""
    fault = fault_of(row)
    if fault is None:
        return False
    was_going = is_going(row)
    tick.move(row, Move.FAIL, cause=Cause.ERROR, message=f"its row in the database is damaged: {fault}")
    if was_going:  # it may not tell any more in which groups it was counted: count all anew
        tick.book.throttles.pop(row.run, None)
        tick.throttle_of(row.run)
        tick.freed.add(row.run)
    return True
