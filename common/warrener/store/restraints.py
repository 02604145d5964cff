"""Restraints of workers and hosts: drains, penalties, deaths."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Literal, Protocol

from warrener.ids import BootId, RunId, TaskRef, WorkerName
from warrener.rules.fleet.penalties import Penalty


@dataclass(frozen=True, slots=True)
class Drain:
    """A worker, a whole host or a target that gets no more work, by the word of a person."""

    what: Literal["worker", "host", "target"]
    name: str
    by: str
    reason: str
    at: datetime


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
