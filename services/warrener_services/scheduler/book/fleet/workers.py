"""A worker, as a scheduler knows it."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from warrener.ids import BootId, WorkerName
from warrener.kinds import Kind
from warrener.lanes import Lane
from warrener.messages.heartbeats import HEARD_FOR
from warrener.messages.orders import Limit

NONE = Limit()


@dataclass(slots=True)
class KnownWorker:
    """A worker, by its last heartbeat."""

    name: WorkerName
    boot: BootId
    seq: int
    """The number of its last heartbeat."""
    kind: Kind
    lanes: tuple[Lane, ...]
    site: str
    host: str
    member: str | None
    slots: int
    """How many slots may be filled: without those withheld for load, and within the worker's limit."""
    state: str
    seen_at: datetime
    whole: int
    withheld: int
    obeys: int | None
    """The limit that the worker obeys, and the one that it should obey."""
    limit: Limit = NONE
    isolates: bool = False
    outlives: bool = False
    folder: str = ""
    """The id of its site's folder."""
    earlier_seen_at: datetime | None = None
    """When its life before this one was last heard; None if this scheduler has heard no other."""

    def last_heard(self, boot: str) -> datetime:
        """Return when a life of this worker was last heard; of an unknown life, the earliest moment that is likely."""
        return self.seen_at if boot == self.boot else self.earlier_seen_at or self.seen_at - HEARD_FOR
