"""The terms of a scheduler: its keys, its leases, its limits."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import timedelta
from random import Random, SystemRandom
from typing import cast

from warrener.core.cpu_limit import CpuClock, get_thread_cpu_s, stopped_cpu_clock
from warrener.db.base import RestorePoint
from warrener.db.rows.tasks import TaskRow
from warrener.messages.signing import SchedulerKeys
from warrener.workflow.spec.policy import parse_policy
from warrener_services.scheduler.state.workers.registry import DEFAULT_MAX_WORKERS

_ATTEMPTS_PER_RESTORE = 100
"""How far apart the first attempts of two incarnations are, for each minute between them."""


@dataclass(frozen=True, slots=True)
class SchedulerConfig:
    """The terms of a scheduler, given from outside."""

    keys: SchedulerKeys
    shards: int
    lease: timedelta
    dispatch_timeout: timedelta
    rng: Random
    restored: RestorePoint | None = None
    """The backup that was brought back last."""
    max_workers: int = DEFAULT_MAX_WORKERS
    name: str = ""
    """The name of this scheduler."""
    shard_lease: timedelta = timedelta(seconds=6)
    site_lost_after: timedelta = timedelta(minutes=15)
    cpu_clock: CpuClock = get_thread_cpu_s

    def copy_for_subprocess(self) -> SchedulerConfig:
        """Return the terms for another process, which thinks and signs nothing."""
        is_seeded = not isinstance(self.rng, SystemRandom)
        rng = Random(self.rng.getrandbits(64)) if is_seeded else _PicklableRandom()  # noqa: S311 - a simulation's
        return replace(self, keys=cast("SchedulerKeys", None), rng=rng, cpu_clock=stopped_cpu_clock)

    def get_next_attempt(self, row: TaskRow) -> int:
        """Number the next attempt of a task: beyond all attempts that may have followed the backup of the task."""
        if self.restored is None or row.run > self.restored.last_run:
            return row.attempt + 1
        return max(row.attempt, self.restored.number * _ATTEMPTS_PER_RESTORE) + 1

    def get_lease(self, row: TaskRow) -> timedelta:
        lease_s = parse_policy(row.policy).lease_s
        return self.lease if lease_s is None else timedelta(seconds=lease_s)


LEASE_MARGIN = timedelta(seconds=5)
"""How much longer than a lease the owner waits. The holder has stopped by itself this long before."""


class _PicklableRandom(SystemRandom):
    """The system's chance, fit to be pickled. The other process makes the tokens of tasks with `defer`."""

    def __reduce__(self) -> tuple[type[SystemRandom], tuple[()]]:
        return SystemRandom, ()
