"""Limits, and the portions of them that schedulers have."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple, Protocol

from warrener.ids import RunId
from warrener.lanes import Lane
from warrener.rules.limits import Portion


@dataclass(frozen=True, slots=True)
class LimitRow:
    """A limit, or a family of limits, as a person has set it."""

    name: str
    most: int
    by: str
    reason: str
    at: datetime


class Standing(NamedTuple):
    """How many tasks of a line with limits are in flight, or ready."""

    line: Lane
    in_flight: bool
    tasks: int


class Holder(NamedTuple):
    """A task that has a limit since then, or waits for it."""

    run: RunId
    task: str
    since: datetime | None


class Limits(Protocol):
    """The limits of a deployment."""

    def all(self) -> Sequence[LimitRow]:
        """Return every limit, by name."""
        ...

    def set(self, limit: LimitRow) -> None:
        """Set a limit, in place of an earlier one of that name."""
        ...

    def remove(self, name: str) -> bool:
        """Remove a limit; return whether there was one."""
        ...

    def standing(self) -> Sequence[Standing]:
        """Count the tasks with limits that are in flight or ready."""
        ...

    def tasks(self, lines: Collection[Lane], limit: int, *, in_flight: bool) -> Sequence[Holder]:
        """Return the first tasks of these lines that are in flight, or ready."""
        ...

    def in_flight(self, shards: Collection[int]) -> Sequence[Standing]:
        """Count those of some shards that are in flight."""
        ...

    def turn(self) -> None:
        """Wait until no other transaction changes portions, and keep others from it until the commit."""
        ...

    def portions(self, names: Collection[str]) -> Mapping[str, Mapping[str, Portion]]:
        """Return the portions of these limits, by limit and scheduler."""
        ...

    def keep(self, scheduler: str, portions: Mapping[str, Portion]) -> None:
        """Keep portions of a scheduler, in place of earlier ones of the same limits; one of size 0 is removed."""
        ...

    def leave(self, schedulers: Collection[str]) -> None:
        """Remove the portions of all schedulers but these."""
        ...

    def of(self, scheduler: str) -> Mapping[str, Portion]:
        """Return the portions of a scheduler, by limit."""
        ...


def bounds_in(limits: Limits) -> dict[str, int]:
    """Read the most that may go on under each name."""
    return {limit.name: limit.most for limit in limits.all()}
