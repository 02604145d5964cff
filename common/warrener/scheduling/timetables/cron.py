"""Parses cron expressions, and represents sets of days for cron expressions and calendars.

The `cronsim` library parses the fields. This module rejects or warns about forms that users often misunderstand.

A `DaySet` has one bit for each day in the supported range of years. Finding the next day in a set therefore has a fixed
cost, however rare its days are, and a rule that never matches is simply an empty set.
"""

from __future__ import annotations

from array import array
from calendar import monthrange
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime
from enum import IntEnum
from functools import cache, lru_cache
from typing import Literal, NamedTuple

from cronsim import CronSim, CronSimError
from cronsim.cronsim import Field

from warrener.formats.timezones import DAY, SUPPORTED_YEARS
from warrener.formats.validation_messages import format_name

FIRST_DAY = date(SUPPORTED_YEARS[0], 1, 1)
LAST_DAY = date(SUPPORTED_YEARS[-1], 12, 31)
_DAY_COUNT = (LAST_DAY - FIRST_DAY).days + 1


class SearchDirection(IntEnum):
    """The direction in which to search from a given time."""

    LATER = 1
    EARLIER = -1


@dataclass(frozen=True, slots=True, repr=False)
class DaySet:
    """A set of days, stored as a bit mask whose lowest bit represents `FIRST_DAY`."""

    bits: int = 0

    @classmethod
    def from_range(cls, first: date, last: date) -> DaySet:
        """Return the days from `first` to `last`, inclusive."""
        return cls((2 << (last - FIRST_DAY).days) - (1 << (first - FIRST_DAY).days))

    @classmethod
    def from_monthly_rule(cls, months: Container[int], matches: Callable[[date], bool]) -> DaySet:
        """Return the days in the given months for which `matches` is true.

        Its results are reused for similar months, so `matches` may depend only on the weekday and the position in the
        month.
        """
        masks: dict[tuple[int, int], str] = {}
        digits = []
        for first, month_shape in _list_months():
            if month_shape not in masks:
                masks[month_shape] = "".join("01"[matches(first + n * DAY)] for n in range(month_shape[1]))
            digits.append(masks[month_shape] if first.month in months else "0" * month_shape[1])
        return cls(int("".join(digits)[::-1], 2))

    def __bool__(self) -> bool:
        return bool(self.bits)

    def __contains__(self, day: date) -> bool:
        return day >= FIRST_DAY and bool(self.bits >> (day - FIRST_DAY).days & 1)

    def __or__(self, other: DaySet) -> DaySet:
        return DaySet(self.bits | other.bits)

    def __and__(self, other: DaySet) -> DaySet:
        return DaySet(self.bits & other.bits)

    def __sub__(self, other: DaySet) -> DaySet:
        return DaySet(self.bits & ~other.bits) if other else self

    def find_nearest(self, day: date, direction: SearchDirection) -> date | None:
        """Return `day` if it is in the set, otherwise the nearest day of the set in that direction, or None."""
        index = (day - FIRST_DAY).days
        if self is EVERY_DAY and 0 <= index < _DAY_COUNT:
            return day
        if direction is SearchDirection.EARLIER:
            earlier = self.bits & ((1 << max(0, min(index + 1, _DAY_COUNT))) - 1)
            return FIRST_DAY + (earlier.bit_length() - 1) * DAY if earlier else None
        index = max(0, index)
        later = self.bits >> index
        return FIRST_DAY + (index + (later & -later).bit_length() - 1) * DAY if later else None

    def shift_closed_days(self, closed: DaySet, direction: SearchDirection) -> DaySet:
        """Return a set in which each day that is in `closed` has moved to the nearest open day in that direction."""
        if direction is SearchDirection.EARLIER:
            return _reverse_days(_reverse_days(self).shift_closed_days(_reverse_days(closed), SearchDirection.LATER))
        # In this addition, the carry bit runs through the closed days to the first open day.
        shifted = DaySet(closed.bits + (self & closed).bits)
        return ((self | shifted) - closed) & EVERY_DAY


EVERY_DAY = DaySet.from_range(FIRST_DAY, LAST_DAY)


def _reverse_days(days: DaySet) -> DaySet:
    return DaySet(int(f"{days.bits:0{_DAY_COUNT}b}"[::-1], 2))


@cache
def _list_months() -> list[tuple[date, tuple[int, int]]]:
    """Return the first day of each supported month, with its weekday and the length of the month."""
    return [(date(year, month, 1), monthrange(year, month)) for year in SUPPORTED_YEARS for month in range(1, 13)]


DayFields = Literal["either", "both"]
"""Whether a day must match either or both of a cron expression's day-of-month and day-of-week fields."""

_ALIASES = {
    "@hourly": "0 * * * *", "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *",
}  # fmt: skip
_ANY_TIME = datetime(2000, 1, 1, tzinfo=UTC)


class _CronColumn(NamedTuple):
    field: Field
    name: str
    values: range
    unit: str = ""  # The suffix of this unit in an `every` duration.


