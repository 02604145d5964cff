"""The scheduler's configuration: signing keys, lease durations, timeouts and limits."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from random import Random

from warrener.core.cpu_limit import CpuClock, get_thread_cpu_s
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER
from warrener.messages.signing import SchedulerKeys
from warrener.model.ids import RunId, get_creation_key
from warrener.scheduling.placement import DEFAULT_PLACEMENT_STRATEGY
from warrener_services.control_plane.db.base import BackupRestoreRecord
from warrener_services.control_plane.db.rows.tasks import TaskRow

LEASE_MARGIN = timedelta(seconds=5)
"""Extra time that the scheduler waits after a lease expires. By then the worker has stopped the attempt on its own."""


DEFAULT_MAX_WORKERS = 5_000
"""The default maximum number of workers in the registry."""

_ATTEMPTS_PER_RESTORE = 100
"""The number of attempt numbers that are skipped for each minute of difference between two restore numbers."""


@dataclass(frozen=True, slots=True)
class SchedulerConfig:
    """Settings and injected dependencies (keys, randomness, CPU clock) of one scheduler."""

    keys: SchedulerKeys
    shards: int
    lease: timedelta
    dispatch_timeout: timedelta
    rng: Random
    restored: BackupRestoreRecord | None = None
    """The most recent restore from a backup, if there was one."""
    max_workers: int = DEFAULT_MAX_WORKERS
    name: str = ""
    """The name of this scheduler, which is unique in the installation."""
    shard_lease: timedelta = timedelta(seconds=6)
    site_lost_after: timedelta = timedelta(minutes=15)
    release_wait: timedelta = timedelta(minutes=10)
    cpu_clock: CpuClock = get_thread_cpu_s
    placement_strategy: str = DEFAULT_PLACEMENT_STRATEGY
    is_run_sampled: Callable[[RunId], bool] | None = None
    """Returns whether a run's trace is exported. It is `None` if tracing is off."""
    default_target: str | None = None
    """The target of the runs that schedules, triggers and messages create."""
    is_only_scheduler: bool = False
    """Whether the broker is in this process, so that no other scheduler can be waiting to take over the shards."""

    def get_next_attempt(self, row: TaskRow) -> int:
        """Return the number of a task's next attempt.

        If the run predates the last restore, the number skips past any attempt that may have started after the backup
        was taken.
        """
        if self.restored is None or get_creation_key(row.run) > get_creation_key(self.restored.last_run):
            return row.attempt + 1
        return max(row.attempt, self.restored.number * _ATTEMPTS_PER_RESTORE) + 1

    def get_lease(self, row: TaskRow) -> timedelta:
        lease_s = row.policy.lease_s
        return self.lease if lease_s is None else timedelta(seconds=lease_s)

    def get_lease_expiry(self, row: TaskRow, now: datetime) -> datetime:
        """Return when the scheduler gives up on an attempt whose lease is granted or renewed now."""
        return now + self.get_lease(row) + LEASE_MARGIN

    def get_dispatch_due_time(self, now: datetime, *, is_shared: bool) -> datetime:
        """Return when a task that is dispatched now times out if no worker has claimed it.

        The time is earlier for a task sent to a specific worker than for one in a shared queue, as that worker may be
        dead.
        """
        return now + (self.dispatch_timeout if is_shared else min(self.dispatch_timeout, HEARTBEAT_OVERDUE_AFTER))
