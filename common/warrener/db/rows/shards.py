"""Shards and the schedulers that own them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol


@dataclass(frozen=True, slots=True)
class ShardRow:
    """A shard and its owner.

    `beat` moves while the owner lives, and `at` is the time of day that the owner had then.
    """

    shard: int
    owner: str | None
    epoch: int
    beat: int
    at: datetime | None = None


@dataclass(frozen=True, slots=True)
class SchedulerRow:
    """A scheduler that takes part. `life` names its process; `beat` grows while that lives."""

    name: str
    life: str
    beat: int


class ShardQueries(Protocol):
    """The shards and their owners."""

    def list_all(self) -> Sequence[ShardRow]: ...
    def acquire(self, seen: Iterable[ShardRow], leader: str) -> dict[int, int]:
        """Take those of these shards that are unchanged since they were seen; return their new epochs."""
        ...

    def renew(self, epochs: Mapping[int, int], at: datetime | None = None) -> None:
        """Move the beat of owned shards, and note the owner's time of day; raises Fenced if one is lost."""
        ...

    def release(self, epochs: Mapping[int, int]) -> None:
        """Give up owned shards at once, for the next scheduler."""
        ...

    def fence(self, epochs: Mapping[int, int]) -> None:
        """Make sure that these epochs hold until the commit; raises Fenced."""
        ...


class SchedulerQueries(Protocol):
    """The schedulers that take part, so that shards can be spread."""

    def list_all(self) -> Sequence[SchedulerRow]: ...
    def record_heartbeat(self, name: str, instance_id: str) -> None:
        """Take part, or go on taking part: the beat moves."""
        ...

    def delete_stale(self, seen: Iterable[SchedulerRow]) -> None:
        """Remove the schedulers whose beat has not moved since they were seen."""
        ...
