"""Tracks lost broker queues and the attempts whose dispatches were in them, which `lifecycle/attempts.py` requeues.

A queue is lost when someone deletes it or the broker restarts without its data. The dispatch timeout would recover from
that too, but only after a minute and for all tasks at the same time. This module recovers immediately.

Requeueing is safe even if the old dispatch still exists. A claim for the old dispatch is refused, and a direct call may
run twice, as it may after any crash.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from datetime import datetime, timedelta
from itertools import islice

import structlog

from warrener.broker.topology import get_dispatch_queue, get_report_queue
from warrener.model import task_queues
from warrener.model.ids import TaskRef
from warrener.model.pools import split_name
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.rows.tasks import TaskRow

log = structlog.get_logger(__name__)


MAX_LOSSES_PER_MINUTE = 3
"""The maximum number of losses of one task queue that workers can report per minute. Each one causes requeues."""

_MINUTE = timedelta(minutes=1)
_SAME_LOSS_WINDOW = timedelta(seconds=1)
"""Reports within this interval count as the same loss. Each worker reports how long ago it noticed the loss."""


class LostQueueTracker:
    """Records lost queues, and finds the attempts that must be requeued because of them."""

    def __init__(self) -> None:
        self._queues: dict[str, datetime] = {}
        self._known: dict[str, datetime] = {}
        self._reported_at: dict[str, deque[datetime]] = {}  # The times of recent reports by workers.
        # An ordered set, because several lost queues may affect the same attempt.
        self._attempts: dict[tuple[TaskRef, int], None] = {}

    def __bool__(self) -> bool:
        return bool(self._queues or self._attempts)

    def add(self, queue: str, before: datetime) -> None:
        """Record that the dispatches or reports sent to a queue before a given time are lost."""
        self._queues[queue] = self._known[queue] = max(before, self._known.get(queue, before))

    def record_report(self, queue: str, before: datetime, now: datetime) -> None:
        """Record a worker's report of a lost queue. Duplicates are ignored, and reports are rate limited."""
        known = self._known.get(queue)
        if known is not None and before <= known + _SAME_LOSS_WINDOW:
            return
        reported_at = self._reported_at.setdefault(queue, deque(maxlen=MAX_LOSSES_PER_MINUTE))
        if len(reported_at) < MAX_LOSSES_PER_MINUTE or now - reported_at[0] >= _MINUTE:
            reported_at.append(now)
            self.add(queue, before)

    def recheck_all(self) -> None:
        """Check all recently lost queues again, because the last requeues may not have been committed."""
        self._queues.update(self._known)

    def remove_expired(self, before: datetime) -> None:
        """Forget the losses that happened before a given time."""
        self._known = {queue: at for queue, at in self._known.items() if at >= before}
        self._reported_at = {
            queue: reported_at for queue, reported_at in self._reported_at.items() if reported_at[-1] >= before
        }

    def take(self, in_flight: Iterable[TaskRow], now: datetime, limit: int) -> list[tuple[TaskRef, int]]:
        """Remove and return up to `limit` attempts whose dispatch or report was in a lost queue."""
        if self._queues:
            pools = {split_name(queue)[0] for queue in self._queues}
            found = [(row.ref, row.attempt) for row in in_flight if row.pool in pools and self._was_lost(row, now)]
            if found:
                log.warning(
                    "queues were lost, requeuing their unclaimed tasks",
                    queues=len(self._queues), example_queue=min(self._queues), tasks=len(found),
                )  # fmt: skip
            self._queues.clear()
            self._attempts.update(dict.fromkeys(found))
        taken = list(islice(self._attempts, limit))
        for attempt in taken:
            del self._attempts[attempt]
        return taken

    def _was_lost(self, row: TaskRow, now: datetime) -> bool:
        """Return whether a task was dispatched before its dispatch queue or report queue was lost.

        A dispatch time in the future also counts, because it means that a clock was set back.
        """
        if row.state is not TaskState.DISPATCHED or row.dispatched_at is None:
            return False
        task_queue = row.task_queue if row.worker is None else task_queues.get_worker_queue(row.worker)
        lost_at = (
            self._queues.get(get_dispatch_queue(task_queue, row.pool).name),
            self._queues.get(get_report_queue(row.shard, row.pool).name),
        )
        return any(at is not None and (row.dispatched_at < at or row.dispatched_at > now) for at in lost_at)
