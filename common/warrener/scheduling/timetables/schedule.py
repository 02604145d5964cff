"""Computes the logical times of a schedule, and decides when each occurrence is due and whether a late one runs.

A `Recurrence` generates the instants of one `cron`, `every` or `at` rule. A `Timetable` combines recurrences into the
logical times of a schedule, and also knows the times that the schedule's own rules exclude. A `Schedule` adds jitter
and the misfire and overlap policies. All instants are in UTC.

Across a daylight saving time (DST) change, a cron expression that matches every hour follows elapsed time. Any other
expression fires once a day for each of its local times. A repeated time fires on its first pass, and a skipped time
fires at the end of the gap. A gap of more than three hours is treated as a day that does not exist, as happens at the
date line.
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

from warrener.formats.json_utils import Json
from warrener.formats.timezones import (
    DAY,
    MAX_DATETIME,
    MIN_DATETIME,
    format_timestamp,
    get_start_of_day,
    get_utc_candidates,
    resolve_wall_time,
)
from warrener.scheduling.timetables.cron import CronExpression, DaySet, SearchDirection

T = TypeVar("T", float, datetime)

EPSILON = timedelta(microseconds=1)
"""Searches exclude their starting time. To include it, start the search this much earlier."""
_MINUTE = timedelta(minutes=1)
_MAX_SEARCH_DAYS = 12
_MAX_SEARCH_JUMPS = 100
"""A search gives up after this many matching days without an instant, or this many jumps over excluded days."""


class Recurrence(Protocol):
    """A series of instants that can be searched in both directions."""

    def seek(self, moment: datetime, direction: SearchDirection) -> datetime | None:
        """Return the nearest instant strictly before or after `moment`, or None if there is none."""
        ...


class DstPolicy(NamedTuple):
    """How a cron expression handles DST changes.

    Attributes:
        max_gap: A skipped local time still fires if the clocks jumped by at most this much.
        twice: Whether a repeated local time fires on both passes.
    """

    max_gap: timedelta = timedelta(hours=3)
    twice: bool = False


_REAL_TIME = DstPolicy(timedelta(), twice=True)


@dataclass(frozen=True, slots=True)
class CronRecurrence:
    """The instants at which a cron expression fires on a set of days, in one time zone."""

    cron: CronExpression
    days: DaySet
    zone: ZoneInfo
    dst_policy: DstPolicy

    def seek(self, moment: datetime, direction: SearchDirection) -> datetime | None:
        # Start one day early, because the instants of two days can interleave around a DST change.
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
            found = candidate
            day = matching_day + direction * DAY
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
    """Instants at a fixed interval of elapsed time before and after an anchor, restricted to a set of days."""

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
    """An explicit, sorted list of instants."""

    instants: Sequence[datetime]

    def seek(self, moment: datetime, direction: SearchDirection) -> datetime | None:
        return _find_adjacent(self.instants, moment, direction)


def pick_nearest(found: Iterable[datetime | None], direction: SearchDirection) -> datetime | None:
    """Return the nearest result of several searches in the same direction, or None if all found nothing."""
    instants = [instant for instant in found if instant is not None]
    return min(instants, default=None) if direction is SearchDirection.LATER else max(instants, default=None)


def _find_adjacent(values: Sequence[T], value: T, direction: SearchDirection) -> T | None:
    index = bisect_right(values, value) if direction is SearchDirection.LATER else bisect_left(values, value) - 1
    return values[index] if 0 <= index < len(values) else None


@lru_cache(maxsize=4096)
def _get_midnight_without_dst(day: date, zone: ZoneInfo) -> datetime | None:
    """Return the start of a day, or None if the UTC offset changes during that day."""
    ends = [datetime.combine(day, bound) for bound in (time.min, time.max)]
    offsets = {zone.utcoffset(wall.replace(fold=fold)) for wall in ends for fold in (0, 1)}
    return get_start_of_day(day, zone) if len(offsets) == 1 else None


@lru_cache(maxsize=256)
def _list_dst_day_instants(cron: CronExpression, day: date, zone: ZoneInfo, dst_policy: DstPolicy) -> list[datetime]:
    """Return the instants of a cron expression on a day with a DST change."""
    found: set[datetime] = set()
    gap_ends_at = None
    for minute in cron.minutes:
        wall = datetime.combine(day, time(*divmod(minute, 60)))
        first, second = get_utc_candidates(wall, zone)
        if first <= second:
            found.update((first, second) if dst_policy.twice else (first,))
        elif first - second <= dst_policy.max_gap and gap_ends_at is None:
            gap_ends_at = resolve_wall_time(wall, zone)
            found.add(gap_ends_at)
    return sorted(found)


class OccurrenceSkipReason(StrEnum):
    """Why an occurrence was skipped. `CAUGHT_UP` is the exception: it marks an occurrence that runs late."""

    CALENDAR = "calendar"  # A calendar excludes its day.
    MISSING = "missing"  # A DST change skipped its local time.
    MISSED = "missed"  # It is too late to run under `misfire` or `catch_up`.
    OVERLAP = "overlap"  # An earlier run is still active.
    SUPERSEDED = "superseded"  # A later occurrence replaced it.
    QUEUE_FULL = "queue_full"
    EXISTS = "exists"  # Its logical time already has a run.
    CHANGED = "changed"  # Its schedule was changed or removed.
    REJECTED = "rejected"  # Its parameters cannot be computed.
    CAUGHT_UP = "caught_up"


NEVER_DUE = (OccurrenceSkipReason.CALENDAR, OccurrenceSkipReason.MISSING)
"""The skip reasons of occurrences that were never expected to have a run."""


@dataclass(frozen=True, slots=True)
class Timetable:
    """The times at which a schedule fires, from `begins_at` (inclusive) to `ends_at` (exclusive).

    For each skip reason, `excluded` holds the recurrences as they would be without the rule behind that reason. They
    are used to record the excluded times as skipped.
    """

    recurrences: Sequence[Recurrence]
    excluded: Mapping[OccurrenceSkipReason, Sequence[Recurrence]] = field(default_factory=dict)
    begins_at: datetime = MIN_DATETIME
    ends_at: datetime = MAX_DATETIME

    def with_bounds(self, begins_at: datetime = MIN_DATETIME, ends_at: datetime = MAX_DATETIME) -> Timetable:
        """Return a copy of the timetable with different bounds, which are unlimited by default."""
        return replace(self, begins_at=begins_at, ends_at=ends_at)

    def seek(self, moment: datetime, direction: SearchDirection = SearchDirection.LATER) -> datetime | None:
        """Return the nearest logical time strictly before or after `moment`, or None if there is none."""
        return self._seek(self.recurrences, moment, direction)

    def iter_times(self, moment: datetime, direction: SearchDirection = SearchDirection.LATER) -> Iterator[datetime]:
        """Yield the logical times before or after `moment`, nearest first."""
        while (found := self.seek(moment, direction)) is not None:
            moment = found
            yield moment

    def get_next_entry(self, moment: datetime) -> tuple[datetime | None, OccurrenceSkipReason | None]:
        """Return the next scheduled time after `moment`, and the reason why it is skipped, or None if it is not.

        Unlike `seek`, this includes the times that a calendar or a DST change excludes, so that they can be recorded.
        """
        first = self.seek(moment)
        skip_reason = None
        for reason, recurrences in self.excluded.items():
            found = self._seek(recurrences, moment, SearchDirection.LATER)
            if found is not None and (first is None or found < first):
                first = found
                skip_reason = reason
        return first, skip_reason

    def _seek(self, recurrences: Sequence[Recurrence], moment: datetime, direction: SearchDirection) -> datetime | None:
        moment = min(max(moment, self.begins_at - EPSILON), self.ends_at)
        found = pick_nearest((recurrence.seek(moment, direction) for recurrence in recurrences), direction)
        return found if found is not None and self.begins_at <= found < self.ends_at else None


MisfirePolicy = Literal["skip", "latest", "all"]
OverlapPolicy = Literal["queue", "skip", "replace_waiting", "cancel_running", "allow"]
OccurrenceOrder = Literal["oldest_first", "newest_first"]

MAX_WAITING_OCCURRENCES = 1_000
"""The maximum number of waiting occurrences per schedule."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """A validated schedule. The values in `params` may contain templates."""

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
        """The maximum number of the schedule's runs that may be active at the same time, or None if unlimited."""
        return None if self.overlap == "allow" else self.overlap if isinstance(self.overlap, int) else 1

    def is_backlog_full(self, waiting: int) -> bool:
        """Return whether `max_waiting` is reached, so that the next occurrence must not be created yet."""
        return self.max_waiting is not None and waiting >= self.max_waiting

    def get_due_time(self, name: str, logical_time: datetime) -> datetime:
        """Return when an occurrence is due, which is its logical time plus jitter.

        The jitter is derived from a hash, so every caller gets the same result. The result is always before the next
        logical time.
        """
        if not self.jitter:
            return logical_time
        following = self.timetable.seek(logical_time)
        max_jitter = self.jitter if following is None else min(self.jitter, following - logical_time)
        digest = hashlib.blake2b(f"{name}@{format_timestamp(logical_time)}".encode(), digest_size=4).digest()
        return logical_time + (max_jitter // timedelta.resolution * int.from_bytes(digest) >> 32) * timedelta.resolution

    def classify_lateness(self, name: str, logical_time: datetime, now: datetime) -> OccurrenceSkipReason | None:
        """Return None if a due occurrence is on time, `CAUGHT_UP` if it runs late, or `MISSED` if it is skipped."""
        delay = now - self.get_due_time(name, logical_time)
        if delay <= self.late:
            return None
        if self.misfire == "skip" or (self.catch_up is not None and delay > self.catch_up):
            return OccurrenceSkipReason.MISSED
        following = self.timetable.seek(logical_time) if self.misfire == "latest" else None
        return (
            OccurrenceSkipReason.MISSED
            if following is not None and following <= now
            else OccurrenceSkipReason.CAUGHT_UP
        )
