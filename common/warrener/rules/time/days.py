"""Sets of days, with a bit for each day of the years that schedules know.

So the next day of a set is found at a fixed cost, however rare it is, and a set that never comes is simply empty.
"""

from __future__ import annotations

from calendar import monthrange
from collections.abc import Callable, Container
from dataclasses import dataclass
from datetime import date
from enum import IntEnum
from functools import cache

from warrener.values.zones import DAY, YEARS

FIRST_DAY, LAST_DAY = date(YEARS[0], 1, 1), date(YEARS[-1], 12, 31)
_LENGTH = (LAST_DAY - FIRST_DAY).days + 1


class Direction(IntEnum):
    """The direction of a search in time."""

    LATER = 1
    EARLIER = -1


@dataclass(frozen=True, slots=True, repr=False)
class Days:
    """A set of days. The lowest bit is that of `FIRST_DAY`."""

    bits: int = 0

    @classmethod
    def between(cls, first: date, last: date) -> Days:
        """Return the days from one to another, both included."""
        return cls((2 << (last - FIRST_DAY).days) - (1 << (first - FIRST_DAY).days))

    @classmethod
    def monthly(cls, months: Container[int], holds: Callable[[date], bool]) -> Days:
        """Return the days of some months for which a rule holds; it sees only weekdays and places in the month."""
        forms: dict[tuple[int, int], str] = {}
        digits = []
        for first, form in _months():
            if form not in forms:
                forms[form] = "".join("01"[holds(first + n * DAY)] for n in range(form[1]))
            digits.append(forms[form] if first.month in months else "0" * form[1])
        return cls(int("".join(digits)[::-1], 2))

    def __bool__(self) -> bool:
        return bool(self.bits)

    def __contains__(self, day: date) -> bool:
        return day >= FIRST_DAY and bool(self.bits >> (day - FIRST_DAY).days & 1)

    def __or__(self, other: Days) -> Days:
        return Days(self.bits | other.bits)

    def __and__(self, other: Days) -> Days:
        return Days(self.bits & other.bits)

    def __sub__(self, other: Days) -> Days:
        return Days(self.bits & ~other.bits) if other else self

    def nearest(self, day: date, direction: Direction) -> date | None:
        """Return this day if it is in the set, else the next one of the set in a direction."""
        place = (day - FIRST_DAY).days
        if self is EVERY_DAY and 0 <= place < _LENGTH:
            return day
        if direction is Direction.EARLIER:
            earlier = self.bits & ((1 << max(0, min(place + 1, _LENGTH))) - 1)
            return FIRST_DAY + (earlier.bit_length() - 1) * DAY if earlier else None
        later = self.bits >> (place := max(0, place))
        return FIRST_DAY + (place + (later & -later).bit_length() - 1) * DAY if later else None

    def shifted(self, closed: Days, direction: Direction) -> Days:
        """Return the set with each of its closed days moved to the nearest open one."""
        if direction is Direction.EARLIER:
            return _mirrored(_mirrored(self).shifted(_mirrored(closed), Direction.LATER))
        carried = Days(closed.bits + (self & closed).bits)  # the carry runs through closed days to the first open one
        return ((self | carried) - closed) & EVERY_DAY


EVERY_DAY = Days.between(FIRST_DAY, LAST_DAY)


def _mirrored(days: Days) -> Days:
    return Days(int(f"{days.bits:0{_LENGTH}b}"[::-1], 2))


@cache
def _months() -> list[tuple[date, tuple[int, int]]]:
    """Return the first day of each month, with its weekday and the length of the month."""
    return [(date(year, month, 1), monthrange(year, month)) for year in YEARS for month in range(1, 13)]
