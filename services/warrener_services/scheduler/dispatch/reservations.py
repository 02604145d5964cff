"""The reservations of a lane: each keeps room on one worker for a ready task (`warrener.scheduling.placement.capacity`).

The task holds nothing else meanwhile. A reservation is in the book alone: the next scheduler makes it anew. Schedulers
tell one another theirs with their demand.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Hashable, Iterator

from warrener.core.field_types import LONGEST_S
from warrener.core.task_queues import Lane
from warrener.core.task_states import State
from warrener.db.rows.tasks import TaskRow
from warrener.messages.control import Reserved
from warrener.scheduling.placement.capacity import End, FreeRoom, left_s, soonest, vacancy
from warrener.scheduling.placement.costs import Backfill, Candidate
from warrener.scheduling.placement.resources import PLENTY, Amounts
from warrener.scheduling.scheduling_key import read_profile
from warrener_services.scheduler.dispatch.estimates import bound_s
from warrener_services.scheduler.state.peers import SILENT
from warrener_services.scheduler.state.scheduler_state import Reservation
from warrener_services.scheduler.tick.tick import Tick


def _key_of(row: TaskRow, one: Candidate) -> tuple[int, Hashable]:
    """Return the priority of a task, and its class of requirement."""
    return row.priority, (one.site, tuple(said.text for said in one.requires), one.belongs, one.need.gpus > 0)


def may_reserve(tick: Tick, row: TaskRow, one: Candidate, workers: int) -> bool:
    """Tell whether those of a task's priority and above have no reservation of its class, nor half of the workers."""
    ahead = [alike for priority, alike in tick.book.lanes[row.lane].reservations if priority >= row.priority]
    return _key_of(row, one)[1] not in ahead and 2 * len(ahead) < workers


def backfills(tick: Tick, lane: Lane) -> dict[str, Backfill]:
    """Return the terms of the reserved workers, ours and those of other schedulers."""
    found = {
        worker: Backfill(max(0.0, (one.within_s or 0.0) - SILENT.total_seconds()), Amounts(*one.spare))
        for demand in tick.book.peers.demands(tick.now)
        for worker, one in demand.reserved.items()
        if tick.book.fleet.serves(worker, lane)
    }
    return found | {one.worker: one.vacancy.backfill for one in tick.book.lanes[lane].reservations.values()}


def reserve(tick: Tick, row: TaskRow, one: Candidate, room: FreeRoom, had: str | None) -> bool:
    """Reserve the worker that has room for a task first; `had`: its worker so far. Return whether there is one."""
    places, reservations = room.offers.places, tick.book.lanes[row.lane].reservations
    members = [n for _, cohort in room.offers.of(one) for n in cohort.members]
    able = {places[n].worker: n for n in members if places[n].backfill is None or places[n].worker == had}
    able = {name: n for name, n in able.items() if not tick.book.fleet.is_doubted(name, tick.now)} or able
    if not able:
        return False
    ends = _ends(tick, able)
    vacancies = {name: vacancy(one.need, room.free[n], ends[name]) for name, n in able.items()}
    worker = soonest(vacancies, had)
    reservations[_key_of(row, one)] = Reservation(row.ref, worker, vacancies[worker], tick.now)
    tick.book.peers.has_news |= worker != had
    return True


def _ends(tick: Tick, workers: Container[str]) -> dict[str, list[End]]:
    found: dict[str, list[End]] = defaultdict(list)
    for row in tick.book.in_flight.values():
        if row.worker is not None and row.worker in workers and row.state is not State.UNREACHABLE:
            need = Amounts(row.weight, *read_profile(row.profile).need[1:])
            found[row.worker].append((_left_s(tick, row), need))
    return found


def _left_s(tick: Tick, row: TaskRow) -> float:
    return left_s(bound_s(tick.book.history, row), (tick.now - (row.started_at or tick.now)).total_seconds())


def backfill_beside_reserves(tick: Tick, heavy: TaskRow, free: int) -> Backfill:
    """Return the terms for starting before a task that needs more slots than are free beside the reserves of its lane.

    Args:
        tick: The current tick.
        heavy: The waiting task. If it needs more than all unreserved slots, it starts when they are all free.
        free: The unreserved slots that are free now.
    """
    held = {name for name, one in tick.book.scheduling.file.reserves[heavy.lane].items() if not one.lend}
    ends = [
        (_left_s(tick, row), Amounts(row.weight))
        for row in tick.book.in_flight.values()
        if row.lane == heavy.lane and read_profile(row.profile).task_class not in held
    ]
    free = max(0, free)
    need = min(heavy.weight, free + sum(taken.slots for _, taken in ends))
    return vacancy(Amounts(need), Amounts(free), ends).backfill


def told(tick: Tick) -> Iterator[tuple[str, Reserved]]:
    """Yield our reservations for other programs."""
    for load in tick.book.lanes.values():
        for task, worker, (in_s, _, spare), at in load.reservations.values():
            within_s = max(0.0, in_s - (tick.now - at).total_seconds()) if in_s <= LONGEST_S else None
            room = [min(max(0, amount), PLENTY) for amount in spare]
            yield worker, Reserved(run=task.run, n=task.n, within_s=within_s, spare=room)
