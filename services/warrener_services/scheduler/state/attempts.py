"""The in-flight attempts of a scheduler's shards, and the capacity that they use."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import NamedTuple

from cachetools import FIFOCache

from warrener.core.clock import MAX_CLOCK_SKEW
from warrener.messages.reports import AttemptReport, ReportBatch
from warrener.messages.usage_and_progress import ProgressSnapshot
from warrener.model.ids import AttemptRef, RunId, TaskRef
from warrener.model.pools import PoolQueue
from warrener.model.resources import NO_RESOURCES, ResourceVector
from warrener.model.task_states import LEASED_STATES, TaskState, WaitReason
from warrener.scheduling.ordering import QueueTimeAssigner
from warrener.scheduling.placement.greedy_placement import ExpectedWorkerVacancy
from warrener_services.control_plane.db.rows.logs_and_messages import StaleReportRow
from warrener_services.control_plane.db.rows.tasks import ConditionalTaskUpdate, ResourceSuggestionRow, TaskRow
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.state.dispatch_credit import smooth_rate
from warrener_services.scheduler.state.run_times import TaskEndTimeTracker

MAX_STALE_REPORTS = 20
"""The maximum number of stale reports stored per task."""
_MIN_DISPATCH_EXTENSION = timedelta(seconds=5)
"""The minimum time that a dispatch stays valid after a state reload, so that queued reports are handled first."""
_MAX_COUNTED_TASKS = 2_000
_RATE_UPDATE_INTERVAL = timedelta(milliseconds=10)


class WorkerReservation(NamedTuple):
    """Capacity on a worker that is reserved for a ready task. `vacancy` was computed at time `at`."""

    task: TaskRef
    worker: str
    vacancy: ExpectedWorkerVacancy
    at: datetime


@dataclass(slots=True)
class TaskQueueLoad:
    """Load statistics of one task queue in one pool: its in-flight slots, completion rate and mean run time."""

    in_flight: int = 0
    per_second: float = 0.0
    mean_s: float = 0.0
    completed: int = 0
    finished: int = 0
    typical_s: float = 0.0
    """The recent mean run time. Unlike `mean_s`, it is already accurate after the first few tasks."""
    expected_ends: TaskEndTimeTracker = field(default_factory=TaskEndTimeTracker)
    arrivals: QueueTimeAssigner = field(default_factory=QueueTimeAssigner)
    """Only that of the pool `default` is used, because a task has no pool when it becomes ready."""
    classes: Counter[str] = field(default_factory=Counter)
    """The number of in-flight slots of each task class."""
    priorities: Counter[int] = field(default_factory=Counter)
    """The number of in-flight slots of each priority."""
    reservations: dict[tuple[int, Hashable], WorkerReservation] = field(default_factory=dict)
    """The worker reservations, by priority and requirement class."""
    is_cut_short: bool = False
    """Whether the last dispatch pass reached its step limit and left ready queues for the next pass."""
    wait_reason: WaitReason = WaitReason.TURN
    """Why the last dispatch pass left the ready queues that are not blocked."""
    idle_since: datetime | None = None
    """The value published as `QueueDemand.idle_since`."""
    turn_since: datetime | None = None
    """Since when the other schedulers have had to wait for this scheduler to dispatch its next task."""
    stalled_until: datetime | None = None
    """Until when other pools are preferred, because this pool's idle workers let a dispatch time out."""

    def is_stalled(self, now: datetime) -> bool:
        return self.stalled_until is not None and now < self.stalled_until

    def get_recent_duration_s(self, slots: int) -> float:
        """Return `typical_s`, or infinity unless some slots have each completed a task in the last second or so."""
        return self.typical_s if self.finished and self.per_second >= max(1, slots) else math.inf

    def update_rate(self, elapsed_s: float) -> None:
        """Update the completion rate with the completions since the last update."""
        self.per_second = smooth_rate(self.per_second, self.completed, elapsed_s)
        self.completed = 0

    def record_completion(self, seconds: float) -> None:
        self.completed += 1
        self.stalled_until = None
        self.mean_s += (seconds - self.mean_s) * 0.05
        self.finished += 1
        self.typical_s += (seconds - self.typical_s) * max(0.05, 1 / self.finished)


