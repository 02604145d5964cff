"""Row types and queries for drains, host quarantines and worker crashes."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Literal, Protocol

from warrener.core.ids import InstanceId, RunId, TaskRef, WorkerName
from warrener.core.task_queues import get_queue_targets
from warrener.scheduling.fleet.quarantine import HostQuarantine

DrainScope = Literal["worker", "host", "target", "site", "workflow", "class", "kind", "owner", "project", "limit"]
WORKER_DRAIN_SCOPES = ("worker", "host", "target", "site")
"""The scopes in which a drain applies to workers. In all other scopes it is a pause, which applies to tasks."""


@dataclass(frozen=True, slots=True)
class DrainRow:
    """An operator's drain or pause, optionally limited to a time window.

    Drained workers receive no new work, and paused tasks do not start.
    """

    scope: DrainScope
    name: str
    by: str
    reason: str
    at: datetime
    begins_at: datetime | None = None
    ends_at: datetime | None = None

    def is_planned(self, now: datetime) -> bool:
        """Return whether the drain is scheduled to begin in the future."""
        return self.begins_at is not None and now < self.begins_at

    def is_active(self, now: datetime) -> bool:
        """Return whether the drain has begun and has not ended."""
        return not self.is_planned(now) and (self.ends_at is None or now < self.ends_at)


def list_worker_drain_keys(name: str, host: str, site: str, task_queues: Iterable[str]) -> list[tuple[str, str]]:
    """Return the `(scope, name)` pairs of all drains that would apply to a worker."""
    return [
        ("worker", name),
        ("host", host),
        *(("target", target) for target in get_queue_targets(task_queues)),
        ("site", site),
    ]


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
    """Queries for drains, host quarantines and worker crashes."""

    def list_drains(self) -> Sequence[DrainRow]: ...
    def set_drain(self, drain: DrainRow) -> None:
        """Store a drain, replacing any earlier one with the same scope and name."""
        ...

    def delete_drain(self, scope: str, name: str) -> bool:
        """Delete a drain, and return whether it existed."""
        ...

    def list_quarantines(self) -> Sequence[HostQuarantine]: ...
    def list_worker_crashes(self, shards: Collection[int]) -> Sequence[WorkerCrashRow]:
        """Return the worker crashes that unfinished tasks are suspected of causing, sorted by attempt."""
        ...
