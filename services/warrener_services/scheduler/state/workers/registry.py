"""The worker registry, built from heartbeats and membership updates, and the monitor that detects lost sites."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from operator import attrgetter

from warrener.messages.control import MembershipUpdate
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER, HEARTBEAT_TTL, Heartbeat
from warrener.model.alerts import AlertKind
from warrener.model.ids import RunId
from warrener.model.pools import PoolQueue, get_pool_queue, get_worker_pool
from warrener.model.site_location import SiteLocation
from warrener.model.task_kinds import SITE_BOUND_KINDS
from warrener.model.task_queues import TaskQueue, get_worker_queue
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.alerts import AlertFilter
from warrener_services.control_plane.db.rows.pools import PoolDirectory
from warrener_services.control_plane.db.rows.workers import WorkerRow, get_qualified_host
from warrener_services.control_plane.disk_alerts import DiskAlertTracker
from warrener_services.control_plane.runs.worker_matching import get_worker_attributes
from warrener_services.scheduler.config import DEFAULT_MAX_WORKERS
from warrener_services.scheduler.state.workers.gossip_tags import GossipTagRegistry
from warrener_services.scheduler.state.workers.hosts import HostFailureHistory, HostRestrictions, HostSpeedTracker
from warrener_services.scheduler.state.workers.models import DuplicateWorkerDetector, WorkerRecord
from warrener_services.scheduler.state.workers.pending_claims import PendingClaimBuffer
from warrener_services.scheduler.state.workers.site_directory_conflicts import SiteDirectoryTracker

UNRESPONSIVE_PERIOD = timedelta(minutes=5)
"""How long a worker is the last choice for placement after it let a dispatch addressed to it time out."""

WORKER_EXPIRY = timedelta(minutes=10)
"""A worker is removed from the registry after it has been silent for this long."""


_REQUEST_INTERVAL = timedelta(seconds=5)
_REQUEST_BATCH_SIZE = 500
_get_capabilities = attrgetter(
    "instance_id",
    "site",
    "row.state",
    "row.slots",
    "row.withheld",
    "has_attributes",
    "digest",
    "row.speed",
    "row.member",
)
_MAX_LOST_ALERTS = 1_000
_OPEN_HOSTS_TTL = timedelta(seconds=1)


@dataclass(slots=True)
class PoolObservations:
    """What a scheduler has learned from the workers of one pool. It never affects another pool."""

    site_directories: SiteDirectoryTracker
    speeds: HostSpeedTracker = field(default_factory=HostSpeedTracker)
    host_failures: HostFailureHistory = field(default_factory=HostFailureHistory)
    workers: set[str] = field(default_factory=set)
    dedications: set[str] = field(default_factory=set)
    """All selectors, such as `owner=ada`, to which any of the workers is dedicated."""
    last_heartbeat_at: datetime | None = None


class WorkerRegistry:
    """All workers known to a scheduler, indexed by name and by the task queues of their pools.

    Each pool may have `max_workers` workers. A limit is needed because a pool can invent workers.
    """

    def __init__(self, max_workers: int = DEFAULT_MAX_WORKERS) -> None:
        self.max_workers = max_workers
        self.pools = PoolDirectory()
        """The worker pools, as last read from the database."""
        self.rejected_count = 0
        """The number of new workers that were rejected since the last check, because the registry was full."""
        self.is_full_alerted = False
        """Whether an alert about the full registry is open."""
        self._observations: dict[str, PoolObservations] = {}
        self._workers: dict[str, WorkerRecord] = {}
        self._by_queue: dict[PoolQueue, dict[str, WorkerRecord]] = defaultdict(dict)
        self._gossip_tags = GossipTagRegistry()
        self._failed_at: dict[str, datetime] = {}
        self._returned: dict[str, tuple[datetime, datetime]] = {}
        """The members that gossip reports as alive again, each with the times of its failure and its return."""
        self._unresponsive_at: dict[str, datetime] = {}
        self._left: dict[str, WorkerRow] = {}
        """The last heartbeats of the workers that shut down cleanly."""
        self._closed: set[str] = set()
        self._open_hosts: dict[PoolQueue, set[str]] = {}
        self._open_hosts_at: datetime | None = None
        self.restrictions = HostRestrictions()
        self.duplicates = DuplicateWorkerDetector()
        self.pending_claims = PendingClaimBuffer()
        self.site_monitor = LostSiteMonitor()
        self.alerted_lost: set[str] = set()
        """The workers that have an open `WORKER_LOST` alert."""
        self.alerted_disconnected: set[str] = set()
        """The workers that have an open `TARGET_UNREACHABLE` alert."""
        self.disks = DiskAlertTracker()
        self._disconnected: dict[str, WorkerRow] = {}
        """The latest `disconnected` heartbeat of each worker. They have no effect on scheduling."""
        self.dedications: set[str] = set()
        """All selectors, such as `owner=ada`, to which any known worker is dedicated."""
        self.has_changed = False
        """Whether a worker has appeared or changed its capabilities since the last dispatch pass."""
        # The workers from which to request a heartbeat with attributes, and when that was last done.
        self._requested_at: dict[str, datetime | None] = {}

    def __iter__(self) -> Iterator[WorkerRecord]:
        return iter(self._workers.values())

    def __len__(self) -> int:
        return len(self._workers)

    def get_observations(self, pool: str) -> PoolObservations:
        """Return the sites, host statistics and other facts that a pool's workers have reported."""
        if pool not in self._observations:
            self._observations[pool] = PoolObservations(SiteDirectoryTracker(pool))
        return self._observations[pool]

    def set_pools(self, pools: PoolDirectory) -> None:
        """Replace the known pools, and treat the workers of revoked pools as if they had shut down."""
        self.pools = pools
        for pool in self._observations.keys() - pools.active:
            for name in sorted(self._observations[pool].workers):
                self._left[name] = self._workers[name].row._replace(state="leaving")
                self._remove(name)

    def list_full_pools(self) -> list[str]:
        """Return the pools that have the maximum number of workers."""
        return sorted(pool for pool, known in self._observations.items() if len(known.workers) >= self.max_workers)

    def resolve_location(self, location: SiteLocation, pool: str) -> SiteLocation:
        """Convert the location that a run is pinned to into the form by which a pool's workers are matched to tasks."""
        return self.get_observations(pool).site_directories.resolve_location(location)

    def is_at(self, worker: WorkerRecord, location: SiteLocation) -> bool:
        """Return whether a worker is at the location that a run is pinned to."""
        return worker.site == location.site and worker.location == self.resolve_location(location, worker.pool)

    def get_stable_location(self, location: SiteLocation, project: str) -> SiteLocation:
        """Add the directory to a location, as reported by the first pool that serves a project and has the site."""
        for pool in self.pools.list_serving(project):
            location = self.get_observations(pool).site_directories.get_stable_location(location)
        return location

    def load(self, tx: Transaction, now: datetime) -> None:
        """Reload the drains, pauses, open alerts and Serf's last known attributes from the database.

        The workers known from heartbeats are kept.
        """
        self.restrictions.set_suspensions(tx.suspensions.load(now), now)
        self._gossip_tags.restore(tx.workers.list_recent(now), now)
        self.disks = DiskAlertTracker.load(tx)
        kinds = [AlertKind.WORKER_LOST, AlertKind.TARGET_UNREACHABLE]
        alerts = tx.alerts.list(AlertFilter(kinds=kinds, limit=_MAX_LOST_ALERTS))
        self.alerted_lost, self.alerted_disconnected = (
            {row.alert.subject for row in alerts if row.resolved_at is None and row.alert.kind == kind}
            for kind in kinds
        )

    def remove_expired(self, now: datetime) -> None:
        """Remove workers that have long been silent, so that names such as container IDs do not accumulate."""
        for name in [worker.name for worker in self if now - worker.last_heartbeat_at >= WORKER_EXPIRY]:
            self._remove(name)
        self._gossip_tags.remove_unused({worker.row.member for worker in self}, now - WORKER_EXPIRY)
        self._unresponsive_at = {
            name: at for name, at in self._unresponsive_at.items() if now - at < UNRESPONSIVE_PERIOD
        }
        self._returned = {name: times for name, times in self._returned.items() if now - times[1] < HEARTBEAT_TTL}
        self.dedications = {dedication for worker in self for dedication in worker.dedicated}
        for known in self._observations.values():
            known.dedications = {dedication for name in known.workers for dedication in self._workers[name].dedicated}
        self._left = {name: row for name, row in self._left.items() if now - row.last_heartbeat_at < WORKER_EXPIRY}
        self._disconnected = {name: row for name, row in self._disconnected.items() if not row.is_silent(now)}

    def record_disconnection(self, heartbeat: Heartbeat, now: datetime) -> bool:
        """Remember a `disconnected` heartbeat, and return whether it counts. That of a standby does not."""
        name = heartbeat.worker
        known = self._workers.get(heartbeat.worker)
        if known is not None and known.host != get_qualified_host(heartbeat) and self.is_alive(name, now):
            return False
        if name not in self._disconnected and self._find_oldest_if_full(self._disconnected, name):
            return False
        row = WorkerRow.from_heartbeat(heartbeat, now) if known is None else known.row
        self._disconnected[name] = row._replace(
            state="disconnected", target_error=heartbeat.target_error, free=0, last_heartbeat_at=now
        )
        return True

    def _find_oldest_if_full(self, rows: Mapping[str, WorkerRow], worker: str) -> str | None:
        """Return the first name in `rows` from a worker's pool, if that pool has `max_workers` names there."""
        if len(rows) < self.max_workers:
            return None
        pool = get_worker_pool(worker)
        names = [name for name in rows if get_worker_pool(name) == pool]
        return names[0] if len(names) >= self.max_workers else None

    def get_target_error(self, name: str, now: datetime) -> str | None:
        """Return why a worker cannot reach its target, an empty string if it has just reconnected, or else `None`."""
        row = self._disconnected.get(name)
        return row.target_error if row is not None and now - row.last_heartbeat_at < HEARTBEAT_OVERDUE_AFTER else None

    def record_heartbeat(self, heartbeat: Heartbeat, now: datetime) -> bool:
        """Add, update or remove a worker according to its heartbeat, and return whether it is now registered."""
        known = self._workers.get(heartbeat.worker)
        if self._disconnected and (heartbeat.state == "leaving" or not self.get_target_error(heartbeat.worker, now)):
            self._disconnected.pop(heartbeat.worker, None)
        if (
            known is not None
            and known.instance_id != heartbeat.instance_id
            and now - known.last_heartbeat_at < HEARTBEAT_TTL
        ):
            duplicate = self.duplicates.record_instance_change(known, heartbeat, now)
            if duplicate.outranks(known.instance_id, heartbeat.instance_id):
                return True  # An instance without work must not replace one that holds work.
        if heartbeat.state == "leaving":
            self.duplicates.record_shutdown(heartbeat.worker)
            if known is not None and known.instance_id == heartbeat.instance_id:
                self._remove(heartbeat.worker)
                if oldest := self._find_oldest_if_full(self._left, heartbeat.worker):
                    del self._left[oldest]
                self._left[heartbeat.worker] = self._build_row(heartbeat, known, now)
            return False
        pool = self.get_observations(get_worker_pool(heartbeat.worker))
        if known is None and not self._has_capacity(pool, now):
            self.rejected_count += 1
            return False
        if pool.site_directories.record(heartbeat.site, heartbeat.site_dir_id, heartbeat.host, now):
            self._update_locations(pool, heartbeat.site)
        worker = self._build_record(heartbeat, known, now)
        self._put(worker, known)
        self._apply_restriction(worker, now)
        if worker.limit.slots != worker.row.slot_limit:
            self.restrictions.is_stale = True
        return True

    def _build_record(self, heartbeat: Heartbeat, known: WorkerRecord | None, now: datetime) -> WorkerRecord:
        row = self._build_row(heartbeat, known, now)
        return WorkerRecord(
            name=row.name,
            instance_id=row.instance_id,
            seq=heartbeat.seq,
            task_queues=row.task_queues,
            location=self.get_observations(row.pool).site_directories.get_location(row.site, heartbeat.site_dir_id),
            host=row.host,
            slots=0,
            last_heartbeat_at=now,
            row=row,
            pool=row.pool,
            isolates=heartbeat.supports_isolation,
            accepts_grants=heartbeat.accepts_grants,
            dedicated=frozenset(row.dedicated),
            digest=heartbeat.digest,
            attributes=get_worker_attributes(row),
        )

    def _build_row(self, heartbeat: Heartbeat, known: WorkerRecord | None, now: datetime) -> WorkerRow:
        attributes = known.row.attributes if known is not None and known.digest == heartbeat.digest else None
        speeds = self.get_observations(get_worker_pool(heartbeat.worker)).speeds
        speed = 1.0 if heartbeat.detached_jobs else speeds.get_speed(heartbeat.task_kind, get_qualified_host(heartbeat))
        row = WorkerRow.from_heartbeat(heartbeat, now, attributes, speed)
        return self._gossip_tags.apply(row, now)

    def list_rows(self) -> list[WorkerRow]:
        """Return the rows of the registered workers, and of those that have recently shut down.

        A worker is `silent` from the moment of the alert about it or its host, so that no list contradicts that alert.
        """
        # A tick may be changing the registry in another thread. Copying a dict is atomic, and iterating over it is not.
        workers = self._workers.copy()
        left = self._left.copy()
        disconnected = {name: row for name, row in self._disconnected.copy().items() if row.target_error}
        rows = {
            name: worker.row._replace(state="silent")
            if name in self.alerted_lost or self._is_lost(worker)
            else worker.row
            for name, worker in workers.items()
        }
        return list((left | rows | disconnected).values())

    def _update_locations(self, pool: PoolObservations, site: str) -> None:
        for name in pool.workers:
            worker = self._workers[name]
            if worker.site == site:
                worker.location = pool.site_directories.get_location(site, worker.row.site_dir_id)

    def _has_capacity(self, pool: PoolObservations, now: datetime) -> bool:
        """Return whether another worker can be registered, removing silent workers if its pool is full."""
        if len(pool.workers) >= self.max_workers and not self.rejected_count:
            for name in [name for name in pool.workers if now - self._workers[name].last_heartbeat_at >= HEARTBEAT_TTL]:
                self._remove(name)
        return len(pool.workers) < self.max_workers

    def _put(self, worker: WorkerRecord, known: WorkerRecord | None) -> None:
        if known is not None:
            worker.previous_heartbeat_at = (
                known.previous_heartbeat_at if known.instance_id == worker.instance_id else known.last_heartbeat_at
            )
            if known.task_queues != worker.task_queues:
                self._remove(worker.name)
        self._workers[worker.name] = worker
        self._left.pop(worker.name, None)
        for queue in worker.pool_queues:
            self._by_queue[queue][worker.name] = worker
        pool = self.get_observations(worker.pool)
        pool.workers.add(worker.name)
        pool.last_heartbeat_at = worker.last_heartbeat_at
        pool.dedications |= worker.dedicated
        self.dedications |= worker.dedicated
        self.has_changed |= (
            known is None
            or worker.last_heartbeat_at - known.last_heartbeat_at >= HEARTBEAT_OVERDUE_AFTER
            or _get_capabilities(known) != _get_capabilities(worker)
        )
        if worker.has_attributes:
            self._requested_at.pop(worker.name, None)
        else:
            self._requested_at.setdefault(worker.name)

    def take_attribute_requests(self, now: datetime) -> list[str]:
        """Return the workers from which to request attributes now."""
        names = [name for name, at in self._requested_at.items() if at is None or now - at >= _REQUEST_INTERVAL][
            :_REQUEST_BATCH_SIZE
        ]
        self._requested_at.update(dict.fromkeys(names, now))
        return names

    def _remove(self, name: str) -> None:
        worker = self._workers.pop(name, None)
        self.get_observations(get_worker_pool(name)).workers.discard(name)
        self._requested_at.pop(name, None)
        for queue in worker.pool_queues if worker else ():
            del self._by_queue[queue][name]
            if not self._by_queue[queue]:
                del self._by_queue[queue]

    def apply_restrictions(self, now: datetime) -> set[str]:
        """Recompute every worker's slot limit, and return the workers whose limit has just dropped to zero."""
        self._open_hosts_at = None
        for worker in self:
            self._apply_restriction(worker, now)
        before, self._closed = self._closed, {worker.name for worker in self if worker.limit.slots == 0}
        return self._closed - before

    def _apply_restriction(self, worker: WorkerRecord, now: datetime) -> None:
        worker.limit = self.restrictions.get_slot_limit(worker, now, lambda other: self._is_only_host(other, now))
        maximum = worker.row.slots if worker.limit.slots is None else min(worker.row.slots, worker.limit.slots)
        worker.slots = max(0, min(maximum, worker.row.slots - worker.row.withheld)) if worker.row.state == "up" else 0

    def _is_only_host(self, worker: WorkerRecord, now: datetime) -> bool:
        """Return whether no other host can run this worker's tasks."""
        if self._open_hosts_at is None or now - self._open_hosts_at >= _OPEN_HOSTS_TTL:
            self._open_hosts = self._find_open_hosts(now)
            self._open_hosts_at = now
        return all(self._open_hosts.get(queue, set()) <= {worker.host} for queue in worker.pool_queues)

    def _find_open_hosts(self, now: datetime) -> dict[PoolQueue, set[str]]:
        """Return, for each task queue, the hosts that can currently run its tasks."""
        found: dict[PoolQueue, set[str]] = defaultdict(set)
        for worker in self:
            quarantine = self.restrictions.quarantines.get(worker.host)
            is_up = worker.row.state == "up" and now - worker.last_heartbeat_at < HEARTBEAT_TTL
            is_open = quarantine is None or not quarantine.is_quarantined(now)
            if is_up and is_open and self.restrictions.find_drain(worker) is None:
                for queue in worker.pool_queues:
                    found[queue].add(worker.host)
        return found

    def get_host_site(self, host: str) -> str:
        """Return the site of a host's workers, or an empty string if the host has no known worker."""
        return next((worker.site for worker in self if worker.host == host), "")

    def count_excess_slots(self, queue: PoolQueue, used: Mapping[str, int], now: datetime) -> int:
        """Return the number of busy slots beyond what workers may currently use, for example because they are drained.

        These slots count towards the task queue's capacity, because their tasks count as in flight.
        """
        excess = 0
        for worker in self._iter_queue_workers(queue):
            fillable = worker.slots if self._is_available(worker, now) else 0
            excess += max(0, min(used.get(worker.name, 0), worker.row.slots) - fillable)
        return excess

    def record_members(self, message: MembershipUpdate, now: datetime) -> bool:
        """Apply a membership update from gossip, and return whether it reports a newly failed member."""
        self._apply_gossip_tags(self._gossip_tags.record(message.members, now), now)
        named = {member.name for member in message.members}
        before = dict(self._failed_at)
        if message.is_snapshot:
            self._failed_at = {name: at for name, at in self._failed_at.items() if name in named}
        has_new_failure = False
        for member in message.members:
            if member.status != "failed":
                self._failed_at.pop(member.name, None)
            elif member.name not in self._failed_at:
                self._failed_at[member.name] = now
                has_new_failure = True
        if returned := {name: (at, now) for name, at in before.items() if name not in self._failed_at}:
            self._returned |= returned
            self._requested_at |= {
                other.name: None for other in self if other.row.member in returned and self.is_returning(other, now)
            }
        for known in (self._failed_at, self._returned):
            while len(known) > self.max_workers:
                del known[next(iter(known))]
        return has_new_failure

    def _apply_gossip_tags(self, members: set[str], now: datetime) -> None:
        """Update the workers that name one of these members as their agent."""
        if not members:
            return
        for worker in self:
            if worker.row.member in members:
                before = worker.row.gossip_attributes
                worker.row = self._gossip_tags.apply(worker.row, now)
                if worker.row.gossip_attributes != before:
                    worker.attributes = get_worker_attributes(worker.row)
                    self.has_changed = True

    def is_returning(self, worker: WorkerRecord, now: datetime) -> bool:
        """Return whether a worker's host has just come back, but the worker has sent no heartbeat since the failure.

        Such a worker needs time to reconnect. Its attempts are still unreachable, so its free slots are unknown.
        """
        times = self._returned.get(worker.row.member or "") if self._returned else None
        return times is not None and worker.last_heartbeat_at <= times[0] and now - times[1] < HEARTBEAT_TTL

    def list_lost(self) -> set[str]:
        """Return the workers whose host gossip reports as failed, and that have sent no heartbeat since.

        Gossip is only a hint, so a later heartbeat overrides it.
        """
        return {name for name, worker in self._workers.items() if self._is_lost(worker)}

    def list_available(self, queue: PoolQueue, now: datetime) -> list[WorkerRecord]:
        """Return the workers that can accept dispatches from a task queue now."""
        return [worker for worker in self._iter_queue_workers(queue) if self._is_available(worker, now)]

    def list_known(self, queue: PoolQueue) -> list[WorkerRecord]:
        """Return all workers of a task queue in one pool, including those that accept no dispatches now."""
        return [*self._iter_queue_workers(queue)]

    def list_known_for(self, project: str, task_queue: TaskQueue) -> list[WorkerRecord]:
        """Return all workers of a task queue in the pools that serve a project."""
        pools = self.pools.list_serving(project)
        return [worker for pool in pools for worker in self._iter_queue_workers(get_pool_queue(pool, task_queue))]

    def list_available_for(self, project: str, task_queue: TaskQueue, now: datetime) -> list[WorkerRecord]:
        """Return the workers that can accept a project's dispatches from a task queue now."""
        return [worker for worker in self.list_known_for(project, task_queue) if self._is_available(worker, now)]

    def is_alive(self, name: str, now: datetime) -> bool:
        """Return whether a worker is known and its next heartbeat is not overdue."""
        worker = self._workers.get(name)
        return worker is not None and now - worker.last_heartbeat_at < HEARTBEAT_OVERDUE_AFTER

    def get_left_at(self, name: str) -> datetime | None:
        """Return when a worker shut down cleanly, or None if it has not or has restarted since."""
        row = self._left.get(name)
        return None if row is None else row.last_heartbeat_at

    def mark_unresponsive(self, name: str, now: datetime) -> None:
        """Record that a worker ignored a dispatch addressed to it. A worker can send heartbeats yet consume nothing."""
        self._unresponsive_at[name] = now

    def mark_responsive(self, name: str) -> None:
        """Record that a worker is consuming dispatches again."""
        self._unresponsive_at.pop(name, None)

    def is_unresponsive(self, name: str, now: datetime) -> bool:
        at = self._unresponsive_at.get(name)
        return at is not None and now - at < UNRESPONSIVE_PERIOD

    def get(self, name: str) -> WorkerRecord | None:
        return self._workers.get(name)

    def serves(self, name: str, task_queue: TaskQueue) -> bool:
        """Return whether a worker consumes from a task queue, which may be its own worker queue."""
        worker = self._workers.get(name)
        return task_queue == get_worker_queue(name) or (worker is not None and task_queue in worker.task_queues)

    def get_heartbeat_seq(self, name: str) -> int | None:
        """Return the sequence number of a worker's latest heartbeat, or None if the worker is unknown."""
        worker = self._workers.get(name)
        return None if worker is None else worker.seq

    def _iter_queue_workers(self, queue: PoolQueue) -> Iterable[WorkerRecord]:
        known = self._by_queue.get(queue)
        return () if known is None else known.values()

    def _is_available(self, worker: WorkerRecord, now: datetime) -> bool:
        is_present = (
            now - worker.last_heartbeat_at < HEARTBEAT_TTL
            and not self._is_lost(worker)
            and not self.is_returning(worker, now)
        )
        return is_present and worker.slots > 0

    def _is_lost(self, worker: WorkerRecord) -> bool:
        failed_at = self._failed_at.get(worker.row.member or "")
        return failed_at is not None and worker.last_heartbeat_at <= failed_at


