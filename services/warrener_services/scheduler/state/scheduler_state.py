"""The book: a scheduler's memory between ticks.

The book is a part of the store, and knows nothing more.

It holds the attempts in flight of its shards (bounded by credit), the best of the ready tasks (bounded by windows), and
facts that can be learned again: workers, rates, leases. After any doubt the book is thrown away and read anew.

Which owners and workflows have recently used much of the scheduler's CPU time. See `tick/cpu_budget.py`.

The rows of the dispatcher that ticks go by: circuits and subscriptions, read once a second.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import NamedTuple

import structlog

from warrener.core.ids import AttemptRef, InstanceId, RunId, TaskRef
from warrener.core.task_queues import TaskQueue
from warrener.core.task_states import IN_FLIGHT_STATES, TaskState
from warrener.db.rows.diagnostics import StaleReportRow
from warrener.db.rows.host_restrictions import WorkerCrashRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.events.journal import EventFilter
from warrener.messages.reports import AttemptReport, ReportBatch
from warrener.messages.submissions import SubmissionResult
from warrener.messages.usage import ProgressSnapshot
from warrener.scheduling.alerts import Alert
from warrener.scheduling.circuits import Circuit
from warrener.scheduling.credit import smooth_rate
from warrener.scheduling.ordering import QueueTimeAssigner
from warrener.scheduling.placement.capacity import Vacancy
from warrener.scheduling.placement.costs import AttributeValue
from warrener.scheduling.placement.resources import NO_RESOURCES, ResourceVector
from warrener.scheduling.scheduling_key import parse_scheduling_key
from warrener.workflow.planning.submission import RunQuotaTracker
from warrener.workflow.run_throttle import RunThrottle
from warrener.workflow.scheduling_policy import ActivePolicy
from warrener.workflow.targets_config import NO_ACTIVE_TARGETS, ActiveTargets
from warrener_services.scheduler.state.fair_share import FairShareUsage
from warrener_services.scheduler.state.large_runs import ChunkedExpansion, RunCursors
from warrener_services.scheduler.state.limits import LimitAllocations
from warrener_services.scheduler.state.lost_queues import LostQueueTracker
from warrener_services.scheduler.state.maps import ActiveMaps
from warrener_services.scheduler.state.peers import PeerSchedulers
from warrener_services.scheduler.state.ready_queues import ReadyQueues
from warrener_services.scheduler.state.run_times import ExpectedEndTracker, RunTimeHistory
from warrener_services.scheduler.state.workers.hosts import HostFailureHistory
from warrener_services.scheduler.state.workers.pending_claims import PendingClaimBuffer
from warrener_services.scheduler.state.workers.registry import SiteMonitor, WorkerRegistry


@dataclass(slots=True)
class CpuUsage:
    """Recent heavy users of the scheduler's CPU time, each with the time at which its entry expires."""

    busy_owners: dict[str, datetime] = field(default_factory=dict)
    busy_workflows: dict[tuple[str, str], datetime] = field(default_factory=dict)
    """By owner and workflow name."""
    paused_owners: dict[str, datetime] = field(default_factory=dict)
    next_search_at: dict[str, datetime] = field(default_factory=dict)
    """When each table may next be searched for work that is queued behind the backlog of a busy workflow."""

    def expire(self, now: datetime) -> None:
        """Remove the entries that have expired."""
        if self.busy_owners or self.busy_workflows or self.paused_owners:
            self.busy_owners = {key: until for key, until in self.busy_owners.items() if now < until}
            self.busy_workflows = {key: until for key, until in self.busy_workflows.items() if now < until}
            self.paused_owners = {key: until for key, until in self.paused_owners.items() if now < until}


@dataclass(slots=True)
class EventState:
    """`probed`: the `try_at` of each circuit when we last sent a probe; `asked`: when we last asked for one.

    A subscription has a name and a project.
    """

    circuits: dict[str, Circuit] = field(default_factory=dict)
    probed: dict[str, datetime | None] = field(default_factory=dict)
    probe_requested: dict[str, datetime | None] = field(default_factory=dict)
    probing_attempts: dict[AttemptRef, str] = field(default_factory=dict)
    """Attempts that try an unreachable target by themselves, with its circuit; it needs no other probe."""
    subscriptions: Sequence[tuple[str, str, EventFilter]] = ()
    read_at: datetime | None = None
    has_wakeups: bool = True
    """Whether the store may have wakeups."""
    is_signalled: bool = False
    """Whether another program has work for the dispatcher."""


