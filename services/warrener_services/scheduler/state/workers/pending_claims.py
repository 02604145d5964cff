"""Claims that come before the first heartbeat of their worker: a new scheduler knows no worker yet.

A claim counts only from a worker whose lanes are known. So these claims are kept for a moment, and their workers are
asked for a heartbeat. The claim of a silent worker is refused, and the attempt stays with the order that is on its way.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.core.ids import WorkerName
from warrener.messages.reports import ClaimBatch

HEARTBEAT_WAIT = timedelta(seconds=2)
"""How long a claim waits for its worker's heartbeat."""

HEARTBEAT_REQUEST_INTERVAL = timedelta(seconds=1)
MAX_PENDING_CLAIMS = 1_000
"""How many messages of claims wait at most; the oldest are refused beyond that."""


@dataclass(slots=True)
class PendingClaimBuffer:
    """The claims of unknown workers, the oldest first."""

    _claims: dict[WorkerName, list[tuple[datetime, ClaimBatch]]] = field(default_factory=dict)
    _requested_at: dict[WorkerName, datetime] = field(default_factory=dict)
    _count: int = 0

    def __bool__(self) -> bool:
        return bool(self._claims)

    def add(self, message: ClaimBatch, now: datetime) -> None:
        """Keep a message until its worker is heard."""
        self._claims.setdefault(message.worker, []).append((now, message))
        self._count += 1

    def take(self, worker: WorkerName) -> Sequence[ClaimBatch]:
        """Return the claims of a worker that has now been heard."""
        claims = self._claims.pop(worker, [])
        self._requested_at.pop(worker, None)
        self._count -= len(claims)
        return [message for _, message in claims]

    def take_expired(self, now: datetime) -> Sequence[ClaimBatch]:
        """Return the claims whose workers were not heard in time."""
        expired: list[ClaimBatch] = []
        for worker, claims in list(self._claims.items()):
            if now - claims[0][0] < HEARTBEAT_WAIT and self._count <= MAX_PENDING_CLAIMS:
                break
            expired += self.take(worker)
        return expired

    def take_heartbeat_requests(self, now: datetime) -> list[WorkerName]:
        """Return the workers that should be asked for a heartbeat now."""
        names = [
            name
            for name in self._claims
            if name not in self._requested_at or now - self._requested_at[name] >= HEARTBEAT_REQUEST_INTERVAL
        ]
        self._requested_at.update(dict.fromkeys(names, now))
        return names
