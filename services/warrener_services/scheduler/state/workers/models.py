"""The scheduler's record of a worker, and the detection of two workers that use the same name.

Duplicate names result from a copied disk or a container that was started twice. Each of the two workers consumes
replies that are meant for the other, so both stall.

A restart must not be mistaken for a duplicate. Delayed heartbeats from the previous instance may still arrive for a
moment, but they soon stop. The scheduler therefore requests a heartbeat after each change of instance ID, and treats
instances that keep alternating as duplicates. The newer instance is told to exit once the older one has proved that it
holds work.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener.messages.dispatches import WorkerSlotLimit
from warrener.messages.heartbeats import HEARTBEAT_TTL, Heartbeat
from warrener.model.ids import InstanceId, WorkerName
from warrener.model.pools import DEFAULT_POOL, PoolQueue, get_pool_queue
from warrener.model.site_location import SiteLocation
from warrener.model.task_queues import TaskQueue
from warrener.scheduling.placement.costs import AttributeValue
from warrener_services.control_plane.db.rows.workers import WorkerRow

NO_SLOT_LIMIT = WorkerSlotLimit()


@dataclass(slots=True)
class WorkerRecord:
    """A worker as described by its latest heartbeat."""

    name: WorkerName
    instance_id: InstanceId
    seq: int
    """The sequence number of the latest heartbeat."""
    task_queues: tuple[TaskQueue, ...]
    location: SiteLocation
    """The current location, which changes when the site gets a different oldest directory."""
    host: str
    slots: int
    """The number of usable slots, after subtracting those withheld because of load and applying the slot limit."""
    last_heartbeat_at: datetime
    row: WorkerRow
    """The heartbeat in the form in which the `workers` table stores it."""
    pool: str = DEFAULT_POOL
    limit: WorkerSlotLimit = NO_SLOT_LIMIT
    """The slot limit that the worker should apply. `row.slot_limit` is the one that it is applying."""
    isolates: bool = False
    accepts_grants: bool = False
    """Whether `seq` comes from a heartbeat that has said so, and not from the database."""
    previous_heartbeat_at: datetime | None = None
    """The time of the previous instance's last heartbeat, or None if this scheduler has seen no other instance."""

    dedicated: frozenset[str] = frozenset()
    digest: str = ""
    attributes: Mapping[str, AttributeValue] = field(default_factory=dict)
    """All attributes that task requirements can refer to."""

    @property
    def load(self) -> float:
        """The load per core of the host on which the worker's jobs run, or 0 if they run elsewhere."""
        return 0.0 if self.row.detached_jobs else self.row.host_load

    @property
    def site(self) -> str:
        """The name of the worker's site."""
        return self.location.site

    @property
    def pool_queues(self) -> list[PoolQueue]:
        """The worker's task queues, qualified by its pool."""
        return [get_pool_queue(self.pool, task_queue) for task_queue in self.task_queues]

    @property
    def has_attributes(self) -> bool:
        """Whether the worker's attributes are known, or it has none."""
        return self.row.attributes is not None or not self.digest

    def get_last_heartbeat(self, instance_id: str) -> datetime:
        """Return the time of an instance's last heartbeat, or the earliest likely time if the instance is unknown."""
        return (
            self.last_heartbeat_at
            if instance_id == self.instance_id
            else self.previous_heartbeat_at or self.last_heartbeat_at - HEARTBEAT_TTL
        )


DUPLICATE_THRESHOLD = 3
"""How many alternations between instances confirm a duplicate name.

They must be at least a second apart, and each must have a higher sequence number.
"""

MIN_ALTERNATION_INTERVAL = timedelta(seconds=1)
MAX_INSTANCES = 100
"""The maximum number of instances remembered for one name. The oldest are dropped."""

DUPLICATE_EXPIRY = timedelta(minutes=1)
"""How long only one instance must use a name before the duplicate counts as resolved."""


