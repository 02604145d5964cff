"""The allowance of one release: the credit of a lane, and the slots that classes have reserved in it."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cached_property

from warrener.core.run_states import site_name
from warrener.core.task_queues import Lane, limits_in
from warrener.scheduling.credit import credit, strict_shares, whose_turn
from warrener.scheduling.ordering import weight_of
from warrener.scheduling.placement.costs import Bias
from warrener.scheduling.scheduling_key import read_profile
from warrener_services.scheduler.state.peers import AT_ONCE, TELL_EVERY
from warrener_services.scheduler.state.priority_bands import ReadyLine
from warrener_services.scheduler.state.scheduler_state import Book
from warrener_services.scheduler.state.workers.models import KnownWorker
from warrener_services.scheduler.tick.tick import Tick

_SETTLED = 2 * AT_ONCE + TELL_EVERY
"""By then the others have heard that it is our turn, and we have heard what they ordered before."""


class Allowance:
    """How many more slots' worth of orders a lane gets. With a reserve, nothing is ordered ahead of a free slot."""

    def __init__(self, tick: Tick, lane: Lane, workers: Sequence[KnownWorker]) -> None:
        book, load = tick.book, tick.book.lanes[lane]
        self._tick, self._lane, self._load, self._workers = tick, lane, load, workers
        self.reserves = book.scheduling.file.reserves.get(lane, {})
        whole = sum([worker.slots for worker in workers]) + book.fleet.taken_beyond(lane, book.used, tick.now)
        self.sites = {worker.site for worker in workers}
        self._slots = {name: one.slots[lane] * len(self.sites) for name, one in self.reserves.items()}
        held = {name: slots for name, slots in self._slots.items() if not self.reserves[name].lend}
        slots = max(1, whole - sum(held.values()))  # a reserve never takes the last slot
        self._in_flight = load.in_flight - in_reserve(book, lane, len(self.sites))
        self._all = self._whole = whole
        self._may_start_alone = True
        if book.peers.others:
            theirs = [one.lanes[lane] for one in book.peers.demands(tick.now) if lane in one.lanes]
            self._all -= sum(one.in_flight for one in theirs)
            share = self._strict_share(slots) if is_strict(book, lane) else self._share(slots)
            slots = min(share, slots - sum(one.beside_reserves for one in theirs)) if held else share
        self.credit = credit(
            slots=slots, in_flight=self._in_flight, per_second=0 if self.reserves else load.per_second,
            ending=load.endings.soon(tick.now, book.in_flight),
        )  # fmt: skip
        self.ordered = 0

    def _share(self, slots: int) -> int:
        ready, weight = wanted(self._tick.book, self._lane)
        return self._tick.book.peers.share(self._lane, slots, self._load.in_flight + ready, self._tick.now, weight)

    def _strict_share(self, slots: int) -> int:
        """Return our share of the slots beside a strict reserve: it goes by the demand that the others know of."""
        book, load, now, name = self._tick.book, self._load, self._tick.now, self._tick.book.peers.name
        known, stakes = book.peers.known(self._lane, now), book.peers.stakes(self._lane, slots, now)
        turn = whose_turn(stakes)
        if turn is not None or known < load.in_flight + wanted(book, self._lane)[0]:
            book.look_by(now + AT_ONCE)
        load.turn_since = min(load.turn_since or now, now) if turn == name else None
        is_ours = load.turn_since is not None and now - load.turn_since >= _SETTLED
        self._may_start_alone = is_ours and not any(one.taken for one in stakes.values())
        if turn is None:
            return min(known, strict_shares(slots, stakes)[name])
        return max(stakes[name].share, stakes[name].next_slots) if is_ours else 0

    def owed(self, task_class: str) -> int:
        """Return how many of its reserved slots a class may fill now."""
        if task_class not in self._slots:
            return 0
        return max(0, min(self._slots[task_class] - self._load.classes[task_class], self._all - self._load.in_flight))

    def spares_reserves(self, weight: int, *, lifted: bool) -> bool:
        """Tell whether a task leaves the reserved slots free; one that could never do so may start alone.

        `lifted`: it has the turn of the floor, which may take one of them.
        """
        is_alone = self._may_start_alone and not self._in_flight + self.ordered
        return self.ordered + weight <= self.credit.free or (lifted and weight == 1) or is_alone

    def is_too_heavy(self, weight: int, task_class: str) -> bool:
        """Tell whether a task could only start in slots that other classes have reserved strictly."""
        return weight > self._tick.book.scheduling.file.open_slots(self._lane, task_class, self._whole, len(self.sites))

    def take(self, weight: int, task_class: str) -> None:
        """Count an order that is about to be made."""
        is_held = task_class in self.reserves and not self.reserves[task_class].lend
        self.ordered += max(0, weight - self.owed(task_class)) if is_held else weight
        if self.ordered:
            self._load.idle_since = self._load.turn_since = None

    def kept_free(self, weight: int) -> Iterator[Bias]:
        """Yield the workers on which a task of another class would take the reserved slots of their site, if any."""
        book, left, whole = self._tick.book, Counter[str](), Counter[str]()
        elsewhere = book.peers.used(self._tick.now)
        for worker, site in self._for_reserves:
            whole[site] += worker.slots
            left[site] += worker.slots - book.used.get(worker.name, 0) - elsewhere.get(worker.name, 0)
        if full := {site for site, free in left.items() if free < min(weight + self._unused[site], whole[site])}:
            yield Bias("worker", tuple((worker.name, None) for worker, site in self._for_reserves if site in full))

    @cached_property
    def _for_reserves(self) -> list[tuple[KnownWorker, str]]:
        """The workers that are not dedicated to others than the classes with a reserve, with their sites."""
        words = {f"class={name}" for name in self.reserves}
        return [(one, site_name(one.site)) for one in self._workers if not one.dedicated or one.dedicated & words]

    @cached_property
    def _unused(self) -> dict[str, int]:
        """The reserved slots of each site that their classes do not fill."""
        sites: dict[str | None, str] = {worker.name: site for worker, site in self._for_reserves}
        held = {name: one.slots[self._lane] for name, one in self.reserves.items() if not one.lend}
        used: Counter[tuple[str, str]] = Counter()
        for row in self._tick.book.in_flight.values() if any(self._load.classes[name] for name in held) else ():
            if row.profile and row.worker in sites:
                used[sites[row.worker], read_profile(row.profile).task_class] += row.weight
        return {site: sum(max(0, n - used[site, name]) for name, n in held.items()) for site in {*sites.values()}}


