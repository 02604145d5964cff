"""Restraints of workers and hosts: drains, penalties, deaths."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Literal, Protocol

from warrener.core.ids import BootId, RunId, TaskRef, WorkerName
from warrener.core.task_queues import targets_of
from warrener.scheduling.fleet.quarantine import Penalty

Drained = Literal["worker", "host", "target", "site", "workflow", "class", "kind", "owner", "project", "limit"]
OF_WORKERS = ("worker", "host", "target", "site")
"""A drain of these stops workers. One of the others is a pause, and stops tasks."""


@dataclass(frozen=True, slots=True)
class Drain:
    """Workers that get no more work, or tasks that do not start, by the word of a person; perhaps for a time."""

    what: Drained
    name: str
    by: str
    reason: str
    at: datetime
    begins_at: datetime | None = None
    ends_at: datetime | None = None

    def is_planned(self, now: datetime) -> bool:
        """Tell whether it is still to begin."""
        return self.begins_at is not None and now < self.begins_at

    def holds(self, now: datetime) -> bool:
        """Tell whether it has begun, and is not over."""
        return not self.is_planned(now) and (self.ends_at is None or now < self.ends_at)


def names_of_worker(name: str, host: str, site: str, lanes: Iterable[str]) -> list[tuple[str, str]]:
    """Return the names by which a worker can be drained."""
    return [("worker", name), ("host", host), *(("target", one) for one in targets_of(lanes)), ("site", site)]


@dataclass(frozen=True, slots=True)
class Death:
    """A life of a worker that ended while it held an attempt."""

    run: RunId
    n: int
    attempt: int
    shard: int
    worker: WorkerName
    boot: BootId
    at: datetime

    @property
    def task(self) -> TaskRef:
        return TaskRef(self.run, self.n)


class Restraints(Protocol):
    """The restraints of workers and hosts."""

    def drains(self) -> Sequence[Drain]: ...
    def drain(self, drain: Drain) -> None:
        """Keep a drain, in place of an earlier one for the same worker or host."""
        ...

    def undrain(self, what: str, name: str) -> bool:
        """Remove a drain; return whether there was one."""
        ...

    def penalties(self) -> Sequence[Penalty]: ...
    def deaths(self, shards: Collection[int]) -> Sequence[Death]:
        """Return the deaths that unfinished tasks are suspected of, by attempt."""
        ...
