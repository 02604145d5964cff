"""Reservations: room is kept for a heavy task, which lighter ones would otherwise pass for ever.

Others may fill that room meanwhile if they end in time, and may have what the heavy task leaves over: EASY backfilling
(Lifka, 1995). So it starts no later than the end of what ran on its worker when the reservation was made.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from operator import itemgetter
from typing import NamedTuple

from warrener.rules.placing.amounts import NOTHING, Amounts
from warrener.rules.placing.costs import Backfill

SPREAD = 0.25
"""The assumed spread of run times, until it is measured."""
_GAIN = 0.9
"""A reservation moves to a worker that has room within this part of the time."""

End = tuple[float, Amounts]
"""In how many seconds an attempt ends at the latest, infinity if that is unknown, and the room that it takes."""


class Vacancy(NamedTuple):
    """When a worker has room for a task at the latest, after how many ends, and the room that is left over then."""

    in_s: float
    ends: float
    spare: Amounts

    @property
    def backfill(self) -> Backfill:
        """The terms for other tasks; none can end before an unknown moment."""
        return Backfill(self.in_s if self.in_s < math.inf else 0.0, self.spare)


def vacancy(need: Amounts, free: Amounts, ends: Iterable[End]) -> Vacancy:
    """Return when a worker has room for a task if it gets no other; `ends`: of its attempts, the oldest first."""
    for number, (seconds, taken) in enumerate([(0.0, NOTHING), *sorted(ends, key=itemgetter(0))]):
        free = free.plus(taken)
        if free.holds(need):
            return Vacancy(seconds, number, free.minus(need))
    return Vacancy(math.inf, math.inf, NOTHING)  # attempts of other schedulers are in the way


def soonest(vacancies: Mapping[str, Vacancy], reserved: str | None = None) -> str:
    """Return the worker that has room first. One that is reserved already stays, unless another is clearly sooner."""
    first = min(vacancies, key=lambda worker: (*vacancies[worker][:2], worker))
    if reserved in vacancies and reserved is not None and not vacancies[first].in_s < _GAIN * vacancies[reserved].in_s:
        return reserved
    return first


def rarely_above_s(expected_s: float, spread: float = SPREAD) -> float:
    """Return the run time that roughly 95 % of attempts stay below; `spread`: their mean deviation by their mean.

    That is 2.5 mean deviations above the mean, for normal and for exponential run times. A mean may lag by a tenth.
    """
    return expected_s * (1.1 + 2.5 * spread)


def left_s(bound_s: float, runs_s: float) -> float:
    """Return the longest rest of an attempt; that of an overdue one is unknown."""
    return bound_s - runs_s if runs_s <= bound_s else math.inf