@dataclass(slots=True)
class LostSiteMonitor:
    """Tracks how long each site has had no worker heartbeat, counted from when this scheduler began to monitor it."""

    runs_to_check: deque[RunId] = field(default_factory=deque)
    """The runs at lost sites that the current sweep has not checked yet."""
    failing: set[RunId] = field(default_factory=set)
    """The runs in which the current sweep has failed tasks.

    Their next tasks fail without waiting for the timeout again.
    """
    next_check_at: datetime | None = None
    _last_heartbeat_at: dict[tuple[str, SiteLocation], datetime] = field(default_factory=dict)
    _checked_at: datetime | None = None

    def find_silent(
        self, sites: Iterable[tuple[str, SiteLocation]], fleet: WorkerRegistry, now: datetime, timeout: timedelta
    ) -> set[tuple[str, SiteLocation]]:
        """Monitor these pairs of a project and a location, and return those without a heartbeat within `timeout`.

        A worker counts if it has file access and its pool serves the project, even if it is drained.
        """
        if self._checked_at is not None and now - self._checked_at >= WORKER_EXPIRY:
            # Start over, because workers may have appeared and expired unnoticed since the last check.
            self._last_heartbeat_at.clear()
        workers = sorted(
            (worker.last_heartbeat_at, worker.pool, worker.location)
            for worker in fleet
            if worker.row.kind in SITE_BOUND_KINDS
        )
        latest = {(pool, location): at for at, pool, location in workers}
        known = self._last_heartbeat_at = {site: self._last_heartbeat_at.get(site, now) for site in set(sites)}
        for (project, location), at in known.items():
            pools = fleet.pools.list_serving(project)
            times = (latest.get((pool, fleet.resolve_location(location, pool)), at) for pool in pools)
            known[project, location] = max([at, *times])
        self._checked_at = now
        return {site for site, at in self._last_heartbeat_at.items() if now - at >= timeout}
