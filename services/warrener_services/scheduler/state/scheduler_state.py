"""`SchedulerState`, the in-memory state that a scheduler keeps between ticks, with one group for each feature.

The state is a cache of the database, and holds nothing that cannot be recovered. It contains the in-flight attempts of
the scheduler's shards (bounded by the dispatch credit), the first ready tasks (bounded by the windows), and facts that
can be learned again, such as workers, rates and leases.

Whenever the state might be inconsistent with the database, or the scheduler gains or loses a shard, the groups that
describe shards are replaced by empty ones, which load themselves. No group therefore has to remove a single shard's
entries, and none can miss one. The groups that do not depend on shards are kept.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import NamedTuple

import structlog

from warrener.formats.field_types import MAX_INT32
from warrener.formats.timezones import SECOND
from warrener.model.ids import AttemptRef, RunId, TaskRef
from warrener.model.pools import PoolQueue
from warrener.model.task_states import IN_FLIGHT_STATES, TaskState
from warrener_services.control_plane.configuration.active_policy import ActiveSchedulingPolicy, load_active_policy
from warrener_services.control_plane.configuration.active_targets import NO_ACTIVE_TARGETS, ActiveTargetsConfig
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet, TaskChanges
from warrener_services.control_plane.db.rows.drivers import DriverProcessRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.events.journal import SubscriptionFilter, parse_event_filter
from warrener_services.control_plane.rules.circuits import Circuit
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.state.attempts import InFlightAttempts
from warrener_services.scheduler.state.crashes import WorkerCrashesByTask
from warrener_services.scheduler.state.limits import SchedulerLimitShares
from warrener_services.scheduler.state.lost_queues import LostQueueTracker
from warrener_services.scheduler.state.maps import ActiveMaps
from warrener_services.scheduler.state.peer_demand import PeerSchedulerDemand
from warrener_services.scheduler.state.ready_queues import ReadyQueues, RecordedQueueWaits, TaskQueueAlertState
from warrener_services.scheduler.state.run_times import RunTimeHistory
from warrener_services.scheduler.state.runs import UnfinishedRuns
from warrener_services.scheduler.state.schedule_poll_timer import SchedulePollTimer
from warrener_services.scheduler.state.storage_quotas import StorageQuotas
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.state.workers.registry import WorkerRegistry

_MAX_CIRCUITS = 10_000


@dataclass(slots=True)
class CircuitAndSubscriptionCache:
    """The event processor's circuits and subscriptions, which ticks reload at most once a second.

    `probed` holds each circuit's `next_try_at` at the time of our last probe, and `probe_requested` holds when we last
    requested permission to probe. Each subscription is a tuple of name, project and filter.
    """

    circuits: dict[str, Circuit] = field(default_factory=dict)
    probed: dict[str, datetime | None] = field(default_factory=dict)
    probe_requested: dict[str, datetime | None] = field(default_factory=dict)
    probing_attempts: dict[AttemptRef, str] = field(default_factory=dict)
    """The running attempts that keep retrying an unreachable target, each with the name of the target's circuit.

    No other task needs to be dispatched to test such a target.
    """
    subscriptions: Sequence[tuple[str, str, SubscriptionFilter]] = ()
    read_at: datetime | None = None
    has_wakeups: bool = True
    """Whether the database may hold unprocessed wakeups."""
    is_signalled: bool = False
    """Whether another service has signalled that there is work for the event processor."""

    def refresh(self, tx: Transaction, attempts: InFlightAttempts, now: datetime) -> None:
        """Reload the circuits and subscriptions if they are more than a second old."""
        if self.read_at is not None and self.read_at <= now < self.read_at + SECOND:
            return
        self.read_at = now
        self.has_wakeups = True
        subscriptions = []
        # Load the `external:` and `target:` circuits, and skip the `host:` circuits that sort between them. Sensors
        # can create any number of those.
        external_circuits = tx.events.circuits.find(_MAX_CIRCUITS, after="h", backwards=True)
        self.circuits = {
            entry.name: entry for entry in (*external_circuits, *tx.events.circuits.find(_MAX_CIRCUITS, after="t"))
        }
        for entry in tx.events.subscriptions.find(MAX_INT32):
            with suppress(ValueError, TypeError, AttributeError):  # A corrupt subscription must not stop the scheduler.
                subscriptions.append((entry.name, entry.project, parse_event_filter(entry.rule)))
        self.subscriptions = subscriptions
        for ref in [*self.probing_attempts]:
            if attempts.get(ref.task, ref.attempt) is None:
                del self.probing_attempts[ref]


class KeptDriverProcesses:
    """The rows of the table `driver_processes` by run, and the memory that they count for on each worker instance."""

    def __init__(self) -> None:
        self._rows: dict[RunId, DriverProcessRow] = {}
        self._used_mib = Counter[tuple[str, str]]()

    def load(self, tx: Transaction, shards: Collection[int]) -> None:
        for row in tx.drivers.list_processes(shards):
            self.add(row)

    def get(self, run: RunId) -> DriverProcessRow | None:
        return self._rows.get(run)

    def get_used_mib(self, worker: str, instance_id: str) -> int:
        return self._used_mib[worker, instance_id]

    def add(self, row: DriverProcessRow) -> None:
        """Add a run's process, in place of any earlier one."""
        self.remove(row.run)
        self._rows[row.run] = row
        self._used_mib[row.worker, row.instance_id] += row.memory_mib

    def remove(self, run: RunId) -> DriverProcessRow | None:
        """Remove and return a run's process, if it has one."""
        row = self._rows.pop(run, None)
        if row is not None:
            instance = (row.worker, row.instance_id)
            self._used_mib[instance] -= row.memory_mib
            if not self._used_mib[instance]:
                del self._used_mib[instance]
        return row


