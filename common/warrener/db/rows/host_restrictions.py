"""Row types for host quarantines and worker crashes."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from warrener.core.ids import InstanceId, RunId, TaskRef, WorkerName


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
