"""Losses: an attempt that was lost with its worker is followed by another, which costs no retry; but not for ever."""

from __future__ import annotations

from warrener.errors import Cause
from warrener.states import Move
from warrener.store.tasks import TaskRow
from warrener_services.scheduler.tick.tick import Tick

MOST = 10
"""After so many lost attempts of one try, the task has failed."""


def place_lost(tick: Tick, row: TaskRow, why: str | None = None) -> None:
    """Place a task anew whose worker held the present attempt and lost it; `why`, if the worker has said it."""
    if row.attempt >= MOST and _lost_before(tick, row) + 1 >= MOST:
        silent = f"its worker was lost {MOST} times while it did this"
        lost = f"it was lost {MOST} times ({why})" if why else silent
        message = f"{lost}; it is not tried again by itself"
        tick.move(row, Move.FAIL, cause=Cause.LOST, message=message)
    else:
        tick.make_ready(row, Move.PLACE_ANEW, why)


def _lost_before(tick: Tick, row: TaskRow) -> int:
    """Count the lost attempts since the task was last ready for a new try; orders that nobody began are none."""
    return sum(
        one.ended == Move.PLACE_ANEW and one.started_at is not None and one.ended_at >= (row.ready_at or one.ended_at)
        for one in tick.tx.tasks.attempts(row.ref)
    )
