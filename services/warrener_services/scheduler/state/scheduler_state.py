"""`SchedulerState`, the in-memory state that a scheduler keeps between ticks, and some of its smaller parts.

The state is a cache of the database, and holds nothing that cannot be recovered. It contains the in-flight attempts of
the scheduler's shards (bounded by the dispatch credit), the first ready tasks (bounded by the windows), and facts that
can be learned again, such as workers, rates and leases. Whenever the state might be inconsistent with the database, it
is discarded and reloaded.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

import structlog

from warrener.core.ids import AttemptRef, InstanceId, RunId, TaskRef
from warrener.core.task_queues import TaskQueue
from warrener.core.task_states import IN_FLIGHT_STATES, TaskState
from warrener.db.rows.diagnostics import StaleReportRow
from warrener.db.rows.host_restrictions import WorkerCrashRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.messages.reports import AttemptReport, ReportBatch
from warrener.messages.submissions import SubmissionResult
from warrener.messages.usage import ProgressSnapshot
from warrener.scheduling.alerts import Alert
from warrener.scheduling.placement.costs import AttributeValue
from warrener.scheduling.placement.resources import NO_RESOURCES, ResourceVector
from warrener.scheduling.run_throttle import RunThrottle
from warrener.workflow.planning.submission import RunQuotaTracker
from warrener.workflow.scheduling_policy import ActivePolicy
from warrener.workflow.targets_config import NO_ACTIVE_TARGETS, ActiveTargets
from warrener_services.scheduler.state.attempts import TaskQueueLoad
from warrener_services.scheduler.state.events import EventState
from warrener_services.scheduler.state.limits import LimitAllocations
from warrener_services.scheduler.state.lost_queues import LostQueueTracker
from warrener_services.scheduler.state.maps import ActiveMaps
from warrener_services.scheduler.state.peers import PeerSchedulers
from warrener_services.scheduler.state.ready_queues import FairShareUsage, ReadyQueues
from warrener_services.scheduler.state.run_times import CriticalPaths, RunTimeHistory
from warrener_services.scheduler.state.runs import ChunkedExpansion, RunCursors
from warrener_services.scheduler.state.workers.hosts import HostFailureHistory
from warrener_services.scheduler.state.workers.pending_claims import PendingClaimBuffer
from warrener_services.scheduler.state.workers.registry import SiteMonitor, WorkerRegistry


@dataclass(slots=True)
class CpuUsage:
    """The owners and workflows that recently used much of the scheduler's CPU time, each with an expiry time.

    See `tick/cpu_budget.py`.
    """

    busy_owners: dict[str, datetime] = field(default_factory=dict)
    busy_workflows: dict[tuple[str, str], datetime] = field(default_factory=dict)
    """Keyed by owner and workflow name."""
    paused_owners: dict[str, datetime] = field(default_factory=dict)
    next_search_at: dict[str, datetime] = field(default_factory=dict)
    """When each table may next be searched for work that is queued behind the backlog of a busy workflow."""

    def expire(self, now: datetime) -> None:
        """Remove the entries that have expired."""
        if self.busy_owners or self.busy_workflows or self.paused_owners:
            self.busy_owners = {key: until for key, until in self.busy_owners.items() if now < until}
            self.busy_workflows = {key: until for key, until in self.busy_workflows.items() if now < until}
            self.paused_owners = {key: until for key, until in self.paused_owners.items() if now < until}


log = structlog.get_logger(__name__)

_CLEANUP_INTERVAL = timedelta(minutes=1)
_LOST_QUEUE_RETENTION = timedelta(minutes=10)

ROW_QUARANTINE_TIME = timedelta(minutes=1)
"""How long a row that cannot be processed is ignored before it is tried again."""

MAX_CACHED_RUNS = 2_000
"""The maximum number of run rows cached in memory."""

MAX_STALE_REPORTS = 20
"""The maximum number of stale reports stored per task."""

MAX_CACHED_DIGESTS = 10_000
"""The maximum number of definitions that the scheduler remembers as already stored."""
DIGEST_CACHE_TTL = timedelta(minutes=1)
"""How long the scheduler remembers that a definition is stored. Definitions without runs are eventually deleted."""


@dataclass(slots=True)
class SchedulerState:
    """Everything that a scheduler keeps in memory between ticks."""

    epochs: Mapping[int, int] = field(default_factory=dict)
    fleet: WorkerRegistry = field(default_factory=WorkerRegistry)
    history: RunTimeHistory = field(default_factory=RunTimeHistory)
    run_cursors: RunCursors = field(default_factory=RunCursors)
    paths: dict[str, CriticalPaths] = field(default_factory=dict)  # By definition digest.
    peers: PeerSchedulers = field(default_factory=PeerSchedulers)
    in_flight: dict[TaskRef, TaskRow] = field(default_factory=dict)
    ready: dict[TaskRef, TaskRow] = field(default_factory=dict)
    ready_queues: ReadyQueues = field(default_factory=ReadyQueues)
    share_usage: FairShareUsage = field(default_factory=FairShareUsage)
    scheduling: ActivePolicy = field(default_factory=ActivePolicy)
    open_runs: RunQuotaTracker = field(default_factory=RunQuotaTracker)
    # The CPUs, memory and GPUs that jobs use, by worker.
    resources: dict[str, ResourceVector] = field(default_factory=dict)
    # The in-flight tasks that have `spread` or `together`, by run.
    affinity_tasks: dict[RunId, dict[TaskRef, TaskRow]] = field(default_factory=dict)
    # The attribute values that `together` has bound each run's tasks to.
    affinity_anchors: dict[RunId, dict[Hashable, AttributeValue]] = field(default_factory=dict)
    # The subjects of the open alerts about requirements that no worker meets.
    unmatched: set[str] = field(default_factory=set)
    recalled_at: datetime | None = None  # The time of the last check for overbooked workers.
    # For each violated reserve, when the violation began and whether an alert was raised.
    broken_reserves: dict[TaskQueue, tuple[datetime, bool]] = field(default_factory=dict)
    matched_at: datetime | None = None
    # Which of `owner` and `project` currently get separate ready queues.
    queue_partition_keys: frozenset[str] = frozenset()
    queue_loads: dict[TaskQueue, TaskQueueLoad] = field(default_factory=lambda: defaultdict(TaskQueueLoad))
    # The slots of each worker that are claimed or assigned by a dispatch.
    used_slots: dict[str, int] = field(default_factory=lambda: defaultdict(int))
    # A cache of the most recently changed runs in this scheduler's shards.
    runs: dict[RunId, RunRow] = field(default_factory=dict)
    sites: dict[RunId, str] = field(default_factory=dict)
    site_monitor: SiteMonitor = field(default_factory=SiteMonitor)
    # Lease expiry times that were extended beyond the `due_at` in the database.
    leases: dict[TaskRef, datetime] = field(default_factory=dict)
    # The latest progress of the attempts that report any.
    progress: dict[TaskRef, ProgressSnapshot] = field(default_factory=dict)
    # The worker crashes that each task is suspected of causing.
    worker_crashes: dict[TaskRef, list[WorkerCrashRow]] = field(default_factory=dict)
    silences: dict[TaskRef, set[int]] = field(default_factory=lambda: defaultdict(set))
    """The numbers of each task's attempts whose workers went silent or reported too late."""
    # The worker instances with recorded crashes, including crashes that have since been deleted.
    crashed_instances: set[InstanceId] = field(default_factory=set)
    host_failures: HostFailureHistory = field(default_factory=HostFailureHistory)
    # The rows that cannot be processed, each with the time at which it is tried again.
    quarantined_rows: dict[Hashable, datetime] = field(default_factory=dict)
    # Alerts about quarantined rows, which the next tick writes.
    pending_alerts: list[Alert] = field(default_factory=list)
    has_new_dead_letters: bool = True
    """Whether dead letters were stored since the last poll. Initially True, because that is unknown."""
    stale_report_counts: Counter[TaskRef] = field(default_factory=Counter)
    """The number of stale reports received for each task."""
    lost_queues: LostQueueTracker = field(default_factory=LostQueueTracker)
    lost_workers: set[str] = field(default_factory=set)  # The workers that have an open `WORKER_LOST` alert.
    pending_claims: PendingClaimBuffer = field(default_factory=PendingClaimBuffer)
    # The number of ignored messages by reason, since they were last logged.
    ignored: Counter[str] = field(default_factory=Counter)
    paused: set[RunId] = field(default_factory=set)
    limits: LimitAllocations = field(default_factory=LimitAllocations)
    throttles: dict[RunId, RunThrottle] = field(default_factory=dict)
    events: EventState = field(default_factory=EventState)
    maps: ActiveMaps = field(default_factory=ActiveMaps)
    cpu_usage: CpuUsage = field(default_factory=CpuUsage)
    partial_submissions: dict[bytes, Sequence[SubmissionResult]] = field(default_factory=dict)
    """The results so far of submissions that span several ticks, keyed by message body."""
    postponed_reports: dict[AttemptRef, tuple[ReportBatch, AttemptReport]] = field(default_factory=dict)
    """The reports that the CPU budget has postponed, each with its message. No receipt was sent for them yet."""
    # The runs that are being written in chunks because they are too large for one tick.
    expansions: dict[RunId, ChunkedExpansion] = field(default_factory=dict)
    stored_digests: set[str] = field(default_factory=set)  # The digests of definitions known to be in the database.
    digests_cached_at: datetime | None = None
    targets: ActiveTargets = NO_ACTIVE_TARGETS  # The targets file as of the last time that a run was planned.
    next_poll_at: datetime | None = None  # When to poll the database next.
    next_schedule_poll_at: datetime | None = None  # When to poll for due schedules next.
    # The run ID after which the next admission recheck starts, or None if no run needs one.
    recheck_after: str | None = ""
    rechecked_at: datetime | None = None
    # Whether a schedule is due at `next_schedule_poll_at`. If not, the next regular poll is soon enough.
    is_schedule_due: bool = False
    ticked_at: datetime | None = None
    cleaned_up_at: datetime | None = None

    def owns(self, shard: int) -> bool:
        return shard in self.epochs

    def find(self, ref: TaskRef) -> TaskRow | None:
        return self.in_flight.get(ref) or self.ready.get(ref)

    def is_quarantined(self, name: Hashable, now: datetime) -> bool:
        until = self.quarantined_rows.get(name)
        return until is not None and now < until

    def expire_row_quarantines(self, now: datetime) -> bool:
        """Remove the expired row quarantines, and return whether there were any."""
        expired = [name for name, until in self.quarantined_rows.items() if until <= now]
        for name in expired:
            del self.quarantined_rows[name]
        return bool(expired)

    def track(self, row: TaskRow) -> None:
        """Add a task to the ready queues or the in-flight counters, according to its state."""
        if row.state is TaskState.READY:
            self.ready[row.ref] = row
            for spilled in self.ready_queues.edit_window(row.scheduling_key).push(row):
                self.ready.pop(spilled.ref, None)
        elif row.state in IN_FLIGHT_STATES:
            self.in_flight[row.ref] = row
            self._count_slots(row, row.slots)
            if row.limits:
                self.limits.count(row.limits, 1)

    def untrack(self, row: TaskRow) -> None:
        """Undo `track`. Call this before changing the row."""
        if row.state is TaskState.READY:
            if self.ready.pop(row.ref, None) is not None:
                self.ready_queues.edit_window(row.scheduling_key).discard(row.ref)
        elif self.in_flight.pop(row.ref, None) is not None:
            self._count_slots(row, -row.slots)
            if row.limits:
                self.limits.count(row.limits, -1)

    def _count_slots(self, row: TaskRow, slots: int) -> None:
        """Update the slot counters. Unreachable attempts do not count until their worker is reachable again."""
        self._count_by_scheduling_key(row, slots)
        if row.state is TaskState.UNREACHABLE:
            return
        self.queue_loads[row.task_queue].in_flight += slots
        if row.worker is not None:
            self.used_slots[row.worker] += slots
            if not self.used_slots[row.worker]:
                del self.used_slots[row.worker]

    def _count_by_scheduling_key(self, row: TaskRow, slots: int) -> None:
        scheduling_key = row.scheduling_key
        if scheduling_key.task_class and row.state is not TaskState.UNREACHABLE:
            self.queue_loads[row.task_queue].classes[scheduling_key.task_class] += slots
        if row.worker is not None and any(scheduling_key.need[1:]):
            taken = self.resources.pop(row.worker, NO_RESOURCES).minus(
                scheduling_key.need._replace(slots=0), -1 if slots > 0 else 1
            )
            if any(taken):
                self.resources[row.worker] = taken
        if scheduling_key.run:
            affinity_tasks = self.affinity_tasks.setdefault(row.run, {})
            affinity_tasks[row.ref] = row
            if slots < 0:
                del affinity_tasks[row.ref]
            if not affinity_tasks:
                del self.affinity_tasks[row.run]

    def clear_attempt(self, ref: TaskRef) -> None:
        """Drop the lease and progress of a finished attempt."""
        self.leases.pop(ref, None)
        if self.progress:
            self.progress.pop(ref, None)

    def cache_runs(self, runs: Iterable[RunRow]) -> None:
        """Cache the unfinished runs of this scheduler's shards, and evict the oldest entries if the cache is full.

        Caching is safe because no other service changes these rows.
        """
        for run in runs:
            self.runs.pop(run.id, None)
            if run.finished_at is None and self.owns(run.shard):
                self.runs[run.id] = run
        while len(self.runs) > MAX_CACHED_RUNS:
            del self.runs[next(iter(self.runs))]

    def count_ignored(self, reason: str) -> None:
        """Count a message that was ignored, usually because it had no valid token."""
        self.ignored[reason] += 1

    def cap_stale_reports(self, reports: Iterable[StaleReportRow]) -> list[StaleReportRow]:
        """Return the stale reports to store. The first few of each task are enough for diagnosis."""
        found: list[StaleReportRow] = []
        for report in reports:
            ref = TaskRef(report.run, report.n)
            self.stale_report_counts[ref] += 1
            if self.stale_report_counts[ref] <= MAX_STALE_REPORTS:
                found.append(report)
        if len(self.stale_report_counts) > MAX_CACHED_RUNS:
            self.stale_report_counts.clear()
        return found

    def schedule_poll(self, moment: datetime | None) -> None:
        """Make sure that the database is polled no later than `moment`."""
        if moment is not None and (self.next_poll_at is None or moment < self.next_poll_at):
            self.next_poll_at = moment

    def clean_up(self, now: datetime) -> None:
        """Remove idle task queues and long-silent workers once a minute, so that old names do not accumulate."""
        if self.cleaned_up_at is not None and now - self.cleaned_up_at < _CLEANUP_INTERVAL:
            return
        self.cleaned_up_at = now
        if self.ignored:
            log.warning(
                "ignored invalid messages; an unauthorized client may be publishing to the broker",
                **self._take_ignored_counts(),
            )
        self.fleet.remove_expired(now)
        self.lost_queues.remove_expired(now - _LOST_QUEUE_RETENTION)
        self.ready_queues.clean_up()
        idle = [
            task_queue
            for task_queue, load in self.queue_loads.items()
            if not load.in_flight and task_queue not in self.ready_queues.groups
        ]
        for task_queue in idle:
            # A queue that still has workers keeps its rate and mean run time.
            if not self.fleet.list_available(task_queue, now):
                del self.queue_loads[task_queue]

    def _take_ignored_counts(self) -> dict[str, int]:
        counts, self.ignored = dict(self.ignored), Counter()
        return {reason.replace(" ", "_"): count for reason, count in counts.items()}

    def update_rates(self, now: datetime) -> None:
        """Update the completion rate of every task queue, at most every ten milliseconds."""
        if self.ticked_at is None:
            self.ticked_at = now
        elapsed = now - self.ticked_at
        if elapsed >= timedelta(milliseconds=10):
            for load in self.queue_loads.values():
                load.update_rate(elapsed.total_seconds())
            self.ticked_at = now
