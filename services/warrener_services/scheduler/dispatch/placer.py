"""The workers of the tasks of one release.

A task that any worker may take goes to the queue that all of them share: that costs least, and a dead worker delays
nothing. The others are placed greedily, each in its turn. Then a flow may find cheaper places for the same tasks.
"""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import cached_property
from typing import NamedTuple

from warrener.core.ids import WorkerName
from warrener.core.task_queues import Lane, app_of
from warrener.db.rows.tasks import TaskRow
from warrener.messages.heartbeats import MISSED_AFTER
from warrener.scheduling.placement.capacity import FreeRoom, Offers, patience_s
from warrener.scheduling.placement.costs import Candidate
from warrener.scheduling.placement.min_cost_flow import Allotment, Lot, improved, totalled
from warrener.scheduling.placement.resources import NOTHING, ONE_SLOT, cache_keys
from warrener.scheduling.scheduling_key import Profile
from warrener.workflow.spec.policy import policy_of
from warrener_services.scheduler.dispatch import reservations
from warrener_services.scheduler.dispatch.budget import Allowance
from warrener_services.scheduler.dispatch.candidates import belongs_to, biases, places, plain_candidate
from warrener_services.scheduler.dispatch.estimates import promised_s
from warrener_services.scheduler.dispatch.sites import site_of
from warrener_services.scheduler.lifecycle.start_timeout import due_within_grace
from warrener_services.scheduler.state.priority_bands import ReadyLine
from warrener_services.scheduler.state.ready_queues import MATCH, ROOM
from warrener_services.scheduler.state.workers.models import KnownWorker
from warrener_services.scheduler.tick.tick import Tick

_WORTH_S = 1.0
"""A plain task that is expected to run so long is placed if hosts differ by so much in load per core, or in speed."""
_LOADS_APART, _SPEEDS_APART = 0.5, 1.25
_CHOSEN_MS, _BLOCKED_MS = 10**12, 10**6
"""For the flow, the costs of leaving out a task that had its turn, and of leaving no room for a blocked one."""
_MOST_ARCS = 50_000
"""A larger flow would keep a tick for more than some 100 ms."""
_STARVED = timedelta(seconds=2)
"""How long a light task waits for workers that other schedulers fill before it gets a reservation."""


class Unplaced(NamedTuple):
    """A task has no place: `word` is the condition of its line. `is_own`: others of the line may have one."""

    word: str
    candidate: Candidate
    is_own: bool = False


