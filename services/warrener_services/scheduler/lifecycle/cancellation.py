"""The cancelling of one task."""

from __future__ import annotations

from datetime import timedelta

from warrener.core.errors import Cause
from warrener.core.kinds import Kind
from warrener.core.task_queues import app_of
from warrener.core.task_states import Move, State
from warrener.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.child_runs import stop_child
from warrener_services.scheduler.lifecycle.deferral import stop_job
from warrener_services.scheduler.state.validation import fault_of
from warrener_services.scheduler.tick.tick import Tick

CONFIRM = timedelta(seconds=5)
"""How long an attempt without a lease (a direct call, a held one) may still report after it was cancelled."""


def cancel_task(tick: Tick, row: TaskRow, reason: str | None, *, everything: bool = False) -> None:
    """Cancel a task that is not over; the reason becomes its message.

    One with a run of its own ends with that run, and a map with its items. `everything`: also what cleans up there.
    """
    was = row.state
    one = tick.book.maps.get(row.ref)
    if was is State.DEFERRED and one is not None and one.row.ended < one.row.made and fault_of(row) is None:
        tick.note(row)
        row.cause, row.message, one.stops = Cause.CANCELLED, reason, True
        tick.book.maps.look_at(row.ref)
        return
    if was is State.DEFERRED and row.kind == Kind.WORKFLOW and stop_child(tick, row, reason, everything=everything):
        return
    if was is State.DEFERRED and not everything and fault_of(row) is None and stop_job(tick, row):
        return
    if was in (State.WAITING, State.READY, State.DEFERRED):
        tick.move(row, Move.CANCEL, cause=Cause.CANCELLED, message=reason)
        return
    direct = was is State.ORDERED and app_of(row.lane) is not None
    # A held task (`on_lost: hold`) has no lease any more: its worker gets a last chance to confirm.
    due_at = row.due_at if row.due_at is not None and not direct else tick.now + CONFIRM
    if row.boot is None:
        tick.book.leases.pop(row.ref, None)
    is_damaged = row.ref not in tick.book.in_flight
    tick.move(row, Move.CANCEL, due_at=due_at, message=reason)
    if is_damaged:
        tick.book.leave(row)  # it stays out of the book, whose rows are read unchecked, and ends when it is due
    if row.boot is not None:
        tick.out.stop(row, "cancelled")
    elif not direct:  # the order must be claimed, and the claim will be refused
        tick.move(row, Move.CONFIRM_CANCEL, cause=Cause.CANCELLED)
