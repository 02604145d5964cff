"""Candidates and places: the ready tasks of a lane and its workers, as the rules of placement see them."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Any

from warrener.core.ids import TaskRef
from warrener.core.task_states import State
from warrener.db.rows.tasks import TaskRow
from warrener.messages.heartbeats import resources_of
from warrener.scheduling.fleet.quarantine import SUSPECT
from warrener.scheduling.placement.costs import Attribute, Bias, Candidate, Place, delay_ms, misfit
from warrener.scheduling.placement.resources import Amounts
from warrener.scheduling.scheduling_key import read_profile
from warrener.workflow.spec.policy import Togetherness, policy_of
from warrener.workflow.worker_matching import belonging, candidate_of
from warrener_services.scheduler.handlers.worker_failures import hosts_of_suspects
from warrener_services.scheduler.state.scheduler_state import Book
from warrener_services.scheduler.state.workers.models import KnownWorker
from warrener_services.scheduler.tick.tick import Tick

_DOUBT_MS = 600_000
"""The cost of a worker that did not take the last order which was for it alone."""
_NOWHERE = ""


def plain_candidate(book: Book, row: TaskRow, need: Amounts, site: str | None) -> Candidate:
    """Return a task as far as all of its line are alike, but for their preferences."""
    return _candidate(row.policy, need, site, belongs_to(book, row))


@lru_cache(maxsize=4096)
def _candidate(policy: str, need: Amounts, site: str | None, belongs: frozenset[str]) -> Candidate:
    return candidate_of(policy_of(policy), need, site, belongs)


def belongs_to(book: Book, row: TaskRow) -> frozenset[str]:
    """Return those of a task's class, owner and project that have dedicated workers."""
    if not book.fleet.dedications:
        return frozenset()
    return belonging(policy_of(row.policy).task_class, row.owner, row.project) & book.fleet.dedications


def biases(tick: Tick, row: TaskRow) -> Iterator[Bias]:
    """Yield what follows for the place of a task from those of other tasks."""
    policy = policy_of(row.policy)
    if len(tick.book.deaths.get(row.ref, ())) >= SUSPECT:
        yield Bias("host", tuple((host, None) for host in sorted(hosts_of_suspects(tick))))
    if (spread := policy.spread) is not None:
        others = (one for one in tick.book.company.get(row.run, {}).values() if policy_of(one.policy).spread)
        counts = Counter(_value(tick, one.worker, spread.by) for one in others)
        most = spread.max or math.inf
        yield Bias(spread.by, tuple((at, None if n >= most else n * spread.weight * 1000) for at, n in counts.items()))
    if (together := policy.together) is not None and (anchor := _anchor(tick, row, together)) is not None:
        yield Bias(together.by, ((anchor, 0),), None if together.must else together.weight * 1000)


def _anchor(tick: Tick, row: TaskRow, together: Togetherness) -> Attribute | None:
    """Return the place that a task belongs to; None while it is free to choose."""
    anchors, key = tick.book.anchors.setdefault(row.run, {}), (together.tasks, together.by)
    if key in anchors:
        return anchors[key]
    if together.tasks:
        numbers = tick.tx.tasks.numbers_by_name(row.run, together.tasks)
        stored = tick.tx.tasks.load([TaskRef(row.run, n) for n in numbers.values()])
        rows = sorted(map(tick.row, stored.values()), key=lambda one: together.tasks.index(one.name))
        worker = next((one.worker for one in rows if one.worker), None)
    else:
        going = [one for one in tick.book.company.get(row.run, {}).values() if _binds(one)]
        if going:
            return _value(tick, going[0].worker, together.by)
        done = (one for one in tick.finished if one.run == row.run and one.state is State.SUCCEEDED and _binds(one))
        worker = next((one.worker for one in done), None) or tick.tx.tasks.first_together(row.run)
    found = None if worker is None else _value(tick, worker, together.by)
    if found is not None and found != _NOWHERE:
        anchors[key] = found
    return found


def _binds(row: TaskRow) -> bool:
    together = policy_of(row.policy).together
    return together is not None and not together.tasks


def _value(tick: Tick, name: str | None, attribute: str) -> Attribute:
    worker = tick.book.fleet.get(name or "")
    return _NOWHERE if worker is None else worker.attributes.get(attribute, _NOWHERE)


def places(tick: Tick, workers: Sequence[KnownWorker]) -> list[Place]:
    """Return the workers that are heard and described, less what they hold for us and for other schedulers."""
    book, fleet, now = tick.book, tick.book.fleet, tick.now
    elsewhere = book.peers.used(now)
    resources: list[Mapping[Any, Sequence[int]]] = [book.resources, *(one.resources for one in book.peers.demands(now))]
    found = []
    for worker in sorted(workers, key=attrgetter("name"), reverse=True):
        if worker.is_described and fleet.is_heard(worker.name, now):
            name, place = worker.name, bare_place(worker, worker.slots)
            place.free = Amounts(worker.slots - book.used.get(name, 0) - elsewhere.get(name, 0), *place.whole[1:])
            for taken in resources:
                if name in taken:
                    place.free = place.free.minus(Amounts(*taken[name]))
            penalty = fleet.restraints.penalties.get(worker.host)
            strikes = (0, 0.0) if penalty is None else (penalty.strikes, (now - penalty.at).total_seconds())
            place.delay_ms = delay_ms(worker.load, *strikes) + _DOUBT_MS * fleet.is_doubted(name, now)
            place.closes_in_s = fleet.restraints.closes_in_s(worker, now)
            found.append(place)
    # Schedulers hear late of one another's orders, so each begins with other workers among equal ones.
    first = len(found) * sum(other < book.peers.name for other in book.peers.others) // (len(book.peers.others) + 1)
    return found[first:] + found[:first]


def bare_place(worker: KnownWorker, slots: int) -> Place:
    """Return a worker with so many slots as a place without any task."""
    whole = Amounts(slots, *resources_of(worker.has, is_elsewhere=worker.outlives)[1:])
    return Place(
        worker.name, whole, whole, worker.site, worker.attributes, 0, worker.dedicated, worker.cached, worker.speed
    )


def lacks(worker: KnownWorker, row: TaskRow) -> str | None:
    """Say what a worker lacks for a task that was ordered from it: it may have begun again with other attributes."""
    if not worker.is_described:
        return None
    need = read_profile(row.profile).need._replace(slots=1)
    belongs = belonging(policy_of(row.policy).task_class, row.owner, row.project) if worker.dedicated else frozenset()
    return misfit(_candidate(row.policy, need, None, belongs), bare_place(worker, 1))