class Placer:
    """Finds workers for the tasks of a lane; `is_crowded`: some of its lines wait for room on certain workers."""

    def __init__(
        self, tick: Tick, lane: Lane, workers: Sequence[KnownWorker], allowance: Allowance, *, is_crowded: bool
    ) -> None:
        self._tick, self._book, self._lane, self._workers, self._allowance = tick, tick.book, lane, workers, allowance
        self._is_of_calls = app_of(lane) is not None
        self._by_site = bool(allowance.reserves) and (len(allowance.sites) > 1 or bool(self._dedicated))
        self._places_all = (
            self._by_site or (is_crowded and not self._is_of_calls) or bool(reservations.backfills(tick, lane))
        )
        self._room: FreeRoom | None = None
        self._shared: list[TaskRow] = []
        self._chosen: list[tuple[TaskRow, Candidate, int, int]] = []
        self._blocked: list[Lot] = []

    def is_for_anybody(self, row: TaskRow, profile: Profile, seconds: float | None) -> bool:
        """Tell whether a task with this expected run time may lie in the queue that all workers share."""
        if self._places_all or profile.need != ONE_SLOT or profile.asks or row.ref in self._book.deaths:
            return False
        if (row.site or profile.run_site) and self._allowance.sites != {site := site_of(self._tick, row)} and site:
            return False
        if self._book.fleet.dedications and (belongs_to(self._book, row) or self._only_dedicated_are_free()):
            return False
        if self._book.fleet.restraints.planned and self._length_s(seconds) >= self._closes_in_s:
            return False
        if len(self._workers) == 1:
            return True
        is_long = not self._is_of_calls if seconds is None else seconds >= _WORTH_S
        return not (policy_of(row.policy).prefer or (is_long and self._is_uneven) or self._inputs(row))

    def share(self, row: TaskRow) -> None:
        """Note an order for anybody. If others of this release are placed, so is that one: their room depends on it."""
        if not self._is_of_calls:
            self._shared.append(row)

    def place(
        self, row: TaskRow, line: ReadyLine, profile: Profile, seconds: float | None, had: str | None
    ) -> WorkerName | Unplaced:
        """Take room for a task, and return its worker; `had`: the worker that was reserved for it."""
        room = self._opened(had)
        plain = plain_candidate(self._book, row, profile.need, site_of(self._tick, row))
        if not room.offers.of(plain) or self._is_too_heavy(profile):
            return Unplaced(MATCH, plain)
        one = self._candidate(row, plain, seconds, is_owed=self._allowance.owed(profile.task_class) > 0)
        found = room.cheapest(one)
        if found is None:
            line.reach, line.at_once = self._reach(room, one._replace(inputs=()) if profile.run else plain)
            is_own = room.cheapest(one._replace(length_s=0.0, bound_s=0.0)) is not None
            if not is_own and not one.biases:
                self._blocked.append(Lot(one, len(line.window), _BLOCKED_MS))
            return Unplaced(ROOM, one, is_own)
        if (
            had is None
            and (one.inputs or one.prefer or profile.run)
            and self._waits(row, found[1] - room.offers.ideal_ms(one))
        ):
            return Unplaced(ROOM, plain._replace(need=NOTHING), is_own=True)
        room.take(one, found[0])
        self._chosen.append((row, one, *found))
        return WorkerName(room.offers.places[found[0]].worker)

    def has_room(self, row: TaskRow, profile: Profile, had: str | None) -> bool:
        """Tell whether a worker that may do a task has room for it, also by its reservation or as backfill."""
        plain = plain_candidate(self._book, row, profile.need, site_of(self._tick, row))
        one = plain._replace(bound_s=promised_s(self._book.history, row))
        return not self._is_too_heavy(profile) and self._opened(had).cheapest(one) is not None

    def reserve(self, row: TaskRow, one: Candidate, had: str | None) -> None:
        """Keep room for a task that found none, if others could pass it for ever."""
        tick = self._tick
        if (
            self._room is None
            or one.need == NOTHING
            or not (had or reservations.may_reserve(tick, row, one, len(self._workers)))
        ):
            return
        if one.need == ONE_SLOT and not (had or self._is_starved(row, one, self._room)):
            return
        if reservations.reserve(tick, row, one, self._room, had):
            self._room, self._places_all = None, True  # the tasks so far stay where they are

    def improve(self) -> None:
        """Move the tasks of this release to cheaper places, or to such that leave room for blocked ones."""
        if self._room is None or not self._chosen:
            return
        offers, load, rows = (
            self._room.offers,
            self._book.lanes[self._lane],
            defaultdict[Candidate, list[TaskRow]](list),
        )
        greedy: list[tuple[Candidate, int, int]] = []
        for row, one, n, cost in self._chosen:
            place = offers.places[n]
            if one.biases or place.backfill is not None:  # others were placed in view of it
                place.free = place.free.minus(one.need) if place.backfill is None else NOTHING
            else:
                rows[one].append(row)
                greedy.append((one, n, cost))
        lots, load.method = [*(Lot(one, len(its), _CHOSEN_MS) for one, its in rows.items()), *self._blocked], "greedy"
        if not rows or len(lots) < 2 or len(offers.places) < 2 or _arcs(lots, offers) > _MOST_ARCS:  # noqa: PLR2004
            return
        numbers = {one: k for k, one in enumerate(rows)}
        best = improved(
            lots, offers, totalled(lots, [Allotment(numbers[one], n, 1, ms) for one, n, ms in greedy], "greedy")
        )
        moves = [(lots[k].candidate, n) for k, n, tasks, _ in best.allotments if k < len(rows) for _ in range(tasks)]
        if best.method != "greedy" and len(moves) == len(greedy):
            load.method = best.method
            for one, n in moves:
                self._tick.amend(rows[one].pop(), worker=offers.places[n].worker)
            self._book.look_by(self._tick.now if self._blocked else None)

    def _opened(self, had: str | None) -> FreeRoom:
        """Return the room of the workers. A task whose reservation has its turn may have its own worker."""
        if self._room is None or had is not None:
            found, terms = places(self._tick, self._workers), reservations.backfills(self._tick, self._lane)
            for place in found:
                place.backfill = None if place.worker == had else terms.get(place.worker)
            room = self._room = FreeRoom(Offers(found))
            self._chosen, self._blocked = [], []
            self._places_all |= not self._is_of_calls and len(found) == len(self._workers)
            while self._shared:
                self._address(self._shared.pop(), room)
        return self._room

    def _address(self, row: TaskRow, room: FreeRoom) -> None:
        one = Candidate()
        if (found := room.cheapest(one)) is not None:
            room.take(one, found[0])
            self._chosen.append((row, one, *found))
            due_at = due_within_grace(self._tick, row, order_due(self._tick, is_shared=False))
            self._tick.amend(row, worker=room.offers.places[found[0]].worker, due_at=due_at)

    def _candidate(self, row: TaskRow, plain: Candidate, seconds: float | None, *, is_owed: bool) -> Candidate:
        """Add what depends on the task itself. Times stand in it only if they count: equal tasks share their work."""
        book, found = self._book, tuple(biases(self._tick, row))
        if self._by_site and not is_owed:
            found += tuple(self._allowance.kept_free(row.weight))
        length_s = self._length_s(seconds) if book.fleet.restraints.planned or self._has_speeds else 0.0
        is_reserved = book.peers.others or book.lanes[self._lane].reservations
        longest_s = 0.0 if is_owed else promised_s(book.history, row) if is_reserved else math.inf
        return Candidate(*plain[:5], self._inputs(row), length_s, longest_s, found)

    def _inputs(self, row: TaskRow) -> tuple[tuple[str, int], ...]:
        """Return the inputs of a task that some sites have cached."""
        if not self._cached or row.templated:
            return ()
        keys = cache_keys(row.kind, json.loads(row.section))
        return tuple((key, self._cached[key]) for key in keys if key in self._cached)

    def _waits(self, row: TaskRow, regret_ms: int) -> bool:
        """Tell whether a task waits for a better place; one with a grace does so for half of that at most."""
        now, longest_s = self._tick.now, self._book.scheduling.file.locality_wait.total_seconds()
        if (grace_s := policy_of(row.policy).grace_s) is not None:
            longest_s = min(longest_s, grace_s / 2)
        left_s = patience_s(regret_ms, abs(now - (row.ready_at or now)).total_seconds(), longest_s)
        self._book.look_by(now + timedelta(seconds=max(left_s, 0.05)) if left_s else None)
        return left_s > 0

    def _is_starved(self, row: TaskRow, one: Candidate, room: FreeRoom) -> bool:
        """Tell whether other schedulers have more of the workers of a task than their part."""
        book, now = self._book, self._tick.now
        if not book.peers.others or now - (row.ready_at or now) < _STARVED:
            return False
        names = {WorkerName(room.offers.places[n].worker) for _, cohort in room.offers.of(one) for n in cohort.members}
        ours = sum(book.used.get(name, 0) for name in names)
        theirs = [sum(other.used.get(name, 0) for name in names) for other in book.peers.demands(now)]
        return max(theirs, default=0) > ours + bool(ours)

    def _reach(self, room: FreeRoom, one: Candidate) -> tuple[float, int]:
        """Return the part of the lane's slots that could do a task, and how many of them such tasks could fill."""
        sorts = [(len(its.members), room.offers.places[its.members[0]].whole) for _, its in room.offers.of(one)]
        slots = sum(number * whole.slots for number, whole in sorts)
        return slots / self._slots, sum(number * whole.holds(one.need) * one.need.slots for number, whole in sorts)

    def _is_too_heavy(self, profile: Profile) -> bool:
        return bool(self._allowance.reserves) and self._allowance.is_too_heavy(profile.need.slots, profile.task_class)

    def _only_dedicated_are_free(self) -> bool:
        idle = sum(max(0, one.slots - self._book.used.get(one.name, 0)) for one in self._dedicated)
        is_spent = self._allowance.ordered + idle >= self._allowance.credit.free
        return len(self._dedicated) == len(self._workers) or (bool(self._dedicated) and is_spent)

    def _length_s(self, seconds: float | None) -> float:
        return self._book.lanes[self._lane].typical_s if seconds is None else seconds

    @cached_property
    def _slots(self) -> int:
        return sum(worker.slots for worker in self._workers)

    @cached_property
    def _dedicated(self) -> list[KnownWorker]:
        return [worker for worker in self._workers if worker.dedicated]

    @cached_property
    def _closes_in_s(self) -> float:
        return min(self._book.fleet.restraints.closes_in_s(worker, self._tick.now) for worker in self._workers)

    @cached_property
    def _cached(self) -> dict[str, int]:
        sites = {worker.site: worker.cached for worker in self._workers} if len(self._allowance.sites) > 1 else {}
        return {key: cost for cached in sites.values() for key, cost in cached.items()}

    @cached_property
    def _has_speeds(self) -> bool:
        return any(worker.speed != 1 for worker in self._workers)

    @cached_property
    def _is_uneven(self) -> bool:
        loads, speeds = zip(*{one.host: (one.load, one.speed) for one in self._workers}.values(), strict=True)
        return bool(min(max(loads), 1) - min(loads) >= _LOADS_APART or max(speeds) >= _SPEEDS_APART * min(speeds))


def order_due(tick: Tick, *, is_shared: bool) -> datetime:
    """Return when an order is looked at again; one for a single worker sooner, as that worker may be dead."""
    return tick.now + (tick.terms.order_timeout if is_shared else min(tick.terms.order_timeout, MISSED_AFTER))


def _arcs(lots: Sequence[Lot], offers: Offers) -> int:
    needs = {lot.candidate.need for lot in lots}
    return sum(len(offers.of(lot.candidate)) for lot in lots) + 2 * len(needs) * len(offers.places)
