"""Requeueing: an attempt that was lost or never started is followed by another one, which costs no retry.

Every such way back to `ready` goes through `requeue`, which delays repeated attempts and limits their number.

Orders that were lost with their queues are placed anew.
"""

from __future__ import annotations

from datetime import timedelta
from itertools import takewhile

from warrener.core.errors import Cause
from warrener.core.task_states import Move, State
from warrener.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.start_timeout import due_within_grace
from warrener_services.scheduler.lifecycle.waits import as_approved
from warrener_services.scheduler.tick.tick import Tick

MAX_LOST = 10
"""A task fails when this many attempts in a row were lost after they had started."""
MAX_REQUEUES = 100
"""A task fails when this many attempts in a row were lost or never started. The delays add up to about 90 minutes."""
_WITHOUT_DELAY = 3
_MAX_DELAY_S = 60


def requeue(tick: Tick, row: TaskRow, why: str | None = None, *, counts: bool = True) -> None:
    """End the current attempt of a task, and let the task become ready again, or fail it.

    Args:
        tick: The current tick.
        row: A task in flight. Its `started_at` is None if the attempt never started.
        why: The reason, if it is known.
        counts: False if the attempt only waited for a busy worker until its time was over. That is not a fault.
    """
    count = row.requeues + counts
    if (message := _give_up_message(tick, row, count, why)) is not None:
        tick.move(row, Move.FAIL, cause=Cause.LOST, message=f"{message}; it is not tried again by itself")
        return
    tick.note(row)
    tick.end_attempt(row, Move.PLACE_ANEW, Cause.LOST, why or "no worker started it in time, or its worker was lost")
    row.requeues = count
    due_at = min(row.ordered_at or tick.now, tick.now) + backoff(count)  # the time of the attempt counts as delay
    if due_at <= tick.now or not counts:
        tick.make_ready(row, Move.PLACE_ANEW)
    else:
        tick.move(
            row, Move.REPEAT, due_at=due_within_grace(tick, row, due_at), worker=None, boot=None, ordered_at=None,
            started_at=None, cause=as_approved(row), message=None,
        )  # fmt: skip


def backoff(requeues: int) -> timedelta:
    """Return the minimum time between the last attempt of a task and the next one, after this many requeues."""
    doublings = requeues - _WITHOUT_DELAY - 1
    return timedelta(seconds=0 if doublings < 0 else min(2 ** min(doublings, 10), _MAX_DELAY_S))


def _give_up_message(tick: Tick, row: TaskRow, count: int, why: str | None) -> str | None:
    if count >= MAX_REQUEUES:
        return f"{MAX_REQUEUES} attempts in a row were lost or never started" + (f" ({why})" if why else "")
    if count < MAX_LOST or row.started_at is None:
        return None
    earlier = takewhile(lambda one: one.ended == Move.PLACE_ANEW, reversed(tick.tx.tasks.attempts(row.ref)))
    if min(count, 1 + sum(one.started_at is not None for one in earlier)) < MAX_LOST:
        return None
    return f"it was lost {MAX_LOST} times ({why})" if why else f"its worker was lost {MAX_LOST} times while it did this"


RECALLED_A_TICK = 500


def recall(tick: Tick) -> None:
    """Place some of the lost orders anew; look again at once while there are more."""
    lost = tick.book.lost
    if not lost:
        return
    for ref, attempt in lost.take(tick.book.in_flight.values(), tick.now, RECALLED_A_TICK):
        row = tick.book.in_flight.get(ref)
        if row is not None and row.attempt == attempt and row.state is State.ORDERED:
            tick.doing = ref
            requeue(tick, row)
    tick.doing = None
    if lost:
        tick.book.look_by(tick.now)