log = structlog.get_logger(__name__)

_CLEANUP_INTERVAL = timedelta(minutes=1)
_LOST_QUEUE_RETENTION = timedelta(minutes=10)

ROW_QUARANTINE_TIME = timedelta(minutes=1)
"""How long a row is left aside that no scheduler can work with."""

MAX_CACHED_RUNS = 2_000
"""How many runs are kept in memory."""

MAX_STALE_REPORTS = 20
"""How many reports that were not applied are kept for each task."""

MAX_CACHED_DIGESTS = 10_000
"""For how many definitions the book remembers that the store has them."""
DIGEST_CACHE_TTL = timedelta(minutes=1)
"""How long the book remembers that: a definition without runs leaves the store."""


class WorkerReservation(NamedTuple):
    """Room on a worker that is kept for a ready task, and its vacancy as it was reckoned at some moment."""

    task: TaskRef
    worker: str
    vacancy: Vacancy
    at: datetime


@dataclass(slots=True)
class TaskQueueLoad:
    """The load of a lane: the slots in flight, and how fast tasks complete."""

    in_flight: int = 0
    per_second: float = 0.0
    mean_s: float = 0.0
    completed: int = 0
    finished: int = 0
    typical_s: float = 0.0
    """The mean run time of late; right also after the first few tasks."""
    expected_ends: ExpectedEndTracker = field(default_factory=ExpectedEndTracker)
    arrivals: QueueTimeAssigner = field(default_factory=QueueTimeAssigner)
    classes: Counter[str] = field(default_factory=Counter)
    """The slots in flight by class."""
    reservations: dict[tuple[int, Hashable], WorkerReservation] = field(default_factory=dict)
    """By priority and class of requirement."""
    is_cut_short: bool = False
    """Whether the last release left lines to the next one."""
    placement_method: str = ""
    idle_since: datetime | None = None
    """As in our demand."""
    turn_since: datetime | None = None
    """Since when the other schedulers have had to wait for our next task."""

    def update_rate(self, elapsed_s: float) -> None:
        """Fold the completions since the last tick into the rate."""
        self.per_second = smooth_rate(self.per_second, self.completed, elapsed_s)
        self.completed = 0

    def record_completion(self, seconds: float) -> None:
        self.completed += 1
        self.mean_s += (seconds - self.mean_s) * 0.05
        self.finished += 1
        self.typical_s += (seconds - self.typical_s) * max(0.05, 1 / self.finished)


@dataclass(frozen=True, slots=True)
class CriticalPaths:
    """The longest paths of the tasks of a definition.

    `version`: that of the history behind them; None without a history.
    """

    version: int | None
    seconds: Sequence[float]


