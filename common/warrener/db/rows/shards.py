"""Row types and queries for shards and the schedulers that lead them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol


@dataclass(frozen=True, slots=True)
class ShardRow:
    """A shard and its lease. `owner` is the name of the leading scheduler.

    The leader increments `heartbeat` for as long as it is alive. `at` is the time on the leader's clock at the last
    increment.
    """

    shard: int
    leader: str | None
    epoch: int
    heartbeat: int
    at: datetime | None = None


@dataclass(frozen=True, slots=True)
class SchedulerRow:
    """A registered scheduler. Its `heartbeat` counter increases for as long as it is alive."""

    name: str
    instance_id: str
    heartbeat: int


class ShardQueries(Protocol):
    """Queries that acquire, renew and release shard leases."""

    def list_all(self) -> Sequence[ShardRow]: ...
    def acquire(self, seen: Iterable[ShardRow], leader: str) -> dict[int, int]:
        """Acquire the shards that have not changed since the `seen` rows were read, and return their new epochs."""
        ...

    def renew(self, epochs: Mapping[int, int], at: datetime | None = None) -> None:
        """Renew the leases of these shards and record the leader's time. Raise `FencedError` if one was lost."""
        ...

    def release(self, epochs: Mapping[int, int]) -> None:
        """Release these shards, so that another scheduler can acquire them immediately."""
        ...

    def fence(self, epochs: Mapping[int, int]) -> None:
        """Ensure that these epochs stay current until the commit. Raise `FencedError` if one is outdated."""
        ...


class SchedulerQueries(Protocol):
    """Queries for the running schedulers, among which the shards are distributed."""

    def list_all(self) -> Sequence[SchedulerRow]: ...
    def record_heartbeat(self, name: str, instance_id: str) -> None:
        """Register a scheduler, or increment its `heartbeat` if it is already registered."""
        ...

    def delete_stale(self, seen: Iterable[SchedulerRow]) -> None:
        """Delete the schedulers whose `heartbeat` has not changed since the `seen` rows were read."""
        ...