@dataclass(slots=True)
class DuplicateWorkerName:
    """The worker processes (*instances*) that have recently sent heartbeats under the same worker name."""

    changed_at: datetime
    hosts: dict[InstanceId, str] = field(default_factory=dict)
    alternations: int = 0
    is_alerted: bool = False
    """Whether an alert was raised for this name."""
    _sequences: dict[InstanceId, int] = field(default_factory=dict)
    _verified: set[InstanceId] = field(default_factory=set)
    _alternated_at: datetime | None = None

    def record_heartbeat(self, heartbeat: Heartbeat, now: datetime) -> None:
        """Record a heartbeat that comes from a different worker process than the previous heartbeat with this name."""
        self.changed_at = now
        self.hosts[heartbeat.instance_id] = heartbeat.host
        before = self._sequences.get(heartbeat.instance_id)
        if (
            before is not None
            and heartbeat.seq > before
            and (self._alternated_at is None or now - self._alternated_at >= MIN_ALTERNATION_INTERVAL)
        ):
            self.alternations = self.alternations + 1
            self._alternated_at = now

    def record_previous(self, known: WorkerRecord) -> None:
        """Remember the host and heartbeat number of the worker process whose name another process has just used."""
        self._sequences[known.instance_id] = known.seq
        self.hosts[known.instance_id] = known.host

    def trim(self) -> None:
        """Drop the oldest instances if there are more than `MAX_INSTANCES`."""
        for instance_id in list(self.hosts)[:-MAX_INSTANCES]:
            del self.hosts[instance_id]
            self._sequences.pop(instance_id, None)

    def mark_verified(self, instance_id: InstanceId) -> None:
        """Record that a worker process has proved, with a valid claim token, that it is running an attempt."""
        self._verified.add(instance_id)

    def outranks(self, known: InstanceId, other: InstanceId) -> bool:
        """Return whether the worker process `known` keeps its name against `other`, which uses the same name.

        It does if both are confirmed to be alive, and only `known` has proved that it is running an attempt.
        """
        return self.is_confirmed and known in self._verified and other not in self._verified

    @property
    def is_confirmed(self) -> bool:
        return self.alternations >= DUPLICATE_THRESHOLD

    @property
    def first(self) -> InstanceId:
        """The instance that started first. Instance IDs sort by time, so all schedulers choose the same one."""
        return min(self.hosts)

    @property
    def superfluous(self) -> list[InstanceId]:
        """The worker processes that must exit, because an older process with the same name is running attempts."""
        return sorted(self.hosts.keys() - {self.first}) if self.is_confirmed and self.first in self._verified else []


@dataclass(slots=True)
class DuplicateWorkerDetector:
    """Tracks the worker names that more than one instance has used recently."""

    _known: dict[WorkerName, DuplicateWorkerName] = field(default_factory=dict)
    _pending_requests: set[WorkerName] = field(default_factory=set)
    _requested_at: datetime | None = None

    def __bool__(self) -> bool:
        return bool(self._known)

    def get(self, name: WorkerName) -> DuplicateWorkerName | None:
        return self._known.get(name)

    def record_instance_change(self, known: WorkerRecord, heartbeat: Heartbeat, now: datetime) -> DuplicateWorkerName:
        """Record that a worker's instance ID has changed, and return the record of the instances with its name."""
        duplicate = self._known.setdefault(known.name, DuplicateWorkerName(now))
        duplicate.record_previous(known)
        duplicate.record_heartbeat(heartbeat, now)
        duplicate.trim()
        self._pending_requests.add(known.name)
        return duplicate

    def record_shutdown(self, name: WorkerName) -> None:
        """Record a clean shutdown, so that the next instance counts as a restart and not as a duplicate."""
        if (duplicate := self._known.get(name)) is not None and not duplicate.is_alerted:
            del self._known[name]

    def take_heartbeat_requests(self, now: datetime) -> list[WorkerName]:
        """Return the workers from which to request a heartbeat now. Requests are batched, at most once a second."""
        if not self._pending_requests or (
            self._requested_at is not None and now - self._requested_at < MIN_ALTERNATION_INTERVAL
        ):
            return []
        names = sorted(self._pending_requests)
        self._pending_requests = set()
        self._requested_at = now
        return names

    def take_resolved(self, now: datetime, *, trusts_silence: bool) -> Iterator[tuple[WorkerName, DuplicateWorkerName]]:
        """Remove and yield the names that only one instance has used for `DUPLICATE_EXPIRY`.

        Without `trusts_silence`, the names with an open alert are kept.
        """
        for name, duplicate in list(self._known.items()):
            if now - duplicate.changed_at >= DUPLICATE_EXPIRY and (trusts_silence or not duplicate.is_alerted):
                yield name, self._known.pop(name)
