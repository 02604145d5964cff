"""Rhythms: the instants of `cron`, `every` and `at`. All moments are in UTC.

Through a change of clocks, a cron line that allows all hours follows real time. Any other has each of its wall times
once a day: a repeated one at its first pass, and a missing one at the end of the gap. A gap of more than three hours is
a day that does not exist, at the date line.

The timetable of a schedule: its logical times, and those that its own rules leave out.

A schedule: when each of its fires is due, and whether a late one still runs.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import date, datetime, time, timedelta
from enum import StrEnum
from functools import lru_cache
from typing import Literal, NamedTuple, Protocol, TypeVar
from zoneinfo import ZoneInfo

from warrener.core.field_types import EARLIEST, LATEST
from warrener.core.json_utils import Json
from warrener.core.timezones import DAY, beginning, first_instant, readings, stamp
from warrener.scheduling.timetables.cron import Cron, Days, Direction

T = TypeVar("T", float, datetime)

JUST = timedelta(microseconds=1)
"""Searches leave out the moment at which they begin; one that should include it begins this much before."""
_MINUTE = timedelta(minutes=1)
_MOST_DAYS, _MOST_LEAPS = 12, 100
"""A search ends after so many named days without an instant, or leaps over closed days."""


class Rhythm(Protocol):
    """A series of instants."""

    def seek(self, moment: datetime, direction: Direction) -> datetime | None:
        """Return the nearest instant before or after a moment; None if there is none."""
        ...


class ClockRule(NamedTuple):
    """A missing wall time counts if its gap is at most `longest_gap`; a repeated one counts once, or `twice`."""

    longest_gap: timedelta = timedelta(hours=3)
    twice: bool = False


_REAL_TIME = ClockRule(timedelta(), twice=True)


@dataclass(frozen=True, slots=True)
class ByCron:
    """The wall times of a cron line on some days."""

    cron: Cron
    days: Days
    zone: ZoneInfo
    clock: ClockRule

    def seek(self, moment: datetime, direction: Direction) -> datetime | None:
        # Around a change of clocks, the instants of two days may be mingled.
        day = moment.astimezone(self.zone).date() - direction * DAY
        found = None
        for _ in range(_MOST_DAYS):
            if (named := self.days.nearest(day, direction)) is None:
                break
            here = self._on(named, moment, direction)
            if found is not None:
                return nearest((found, here), direction)
            if here is not None and _plain_midnight(named, self.zone):
                return here
            found, day = here, named + direction * DAY
        return found

    def _on(self, day: date, moment: datetime, direction: Direction) -> datetime | None:
        midnight = _plain_midnight(day, self.zone)
        if midnight is None:
            clock = _REAL_TIME if self.cron.is_hourly else self.clock
            return _beside(_through_change(self.cron, day, self.zone, clock), moment, direction)
        minute = _beside(self.cron.minutes, (moment - midnight) / _MINUTE, direction)
        return None if minute is None else midnight + minute * _MINUTE


@dataclass(frozen=True, slots=True)
class Every:
    """Even steps of real time on both sides of an anchor, on some days."""

    step: timedelta
    anchor: datetime
    days: Days
    zone: ZoneInfo

    def seek(self, moment: datetime, direction: Direction) -> datetime | None:
        step = direction * self.step
        for _ in range(_MOST_LEAPS):
            found = self.anchor + ((moment - self.anchor) // step + 1) * step
            day = found.astimezone(self.zone).date()
            named = self.days.nearest(day, direction)
            if named is None or named == day:
                return None if named is None else found
            if direction is Direction.LATER:
                moment = max(found, beginning(named, self.zone) - JUST)
            else:
                moment = min(found, beginning(named + DAY, self.zone))
        return None


@dataclass(frozen=True, slots=True)
class At:
    """Single instants, sorted."""

    instants: Sequence[datetime]

    def seek(self, moment: datetime, direction: Direction) -> datetime | None:
        return _beside(self.instants, moment, direction)


def nearest(found: Iterable[datetime | None], direction: Direction) -> datetime | None:
    """Return the result of several searches in one direction."""
    some = [one for one in found if one is not None]
    return min(some, default=None) if direction is Direction.LATER else max(some, default=None)


def _beside(values: Sequence[T], value: T, direction: Direction) -> T | None:
    place = bisect_right(values, value) if direction is Direction.LATER else bisect_left(values, value) - 1
    return values[place] if 0 <= place < len(values) else None


@lru_cache(maxsize=4096)
def _plain_midnight(day: date, zone: ZoneInfo) -> datetime | None:
    """Return the beginning of a day; None if the clocks change on it."""
    ends = [datetime.combine(day, one) for one in (time.min, time.max)]
    offsets = {zone.utcoffset(wall.replace(fold=fold)) for wall in ends for fold in (0, 1)}
    return beginning(day, zone) if len(offsets) == 1 else None


@lru_cache(maxsize=256)
def _through_change(cron: Cron, day: date, zone: ZoneInfo, clock: ClockRule) -> list[datetime]:
    """Return the instants of a day on which the clocks change."""
    found: set[datetime] = set()
    gap_ends_at = None
    for minute in cron.minutes:
        wall = datetime.combine(day, time(*divmod(minute, 60)))
        first, second = readings(wall, zone)
        if first <= second:
            found.update((first, second) if clock.twice else (first,))
        elif first - second <= clock.longest_gap and gap_ends_at is None:
            found.add(gap_ends_at := first_instant(wall, zone))
    return sorted(found)


class FireReason(StrEnum):
    """Why a fire is skipped; only one that is `caught_up` runs."""

    CALENDAR = "calendar"  # its day is excepted
    MISSING = "missing"  # the clocks jumped over its wall time
    MISSED = "missed"  # it is too late, by `misfire` or `catch_up`
    OVERLAP = "overlap"  # an earlier run goes on
    SUPERSEDED = "superseded"  # a later fire took its place
    QUEUE_FULL = "queue_full"
    EXISTS = "exists"  # its logical time has a run
    CHANGED = "changed"  # its schedule was changed or removed
    REFUSED = "refused"  # its parameters cannot be computed
    CAUGHT_UP = "caught_up"


NEVER_DUE = (FireReason.CALENDAR, FireReason.MISSING)
"""The reasons of skipped fires for which no run was ever expected."""


@dataclass(frozen=True, slots=True)
class Timetable:
    """The instants of some rhythms from `begins_at` on, and before `ends_at`.

    `left_out`: the rhythms as they would be without the rule that a reason names.
    """

    rhythms: Sequence[Rhythm]
    left_out: Mapping[FireReason, Sequence[Rhythm]] = field(default_factory=dict)
    begins_at: datetime = EARLIEST
    ends_at: datetime = LATEST

    def within(self, begins_at: datetime = EARLIEST, ends_at: datetime = LATEST) -> Timetable:
        """Return the same rhythms with other bounds."""
        return replace(self, begins_at=begins_at, ends_at=ends_at)

    def seek(self, moment: datetime, direction: Direction = Direction.LATER) -> datetime | None:
        """Return the nearest logical time before or after a moment."""
        return self._seek(self.rhythms, moment, direction)

    def times(self, moment: datetime, direction: Direction = Direction.LATER) -> Iterator[datetime]:
        """Yield the logical times before or after a moment, the nearest first."""
        while (found := self.seek(moment, direction)) is not None:
            yield (moment := found)

    def entry_after(self, moment: datetime) -> tuple[datetime | None, FireReason | None]:
        """Return the next instant that gets a row in the ledger, and the reason if it is left out."""
        first, why = self.seek(moment), None
        for reason, rhythms in self.left_out.items():
            found = self._seek(rhythms, moment, Direction.LATER)
            if found is not None and (first is None or found < first):
                first, why = found, reason
        return first, why

    def _seek(self, rhythms: Sequence[Rhythm], moment: datetime, direction: Direction) -> datetime | None:
        moment = min(max(moment, self.begins_at - JUST), self.ends_at)
        found = nearest((one.seek(moment, direction) for one in rhythms), direction)
        return found if found is not None and self.begins_at <= found < self.ends_at else None


Misfire = Literal["skip", "latest", "all"]
Overlap = Literal["queue", "skip", "replace_waiting", "cancel_running", "allow"]
FireOrder = Literal["oldest_first", "newest_first"]

MOST_WAITING = 1_000
"""The most fires of one schedule that wait for their turn."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """A schedule that passed its checks. `params` may have templates."""

    timetable: Timetable
    zone: ZoneInfo
    misfire: Misfire
    late: timedelta
    catch_up: timedelta | None
    overlap: Overlap | int
    order: FireOrder
    max_waiting: int | None
    jitter: timedelta
    params: Mapping[str, Json]
    warnings: tuple[str, ...]

    @property
    def max_active(self) -> int | None:
        """How many runs of the schedule may be active at the same time; None if there is no bound."""
        return None if self.overlap == "allow" else self.overlap if isinstance(self.overlap, int) else 1

    def holds_back(self, waiting: int) -> bool:
        """Tell whether the next fire is made only later, because so many wait."""
        return self.max_waiting is not None and waiting >= self.max_waiting

    def due_at(self, name: str, logical: datetime) -> datetime:
        """Return when a fire is due: before the next logical time, and the same whoever asks, and whenever."""
        if not self.jitter:
            return logical
        following = self.timetable.seek(logical)
        most = self.jitter if following is None else min(self.jitter, following - logical)
        drawn = hashlib.blake2b(f"{name}@{stamp(logical)}".encode(), digest_size=4).digest()
        return logical + (most // timedelta.resolution * int.from_bytes(drawn) >> 32) * timedelta.resolution

    def lateness(self, name: str, logical: datetime, now: datetime) -> FireReason | None:
        """Judge a fire that is due: None if it is in time, else it is `missed` or `caught_up`."""
        behind = now - self.due_at(name, logical)
        if behind <= self.late:
            return None
        if self.misfire == "skip" or (self.catch_up is not None and behind > self.catch_up):
            return FireReason.MISSED
        following = self.timetable.seek(logical) if self.misfire == "latest" else None
        return FireReason.MISSED if following is not None and following <= now else FireReason.CAUGHT_UP
