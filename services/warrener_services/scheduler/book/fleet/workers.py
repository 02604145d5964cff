"""A worker, as a scheduler knows it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from warrener.ids import BootId, WorkerName
from warrener.kinds import Kind
from warrener.lanes import Lane
from warrener.messages.heartbeats import HEARD_FOR, Attributes, Heartbeat
from warrener.messages.orders import Limit
from warrener.rules.placing.costs import Attribute
from warrener.workflows.matching import attributes_of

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
    free: int = 0
    """The slots that it reported as free, for tasks of any lane and scheduler."""
    isolates: bool = False
    outlives: bool = False
    folder: str = ""
    """The id of its site's folder."""
    earlier_seen_at: datetime | None = None
    """When its life before this one was last heard; None if this scheduler has heard no other."""

    dedicated: frozenset[str] = frozenset()
    digest: str = ""
    has: Attributes | None = None
    """The attributes that it told with this digest."""
    attributes: Mapping[str, Attribute] = field(default_factory=dict)
    """All that requirements can ask of it."""
    cached: Mapping[str, int] = field(default_factory=dict)
    load: float = 0.0
    speed: float = 1.0

    @property
    def is_described(self) -> bool:
        """Whether its attributes are known, if it has any."""
        return self.has is not None or not self.digest

    def describe(self, beat: Heartbeat, before: KnownWorker | None, speed: float) -> None:
        """Take in what a heartbeat says that the worker is and has."""
        self.has = beat.attributes or (before.has if before is not None and before.digest == beat.digest else None)
        self.digest, self.dedicated, self.cached = beat.digest, frozenset(beat.dedicated), beat.cached
        self.load, self.speed = (0.0, 1.0) if beat.outlives else (beat.load, speed)
        self.attributes = attributes_of(beat, self.has, self.speed)

    def last_heard(self, boot: str) -> datetime:
        """Return when a life of this worker was last heard; of an unknown life, the earliest moment that is likely."""
        return self.seen_at if boot == self.boot else self.earlier_seen_at or self.seen_at - HEARD_FOR
