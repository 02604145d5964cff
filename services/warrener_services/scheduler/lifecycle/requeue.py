"""Requeues a task whose attempt was lost or never started. A requeue does not count against the task's retries.

Every such return to `ready` goes through `requeue`, which applies a backoff and limits the number of repetitions. This
includes dispatches that were lost with their broker queue.
"""

from __future__ import annotations

from datetime import timedelta
from itertools import takewhile

from warrener.core.errors import FailureCause
from warrener.core.task_states import TaskState, TaskTransition
from warrener.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.history import update_driver
from warrener_services.scheduler.lifecycle.start_timeout import cap_to_start_deadline
from warrener_services.scheduler.tick.tick import Tick

MAX_LOST_ATTEMPTS = 10
"""A task fails when this many consecutive attempts were lost after they had started."""
MAX_REQUEUES = 100
"""A task fails when this many consecutive attempts were lost or never started. The delays total about 90 minutes."""
_IMMEDIATE_REQUEUES = 3
_MAX_DELAY_S = 60


def requeue(tick: Tick, row: TaskRow, reason: str | None = None, *, counts: bool = True) -> None:
    """End a task's current attempt and make the task ready again, or fail it if it was requeued too often.

    Args:
        tick: The current tick.
        row: An in-flight task. Its `started_at` is None if the attempt never started.
        reason: Why the attempt was lost, if that is known.
        counts: False if the dispatch timed out only because the workers were busy, which is not a fault.
    """
    count = row.requeues + counts
    if (message := _get_give_up_message(tick, row, count, reason)) is not None:
        tick.fail(row, FailureCause.LOST, f"{message}; it will not be retried automatically")
        return
    tick.tasks.mark_dirty(row)
    tick.record_attempt(
        row, TaskTransition.REQUEUE, FailureCause.LOST, reason or "no worker started it in time, or its worker was lost"
    )
    row.requeues = count
    if row.policy.is_driver and row.started_at is not None:
        update_driver(tick, row, replay_reason="lost")
    # The time since the dispatch counts towards the delay.
    due_at = min(row.dispatched_at or tick.now, tick.now) + get_requeue_delay(count)
    if due_at <= tick.now or not counts:
        tick.make_ready(row, TaskTransition.REQUEUE)
    else:
        tick.schedule_attempt(row, TaskTransition.REPEAT, cap_to_start_deadline(tick, row, due_at))


def get_requeue_delay(requeues: int) -> timedelta:
    """Return the minimum time between a task's last dispatch and its next one, after this many requeues."""
    doublings = requeues - _IMMEDIATE_REQUEUES - 1
    return timedelta(seconds=0 if doublings < 0 else min(2 ** min(doublings, 10), _MAX_DELAY_S))


def _get_give_up_message(tick: Tick, row: TaskRow, count: int, reason: str | None) -> str | None:
    if count >= MAX_REQUEUES:
        return f"{MAX_REQUEUES} attempts in a row were lost or never started" + (f" ({reason})" if reason else "")
    if count < MAX_LOST_ATTEMPTS or row.started_at is None:
        return None
    earlier = takewhile(
        lambda attempt: attempt.transition == TaskTransition.REQUEUE, reversed(tick.tx.tasks.list_attempts(row.ref))
    )
    if min(count, 1 + sum(attempt.started_at is not None for attempt in earlier)) < MAX_LOST_ATTEMPTS:
        return None
    return (
        f"it was lost {MAX_LOST_ATTEMPTS} times ({reason})"
        if reason
        else f"its worker was lost {MAX_LOST_ATTEMPTS} times while running it"
    )


MAX_RECALLS_PER_TICK = 500


def requeue_lost_dispatches(tick: Tick) -> None:
    """Requeue a batch of the dispatches that were lost with their queue, and request another tick if more remain."""
    lost = tick.state.lost_queues
    if not lost:
        return
    for ref, attempt in lost.take(tick.state.attempts.in_flight.values(), tick.now, MAX_RECALLS_PER_TICK):
        row = tick.state.attempts.get(ref, attempt)
        if row is not None and row.state is TaskState.DISPATCHED:
            requeue(tick, row)
    if lost:
        tick.state.schedule_poll(tick.now)


def requeue_revoked_dispatches(tick: Tick) -> None:
    """Requeue a batch of the unclaimed dispatches of revoked pools.

    Claimed attempts keep their leases until these expire, because their workers may still be running them.
    """
    pools = tick.state.fleet.pools
    if len(pools.active) == len(pools.rows):
        return
    in_flight = tick.state.attempts.in_flight.values()
    revoked = [row for row in in_flight if row.state is TaskState.DISPATCHED and row.pool not in pools.active]
    for row in revoked[:MAX_RECALLS_PER_TICK]:
        requeue(tick, row, f"its worker pool {row.pool} was revoked", counts=False)
