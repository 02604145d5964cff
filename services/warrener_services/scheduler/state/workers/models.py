"""Two workers of one name: a copied disk, or a container started twice.

Each takes answers that are meant for the other, and both stand still.

A restarted worker is no twin. Its earlier life may be heard again for a moment, by heartbeats that were under way, but
does not go on. So after each change of lives the worker is asked for a heartbeat, and lives that keep answering in turn
are twins. The one that began later has to end, once the earlier one has proved that it holds work.

A worker, as a scheduler knows it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.core.ids import BootId, WorkerName
from warrener.core.kinds import Kind
from warrener.core.task_queues import Lane
from warrener.messages.dispatches import Limit
from warrener.messages.heartbeats import HEARD_FOR, Attributes, Heartbeat
from warrener.scheduling.placement.costs import Attribute
from warrener.workflow.worker_matching import attributes_of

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


RETURNS = 3
"""How often a life must be heard again after another one: a second apart, each time with a later number."""

APART = timedelta(seconds=1)
MOST_LIVES = 100
"""How many lives of one name are remembered: the latest ones."""

QUIET = timedelta(minutes=1)
"""How long one life must be heard alone until the twins count as over."""


@dataclass(slots=True)
class Twins:
    """The lives of one name that were heard in turn."""

    changed_at: datetime
    hosts: dict[BootId, str] = field(default_factory=dict)
    returns: int = 0
    told: bool = False
    """Whether the admins know."""
    _numbers: dict[BootId, int] = field(default_factory=dict)
    _proved: set[BootId] = field(default_factory=set)
    _returned_at: datetime | None = None

    def hear(self, beat: Heartbeat, now: datetime) -> None:
        """Take in a heartbeat of another life than the last one."""
        self.changed_at, self.hosts[beat.boot] = now, beat.host
        before = self._numbers.get(beat.boot)
        if before is not None and beat.seq > before and (self._returned_at is None or now - self._returned_at >= APART):
            self.returns, self._returned_at = self.returns + 1, now

    def note(self, known: KnownWorker) -> None:
        """Note the last number of a life before another life is heard."""
        self._numbers[known.boot], self.hosts[known.boot] = known.seq, known.host

    def trim(self) -> None:
        """Forget the first lives if there are too many."""
        for boot in list(self.hosts)[:-MOST_LIVES]:
            del self.hosts[boot]
            self._numbers.pop(boot, None)

    def prove(self, boot: BootId) -> None:
        """Note that a life holds work that it was granted."""
        self._proved.add(boot)

    def outranks(self, known: BootId, other: BootId) -> bool:
        """Tell whether a life has proved that it holds work, while another life of the same time has not."""
        return self.are_two and known in self._proved and other not in self._proved

    @property
    def are_two(self) -> bool:
        return self.returns >= RETURNS

    @property
    def first(self) -> BootId:
        """The life that began first. Ids of lives sort by time, so all schedulers name the same one."""
        return min(self.hosts)

    @property
    def superfluous(self) -> list[BootId]:
        """The lives that have to end."""
        return sorted(self.hosts.keys() - {self.first}) if self.are_two and self.first in self._proved else []


@dataclass(slots=True)
class Doubles:
    """The names that several lives have used of late."""

    _known: dict[WorkerName, Twins] = field(default_factory=dict)
    _unasked: set[WorkerName] = field(default_factory=set)
    _asked_at: datetime | None = None

    def __bool__(self) -> bool:
        return bool(self._known)

    def get(self, name: WorkerName) -> Twins | None:
        return self._known.get(name)

    def change(self, known: KnownWorker, beat: Heartbeat, now: datetime) -> Twins:
        """Take in a new life of a worker; return the known lives of its name."""
        twins = self._known.setdefault(known.name, Twins(now))
        twins.note(known)
        twins.hear(beat, now)
        twins.trim()
        self._unasked.add(known.name)
        return twins

    def leave(self, name: WorkerName) -> None:
        """Note that a life ends as planned: the next one is a restart."""
        if (twins := self._known.get(name)) is not None and not twins.told:
            del self._known[name]

    def to_ask(self, now: datetime) -> list[WorkerName]:
        """Return the workers that should be asked for a heartbeat now; all together, once a second."""
        if not self._unasked or (self._asked_at is not None and now - self._asked_at < APART):
            return []
        asked, self._unasked, self._asked_at = sorted(self._unasked), set(), now
        return asked

    def over(self, now: datetime) -> Iterator[tuple[WorkerName, Twins]]:
        """Yield and forget the names that one life alone has used for a while."""
        for name in [name for name, twins in self._known.items() if now - twins.changed_at >= QUIET]:
            yield name, self._known.pop(name)
