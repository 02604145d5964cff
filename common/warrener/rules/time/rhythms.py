"""Rhythms: the instants of `cron`, `every` and `at`. All moments are in UTC.

Through a change of clocks, a cron line that allows all hours follows real time. Any other has each of its wall times
once a day: a repeated one at its first pass, and a missing one at the end of the gap. A gap of more than three hours is
a day that does not exist, at the date line.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from functools import lru_cache
from typing import NamedTuple, Protocol, TypeVar
from zoneinfo import ZoneInfo

from warrener.rules.time.cron import Cron
from warrener.rules.time.days import Days, Direction
from warrener.values.zones import DAY, beginning, first_instant, readings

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
