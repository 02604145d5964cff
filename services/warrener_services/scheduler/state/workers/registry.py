"""The workers that a scheduler knows, by their heartbeats, and their hosts, by gossip.

The sites of our runs: when each was last heard, and the round through the runs at lost ones.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from operator import attrgetter

from warrener.core.ids import RunId
from warrener.core.kinds import SITE_BOUND_KINDS
from warrener.core.run_states import parse_site_name
from warrener.core.task_queues import TaskQueue, get_kind_queues, get_worker_queue
from warrener.messages.control import MembershipUpdate
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER, HEARTBEAT_TTL, Heartbeat
from warrener_services.scheduler.state.workers.hosts import HostRestrictions, HostSpeedTracker
from warrener_services.scheduler.state.workers.models import DuplicateNameDetector, WorkerRecord
from warrener_services.scheduler.state.workers.site_directories import SiteDirectoryTracker

UNRESPONSIVE_PERIOD = timedelta(minutes=5)
"""A worker that let an order for it alone lapse gets such orders after all others, for this long."""

WORKER_EXPIRY = timedelta(minutes=10)
"""A worker that has been silent for this long is forgotten."""

DEFAULT_MAX_WORKERS = 5_000
"""The default for the number of workers that are known at a time."""

_REQUEST_INTERVAL, _REQUEST_BATCH_SIZE = timedelta(seconds=5), 500
_get_capabilities = attrgetter(
    "instance_id", "site", "state", "total_slots", "withheld", "has_attributes", "digest", "speed"
)
_OPEN_HOSTS_TTL = timedelta(seconds=1)


class WorkerRegistry:
    """All workers, by name and by lane.

    A bound holds, because any program that may write to the broker can invent workers.
    """

    def __init__(self, max_workers: int = DEFAULT_MAX_WORKERS) -> None:
        self.max_workers = max_workers
        self.rejected_count = 0
        """How many new workers were turned away since the last question: the fleet has no room for them."""
        self.is_full_alerted = False
        """Whether the admins know that the fleet has no room."""
        self.last_heartbeat_at: datetime | None = None
        """The time of the last heartbeat of any worker."""
        self._workers: dict[str, WorkerRecord] = {}
        self._by_task_queue: dict[TaskQueue, dict[str, WorkerRecord]] = defaultdict(dict)
        self._failed_at: dict[str, datetime] = {}
        self._returned: dict[str, tuple[datetime, datetime]] = {}
        """Members that gossip calls alive again, with the times of their failure and of their return."""
        self._unresponsive_at: dict[str, datetime] = {}
        self._left_at: dict[str, datetime] = {}
        self._closed: set[str] = set()
        self._open_hosts: dict[TaskQueue, set[str]] = {}
        self._open_hosts_at: datetime | None = None
        self.restrictions = HostRestrictions()
        self.site_directories = SiteDirectoryTracker()
        self.duplicates = DuplicateNameDetector()
        self.speeds = HostSpeedTracker()
        self.dedications: set[str] = set()
        """All that known workers are dedicated to."""
        self.has_changed = False
        """Whether a worker has come, or could do other tasks, since the last release."""
        self._requested_at: dict[str, datetime | None] = {}  # workers to ask for a heartbeat with attributes

    def __iter__(self) -> Iterator[WorkerRecord]:
        return iter(self._workers.values())

    def __len__(self) -> int:
        return len(self._workers)

    def remove_expired(self, now: datetime, max_silence: timedelta = WORKER_EXPIRY) -> None:
        """Forget workers that have been silent for long; names come and go, with containers for example."""
        for name in [worker.name for worker in self if now - worker.last_heartbeat_at >= max_silence]:
            self._remove(name)
        self._unresponsive_at = {
            name: at for name, at in self._unresponsive_at.items() if now - at < UNRESPONSIVE_PERIOD
        }
        self._returned = {name: times for name, times in self._returned.items() if now - times[1] < HEARTBEAT_TTL}
        self.dedications = {dedication for worker in self for dedication in worker.dedicated}
        self._left_at = {name: at for name, at in self._left_at.items() if now - at < max_silence}

    def record_heartbeat(self, heartbeat: Heartbeat, now: datetime) -> bool:
        """Take a heartbeat in; forget a worker that leaves. Return whether the worker is known now."""
        known = self._workers.get(heartbeat.worker)
        if known is not None and known.instance_id != heartbeat.boot and now - known.last_heartbeat_at < HEARTBEAT_TTL:
            duplicate = self.duplicates.record_instance_change(known, heartbeat, now)
            if duplicate.outranks(known.instance_id, heartbeat.boot):
                return True  # a life that holds nothing does not replace one that holds work
        if heartbeat.state == "leaving":
            self.duplicates.record_shutdown(heartbeat.worker)
            if known is not None and known.instance_id == heartbeat.boot:
                self._remove(heartbeat.worker)
                self._left_at[heartbeat.worker] = now
                while len(self._left_at) > self.max_workers:
                    del self._left_at[next(iter(self._left_at))]
            return False
        if known is None and not self._has_capacity(now):
            self.rejected_count += 1
            return False
        if self.site_directories.record(heartbeat.site, heartbeat.folder, heartbeat.host, now):
            self._update_locations(heartbeat.site)
        worker = WorkerRecord(
            heartbeat.worker,
            heartbeat.boot,
            heartbeat.seq,
            heartbeat.task_kind,
            get_kind_queues(heartbeat.task_kind, heartbeat.apps),
            self.site_directories.get_location(heartbeat.site, heartbeat.folder),
            heartbeat.host,
            heartbeat.member,
            0,
            heartbeat.state,
            now,
            heartbeat.slots,
            heartbeat.withheld,
            heartbeat.limit,
            free=heartbeat.free,
            isolates=heartbeat.isolates,
            jobs_outlive_worker=heartbeat.outlives,
            directory_id=heartbeat.folder,
        )
        worker.update_attributes(heartbeat, known, self.speeds.get_speed(worker.kind, worker.host))
        self._put(worker, known)
        self._apply_restriction(worker, now)
        if worker.limit.slots != worker.applied_limit:
            self.restrictions.is_stale = True
        return True

    def _update_locations(self, site: str) -> None:
        for worker in self:
            if parse_site_name(worker.site) == site:
                worker.site = self.site_directories.get_location(site, worker.directory_id)

    def _has_capacity(self, now: datetime) -> bool:
        """Tell whether one more worker may be known; silent workers make room."""
        if len(self) >= self.max_workers and not self.rejected_count:
            self.remove_expired(now, HEARTBEAT_TTL)
        return len(self) < self.max_workers

    def _put(self, worker: WorkerRecord, known: WorkerRecord | None) -> None:
        if known is not None:
            worker.previous_heartbeat_at = (
                known.previous_heartbeat_at if known.instance_id == worker.instance_id else known.last_heartbeat_at
            )
            if known.task_queues != worker.task_queues:
                self._remove(worker.name)
        self._workers[worker.name] = worker
        self._left_at.pop(worker.name, None)
        for task_queue in worker.task_queues:
            self._by_task_queue[task_queue][worker.name] = worker
        self.last_heartbeat_at = worker.last_heartbeat_at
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
        """Return the workers that should be asked for their attributes now."""
        names = [name for name, at in self._requested_at.items() if at is None or now - at >= _REQUEST_INTERVAL][
            :_REQUEST_BATCH_SIZE
        ]
        self._requested_at.update(dict.fromkeys(names, now))
        return names

    def _remove(self, name: str) -> None:
        worker = self._workers.pop(name, None)
        self._requested_at.pop(name, None)
        for task_queue in worker.task_queues if worker else ():
            del self._by_task_queue[task_queue][name]
            if not self._by_task_queue[task_queue]:
                del self._by_task_queue[task_queue]

    def apply_restrictions(self, now: datetime) -> set[str]:
        """Reckon anew how many slots each worker may fill; return the workers that have since lost all of them."""
        self._open_hosts_at = None
        for worker in self:
            self._apply_restriction(worker, now)
        before, self._closed = self._closed, {worker.name for worker in self if worker.limit.slots == 0}
        return self._closed - before

    def _apply_restriction(self, worker: WorkerRecord, now: datetime) -> None:
        worker.limit = self.restrictions.get_slot_limit(worker, now, lambda other: self._is_only_host(other, now))
        maximum = worker.total_slots if worker.limit.slots is None else min(worker.total_slots, worker.limit.slots)
        worker.slots = max(0, min(maximum, worker.total_slots - worker.withheld)) if worker.state == "up" else 0

    def _is_only_host(self, worker: WorkerRecord, now: datetime) -> bool:
        """Tell whether no other host could do this worker's tasks."""
        if self._open_hosts_at is None or now - self._open_hosts_at >= _OPEN_HOSTS_TTL:
            self._open_hosts_at, self._open_hosts = now, self._find_open_hosts(now)
        return all(self._open_hosts.get(task_queue, set()) <= {worker.host} for task_queue in worker.task_queues)

    def _find_open_hosts(self, now: datetime) -> dict[TaskQueue, set[str]]:
        """Return, for each lane, the hosts that could do its tasks."""
        found: dict[TaskQueue, set[str]] = defaultdict(set)
        for worker in self:
            quarantine = self.restrictions.quarantines.get(worker.host)
            is_up = worker.state == "up" and now - worker.last_heartbeat_at < HEARTBEAT_TTL
            is_open = quarantine is None or not quarantine.is_quarantined(now)
            if is_up and is_open and self.restrictions.find_drain(worker) is None:
                for task_queue in worker.task_queues:
                    found[task_queue].add(worker.host)
        return found

    def get_host_site(self, host: str) -> str:
        """Return the site of a host's workers; empty if no worker there is known."""
        return next((worker.site for worker in self if worker.host == host), "")

    def count_excess_slots(self, task_queue: TaskQueue, used: Mapping[str, int], now: datetime) -> int:
        """Return the busy slots of workers that may take nothing more: drained, or limited.

        The capacity of a lane includes them, because their tasks are in flight.
        """
        excess = 0
        for worker in self._iter_queue_workers(task_queue):
            fillable = worker.slots if self._is_available(worker, now) else 0
            excess += max(0, min(used.get(worker.name, 0), worker.total_slots) - fillable)
        return excess

    def record_members(self, message: MembershipUpdate, now: datetime) -> bool:
        """Take in the news of gossip about members; return whether a member has failed since the last news."""
        named = {member.name for member in message.members}
        before = dict(self._failed_at)
        if message.full:
            self._failed_at = {name: at for name, at in self._failed_at.items() if name in named}
        has_new_failure = False
        for member in message.members:
            if member.status != "failed":
                self._failed_at.pop(member.name, None)
            elif member.name not in self._failed_at:
                self._failed_at[member.name], has_new_failure = now, True
        if returned := {name: (at, now) for name, at in before.items() if name not in self._failed_at}:
            self._returned |= returned
            self._requested_at |= {
                other.name: None for other in self if other.member in returned and self.is_returning(other, now)
            }
        for known in (self._failed_at, self._returned):
            while len(known) > self.max_workers:
                del known[next(iter(known))]
        return has_new_failure

    def is_returning(self, worker: WorkerRecord, now: datetime) -> bool:
        """Return whether the host of a worker has just come back, and the worker has not been heard since it failed.

        Such a worker needs time to reconnect. Its attempts are still unreachable, so its free slots are unknown.
        """
        times = self._returned.get(worker.member or "") if self._returned else None
        return times is not None and worker.last_heartbeat_at <= times[0] and now - times[1] < HEARTBEAT_TTL

    def list_lost(self) -> set[str]:
        """Return the workers whose member has failed, as gossip says, and that have sent no heartbeat since.

        Gossip is a hint: a heartbeat after the news outweighs it.
        """
        return {name for name, worker in self._workers.items() if self._is_lost(worker)}

    def list_available(self, task_queue: TaskQueue, now: datetime) -> list[WorkerRecord]:
        """Return the workers that can take orders of a lane now."""
        return [worker for worker in self._iter_queue_workers(task_queue) if self._is_available(worker, now)]

    def list_known(self, task_queue: TaskQueue) -> list[WorkerRecord]:
        """Return all workers of a lane, also those that are away or drained."""
        return list(self._iter_queue_workers(task_queue))

    def count_slots(self, now: datetime) -> Counter[TaskQueue]:
        """Return the slots of each lane's workers that can take orders now."""
        found: Counter[TaskQueue] = Counter()
        for worker in self:
            if self._is_available(worker, now):
                found.update(dict.fromkeys(worker.task_queues, worker.slots))
        return found

    def is_alive(self, name: str, now: datetime) -> bool:
        """Tell whether a worker has sent its last heartbeat in time."""
        worker = self._workers.get(name)
        return worker is not None and now - worker.last_heartbeat_at < HEARTBEAT_OVERDUE_AFTER

    def get_left_at(self, name: str) -> datetime | None:
        """Return when a worker said goodbye; None if it has come back."""
        return self._left_at.get(name)

    def mark_unresponsive(self, name: str, now: datetime) -> None:
        """Note that a worker did not take an order for it alone: it may send heartbeats, and consume nothing."""
        self._unresponsive_at[name] = now

    def mark_responsive(self, name: str) -> None:
        """Note that a worker takes orders."""
        self._unresponsive_at.pop(name, None)

    def is_unresponsive(self, name: str, now: datetime) -> bool:
        at = self._unresponsive_at.get(name)
        return at is not None and now - at < UNRESPONSIVE_PERIOD

    def get(self, name: str) -> WorkerRecord | None:
        return self._workers.get(name)

    def serves(self, name: str, task_queue: TaskQueue) -> bool:
        """Tell whether a worker takes orders from a lane, its own lane included."""
        return task_queue == get_worker_queue(name) or name in self._by_task_queue.get(task_queue, ())

    def get_heartbeat_seq(self, name: str) -> int | None:
        """Return the number of a worker's last heartbeat."""
        worker = self._workers.get(name)
        return None if worker is None else worker.seq

    def _iter_queue_workers(self, task_queue: TaskQueue) -> Iterable[WorkerRecord]:
        known = self._by_task_queue.get(task_queue)
        return () if known is None else known.values()

    def _is_available(self, worker: WorkerRecord, now: datetime) -> bool:
        is_present = (
            now - worker.last_heartbeat_at < HEARTBEAT_TTL
            and not self._is_lost(worker)
            and not self.is_returning(worker, now)
        )
        return is_present and worker.slots > 0

    def _is_lost(self, worker: WorkerRecord) -> bool:
        failed_at = self._failed_at.get(worker.member or "")
        return failed_at is not None and worker.last_heartbeat_at <= failed_at