class CpuShare(NamedTuple):
    """The work that shares a part of a tick's CPU time: an owner's busy workflows, or the owner's other workflows."""

    owner: str
    is_busy: bool


@dataclass(slots=True)
class SchedulerCpuUsage:
    """The owners and workflows that recently used much of the scheduler's CPU time, each with an expiry time.

    See `tick/cpu_budget.py`.
    """

    busy_owners: dict[str, datetime] = field(default_factory=dict)
    busy_workflows: dict[tuple[str, str], datetime] = field(default_factory=dict)
    """Keyed by owner and workflow name."""
    paused_shares: dict[CpuShare, datetime] = field(default_factory=dict)
    overruns: dict[tuple[CpuShare, str], datetime] = field(default_factory=dict)
    """The shares and workflow names that took very long in the latest tick, with the start of that tick."""
    next_search_at: dict[str, datetime] = field(default_factory=dict)
    """When each table may next be searched for work that is queued behind the backlog of a busy workflow."""

    def expire(self, now: datetime) -> None:
        """Remove the entries that have expired."""
        if self.busy_owners or self.busy_workflows or self.paused_shares:
            self.busy_owners = {key: until for key, until in self.busy_owners.items() if now < until}
            self.busy_workflows = {key: until for key, until in self.busy_workflows.items() if now < until}
            self.paused_shares = {key: until for key, until in self.paused_shares.items() if now < until}


log = structlog.get_logger(__name__)

_CLEANUP_INTERVAL = timedelta(minutes=1)
_LOST_QUEUE_RETENTION = timedelta(minutes=10)


