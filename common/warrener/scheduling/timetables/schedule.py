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

from warrener.core.field_types import MAX_DATETIME, MIN_DATETIME
from warrener.core.json_utils import Json
from warrener.core.timezones import DAY, format_timestamp, get_start_of_day, get_utc_candidates, resolve_wall_time
from warrener.scheduling.timetables.cron import CronExpression, DaySet, SearchDirection

T = TypeVar("T", float, datetime)

EPSILON = timedelta(microseconds=1)
"""Searches leave out the moment at which they begin; one that should include it begins this much before."""
_MINUTE = timedelta(minutes=1)
_MAX_SEARCH_DAYS, _MAX_SEARCH_JUMPS = 12, 100
"""A search ends after so many named days without an instant, or leaps over closed days."""


class Recurrence(Protocol):
    """A series of instants."""

    def seek(self, moment: datetime, direction: SearchDirection) -> datetime | None:
        """Return the nearest instant before or after a moment; None if there is none."""
        ...


class DstPolicy(NamedTuple):
    """A missing wall time counts if its gap is at most `max_gap`; a repeated one counts once, or `twice`."""

    max_gap: timedelta = timedelta(hours=3)
    twice: bool = False


_REAL_TIME = DstPolicy(timedelta(), twice=True)


@dataclass(frozen=True, slots=True)
class CronRecurrence:
    """The wall times of a cron line on some days."""

    cron: CronExpression
    days: DaySet
    zone: ZoneInfo
    dst_policy: DstPolicy

    def seek(self, moment: datetime, direction: SearchDirection) -> datetime | None:
        # Around a change of clocks, the instants of two days may be mingled.
        day = moment.astimezone(self.zone).date() - direction * DAY
        found = None
        for _ in range(_MAX_SEARCH_DAYS):
            if (matching_day := self.days.find_nearest(day, direction)) is None:
                break
            candidate = self._seek_on_day(matching_day, moment, direction)
            if found is not None:
                return pick_nearest((found, candidate), direction)
            if candidate is not None and _get_midnight_without_dst(matching_day, self.zone):
                return candidate
            found, day = candidate, matching_day + direction * DAY
        return found

    def _seek_on_day(self, day: date, moment: datetime, direction: SearchDirection) -> datetime | None:
        midnight = _get_midnight_without_dst(day, self.zone)
        if midnight is None:
            dst_policy = _REAL_TIME if self.cron.is_hourly else self.dst_policy
            return _find_adjacent(_list_dst_day_instants(self.cron, day, self.zone, dst_policy), moment, direction)
        minute = _find_adjacent(self.cron.minutes, (moment - midnight) / _MINUTE, direction)
        return None if minute is None else midnight + minute * _MINUTE