_COLUMNS = (
    _CronColumn(Field.MINUTE, "minute", range(60), "m"),
    _CronColumn(Field.HOUR, "hour", range(24), "h"),
    _CronColumn(Field.DAY, "day of the month", range(1, 32), "d"),
    _CronColumn(Field.MONTH, "month", range(1, 13)),
    _CronColumn(Field.DOW, "day of the week", range(7), "d"),
)
_MINUTE, _HOUR, _DAY, _MONTH, _WEEKDAY = _COLUMNS


@dataclass(frozen=True, slots=True, eq=False)
class CronExpression:
    """A parsed cron expression.

    `minutes` holds the sorted times of day, in minutes since midnight. `either` and `both` are the matching days under
    the two interpretations in `DayFields`.
    """

    minutes: Sequence[int]
    is_hourly: bool
    """Whether the expression matches every hour, in which case it follows elapsed time across DST changes."""
    either: DaySet
    both: DaySet
    warnings: tuple[str, ...]

    @property
    def is_ambiguous(self) -> bool:
        """Whether both the day of the month and the weekday are restricted, so that "either" and "both" differ."""
        return self.either != self.both


@lru_cache(maxsize=2048)
def parse_cron(text: str) -> CronExpression:
    """Parse a five-field cron expression, or a nickname such as `@daily`.

    Raises:
        ValueError: If the expression is invalid. The message suggests a correction.
    """
    if text.strip().lower() == "@reboot":
        raise ValueError("@reboot is not supported; start the workflow with `warrener workflows trigger`")
    fields = _ALIASES.get(text.strip().lower(), text).upper().split()
    if len(fields) != len(_COLUMNS):
        message = (
            f"a cron expression has five fields (minute, hour, day, month, weekday), but this one has {len(fields)}"
        )
        raise ValueError(message + "; for seconds, write `every: 30s`" * (len(fields) > len(_COLUMNS)))
    column_terms = [(column, term) for column, field in zip(_COLUMNS, fields, strict=True) for term in field.split(",")]
    listed = {column for column, field in zip(_COLUMNS, fields, strict=True) if "," in field}
    for column, term in column_terms:
        _validate_term(column, term, is_only_term=column not in listed)
    times = CronSim(f"{fields[0]} {fields[1]} * * *", _ANY_TIME)
    minutes = array("H", sorted(60 * hour + minute for hour in times.hours for minute in times.minutes))
    warnings = tuple(
        filter(None, (_get_uneven_step_warning(column, term) for column, term in column_terms if column not in listed))
    )
    return CronExpression(minutes, len(times.hours) == len(_HOUR.values), *_parse_days(*fields[2:]), warnings)


def describe_cron(text: str) -> str:
    """Return a valid cron expression in words, such as `At 02:30 every day`."""
    return CronSim(_ALIASES.get(text.strip().lower(), text), _ANY_TIME).explain()


@lru_cache(maxsize=256)
def _parse_days(of_month: str, months: str, of_week: str) -> tuple[DaySet, DaySet]:
    """Return the days that match either day field, and the days that match both."""
    if (of_month, months, of_week) == ("*", "*", "*"):
        return EVERY_DAY, EVERY_DAY
    parsed = CronSim(f"0 0 {of_month} * {of_week}", _ANY_TIME)
    month_numbers = CronSim(f"0 0 * {months} *", _ANY_TIME).months
    by_date = DaySet.from_monthly_rule(month_numbers, parsed.match_dom)
    by_weekday = DaySet.from_monthly_rule(month_numbers, parsed.match_dow)
    is_unrestricted = (
        parsed.days >= {*_DAY.values} or DaySet.from_monthly_rule(_MONTH.values, parsed.match_dow) == EVERY_DAY
    )
    both = by_date & by_weekday
    return both if is_unrestricted else by_date | by_weekday, both


def _validate_term(column: _CronColumn, term: str, *, is_only_term: bool) -> None:
    span, _, step = term.partition("/")
    first, dash, last = span.partition("-")
    low = column.values[0]
    high = column.values[-1]
    printable_term = format_name(term)
    try:
        if dash and column.field.int(first) > column.field.int(last):
            raise ValueError(f"the range {printable_term} is reversed; write {first}-{high},{low}-{last}")
        column.field.parse(term)
    except CronSimError:
        raise ValueError(
            f"'{printable_term}' is not a valid {column.name}: write {low} to {high}, *, a range, or a list"
        ) from None
    if step and span != "*" and not dash:
        raise ValueError(f"{printable_term} has a step after a single value; write a range, as {low}-{high}/{step}")
    if step and int(step) > len(column.field.parse(span)) and (is_only_term or column is not _DAY):
        advice = f"; write `every: {step}{column.unit}`" if column.unit and not dash else ""
        raise ValueError(f"the step of {printable_term} is larger than its range{advice}")


def _get_uneven_step_warning(column: _CronColumn, term: str) -> str | None:
    """Return a warning if a step does not divide its range evenly, otherwise None."""
    span, _, step = term.partition("/")
    is_whole = span in ("*", f"{column.values[0]}-{column.values[-1]}")
    if not is_whole or not step or not (rest := len(column.values) % int(step)):
        return None
    units = f"{column.name.split()[0]}s"
    gaps = "restarts in each month" if column is _DAY else f"leaves gaps of {step} and {rest} {units}"
    return f"{term} {gaps}" + f"; for even gaps, write `every: {step}{column.unit}`" * bool(column.unit)