@dataclass(slots=True)
class SchedulerState:
    """Everything that a scheduler keeps in memory between ticks.

    Each group keeps its own fields consistent. The methods here are the operations that involve several groups.
    """

    epochs: Mapping[int, int] = field(default_factory=dict)
    """The epoch of each shard that this scheduler leads."""
    next_poll_at: datetime | None = None
    """When to poll the database next."""
    run_notice_at: datetime | None = None
    """When the database told of a new run, until a tick has looked for it."""
    busy_until: datetime | None = None
    """Until when the database is polled every second (see `state/polling.py`)."""

    # These fields describe the shards, and start empty after a reload.
    attempts: InFlightAttempts = field(default_factory=InFlightAttempts)
    ready_queues: ReadyQueues = field(default_factory=ReadyQueues)
    queue_waits: RecordedQueueWaits = field(default_factory=RecordedQueueWaits)
    runs: UnfinishedRuns = field(default_factory=UnfinishedRuns)
    maps: ActiveMaps = field(default_factory=ActiveMaps)
    limits: SchedulerLimitShares = field(default_factory=SchedulerLimitShares)
    crashes: WorkerCrashesByTask = field(default_factory=WorkerCrashesByTask)
    driver_processes: KeptDriverProcesses = field(default_factory=KeptDriverProcesses)
    events: CircuitAndSubscriptionCache = field(default_factory=CircuitAndSubscriptionCache)
    schedules: SchedulePollTimer = field(default_factory=SchedulePollTimer)
    targets: ActiveTargetsConfig = NO_ACTIVE_TARGETS
    """The targets file as of the last time that a run was planned."""
    local_capacity: dict[str, int] | None = None
    """The resources of a single user's machine, once they have been read. They change only with a restart."""
    storage_quotas: StorageQuotas = field(default_factory=StorageQuotas)
    has_new_dead_letters: bool = True
    """Whether dead letters were stored since the last poll. Initially True, because that is unknown."""
    _cleaned_up_at: datetime | None = None

    # These fields are kept across a reload (see `create_successor`).
    fleet: WorkerRegistry = field(default_factory=WorkerRegistry)
    peers: PeerSchedulerDemand = field(default_factory=PeerSchedulerDemand)
    history: RunTimeHistory = field(default_factory=RunTimeHistory)
    lost_queues: LostQueueTracker = field(default_factory=LostQueueTracker)
    queue_alerts: TaskQueueAlertState = field(default_factory=TaskQueueAlertState)
    cpu_usage: SchedulerCpuUsage = field(default_factory=SchedulerCpuUsage)
    scheduling: ActiveSchedulingPolicy = field(default_factory=ActiveSchedulingPolicy)
    ignored: Counter[str] = field(default_factory=Counter)
    """The number of ignored messages by reason, since they were last logged."""

    # ── Loading ──────────────────────────────────────────────────────────────────────────────────────────────

    def create_successor(self, epochs: Mapping[int, int], now: datetime) -> SchedulerState:
        """Return an empty state for these shards that keeps the parts independent of shards, such as the workers."""
        return SchedulerState(
            epochs=epochs,
            next_poll_at=now,
            fleet=self.fleet,
            peers=self.peers,
            history=self.history,
            lost_queues=self.lost_queues,
            queue_alerts=self.queue_alerts,
            cpu_usage=self.cpu_usage,
            scheduling=self.scheduling,
            ignored=self.ignored,
            storage_quotas=self.storage_quotas,
        )

    def load(self, tx: Transaction, previous: SchedulerState, config: SchedulerConfig, now: datetime) -> None:
        """Load the runs, tasks, limits and other data into a state made by `previous.create_successor`."""
        self.runs.load(tx, self.epochs)
        in_flight = tx.tasks.list_in_flight(self.epochs)
        self.attempts.load(in_flight, previous.attempts, config, now)
        self.limits.load(tx, self.peers.name, self.epochs, in_flight)
        self.crashes.load(tx, self.epochs)
        self.driver_processes.load(tx, self.epochs)
        self.maps.load(tx, self.epochs)
        self.refresh_policy(tx)
        self.ready_queues.load(tx, self.epochs)
        self.queue_alerts.load(tx, now)
        self.fleet.load(tx, now)
        self.lost_queues.recheck_all()
        if clamped := self.attempts.clamp_due_times(config, now):
            epochs = {change.row.shard: self.epochs[change.row.shard] for change in clamped}
            tx.write(ChangeSet(epochs=epochs, tasks=TaskChanges(updated=clamped)))

    def refresh_policy(self, tx: Transaction) -> None:
        """Reload the worker pools and the scheduling policy file. If that cannot be parsed, keep the previous one."""
        self.fleet.set_pools(tx.pools.load())
        if self.ready_queues.set_pools(self.fleet.pools):
            for load in self.attempts.queue_loads.values():
                load.reservations = {}
        try:
            self.scheduling = load_active_policy(tx, self.scheduling)
        except ValueError as error:
            log.error("invalid scheduling policy, keeping previous version", reason=str(error))
            self.scheduling = self.scheduling._replace(version=tx.scheduling.get_version())
        self.ready_queues.set_shares(self.scheduling.policy.shares)
        self.ready_queues.update_partition_keys(self.fleet.dedications)

    # ── Tasks ────────────────────────────────────────────────────────────────────────────────────────────────

    def find(self, ref: TaskRef) -> TaskRow | None:
        """Return a task if it is in flight, or ready and in memory."""
        return self.attempts.in_flight.get(ref) or self.ready_queues.rows.get(ref)

    def track(self, row: TaskRow) -> None:
        """Add a task to the ready queues, or to the attempts and the usage of limits, according to its state."""
        if row.state is TaskState.READY:
            self.ready_queues.add(row)
        elif row.state in IN_FLIGHT_STATES:
            self.attempts.add(row)
            if row.scheduling_key.limits:
                self.limits.count(row.limits, 1)

    def untrack(self, row: TaskRow) -> None:
        """Remove a task from the ready queues, or from the in-flight attempts and limit usage.

        Call this before changing it.
        """
        if row.state is TaskState.READY:
            self.ready_queues.remove(row)
        elif self.attempts.remove(row):
            if row.scheduling_key.limits:
                self.limits.count(row.limits, -1)
            if row.scheduling_key.driver_memory_mib:
                self.fleet.has_changed = True  # Its worker may now have room for another workflow function.

    # ── Housekeeping ─────────────────────────────────────────────────────────────────────────────────────────

    def owns(self, shard: int) -> bool:
        return shard in self.epochs

    def count_queue_slots(self, queue: PoolQueue, available: Iterable[WorkerRecord], now: datetime) -> int:
        """Return a task queue's capacity: the slots of its available workers, plus busy slots no longer usable.

        For example, a drained worker's slots count until their tasks finish.
        """
        excess = self.fleet.count_excess_slots(queue, self.attempts.used_slots, now)
        return sum([worker.slots for worker in available]) + excess

    def schedule_poll(self, moment: datetime | None) -> None:
        """Make sure that the database is polled no later than `moment`."""
        if moment is not None and (self.next_poll_at is None or moment < self.next_poll_at):
            self.next_poll_at = moment

    @property
    def next_tick_at(self) -> datetime | None:
        """When a tick must run even if no message arrives, either to poll or to publish the demand."""
        times = (self.next_poll_at, self.run_notice_at, self.peers.republish_at, self.queue_waits.due_at)
        return min(filter(None, times), default=None)

    def is_busy(self, now: datetime) -> bool:
        """Return whether something has changed so recently that the database is still polled every second."""
        return self.busy_until is not None and now < self.busy_until

    def count_ignored(self, reason: str) -> None:
        """Count a message that was ignored, usually because it had no valid token."""
        self.ignored[reason] += 1

    def clean_up(self, now: datetime) -> None:
        """Remove idle task queues and long-silent workers once a minute, so that old names do not accumulate."""
        if self._cleaned_up_at is not None and now - self._cleaned_up_at < _CLEANUP_INTERVAL:
            return
        self._cleaned_up_at = now
        if self.ignored:
            counts = {reason.replace(" ", "_"): count for reason, count in self.ignored.items()}
            log.warning("ignored invalid messages; an unauthorized client may be publishing to the broker", **counts)
            self.ignored.clear()
        self.fleet.remove_expired(now)
        self.lost_queues.remove_expired(now - _LOST_QUEUE_RETENTION)
        self.ready_queues.clean_up()
        for queue, load in list(self.attempts.queue_loads.items()):
            is_idle = not load.in_flight and queue.task_queue not in self.ready_queues.groups
            # A queue that still has workers keeps its rate and mean run time.
            if is_idle and not self.fleet.list_available(queue, now):
                del self.attempts.queue_loads[queue]
