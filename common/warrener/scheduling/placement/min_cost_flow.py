"""Placement of many tasks at once, by a minimum-cost flow (Quincy: Isard and others, 2009).

    candidate ─▶ cohort ─▶ place ─▶ sink        a place with some of its inputs has an arc of its own,
        └──────────────────────────▶ sink        and so has not being placed

A flow cannot carry tasks of different weights. So there is one for each weight, the heaviest first, and greedy
placement repairs what a flow overfills. A handful of tasks with different needs is searched through instead. The result
stands only if it is cheaper than greedy's. Without OR-tools (`warrener[solver]`), greedy's stands.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cache
from importlib.util import find_spec
from itertools import chain
from typing import Literal, NamedTuple

from warrener.scheduling.placement.capacity import Cohort, FreeRoom, Offers
from warrener.scheduling.placement.costs import Candidate
from warrener.scheduling.placement.resources import Amounts

Method = Literal["greedy", "flow", "search"]

_SEARCHED_TASKS = 8
_SEARCHED_STEPS = 5_000
"""The bounds of a search: some 20 ms."""


class Lot(NamedTuple):
    """Equal tasks, and the cost of leaving one of them without a place."""

    candidate: Candidate
    tasks: int
    unplaced_ms: int


class Allotment(NamedTuple):
    """Some tasks of a lot at a place, both by their numbers, and the cost of each."""

    lot: int
    place: int
    tasks: int
    cost_ms: int


class Placement(NamedTuple):
    """The places of tasks, and the total cost, with that of the tasks that have none."""

    allotments: Sequence[Allotment]
    cost_ms: int
    method: Method


@cache
def has_solver() -> bool:
    """Tell whether OR-tools is installed."""
    return find_spec("ortools") is not None


def greedy(lots: Sequence[Lot], offers: Offers) -> Placement:
    """Place the lots one after another, each at its cheapest places."""
    return totalled(lots, list(_filled(lots, FreeRoom(offers), enumerate(lot.tasks for lot in lots))), "greedy")


def improved(lots: Sequence[Lot], offers: Offers, known: Placement) -> Placement:
    """Return a cheaper placement than a known one, or that one. The same input always gives the same."""
    if not has_solver():
        return known
    room = FreeRoom(offers)
    least_ms = [min((room.cheapest(lot.candidate) or (0, lot.unplaced_ms))[1], lot.unplaced_ms) for lot in lots]
    ideal_ms = sum(cost * lot.tasks for cost, lot in zip(least_ms, lots, strict=True))
    if known.cost_ms > ideal_ms:
        known = min(known, _by_flows(lots, room), key=lambda one: one.cost_ms)
    is_mixed = len({lot.candidate.need for lot in lots}) > 1
    if known.cost_ms > ideal_ms and is_mixed and sum(lot.tasks for lot in lots) <= _SEARCHED_TASKS:
        known = _Search(lots, offers, least_ms, known).best
    return known


def totalled(lots: Sequence[Lot], allotments: Sequence[Allotment], method: Method) -> Placement:
    """Return allotments with their total cost."""
    saved = sum([tasks * (lots[k].unplaced_ms - cost) for k, _, tasks, cost in allotments])
    return Placement(allotments, sum(lot.tasks * lot.unplaced_ms for lot in lots) - saved, method)


def _filled(lots: Sequence[Lot], room: FreeRoom, wanted: Iterable[tuple[int, int]]) -> Iterator[Allotment]:
    """Place so many tasks of each of some lots greedily."""
    for k, tasks in wanted:
        one, left = lots[k].candidate, tasks
        while left and (found := room.cheapest(one)) is not None and found[1] < lots[k].unplaced_ms:
            some = min(left, room.fits(one, found[0]))
            room.take(one, found[0], some)
            left -= some
            yield Allotment(k, found[0], some, found[1])


def _by_flows(lots: Sequence[Lot], room: FreeRoom) -> Placement:
    found: list[Allotment] = []
    for weight in sorted({lot.candidate.need.slots for lot in lots}, reverse=True):
        left = {k: lot.tasks for k, lot in enumerate(lots) if lot.candidate.need.slots == weight}
        for k, n, tasks, cost in _Network(lots, left, room).solved():
            one = lots[k].candidate
            if some := min(tasks, room.fits(one, n)):
                room.take(one, n, some)
                left[k] -= some
                found.append(Allotment(k, n, some, cost))
        found += _filled(lots, room, left.items())
    return totalled(lots, found, "flow")


class _Network:
    """The flow of the lots of one weight. Its nodes are the places, the sink, the lots, and the cohorts."""

    def __init__(self, lots: Sequence[Lot], numbers: Collection[int], room: FreeRoom) -> None:
        self._room, self._sink = room, len(room.free)
        self._first_hub = self._sink + 1 + len(lots)
        self._hubs: dict[tuple[Cohort, Amounts], int] = {}
        self._supplies: dict[int, int] = {}
        least = Amounts(*map(min, zip(*(lots[k].candidate.need for k in numbers), strict=True)))
        self._arcs = [
            (n, self._sink, fits, place.delay_ms)
            for n, (free, place) in enumerate(zip(room.free, room.offers.places, strict=True))
            if (fits := free.holds(least))
        ]
        for k in numbers:
            self._add(self._sink + 1 + k, lots[k])

    def _add(self, node: int, lot: Lot) -> None:
        (one, tasks, unplaced_ms), arcs, hubs, room = lot, self._arcs, self._hubs, self._room
        self._supplies[node] = tasks
        arcs.append((node, self._sink, tasks, unplaced_ms))
        for cost, cohort in room.offers.of(one):
            if len(cohort.members) > 1:
                arcs.append((node, hubs.get((cohort, one.need)) or self._hub(cohort, one.need), tasks, cost))
            elif fits := room.fits(one, cohort.members[0]):
                arcs.append((node, cohort.members[0], fits, cost))

    def _hub(self, cohort: Cohort, need: Amounts) -> int:
        hub = self._hubs[cohort, need] = self._first_hub + len(self._hubs)
        self._arcs += [(hub, n, fits, 0) for n in cohort.members if (fits := self._room.free[n].holds(need))]
        return hub

    def solved(self) -> Iterator[tuple[int, int, int, int]]:
        """Yield lot, place, number of tasks, and cost; nothing if the costs would overflow."""
        places, behind = self._room.offers.places, dict[int, list[list[int]]]()
        for (tail, head, _, cost), flow in self._flows():  # the arcs of a hub stand before those that lead to it
            if tail >= self._first_hub:
                behind.setdefault(tail, []).append([head, flow])
            elif head != self._sink:
                ways, left = behind[head] if head > self._sink else [[head, flow]], flow
                while left:
                    n, most = ways.pop()
                    if most > left:
                        ways.append([n, most - left])
                    yield tail - self._sink - 1, n, min(most, left), cost + places[n].delay_ms
                    left -= min(most, left)

    def _flows(self) -> list[tuple[tuple[int, int, int, int], int]]:
        import numpy as np  # optional, like the solver that brings it
        from ortools.graph.python.min_cost_flow import SimpleMinCostFlow

        solver = SimpleMinCostFlow()
        columns = np.fromiter(chain.from_iterable(self._arcs), np.int64, 4 * len(self._arcs)).reshape(-1, 4).T
        arcs = solver.add_arcs_with_capacity_and_unit_cost(*columns)
        for node, tasks in (*self._supplies.items(), (self._sink, -sum(self._supplies.values()))):
            solver.set_node_supply(node, tasks)
        if solver.solve() != solver.OPTIMAL:
            return []
        flows = solver.flows(arcs)
        used = flows.nonzero()[0]
        return [(self._arcs[arc], flow) for arc, flow in zip(used.tolist(), flows[used].tolist(), strict=True)]


class _Search:
    """Branch and bound over a handful of tasks; `least_ms`: the least cost of a task of each lot."""

    def __init__(self, lots: Sequence[Lot], offers: Offers, least_ms: Sequence[int], known: Placement) -> None:
        self.best, self._lots, self._least_ms = known, lots, least_ms
        self._room, self._steps = FreeRoom(offers), _SEARCHED_STEPS
        self._choices = [self._places_of(lot.candidate) for lot in lots]
        tasks = [k for k, lot in enumerate(lots) for _ in range(lot.tasks)]
        self._go(tasks, [], sum(least_ms[k] for k in tasks))

    def _places_of(self, one: Candidate) -> list[tuple[int, int]]:
        """Return the cheapest places with their costs: so many that the other tasks cannot fill all of them."""
        offers = self._room.offers
        costs = {n: cost + offers.places[n].delay_ms for cost, cohort in offers.of(one) for n in cohort.members}
        return sorted((cost, n) for n, cost in costs.items() if self._room.fits(one, n))[:_SEARCHED_TASKS]

    def _go(self, tasks: Sequence[int], chosen: list[Allotment], bound_ms: int) -> None:
        if bound_ms >= self.best.cost_ms or not self._steps:
            return
        if not tasks:
            self.best = Placement(chosen, bound_ms, "search")
            return
        self._steps -= 1
        k, others_ms = tasks[0], bound_ms - self._least_ms[tasks[0]]
        one = self._lots[k].candidate
        for cost, n in self._choices[k]:
            if others_ms + cost < self.best.cost_ms and self._room.fits(one, n):
                self._room.take(one, n)
                self._go(tasks[1:], [*chosen, Allotment(k, n, 1, cost)], others_ms + cost)
                self._room.take(one, n, -1)
        self._go(tasks[1:], chosen, others_ms + self._lots[k].unplaced_ms)
