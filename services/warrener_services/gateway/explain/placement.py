"""The outlook of ready tasks: their pauses, workers, reservations and shares, by the rules that schedulers decide by.

Reservations and speeds are the schedulers' own words. The rest is computed from the store and from the roll.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from functools import cache, cached_property

from warrener.api.admin import ShareView, WorkerView
from warrener.core.field_types import LONGEST_S
from warrener.core.ids import TaskRef, WorkerName
from warrener.core.kinds import Kind
from warrener.core.run_states import site_name
from warrener.core.task_queues import BOUND, Lane, lane_in, of_kind, site_in
from warrener.db.base import Transaction
from warrener.db.rows.host_restrictions import Drain
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.ordering import decay, weight_of
from warrener.scheduling.placement.capacity import End, left_s, rarely_above_s, soonest, vacancy
from warrener.scheduling.placement.costs import Candidate, Place, terms_ms
from warrener.scheduling.placement.resources import ONE_SLOT, Amounts
from warrener.scheduling.scheduling_key import read_profile
from warrener.workflow.scheduling_policy import Scheduling
from warrener.workflow.spec.policy import policy_of
from warrener.workflow.worker_matching import belonging, candidate_of, census, none_matches
from warrener_services.gateway.explain.formatting import clock, listed, since
from warrener_services.gateway.queries.workers import PLANNED
from warrener_services.gateway.registries import Roll

_COUNTED = 1_000
_MOST_MEANS = 5_000


def share_views(tx: Transaction, file: Scheduling, now: datetime) -> list[ShareView]:
    """Read the use of shares, the largest first. A key is due its part among those that have used the lane of late."""
    if file.shares is None:
        return []
    used, whole, weights = (
        defaultdict[tuple[str, str], float](float),
        defaultdict[str, float](float),
        defaultdict[str, float](float),
    )
    for row in tx.limits.charges(now - min(4 * file.shares.half_life, timedelta(days=30))):
        used[row.lane, row.key] += row.slot_s * decay(
            (now - row.at).total_seconds(), file.shares.half_life.total_seconds()
        )
    for (lane, key), slot_s in used.items():
        whole[lane] += slot_s
        weights[lane] += weight_of(key, file.shares.weights)
    return [
        ShareView(
            lane=lane,
            key=key,
            slot_s=slot_s,
            used=slot_s / whole[lane],
            due=weight_of(key, file.shares.weights) / weights[lane],
        )
        for (lane, key), slot_s in sorted(used.items(), key=lambda one: -one[1])
        if slot_s > 0
    ]


class Outlook:
    """The fleet and the store at one moment."""

    def __init__(
        self, tx: Transaction, roll: Roll, workers: Sequence[WorkerView], file: Scheduling, now: datetime
    ) -> None:
        self.tx, self.workers, self.file, self.now, self._roll = tx, workers, file, now, roll
        self.by_name = {worker.name: worker for worker in workers}
        self.places, self.counted, self.means_s = cache(self._places), cache(self._counted), cache(self._means_s)
        self._ends: dict[str, list[End]] = defaultdict(list)
        self._reserved = {name: (at, one) for at, its in roll.demands(now) for name, one in its.reserved.items()}

    def paused(self, names: Iterable[tuple[str, str]]) -> str | None:
        """Say which of the names of a task is paused; None if none is."""
        one = next((self._pauses[name] for name in names if name in self._pauses), None)
        if one is None:
            return None
        by = f"by {one.by} since {since(one.at, self.now)}" + (f": {one.reason}" if one.reason else "")
        return f"its {one.what} {one.name} is paused {by}; `warrener resume {one.what}={one.name}` lets it go on"

    def placement(self, task: TaskRow, run: RunRow) -> str | None:
        """Say why a ready task has no place; None for one that every worker could take, if nothing is kept free."""
        policy, places = policy_of(task.policy), self.places(task.lane)
        need = read_profile(task.profile).need._replace(slots=task.weight)
        site = task.site or (site_name(run.site) if task.lane in BOUND else "")
        one = candidate_of(policy, need, site or None, belonging(policy.task_class, run.owner, run.project))
        is_plain = need == ONE_SLOT and not (one.requires or one.prefer or any(place.dedicated for place in places))
        kept = [*self._kept(task, places)]
        if is_plain and not kept:
            return None
        if says := none_matches(one, places):
            return f"no known worker could ever do it; {says}. It starts once such a worker comes"
        if says := self.too_heavy(task.lane, task.weight, policy.task_class):
            return says
        rounds = [f"the last placement was by {method}" for method in sorted(self._methods(task.lane))]
        return "; ".join([self.counted(task.lane, one), *kept, *rounds[:1]])

    def too_heavy(self, lane: Lane, weight: int, task_class: str) -> str | None:
        """Say that a task would fit only into strictly reserved slots; None for any other."""
        if weight == 1 or lane not in self.file.reserves:
            return None
        up = [place for place in self.places(lane) if self._is_up(place)]
        slots = sum(place.whole.slots for place in up)
        left = self.file.open_slots(lane, task_class, slots, len({place.site for place in up}))
        says = f"strict reserves leave {left} of the {slots} slots of {lane}, too few for a weight of {weight}"
        return f"{says}: add slots, or reserve fewer" if left < weight <= slots else None

    def standing(self, task: TaskRow, run: RunRow) -> str:
        """Return further sentences on the ready tasks that go before a task, and on the use of its share."""
        ahead = self.tx.tasks.ahead(task, self._competing_lines(task), _COUNTED)
        if not ahead:
            says = " No ready task is ahead of it."
        elif len(ahead) == _COUNTED:
            says = f" {_COUNTED:,} or more ready tasks are ahead of it."
        else:
            count = (
                "1 ready task is ahead of it:"
                if len(ahead) == 1
                else f"{len(ahead)} ready tasks are ahead of it, first"
            )
            says = f" {count} {ahead[0][1]} of run {ahead[0][0]}."
        return says + (f" {share}." if (share := self.share(task.lane, run)) else "")

    def _competing_lines(self, task: TaskRow) -> list[Lane]:
        """Return the lines with ready tasks that may want the same workers as a task."""
        served = (of_kind(Kind(worker.kind), worker.apps) for worker in self.workers)
        lanes = {task.lane}.union(*(its for its in served if task.lane in its))
        return [
            line
            for line in self._ready_lines
            if lane_in(line) in lanes and (not task.site or site_in(line) in ("", task.site))
        ]

    def share(self, lane: Lane, run: RunRow) -> str:
        """Say how much of a lane the share of a run has used; empty without shares, or if nobody else has used any."""
        one = self._shares.get((lane, getattr(run, self.file.shares.by))) if self.file.shares else None
        if one is None or one.due == 1:
            return ""
        return f"Of {lane}, {one.key} used {one.used:.0%} of late, and has a share of {one.due:.0%}"

    def _methods(self, lane: Lane) -> set[str]:
        """Return how schedulers have placed the tasks of a lane in their last rounds."""
        return {its.lanes[lane].method for _, its in self._roll.demands(self.now) if lane in its.lanes} - {""}

    def best(self, lane: Lane, one: Candidate) -> tuple[str, dict[str, int]]:
        """Return the cheapest living worker for a task, with the terms of its cost; an empty name without one."""
        matching = [place for place in census(one, self.places(lane))[1] if self._is_up(place)]
        one = one._replace(belongs=one.belongs & {word for place in matching for word in place.dedicated})
        costs = [(place.worker, terms_ms(one, place)) for place in matching]
        return min(costs, key=lambda cost: sum(cost[1].values()), default=("", {}))

    def _counted(self, lane: Lane, one: Candidate) -> str:
        """Count the workers of a lane for a task, and say when the first has room."""
        places = self.places(lane)
        counted, matching = census(one, places)
        up = [place for place in matching if self._is_up(place)]
        free, then = [place for place in up if place.free.holds(one.need)], ""
        if matching and not up:
            away = [f"{place.worker}, which is {self.by_name[place.worker].state}" for place in matching]
            counted.append(f"only {listed(away)}, could do it")
        elif up:
            full = "is full" if len(up) == 1 else "are full"
            if lacks := next(filter(None, (one.need.beyond(place.free) for place in up if place.free.slots > 0)), None):
                full = f"{'has' if len(up) == 1 else 'have'} no room for {lacks[0]}"
            state = f"{len(free):,} {'has' if len(free) == 1 else 'have'} room" if free else full
            counted += [f"{len(matching) - len(up):,} away or drained"] * (len(up) < len(matching))
            counted.append(f"{len(up):,} match{'es' * (len(up) == 1)} and {state}")
            then = self._better(lane, one, free) if free else self._first_free(one.need, up)
        return f"{len(places):,} worker{'s' * (len(places) != 1)}{': ' * bool(counted)}{', '.join(counted)}{then}"

    def _first_free(self, need: Amounts, places: Sequence[Place]) -> str:
        vacancies = {place.worker: vacancy(need, place.free, self._ends[place.worker]) for place in places}
        worker = soonest(vacancies)
        if vacancies[worker].in_s > LONGEST_S:
            return "; first free: unknown, as the tasks there have no timeout, and no history or are overdue"
        return f"; first free by {clock(self.now + timedelta(seconds=vacancies[worker].in_s), self.now)} on {worker}"

    def _better(self, lane: Lane, one: Candidate, free: Sequence[Place]) -> str:
        if not one.prefer:
            return ""
        one = one._replace(belongs=frozenset())
        worker, terms = self.best(lane, one)
        more_s = (min(sum(terms_ms(one, place).values()) for place in free) - sum(terms.values())) / 1000
        wait_s = min(more_s, self.file.locality_wait.total_seconds())
        return f"; that costs {more_s:g} s more than {worker}, for which it waits up to {wait_s:g} s" if wait_s else ""

    def _kept(self, task: TaskRow, places: Sequence[Place]) -> Iterator[str]:
        """Yield what keeps free room from a task, or for it."""
        policy = policy_of(task.policy)
        reserved = [
            (one.worker, *self._reserved[WorkerName(one.worker)]) for one in places if one.worker in self._reserved
        ]
        for worker, at, one in sorted(reserved, key=lambda its: (its[2].run, its[2].n) != task.ref)[:2]:
            by = (
                "at an unknown time"
                if one.within_s is None
                else f"by {clock(at + timedelta(seconds=one.within_s), self.now)}"
            )
            if (one.run, one.n) == task.ref:
                yield f"room on {worker} is reserved for it, and it starts {by}"
                return
            holder = next((row.name for row in self.tx.tasks.load([TaskRef(one.run, one.n)]).values()), "a task")
            yield f"room on {worker} is reserved for {holder} of run {one.run}, which starts {by}"
        for name, reserve in self.file.reserves.get(task.lane, {}).items():
            if name != policy.task_class and not reserve.lend:
                yield f"the class {name} has reserved {reserve.slots[task.lane]} of the slots of each site"
        notes = {place.worker: self.by_name[place.worker].note for place in places}
        if closing := [f"{name} has {note}" for name, note in notes.items() if note.startswith(PLANNED)]:
            yield f"{listed(closing)}, and nothing begins that would still run then"
        if policy.spread is not None and policy.spread.max:
            yield f"`spread` lets {policy.spread.max} of its run's tasks go on for each {policy.spread.by}"
        if policy.together is not None and policy.together.must:
            yield f"`together` keeps it to the {policy.together.by} of {listed(policy.together.tasks or ['its run'])}"

    def _is_up(self, place: Place) -> bool:
        return self.by_name[place.worker].state == "up"

    def _places(self, lane: Lane) -> list[Place]:
        """Return the workers of a lane, less the room of their attempts."""
        places = {one.worker: one for one in self._roll.places(lane, self.now) if one.worker in self.by_name}
        for name, place in places.items():
            self._ends[name] = []
            place.free = place.free.minus(Amounts(self.by_name[name].withheld))
        for row in self.tx.tasks.at_workers(places):
            place, need = places[row.worker or ""], read_profile(row.profile).need._replace(slots=row.weight)
            place.free = place.free.minus(need)
            runs_s = (self.now - (row.started_at or self.now)).total_seconds()
            self._ends[place.worker].append((left_s(self._bound_s(row), runs_s), need))
        return list(places.values())

    def _bound_s(self, row: TaskRow) -> float:
        policy = policy_of(row.policy)
        usual_s = policy.expect_s or self.means_s(row.workflow).get(row.name.partition("[")[0], math.inf)
        return policy.timeout_s or rarely_above_s(usual_s)

    def _means_s(self, workflow: str) -> Mapping[str, float]:
        return self.tx.run_times.of(workflow, _MOST_MEANS)

    @cached_property
    def _ready_lines(self) -> Sequence[Lane]:
        return self.tx.tasks.ready_lanes([row.shard for row in self.tx.shards.all()])

    @cached_property
    def _pauses(self) -> dict[tuple[str, str], Drain]:
        return {(one.what, one.name): one for one in self.tx.restraints.drains() if one.holds(self.now)}

    @cached_property
    def _shares(self) -> dict[tuple[str, str], ShareView]:
        return {(one.lane, one.key): one for one in share_views(self.tx, self.file, self.now)}
