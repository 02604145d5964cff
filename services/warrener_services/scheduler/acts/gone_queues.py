"""Orders that were lost with their queues are placed anew."""

from __future__ import annotations

from warrener.states import State
from warrener_services.scheduler.acts.requeue import requeue
from warrener_services.scheduler.tick.tick import Tick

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
