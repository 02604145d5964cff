"""Row types and queries for host quarantines and worker crashes."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

from warrener.core.ids import InstanceId, RunId, TaskRef, WorkerName
from warrener.scheduling.fleet.quarantine import HostQuarantine


@dataclass(frozen=True, slots=True)
class WorkerCrashRow:
    """A record that a worker instance died while it held an attempt."""

    run: RunId
    n: int
    attempt: int
    shard: int
    worker: WorkerName
    instance_id: InstanceId
    at: datetime

    @property
    def task(self) -> TaskRef:
        return TaskRef(self.run, self.n)


class HostRestrictionQueries(Protocol):
    """Queries for host quarantines and worker crashes."""

    def list_quarantines(self) -> Sequence[HostQuarantine]: ...
    def list_worker_crashes(self, shards: Collection[int]) -> Sequence[WorkerCrashRow]:
        """Return the worker crashes that unfinished tasks are suspected of causing, sorted by attempt."""
        ...