@dataclass(frozen=True, slots=True)
class IntervalRecurrence:
    """Even steps of real time on both sides of an anchor, on some days."""

    step: timedelta
    anchor: datetime
    days: DaySet
    zone: ZoneInfo

    def seek(self, moment: datetime, direction: SearchDirection) -> datetime | None:
        step = direction * self.step
        for _ in range(_MAX_SEARCH_JUMPS):
            found = self.anchor + ((moment - self.anchor) // step + 1) * step
            day = found.astimezone(self.zone).date()
            matching_day = self.days.find_nearest(day, direction)
            if matching_day is None or matching_day == day:
                return None if matching_day is None else found
            if direction is SearchDirection.LATER:
                moment = max(found, get_start_of_day(matching_day, self.zone) - EPSILON)
            else:
                moment = min(found, get_start_of_day(matching_day + DAY, self.zone))
        return None


@dataclass(frozen=True, slots=True)
class FixedTimesRecurrence:
    """Single instants, sorted."""

    instants: Sequence[datetime]

    def seek(self, moment: datetime, direction: SearchDirection) -> datetime | None:
        return _find_adjacent(self.instants, moment, direction)


def pick_nearest(found: Iterable[datetime | None], direction: SearchDirection) -> datetime | None:
    """Return the result of several searches in one direction."""
    instants = [instant for instant in found if instant is not None]
    return min(instants, default=None) if direction is SearchDirection.LATER else max(instants, default=None)


def _find_adjacent(values: Sequence[T], value: T, direction: SearchDirection) -> T | None:
    index = bisect_right(values, value) if direction is SearchDirection.LATER else bisect_left(values, value) - 1
    return values[index] if 0 <= index < len(values) else None


@lru_cache(maxsize=4096)
def _get_midnight_without_dst(day: date, zone: ZoneInfo) -> datetime | None:
    """Return the beginning of a day; None if the clocks change on it."""
    ends = [datetime.combine(day, bound) for bound in (time.min, time.max)]
    offsets = {zone.utcoffset(wall.replace(fold=fold)) for wall in ends for fold in (0, 1)}
    return get_start_of_day(day, zone) if len(offsets) == 1 else None


@lru_cache(maxsize=256)
def _list_dst_day_instants(cron: CronExpression, day: date, zone: ZoneInfo, dst_policy: DstPolicy) -> list[datetime]:
    """Return the instants of a day on which the clocks change."""
    found: set[datetime] = set()
    gap_ends_at = None
    for minute in cron.minutes:
        wall = datetime.combine(day, time(*divmod(minute, 60)))
        first, second = get_utc_candidates(wall, zone)
        if first <= second:
            found.update((first, second) if dst_policy.twice else (first,))
        elif first - second <= dst_policy.max_gap and gap_ends_at is None:
            found.add(gap_ends_at := resolve_wall_time(wall, zone))
    return sorted(found)


class OccurrenceReason(StrEnum):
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


NEVER_DUE = (OccurrenceReason.CALENDAR, OccurrenceReason.MISSING)
"""The reasons of skipped fires for which no run was ever expected."""


@dataclass(frozen=True, slots=True)
class Timetable:
    """The instants of some rhythms from `begins_at` on, and before `ends_at`.

    `left_out`: the rhythms as they would be without the rule that a reason names.
    """

    recurrences: Sequence[Recurrence]
    excluded: Mapping[OccurrenceReason, Sequence[Recurrence]] = field(default_factory=dict)
    begins_at: datetime = MIN_DATETIME
    ends_at: datetime = MAX_DATETIME

    def with_bounds(self, begins_at: datetime = MIN_DATETIME, ends_at: datetime = MAX_DATETIME) -> Timetable:
        """Return the same rhythms with other bounds."""
        return replace(self, begins_at=begins_at, ends_at=ends_at)

    def seek(self, moment: datetime, direction: SearchDirection = SearchDirection.LATER) -> datetime | None:
        """Return the nearest logical time before or after a moment."""
        return self._seek(self.recurrences, moment, direction)

    def iter_times(self, moment: datetime, direction: SearchDirection = SearchDirection.LATER) -> Iterator[datetime]:
        """Yield the logical times before or after a moment, the nearest first."""
        while (found := self.seek(moment, direction)) is not None:
            yield (moment := found)

    def get_next_entry(self, moment: datetime) -> tuple[datetime | None, OccurrenceReason | None]:
        """Return the next instant that gets a row in the ledger, and the reason if it is left out."""
        first, skip_reason = self.seek(moment), None
        for reason, recurrences in self.excluded.items():
            found = self._seek(recurrences, moment, SearchDirection.LATER)
            if found is not None and (first is None or found < first):
                first, skip_reason = found, reason
        return first, skip_reason

    def _seek(self, recurrences: Sequence[Recurrence], moment: datetime, direction: SearchDirection) -> datetime | None:
        moment = min(max(moment, self.begins_at - EPSILON), self.ends_at)
        found = pick_nearest((recurrence.seek(moment, direction) for recurrence in recurrences), direction)
        return found if found is not None and self.begins_at <= found < self.ends_at else None


MisfirePolicy = Literal["skip", "latest", "all"]
OverlapPolicy = Literal["queue", "skip", "replace_waiting", "cancel_running", "allow"]
OccurrenceOrder = Literal["oldest_first", "newest_first"]

MAX_WAITING_OCCURRENCES = 1_000
"""The most fires of one schedule that wait for their turn."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """A schedule that passed its checks. `params` may have templates."""

    timetable: Timetable
    zone: ZoneInfo
    misfire: MisfirePolicy
    late: timedelta
    catch_up: timedelta | None
    overlap: OverlapPolicy | int
    order: OccurrenceOrder
    max_waiting: int | None
    jitter: timedelta
    params: Mapping[str, Json]
    warnings: tuple[str, ...]

    @property
    def max_active(self) -> int | None:
        """How many runs of the schedule may be active at the same time; None if there is no bound."""
        return None if self.overlap == "allow" else self.overlap if isinstance(self.overlap, int) else 1

    def is_backlog_full(self, waiting: int) -> bool:
        """Tell whether the next fire is made only later, because so many wait."""
        return self.max_waiting is not None and waiting >= self.max_waiting

    def get_due_time(self, name: str, logical_time: datetime) -> datetime:
        """Return when a fire is due: before the next logical time, and the same whoever asks, and whenever."""
        if not self.jitter:
            return logical_time
        following = self.timetable.seek(logical_time)
        max_jitter = self.jitter if following is None else min(self.jitter, following - logical_time)
        digest = hashlib.blake2b(f"{name}@{format_timestamp(logical_time)}".encode(), digest_size=4).digest()
        return logical_time + (max_jitter // timedelta.resolution * int.from_bytes(digest) >> 32) * timedelta.resolution

    def classify_lateness(self, name: str, logical_time: datetime, now: datetime) -> OccurrenceReason | None:
        """Judge a fire that is due: None if it is in time, else it is `missed` or `caught_up`."""
        delay = now - self.get_due_time(name, logical_time)
        if delay <= self.late:
            return None
        if self.misfire == "skip" or (self.catch_up is not None and delay > self.catch_up):
            return OccurrenceReason.MISSED
        following = self.timetable.seek(logical_time) if self.misfire == "latest" else None
        return OccurrenceReason.MISSED if following is not None and following <= now else OccurrenceReason.CAUGHT_UP