@dataclass(slots=True)
class SchedulerState:
    """A scheduler's memory."""

    epochs: Mapping[int, int] = field(default_factory=dict)
    fleet: WorkerRegistry = field(default_factory=WorkerRegistry)
    history: RunTimeHistory = field(default_factory=RunTimeHistory)
    run_cursors: RunCursors = field(default_factory=RunCursors)
    paths: dict[str, CriticalPaths] = field(default_factory=dict)  # by the digests of definitions
    peers: PeerSchedulers = field(default_factory=PeerSchedulers)
    in_flight: dict[TaskRef, TaskRow] = field(default_factory=dict)
    ready: dict[TaskRef, TaskRow] = field(default_factory=dict)
    ready_queues: ReadyQueues = field(default_factory=ReadyQueues)
    share_usage: FairShareUsage = field(default_factory=FairShareUsage)
    scheduling: ActivePolicy = field(default_factory=ActivePolicy)
    open_runs: RunQuotaTracker = field(default_factory=RunQuotaTracker)
    resources: dict[str, ResourceVector] = field(default_factory=dict)  # that jobs take, by worker
    affinity_tasks: dict[RunId, dict[TaskRef, TaskRow]] = field(
        default_factory=dict
    )  # in flight, with spread or together
    affinity_anchors: dict[RunId, dict[Hashable, AttributeValue]] = field(
        default_factory=dict
    )  # the places of `together`
    unmatched: set[str] = field(default_factory=set)  # requirements of which the admins know that no worker meets them
    recalled_at: datetime | None = None  # when overbooked workers were last looked for
    broken_reserves: dict[TaskQueue, tuple[datetime, bool]] = field(default_factory=dict)  # since when; whether alerted
    matched_at: datetime | None = None
    queue_partition_keys: frozenset[str] = frozenset()  # `owner` and `project`, if each has lines of its own
    queue_loads: dict[TaskQueue, TaskQueueLoad] = field(default_factory=lambda: defaultdict(TaskQueueLoad))
    used_slots: dict[str, int] = field(default_factory=lambda: defaultdict(int))  # slots by worker, claimed or reserved
    runs: dict[RunId, RunRow] = field(default_factory=dict)  # the last ones that changed, of our shards
    sites: dict[RunId, str] = field(default_factory=dict)
    site_monitor: SiteMonitor = field(default_factory=SiteMonitor)
    leases: dict[TaskRef, datetime] = field(default_factory=dict)  # extended beyond the time in the store
    progress: dict[TaskRef, ProgressSnapshot] = field(default_factory=dict)  # of attempts that say how far they are
    worker_crashes: dict[TaskRef, list[WorkerCrashRow]] = field(
        default_factory=dict
    )  # that tasks of ours are suspected of
    silences: dict[TaskRef, set[int]] = field(default_factory=lambda: defaultdict(set))
    """The attempts of a task whose workers fell silent, or reported them too late."""
    crashed_instances: set[InstanceId] = field(
        default_factory=set
    )  # lives that these deaths, or deaths forgotten since, concern
    host_failures: HostFailureHistory = field(default_factory=HostFailureHistory)
    quarantined_rows: dict[Hashable, datetime] = field(
        default_factory=dict
    )  # rows that no scheduler can work with, until when
    pending_alerts: list[Alert] = field(default_factory=list)  # those of them that the next tick tells
    has_new_dead_letters: bool = True
    """Whether messages were parked since the last look; unknown at the beginning."""
    stale_report_counts: Counter[TaskRef] = field(default_factory=Counter)
    """How many reports were kept as evidence, by task."""
    lost_queues: LostQueueTracker = field(default_factory=LostQueueTracker)
    lost_workers: set[str] = field(default_factory=set)  # workers that the admins know to be lost
    pending_claims: PendingClaimBuffer = field(default_factory=PendingClaimBuffer)
    ignored: Counter[str] = field(default_factory=Counter)  # words without effect, since they were last told
    paused: set[RunId] = field(default_factory=set)
    limits: LimitAllocations = field(default_factory=LimitAllocations)
    throttles: dict[RunId, RunThrottle] = field(default_factory=dict)
    events: EventState = field(default_factory=EventState)
    maps: ActiveMaps = field(default_factory=ActiveMaps)
    cpu_usage: CpuUsage = field(default_factory=CpuUsage)
    partial_submissions: dict[bytes, Sequence[SubmissionResult]] = field(default_factory=dict)
    """The results so far of submissions that take several ticks, by the body of their message."""
    postponed_reports: dict[AttemptRef, tuple[ReportBatch, AttemptReport]] = field(default_factory=dict)
    """Reports that the CPU budget has left for a later tick, each with its message. They have no receipt yet."""
    expansions: dict[RunId, ChunkedExpansion] = field(
        default_factory=dict
    )  # accepted runs that are too large for one tick
    stored_digests: set[str] = field(default_factory=set)  # digests of definitions that the store has
    digests_cached_at: datetime | None = None
    targets: ActiveTargets = NO_ACTIVE_TARGETS  # the targets file, as it was when runs were last planned
    next_poll_at: datetime | None = None  # when to look into the store by itself
    next_schedule_poll_at: datetime | None = None  # when to look at schedules
    recheck_after: str | None = ""  # the id after which waiting runs are checked next; None: no run needs that
    rechecked_at: datetime | None = None
    is_schedule_due: bool = False  # whether one is due then; if not, the next look is soon enough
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
        """Forget rows that were left aside long enough; return whether there were any, to be tried again."""
        expired = [name for name, until in self.quarantined_rows.items() if until <= now]
        for name in expired:
            del self.quarantined_rows[name]
        return bool(expired)

    def track(self, row: TaskRow) -> None:
        """Count a task by its state."""
        if row.state is TaskState.READY:
            self.ready[row.ref] = row
            for spilled in self.ready_queues.edit_window(row.ready_queue).push(row):
                self.ready.pop(spilled.ref, None)
        elif row.state in IN_FLIGHT_STATES:
            self.in_flight[row.ref] = row
            self._count_slots(row, row.weight)
            if row.limits:
                self.limits.count(row.limits, 1)

    def untrack(self, row: TaskRow) -> None:
        """Undo `enter`, before the row changes."""
        if row.state is TaskState.READY:
            if self.ready.pop(row.ref, None) is not None:
                self.ready_queues.edit_window(row.ready_queue).discard(row.ref)
        elif self.in_flight.pop(row.ref, None) is not None:
            self._count_slots(row, -row.weight)
            if row.limits:
                self.limits.count(row.limits, -1)

    def _count_slots(self, row: TaskRow, slots: int) -> None:
        """Count slots in use. Slots of a host that is out of reach count for nobody until the host is back."""
        if row.profile:
            self._count_by_scheduling_key(row, slots)
        if row.state is TaskState.UNREACHABLE:
            return
        self.queue_loads[row.lane].in_flight += slots
        if row.worker is not None:
            self.used_slots[row.worker] += slots
            if not self.used_slots[row.worker]:
                del self.used_slots[row.worker]

    def _count_by_scheduling_key(self, row: TaskRow, slots: int) -> None:
        scheduling_key = parse_scheduling_key(row.profile)
        if scheduling_key.task_class and row.state is not TaskState.UNREACHABLE:
            self.queue_loads[row.lane].classes[scheduling_key.task_class] += slots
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
        """Drop the facts about an attempt that is over."""
        self.leases.pop(ref, None)
        if self.progress:
            self.progress.pop(ref, None)

    def cache_runs(self, runs: Iterable[RunRow]) -> None:
        """Keep unfinished runs of our shards in memory; no other program changes them.

        The oldest go when there are many.
        """
        for run in runs:
            self.runs.pop(run.id, None)
            if run.finished_at is None and self.owns(run.shard):
                self.runs[run.id] = run
        while len(self.runs) > MAX_CACHED_RUNS:
            del self.runs[next(iter(self.runs))]

    def count_ignored(self, reason: str) -> None:
        """Count a message that had no effect for want of a proof."""
        self.ignored[reason] += 1

    def cap_stale_reports(self, reports: Iterable[StaleReportRow]) -> list[StaleReportRow]:
        """Return the reports to keep: the first few of each task tell enough."""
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
        """Look into the store no later than this."""
        if moment is not None and (self.next_poll_at is None or moment < self.next_poll_at):
            self.next_poll_at = moment

    def clean_up(self, now: datetime) -> None:
        """Forget, now and then, idle lanes and workers that were silent for long: names come and go."""
        if self.cleaned_up_at is not None and now - self.cleaned_up_at < _CLEANUP_INTERVAL:
            return
        self.cleaned_up_at = now
        if self.ignored:
            log.warning(
                "ignored messages without proof: a stranger may be writing to the broker", **self._take_ignored_counts()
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
            if not self.fleet.list_available(task_queue, now):  # lanes whose rate and mean are worth keeping
                del self.queue_loads[task_queue]

    def _take_ignored_counts(self) -> dict[str, int]:
        counts, self.ignored = dict(self.ignored), Counter()
        return {reason.replace(" ", "_"): count for reason, count in counts.items()}

    def update_rates(self, now: datetime) -> None:
        """Fold completions into the lanes' rates, at most every ten milliseconds."""
        if self.ticked_at is None:
            self.ticked_at = now
        elapsed = now - self.ticked_at
        if elapsed >= timedelta(milliseconds=10):
            for load in self.queue_loads.values():
                load.update_rate(elapsed.total_seconds())
            self.ticked_at = now
