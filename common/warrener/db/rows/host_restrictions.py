"""Restraints of workers and hosts: drains, penalties, deaths."""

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
"""A drain of these stops workers. One of the others is a pause, and stops tasks."""


@dataclass(frozen=True, slots=True)
class DrainRow:
    """Workers that get no more work, or tasks that do not start, by the word of a person; perhaps for a time."""

    what: DrainScope
    name: str
    by: str
    reason: str
    at: datetime
    begins_at: datetime | None = None
    ends_at: datetime | None = None

    def is_planned(self, now: datetime) -> bool:
        """Tell whether it is still to begin."""
        return self.begins_at is not None and now < self.begins_at

    def is_active(self, now: datetime) -> bool:
        """Tell whether it has begun, and is not over."""
        return not self.is_planned(now) and (self.ends_at is None or now < self.ends_at)


def list_worker_drain_keys(name: str, host: str, site: str, task_queues: Iterable[str]) -> list[tuple[str, str]]:
    """Return the names by which a worker can be drained."""
    return [
        ("worker", name),
        ("host", host),
        *(("target", target) for target in get_queue_targets(task_queues)),
        ("site", site),
    ]


@dataclass(frozen=True, slots=True)
class WorkerCrashRow:
    """A life of a worker that ended while it held an attempt."""

    run: RunId
    n: int
    attempt: int
    shard: int
    worker: WorkerName
    boot: InstanceId
    at: datetime

    @property
    def task(self) -> TaskRef:
        return TaskRef(self.run, self.n)


class HostRestrictionQueries(Protocol):
    """The restraints of workers and hosts."""

    def list_drains(self) -> Sequence[DrainRow]: ...
    def set_drain(self, drain: DrainRow) -> None:
        """Keep a drain, in place of an earlier one for the same worker or host."""
        ...

    def delete_drain(self, scope: str, name: str) -> bool:
        """Remove a drain; return whether there was one."""
        ...

    def list_quarantines(self) -> Sequence[HostQuarantine]: ...
    def list_worker_crashes(self, shards: Collection[int]) -> Sequence[WorkerCrashRow]:
        """Return the deaths that unfinished tasks are suspected of, by attempt."""
        ...