@dataclass(slots=True)
class InFlightAttempts:
    """The in-flight attempts, and the slots and resources that they use.

    `queue_loads`, `used_slots`, `resources` and `affinity_tasks` are totals over `in_flight`, which only `add` and
    `remove` change. A row must therefore be removed before its state, pool, worker, slots or scheduling key change, and
    added again afterwards. An unreachable attempt keeps its resources but not its slots, until its worker is back.
    """

    in_flight: dict[TaskRef, TaskRow] = field(default_factory=dict)
    queue_loads: dict[PoolQueue, TaskQueueLoad] = field(default_factory=lambda: defaultdict(TaskQueueLoad))
    used_slots: dict[str, int] = field(default_factory=lambda: defaultdict(int))
    """The slots of each worker that are claimed or assigned by a dispatch."""
    resources: dict[str, ResourceVector] = field(default_factory=dict)
    """The CPUs, memory and GPUs that jobs use, by worker."""
    new_drivers_mib: dict[str, int] = field(default_factory=dict)
    """The memory of the workflow functions whose process is being started by a turn in flight, by worker."""
    affinity_tasks: dict[RunId, dict[TaskRef, TaskRow]] = field(default_factory=dict)
    """The in-flight tasks that have `spread` or `together`, by run."""
    leases: dict[TaskRef, datetime] = field(default_factory=dict)
    """Lease expiry times that were extended beyond the `due_at` in the database."""
    progress: dict[TaskRef, ProgressSnapshot] = field(default_factory=dict)
    """The latest progress of the attempts that report any."""
    postponed_reports: dict[AttemptRef, tuple[ReportBatch, AttemptReport]] = field(default_factory=dict)
    """The reports that the CPU budget has postponed, each with its message. No receipt was sent for them yet."""
    saved_suggestions: FIFOCache[ResourceSuggestionRow, None] = field(
        default_factory=lambda: FIFOCache(_MAX_COUNTED_TASKS)
    )
    """The resource suggestions that were stored recently, so that most jobs need no write for theirs."""
    recalled_at: datetime | None = None
    """The time of the last check for overbooked workers."""
    rates_updated_at: datetime | None = None
    _stale_report_counts: Counter[TaskRef] = field(default_factory=Counter)

    def load(self, rows: Iterable[TaskRow], previous: InFlightAttempts, config: SchedulerConfig, now: datetime) -> None:
        """Add the stored attempts, each with a fresh lease or dispatch timeout.

        Workers may have had no reply for a while, and their reports may still be in the broker queue. `previous` holds
        the attempts from before the reload, so that repeated reloads restart a dispatch timeout only once.
        """
        for row in rows:
            self.add(row)
            if row.state in LEASED_STATES or (row.state is TaskState.CANCELLING and row.instance_id is not None):
                self.leases[row.ref] = config.get_lease_expiry(row, now)
            elif row.state is not TaskState.DISPATCHED:
                continue
            elif previous.get(row.ref, row.attempt) is not None and row.ref in previous.leases:
                self.leases[row.ref] = max(previous.leases[row.ref], now + _MIN_DISPATCH_EXTENSION)
            else:
                self.leases[row.ref] = config.get_dispatch_due_time(now, is_shared=row.worker is None)

    def clamp_due_times(self, config: SchedulerConfig, now: datetime) -> list[ConditionalTaskUpdate]:
        """Cap the due times that a scheduler with a fast clock has set too far ahead, and return the changes."""
        changes = []
        for row in self.in_flight.values():
            latest = self.leases.get(row.ref, now + config.dispatch_timeout)
            if row.due_at is not None and row.due_at > latest + MAX_CLOCK_SKEW:
                row.due_at = latest
                changes.append(ConditionalTaskUpdate(row, row.state, row.attempt))
        return changes

    def get(self, task: TaskRef, attempt: int) -> TaskRow | None:
        """Return a task's row if the attempt with this number is in flight."""
        row = self.in_flight.get(task)
        return row if row is not None and row.attempt == attempt else None

    def add(self, row: TaskRow) -> None:
        """Add an in-flight task, and count the capacity that it uses."""
        self.in_flight[row.ref] = row
        self._count(row, 1)
        if row.scheduling_key.run:
            self.affinity_tasks.setdefault(row.run, {})[row.ref] = row

    def remove(self, row: TaskRow) -> bool:
        """Remove an in-flight task and free its capacity, and return whether it was in flight.

        Its lease and progress remain until `end` is called.
        """
        if self.in_flight.pop(row.ref, None) is None:
            return False
        self._count(row, -1)
        if (affinity_tasks := self.affinity_tasks.get(row.run)) is not None:
            affinity_tasks.pop(row.ref, None)
            if not affinity_tasks:
                del self.affinity_tasks[row.run]
        return True

    def end(self, task: TaskRef) -> None:
        """Drop the lease and progress of a task that is no longer in flight."""
        self.leases.pop(task, None)
        if self.progress:
            self.progress.pop(task, None)

    def cap_stale_reports(self, reports: Iterable[StaleReportRow]) -> list[StaleReportRow]:
        """Return the late or invalid worker reports that should be stored: only the first few for each task."""
        found: list[StaleReportRow] = []
        for report in reports:
            ref = TaskRef(report.run, report.n)
            self._stale_report_counts[ref] += 1
            if self._stale_report_counts[ref] <= MAX_STALE_REPORTS:
                found.append(report)
        if len(self._stale_report_counts) > _MAX_COUNTED_TASKS:
            self._stale_report_counts.clear()
        return found

    def update_rates(self, now: datetime) -> None:
        """Update the completion rate of every task queue, at most every ten milliseconds."""
        if self.rates_updated_at is None:
            self.rates_updated_at = now
        elapsed = now - self.rates_updated_at
        if elapsed >= _RATE_UPDATE_INTERVAL:
            for load in self.queue_loads.values():
                load.update_rate(elapsed.total_seconds())
            self.rates_updated_at = now

    def _count(self, row: TaskRow, sign: int) -> None:
        key = row.scheduling_key
        worker = row.worker
        if worker is not None and any(key.need[1:]):
            taken = self.resources.pop(worker, NO_RESOURCES).minus(key.need._replace(slots=0), -sign)
            if any(taken):
                self.resources[worker] = taken
        if worker is not None and key.driver_memory_mib:
            used_mib = self.new_drivers_mib.pop(worker, 0) + sign * key.driver_memory_mib
            if used_mib:
                self.new_drivers_mib[worker] = used_mib
        if row.state is TaskState.UNREACHABLE:
            return
        load = self.queue_loads[row.pool_queue]
        slots = sign * row.slots
        load.in_flight += slots
        load.priorities[key.priority] += slots
        if key.task_class:
            load.classes[key.task_class] += slots
        if worker is not None:
            self.used_slots[worker] += slots
            if not self.used_slots[worker]:
                del self.used_slots[worker]