@dataclass(slots=True)
class SiteMonitor:
    """The silence of sites. It counts from the moment when this scheduler began to watch a site."""

    runs_to_check: deque[RunId] = field(default_factory=deque)
    """The runs at lost sites that this round has still to look at."""
    failing: set[RunId] = field(default_factory=set)
    """The runs of which this round has failed tasks: their next tasks fail without a wait of their own."""
    next_check_at: datetime | None = None
    _last_heartbeat_at: dict[str, datetime] = field(default_factory=dict)
    _checked_at: datetime | None = None

    def find_silent(
        self, locations: Iterable[str], fleet: WorkerRegistry, now: datetime, timeout: timedelta
    ) -> set[str]:
        """Watch these places; return those where no worker with files was heard for so long, drained ones included."""
        if self._checked_at is not None and now - self._checked_at >= WORKER_EXPIRY:
            self._last_heartbeat_at.clear()  # workers may have come and gone meanwhile
        workers = sorted((worker.last_heartbeat_at, worker.site) for worker in fleet if worker.kind in SITE_BOUND_KINDS)
        latest = {site: at for at, site in workers}
        known = {location: self._last_heartbeat_at.get(location, now) for location in set(locations)}
        self._last_heartbeat_at = {
            location: max(at, latest.get(fleet.site_directories.resolve_location(location), at))
            for location, at in known.items()
        }
        self._checked_at = now
        return {location for location, at in self._last_heartbeat_at.items() if now - at >= timeout}
