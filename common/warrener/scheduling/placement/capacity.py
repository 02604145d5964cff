"""The room of a lane's workers, and greedy placement: each task in its turn takes the cheapest place that is left.

Workers that no candidate can tell apart are a cohort. Requirements and costs are computed for cohorts, so the work for
a task grows with the sorts of workers and not with their number. Places are named by their numbers.

Reservations: room is kept for a heavy task, which lighter ones would otherwise pass for ever.

Others may fill that room meanwhile if they end in time, and may have what the heavy task leaves over: EASY backfilling
(Lifka, 1995). So it starts no later than the end of what ran on its worker when the reservation was made.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from heapq import heapify, heappop, heapreplace
from operator import itemgetter
from typing import NamedTuple

from warrener.scheduling.placement.costs import (
    Backfill,
    Candidate,
    Demanded,
    Place,
    missing_ms,
    shared_ms,
    slowness_ms,
    unmet_ms,
)
from warrener.scheduling.placement.resources import NOTHING, Amounts


@dataclass(slots=True, eq=False)
class Cohort:
    """Places that cost a candidate the same, apart from their delays; `least_ms` is the least of these."""

    members: list[int]
    least_ms: int


Offer = tuple[int, Cohort]
"""A cost in milliseconds, without the delay of the place, and the places that have it."""


class Offers:
    """The costs of candidates at some places, whether these have room or not."""

    def __init__(self, places: Sequence[Place], candidates: Iterable[Candidate] = ()) -> None:
        """`candidates`: some that will be asked for. The places are then divided into cohorts only once."""
        self.places = places
        self._known: dict[Candidate, list[Offer]] = {}
        self._single: dict[int, Cohort] = {}
        self._divide(frozenset[str]().union(*(one.names for one in candidates)))

    def of(self, one: Candidate) -> list[Offer]:
        """Return the places that may do a task. One that has some of its inputs is offered by itself as well."""
        known = self._known.get(one)
        if known is None:
            if (new := one.names - self._names) and (new := new & self._present):
                self._divide(self._names | new)
            costs, missing = self._costs(one), missing_ms(one, ())
            known = self._known[one] = [(cost + missing, self._cohorts[k]) for k, cost in costs.items()]
            saved: dict[int, int] = {}
            for key, cost in one.inputs:
                for n in self._holders.get(key, ()):
                    saved[n] = saved.get(n, 0) + cost
            for n, less in saved.items():
                if (k := self._cohort_of[n]) in costs:
                    known.append((costs[k] + missing - less, self._alone(n)))
        return known

    def ideal_ms(self, one: Candidate) -> int:
        """Return the least cost that a task could have, if a place may do it."""
        return min([cost + cohort.least_ms for cost, cohort in self.of(one)], default=0)

    def _costs(self, one: Candidate) -> dict[int, int]:
        """Return the costs of a task without its inputs, by the numbers of the cohorts that may do it."""
        able, samples = self._open_to(one), self._samples
        for requirement in one.requires:
            able = able & self._matching(requirement)
        costs = dict.fromkeys(sorted(able), 0)
        if one.belongs or self._is_timed:
            in_time = (k for k in costs if one.length_s / samples[k].speed < samples[k].closes_in_s)
            costs = {k: slowness_ms(one, samples[k]) + shared_ms(one, samples[k]) for k in in_time}
        for said, weight in one.prefer:
            true, unmet = self._matching(said), (unmet_ms(weight, holds=False), unmet_ms(weight, holds=True))
            costs = {k: cost + unmet[k in true] for k, cost in costs.items()}
        for bias in one.biases:
            by_value = dict(bias.costs_ms)
            more = {k: by_value.get(samples[k].attributes.get(bias.by), bias.others_ms) for k in costs}
            costs = {k: costs[k] + cost for k, cost in more.items() if cost is not None}
        return costs

    def _open_to(self, one: Candidate) -> frozenset[int]:
        key = one.site, one.belongs, one.need
        if key not in self._open:
            self._open[key] = frozenset(
                k
                for k, place in enumerate(self._samples)
                if one.site in (None, place.site)
                and (not place.dedicated or place.dedicated & one.belongs)
                and place.whole.holds(one.need)
            )
        return self._open[key]

    def _matching(self, requirement: Demanded) -> frozenset[int]:
        if requirement not in self._true:
            holds = requirement.holds
            self._true[requirement] = frozenset([k for k, one in enumerate(self._samples) if holds(one.attributes)])
        return self._true[requirement]

    def _divide(self, names: frozenset[str]) -> None:
        """Make the cohorts anew, so that they agree in these attributes. A reserved place is one by itself."""
        self._names, self._cohorts, self._cohort_of = names, list[Cohort](), list[int]()
        self._true: dict[Demanded, frozenset[int]] = {}
        self._open: dict[object, frozenset[int]] = {}
        numbers: dict[object, int] = {}
        for n, one in enumerate(self.places):
            key = one.site, one.dedicated, one.whole, one.speed, one.closes_in_s, *map(one.attributes.get, names)
            k = numbers.setdefault(key if one.backfill is None else n, len(numbers))
            if k == len(self._cohorts):
                self._cohorts.append(Cohort([], 0))
            self._cohorts[k].members.append(n)
            self._cohort_of.append(k)
        for cohort in self._cohorts:
            cohort.least_ms = min([self.places[n].delay_ms for n in cohort.members])
        self._samples = [self.places[cohort.members[0]] for cohort in self._cohorts]
        self._is_timed = any(one.speed != 1 or one.closes_in_s < math.inf for one in self._samples)

    def _alone(self, n: int) -> Cohort:
        if n not in self._single:
            self._single[n] = Cohort([n], self.places[n].delay_ms)
        return self._single[n]

    @cached_property
    def _present(self) -> frozenset[str]:
        return frozenset[str]().union(*(place.attributes for place in self.places))

    @cached_property
    def _holders(self) -> dict[str, list[int]]:
        found: dict[str, list[int]] = {}
        for n, place in enumerate(self.places):
            for key in place.cached:
                found.setdefault(key, []).append(n)
        return found


class FreeRoom:
    """The free room of some places, which gets less with every task."""

    def __init__(self, offers: Offers) -> None:
        self.offers, self._places = offers, offers.places
        self.free = [place.free for place in self._places]
        self._spare = {n: one.backfill.spare for n, one in enumerate(self._places) if one.backfill is not None}
        # Both are heaps of cost, less the free slots, and place. An entry can only be too good, and is then renewed.
        self._members: dict[tuple[Cohort, Amounts], list[tuple[int, int, int]]] = {}
        self._cohorts: dict[Candidate, list[tuple[int, float, int, int]]] = {}

    def fits(self, one: Candidate, n: int) -> int:
        """Return how many such tasks a place has room for."""
        times = self.free[n].holds(one.need)
        return min(times, self._spare[n].holds(one.need)) if n in self._spare and self._outlasts(one, n) else times

    def take(self, one: Candidate, n: int, times: int = 1) -> None:
        """Take the room for some such tasks at a place."""
        self.free[n] = self.free[n].minus(one.need, times)
        if n in self._spare and self._outlasts(one, n):
            self._spare[n] = self._spare[n].minus(one.need, times)

    def cheapest(self, one: Candidate) -> tuple[int, int] | None:
        """Return the cheapest place with room for a task, and its cost. Of equals it has the most free slots."""
        offers, heap = self.offers.of(one), self._cohorts.get(one)
        if heap is None:
            heap = self._cohorts[one] = [(cost + its.least_ms, -math.inf, 0, k) for k, (cost, its) in enumerate(offers)]
            heapify(heap)
        while heap:
            k = heap[0][3]
            cost, cohort = offers[k]
            first = self._first(one, cohort)
            if first is None:
                heappop(heap)
                continue
            entry: tuple[int, float, int, int] = (cost + first[0], first[1], first[2], k)
            heapreplace(heap, entry)
            if heap[0] is entry:
                return first[2], entry[0]
        return None

    def _first(self, one: Candidate, cohort: Cohort) -> tuple[int, int, int] | None:
        """Return the entry of the best place of a cohort that has room."""
        free, places, need = self.free, self._places, one.need
        if len(cohort.members) == 1:
            n = cohort.members[0]
            return (cohort.least_ms, -free[n][0], n) if free[n][0] and self.fits(one, n) else None
        heap = self._members.get((cohort, need))
        if heap is None:
            heap = [(places[n].delay_ms, -free[n][0], n) for n in cohort.members if free[n].holds(need)]
            heapify(heap)
            self._members[cohort, need] = heap
        while heap and -heap[0][1] != free[n := heap[0][2]][0]:
            if free[n].holds(need):
                heapreplace(heap, (heap[0][0], -free[n][0], n))
            else:
                heappop(heap)
        return heap[0] if heap else None

    def _outlasts(self, one: Candidate, n: int) -> bool:
        backfill = self._places[n].backfill
        return backfill is not None and one.bound_s > backfill.within_s


def patience_s(regret_ms: int, waited_s: float, longest_s: float) -> float:
    """Return how much longer a task waits for a better place than the free one, which costs `regret_ms` more.

    It waits until the waiting has cost as much, and at most `longest_s`: delay scheduling (Zaharia and others, 2010).
    """
    return max(0.0, min(regret_ms / 1000, longest_s) - waited_s)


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