def is_strict(book: Book, lane: Lane) -> bool:
    """Tell whether a lane has slots that other classes must never take."""
    return any(one.strict and not one.lend for one in book.scheduling.file.reserves.get(lane, {}).values())


def in_reserve(book: Book, lane: Lane, sites: int) -> int:
    """Return how many of our slots in flight are reserved ones."""
    reserves, classes = book.scheduling.file.reserves.get(lane, {}), book.lanes[lane].classes
    return sum([min(one.slots[lane] * sites, classes[name]) for name, one in reserves.items() if not one.lend])


def wanted(book: Book, lane: Lane) -> tuple[int, float]:
    """Return the slots for the tasks of a lane that wait for nothing else, and the weights of their shares together."""
    lines = list(book.lines.wanting(lane))
    weight = sum(weight_of(key, book.charges.weights) for key in {line.key for line in lines} if key)
    return sum(_slots_for(book, line) for line in lines), weight


def _slots_for(book: Book, line: ReadyLine) -> int:
    each = line.profile.need.slots
    return max(each, math.ceil(min(within_limits(book, line) * each * line.reach, line.at_once)))


def within_limits(book: Book, line: ReadyLine) -> int:
    """Return how many tasks of a line could begin as far as their limits allow it."""
    limits = limits_in(line.name)
    return min(len(line.window), book.limits.room(limits)) if limits else len(line.window)
