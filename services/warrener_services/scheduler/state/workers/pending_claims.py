"""Claims that come before the first heartbeat of their worker: a new scheduler knows no worker yet.

A claim counts only from a worker whose lanes are known. So these claims are kept for a moment, and their workers are
asked for a heartbeat. The claim of a silent worker is refused, and the attempt stays with the order that is on its way.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.core.ids import WorkerName
from warrener.messages.reports import Claims

PATIENCE = timedelta(seconds=2)
"""How long a claim waits for its worker's heartbeat."""

ASK_EVERY = timedelta(seconds=1)
MOST = 1_000
"""How many messages of claims wait at most; the oldest are refused beyond that."""


@dataclass(slots=True)
class Early:
    """The claims of unknown workers, the oldest first."""

    _kept: dict[WorkerName, list[tuple[datetime, Claims]]] = field(default_factory=dict)
    _asked: dict[WorkerName, datetime] = field(default_factory=dict)
    _count: int = 0

    def __bool__(self) -> bool:
        return bool(self._kept)

    def keep(self, message: Claims, now: datetime) -> None:
        """Keep a message until its worker is heard."""
        self._kept.setdefault(message.worker, []).append((now, message))
        self._count += 1

    def take(self, worker: WorkerName) -> Sequence[Claims]:
        """Return the claims of a worker that has now been heard."""
        kept = self._kept.pop(worker, [])
        self._asked.pop(worker, None)
        self._count -= len(kept)
        return [message for _, message in kept]

    def take_late(self, now: datetime) -> Sequence[Claims]:
        """Return the claims whose workers were not heard in time."""
        late: list[Claims] = []
        for worker, kept in list(self._kept.items()):
            if now - kept[0][0] < PATIENCE and self._count <= MOST:
                break
            late += self.take(worker)
        return late

    def to_ask(self, now: datetime) -> list[WorkerName]:
        """Return the workers that should be asked for a heartbeat now."""
        names = [name for name in self._kept if name not in self._asked or now - self._asked[name] >= ASK_EVERY]
        self._asked.update(dict.fromkeys(names, now))
        return names
