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

from warrener.core.ids import InstanceId, WorkerName
from warrener.core.kinds import TaskKind
from warrener.core.task_queues import TaskQueue
from warrener.messages.dispatches import SlotLimit
from warrener.messages.heartbeats import HEARTBEAT_TTL, Heartbeat, HostAttributes
from warrener.scheduling.placement.costs import AttributeValue
from warrener.workflow.worker_matching import get_worker_attributes

NO_SLOT_LIMIT = SlotLimit()


@dataclass(slots=True)
class WorkerRecord:
    """A worker, by its last heartbeat."""

    name: WorkerName
    instance_id: InstanceId
    seq: int
    """The number of its last heartbeat."""
    kind: TaskKind
    task_queues: tuple[TaskQueue, ...]
    site: str
    host: str
    member: str | None
    slots: int
    """How many slots may be filled: without those withheld for load, and within the worker's limit."""
    state: str
    last_heartbeat_at: datetime
    total_slots: int
    withheld: int
    applied_limit: int | None
    """The limit that the worker obeys, and the one that it should obey."""
    limit: SlotLimit = NO_SLOT_LIMIT
    free: int = 0
    """The slots that it reported as free, for tasks of any lane and scheduler."""
    isolates: bool = False
    jobs_outlive_worker: bool = False
    directory_id: str = ""
    """The id of its site's folder."""
    previous_heartbeat_at: datetime | None = None
    """When its life before this one was last heard; None if this scheduler has heard no other."""

    dedicated: frozenset[str] = frozenset()
    digest: str = ""
    reported_attributes: HostAttributes | None = None
    """The attributes that it told with this digest."""
    attributes: Mapping[str, AttributeValue] = field(default_factory=dict)
    """All that requirements can ask of it."""
    cached: Mapping[str, int] = field(default_factory=dict)
    load: float = 0.0
    speed: float = 1.0

    @property
    def has_attributes(self) -> bool:
        """Whether its attributes are known, if it has any."""
        return self.reported_attributes is not None or not self.digest

    def update_attributes(self, heartbeat: Heartbeat, previous: WorkerRecord | None, speed: float) -> None:
        """Take in what a heartbeat says that the worker is and has."""
        self.reported_attributes = heartbeat.attributes or (
            previous.reported_attributes if previous is not None and previous.digest == heartbeat.digest else None
        )
        self.digest, self.dedicated, self.cached = heartbeat.digest, frozenset(heartbeat.dedicated), heartbeat.cached
        self.load, self.speed = (0.0, 1.0) if heartbeat.outlives else (heartbeat.load, speed)
        self.attributes = get_worker_attributes(heartbeat, self.reported_attributes, self.speed)

    def get_last_heartbeat(self, instance_id: str) -> datetime:
        """Return when a life of this worker was last heard; of an unknown life, the earliest moment that is likely."""
        return (
            self.last_heartbeat_at
            if instance_id == self.instance_id
            else self.previous_heartbeat_at or self.last_heartbeat_at - HEARTBEAT_TTL
        )


DUPLICATE_THRESHOLD = 3
"""How often a life must be heard again after another one: a second apart, each time with a later number."""

MIN_ALTERNATION_INTERVAL = timedelta(seconds=1)
MAX_INSTANCES = 100
"""How many lives of one name are remembered: the latest ones."""

DUPLICATE_EXPIRY = timedelta(minutes=1)
"""How long one life must be heard alone until the twins count as over."""


@dataclass(slots=True)
class DuplicateWorkerName:
    """The lives of one name that were heard in turn."""

    changed_at: datetime
    hosts: dict[InstanceId, str] = field(default_factory=dict)
    alternations: int = 0
    is_alerted: bool = False
    """Whether the admins know."""
    _sequences: dict[InstanceId, int] = field(default_factory=dict)
    _verified: set[InstanceId] = field(default_factory=set)
    _alternated_at: datetime | None = None

    def record_heartbeat(self, heartbeat: Heartbeat, now: datetime) -> None:
        """Take in a heartbeat of another life than the last one."""
        self.changed_at, self.hosts[heartbeat.boot] = now, heartbeat.host
        before = self._sequences.get(heartbeat.boot)
        if (
            before is not None
            and heartbeat.seq > before
            and (self._alternated_at is None or now - self._alternated_at >= MIN_ALTERNATION_INTERVAL)
        ):
            self.alternations, self._alternated_at = self.alternations + 1, now

    def record_previous(self, known: WorkerRecord) -> None:
        """Note the last number of a life before another life is heard."""
        self._sequences[known.instance_id], self.hosts[known.instance_id] = known.seq, known.host

    def trim(self) -> None:
        """Forget the first lives if there are too many."""
        for instance_id in list(self.hosts)[:-MAX_INSTANCES]:
            del self.hosts[instance_id]
            self._sequences.pop(instance_id, None)

    def mark_verified(self, instance_id: InstanceId) -> None:
        """Note that a life holds work that it was granted."""
        self._verified.add(instance_id)

    def outranks(self, known: InstanceId, other: InstanceId) -> bool:
        """Tell whether a life has proved that it holds work, while another life of the same time has not."""
        return self.is_confirmed and known in self._verified and other not in self._verified

    @property
    def is_confirmed(self) -> bool:
        return self.alternations >= DUPLICATE_THRESHOLD

    @property
    def first(self) -> InstanceId:
        """The life that began first. Ids of lives sort by time, so all schedulers name the same one."""
        return min(self.hosts)

    @property
    def superfluous(self) -> list[InstanceId]:
        """The lives that have to end."""
        return sorted(self.hosts.keys() - {self.first}) if self.is_confirmed and self.first in self._verified else []


@dataclass(slots=True)
class DuplicateNameDetector:
    """The names that several lives have used of late."""

    _known: dict[WorkerName, DuplicateWorkerName] = field(default_factory=dict)
    _pending_requests: set[WorkerName] = field(default_factory=set)
    _requested_at: datetime | None = None

    def __bool__(self) -> bool:
        return bool(self._known)

    def get(self, name: WorkerName) -> DuplicateWorkerName | None:
        return self._known.get(name)

    def record_instance_change(self, known: WorkerRecord, heartbeat: Heartbeat, now: datetime) -> DuplicateWorkerName:
        """Take in a new life of a worker; return the known lives of its name."""
        duplicate = self._known.setdefault(known.name, DuplicateWorkerName(now))
        duplicate.record_previous(known)
        duplicate.record_heartbeat(heartbeat, now)
        duplicate.trim()
        self._pending_requests.add(known.name)
        return duplicate

    def record_shutdown(self, name: WorkerName) -> None:
        """Note that a life ends as planned: the next one is a restart."""
        if (duplicate := self._known.get(name)) is not None and not duplicate.is_alerted:
            del self._known[name]

    def take_heartbeat_requests(self, now: datetime) -> list[WorkerName]:
        """Return the workers that should be asked for a heartbeat now; all together, once a second."""
        if not self._pending_requests or (
            self._requested_at is not None and now - self._requested_at < MIN_ALTERNATION_INTERVAL
        ):
            return []
        names, self._pending_requests, self._requested_at = sorted(self._pending_requests), set(), now
        return names

    def take_resolved(self, now: datetime) -> Iterator[tuple[WorkerName, DuplicateWorkerName]]:
        """Yield and forget the names that one life alone has used for a while."""
        for name in [name for name, duplicate in self._known.items() if now - duplicate.changed_at >= DUPLICATE_EXPIRY]:
            yield name, self._known.pop(name)
