"""The terms of a scheduler: its keys, its leases, its limits."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import timedelta
from random import Random, SystemRandom
from typing import cast

from warrener.core.cpu_limit import CpuClock, stopped_cpu_clock, thread_cpu_s
from warrener.db.base import Incarnation
from warrener.db.rows.tasks import TaskRow
from warrener.messages.signing import Keys
from warrener.workflow.spec.policy import policy_of
from warrener_services.scheduler.state.workers.registry import MOST

_ATTEMPTS_OF_A_PAST = 100
"""How far apart the first attempts of two incarnations are, for each minute between them."""


@dataclass(frozen=True, slots=True)
class Terms:
    """The terms of a scheduler, given from outside."""

    keys: Keys
    shards: int
    lease: timedelta
    order_timeout: timedelta
    rng: Random
    restored: Incarnation | None = None
    """The backup that was brought back last."""
    workers_most: int = MOST
    name: str = ""
    """The name of this scheduler."""
    shard_lease: timedelta = timedelta(seconds=6)
    site_lost_after: timedelta = timedelta(minutes=15)
    cpu_clock: CpuClock = thread_cpu_s

    def unsigned(self) -> Terms:
        """Return the terms for another process, which thinks and signs nothing."""
        is_seeded = not isinstance(self.rng, SystemRandom)
        rng = Random(self.rng.getrandbits(64)) if is_seeded else _TravellingRandom()  # noqa: S311 - a simulation's
        return replace(self, keys=cast("Keys", None), rng=rng, cpu_clock=stopped_cpu_clock)

    def next_attempt(self, row: TaskRow) -> int:
        """Number the next attempt of a task: beyond all attempts that may have followed the backup of the task."""
        if self.restored is None or row.run > self.restored.last_run:
            return row.attempt + 1
        return max(row.attempt, self.restored.number * _ATTEMPTS_OF_A_PAST) + 1

    def lease_of(self, row: TaskRow) -> timedelta:
        own = policy_of(row.policy).lease_s
        return self.lease if own is None else timedelta(seconds=own)


LEASE_MARGIN = timedelta(seconds=5)
"""How much longer than a lease the owner waits. The holder has stopped by itself this long before."""


class _TravellingRandom(SystemRandom):
    """The system's chance, fit to be pickled. The other process makes the tokens of tasks with `defer`."""

    def __reduce__(self) -> tuple[type[SystemRandom], tuple[()]]:
        return SystemRandom, ()
