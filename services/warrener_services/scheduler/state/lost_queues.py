"""Queues that are gone, and the attempts whose orders were in them.

`acts/gone_queues.py` places those anew.

A broker can lose its queues: somebody deletes them, or the broker comes back empty. The orders' time-outs would mend
that after a minute, all at once. This module mends it at once. Placing a task anew does no harm if its order still
exists: a claim of the old order is refused, and a direct call may run twice, as after any crash.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from datetime import datetime, timedelta
from itertools import islice

import structlog

from warrener.broker.topology import get_dispatch_queue, get_report_queue
from warrener.core import task_queues
from warrener.core.ids import TaskRef
from warrener.core.task_states import TaskState
from warrener.db.rows.tasks import TaskRow

log = structlog.get_logger(__name__)


MAX_LOSSES_PER_MINUTE = 3
"""How many losses of a lane workers may report in a minute: each has its orders placed anew."""

_MINUTE = timedelta(minutes=1)
_SAME_LOSS_WINDOW = timedelta(seconds=1)
"""How far apart two reports of one loss are: each worker says how long ago it saw the loss."""


class LostQueueTracker:
    """The queues that are gone, and the attempts that must be placed anew because of that."""

    def __init__(self) -> None:
        self._queues: dict[str, datetime] = {}
        self._known: dict[str, datetime] = {}
        self._reported_at: dict[str, deque[datetime]] = {}  # recent reports of workers
        self._attempts: dict[tuple[TaskRef, int], None] = {}  # each once, however many queues name it

    def __bool__(self) -> bool:
        return bool(self._queues or self._attempts)

    def add(self, queue: str, before: datetime) -> None:
        """Note that messages sent to a queue before this are gone: orders, or reports about a shard's attempts."""
        self._queues[queue] = self._known[queue] = max(before, self._known.get(queue, before))

    def record_report(self, queue: str, before: datetime, now: datetime) -> None:
        """Take a worker's report that a queue is gone. Each loss counts once, and only a few count in a minute."""
        known = self._known.get(queue)
        if known is not None and before <= known + _SAME_LOSS_WINDOW:
            return
        reported_at = self._reported_at.setdefault(queue, deque(maxlen=MAX_LOSSES_PER_MINUTE))
        if len(reported_at) < MAX_LOSSES_PER_MINUTE or now - reported_at[0] >= _MINUTE:
            reported_at.append(now)
            self.add(queue, before)

    def recheck_all(self) -> None:
        """Check all gone queues once more: the last changes may not have been written."""
        self._queues.update(self._known)

    def remove_expired(self, before: datetime) -> None:
        """Forget old losses."""
        self._known = {queue: at for queue, at in self._known.items() if at >= before}
        self._reported_at = {
            queue: reported_at for queue, reported_at in self._reported_at.items() if reported_at[-1] >= before
        }

    def take(self, in_flight: Iterable[TaskRow], now: datetime, limit: int) -> list[tuple[TaskRef, int]]:
        """Return some of the attempts whose order or report was in one of these queues."""
        if self._queues:
            found = [(row.ref, row.attempt) for row in in_flight if self._was_lost(row, now)]
            if found:
                log.warning(
                    "queues are gone; placing their unclaimed orders anew",
                    queues=len(self._queues), for_example=min(self._queues), orders=len(found),
                )  # fmt: skip
            self._queues.clear()
            self._attempts.update(dict.fromkeys(found))
        taken = list(islice(self._attempts, limit))
        for attempt in taken:
            del self._attempts[attempt]
        return taken

    def _was_lost(self, row: TaskRow, now: datetime) -> bool:
        """Tell whether an order was sent before its queue was gone; one of the future was: a clock was set back."""
        if row.state is not TaskState.DISPATCHED or row.ordered_at is None:
            return False
        task_queue = row.lane if row.worker is None else task_queues.get_worker_queue(row.worker)
        lost_at = (
            self._queues.get(get_dispatch_queue(task_queue).name),
            self._queues.get(get_report_queue(row.shard).name),
        )
        return any(at is not None and (row.ordered_at < at or row.ordered_at > now) for at in lost_at)
