"""Buffers claims that arrive before their worker's first heartbeat, as happens after a scheduler starts.

A claim can be validated only if the worker's task queues are known. The scheduler therefore holds such claims briefly
and requests a heartbeat. If none arrives, the claim is refused, and the attempt stays dispatched so that another worker
can claim it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.messages.reports import ClaimBatch
from warrener.model.ids import WorkerName
from warrener.model.pools import get_worker_pool

HEARTBEAT_WAIT = timedelta(seconds=2)
"""How long a claim waits for its worker's heartbeat."""

HEARTBEAT_REQUEST_INTERVAL = timedelta(seconds=1)
MAX_PENDING_CLAIMS = 1_000
"""The maximum number of buffered claim messages of one pool. Beyond that, its oldest are refused."""


@dataclass(slots=True)
class PendingClaimBuffer:
    """The claims of workers that are not known yet, oldest first."""

    _claims: dict[WorkerName, list[tuple[datetime, ClaimBatch]]] = field(default_factory=dict)
    _requested_at: dict[WorkerName, datetime] = field(default_factory=dict)
    _counts: Counter[str] = field(default_factory=Counter)

    def __bool__(self) -> bool:
        return bool(self._claims)

    def add(self, message: ClaimBatch, now: datetime) -> None:
        """Buffer a claim message until its worker sends a heartbeat."""
        self._claims.setdefault(message.worker, []).append((now, message))
        self._counts[get_worker_pool(message.worker)] += 1

    def take(self, worker: WorkerName) -> Sequence[ClaimBatch]:
        """Remove and return the buffered claims of a worker."""
        claims = self._claims.pop(worker, [])
        self._requested_at.pop(worker, None)
        self._counts[get_worker_pool(worker)] -= len(claims)
        return [message for _, message in claims]

    def take_expired(self, now: datetime) -> Sequence[ClaimBatch]:
        """Remove and return the claims that have waited too long for a heartbeat, or that exceed the buffer's size."""
        expired: list[ClaimBatch] = []
        for worker, claims in list(self._claims.items()):
            if now - claims[0][0] >= HEARTBEAT_WAIT or self._counts[get_worker_pool(worker)] > MAX_PENDING_CLAIMS:
                expired += self.take(worker)
        return expired

    def take_heartbeat_requests(self, now: datetime) -> list[WorkerName]:
        """Return the workers from which to request a heartbeat now."""
        names = [
            name
            for name in self._claims
            if name not in self._requested_at or now - self._requested_at[name] >= HEARTBEAT_REQUEST_INTERVAL
        ]
        self._requested_at.update(dict.fromkeys(names, now))
        return names
