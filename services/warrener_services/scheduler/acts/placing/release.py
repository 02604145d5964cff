"""Release: which ready tasks become orders now, in what parcels, and on which queue.

    window ─▶ candidates ─▶ place ─▶ orders ─▶ parcels

Light tasks without constraints take the shared lane of their kind. A task goes to one worker's queue if it takes
several slots, if it or its run works at one of several sites, or if a worker died of it.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

from warrener.ids import TaskRef, WorkerName
from warrener.lanes import Lane, lane_in, of_worker, site_in
from warrener.messages.heartbeats import MISSED_AFTER
from warrener.rules.credit import AHEAD, Credit, credit
from warrener.rules.placing import Placement, place
from warrener.runs import site_name
from warrener.states import Move, State
from warrener.store.tasks import TaskRow
from warrener_services.scheduler.acts.sites import astray
from warrener_services.scheduler.book.book import LaneLoad
from warrener_services.scheduler.book.expected_ends import expected_end
from warrener_services.scheduler.book.fleet.workers import KnownWorker
from warrener_services.scheduler.book.window import Window
from warrener_services.scheduler.tick.tick import Tick

from .bodies import fault_of_next
from .candidates import candidates, places
from .lines import InTurn
from .parcels import bundles, order_again, send
from .room import find_room, waits_for_room


def release(tick: Tick) -> None:
    """Order as many ready tasks of each lane as its workers can start."""
    tick.book.limits.ask_anew()
    lanes: dict[Lane, dict[Lane, Window]] = {}
    for line, window in tick.book.windows.items():
        if len(window):
            lanes.setdefault(lane_in(line), {})[line] = window
    for lane, lines in lanes.items():
        if workers := tick.book.fleet.of_lane(lane, tick.now):
            _release(tick, lane, lines, workers)


def _release(tick: Tick, lane: Lane, lines: Mapping[Lane, Window], workers: Sequence[KnownWorker]) -> None:
    """Order tasks of one lane, and send what was ordered."""
    load, windows = tick.book.lanes[lane], _served(lines, workers)
    in_turn = InTurn(tick.book.limits, windows)
    taken: dict[TaskRef, TaskRow] = {}
    try:
        placements, unplaced = place(
            candidates(tick, in_turn, workers, taken),
            places(tick, workers),
            _credit(tick, lane, sum(map(len, windows)), workers),
            lambda one: in_turn.pass_over(taken[one.task]),
        )
        ordered = _order_all(tick, placements, taken)
        if unplaced:
            able = [(taken[one.task], one.site) for one in unplaced if in_turn.may_order(taken[one.task])]
            _keep_free(tick, load, workers, able)
    finally:  # also when one of them cannot be worked with: the others are not to blame
        for row in taken.values():
            if row.state is State.READY:
                tick.book.window(row.line).put_back([row])
    shared = [one for one, worker in ordered if worker is None]
    for one in shared:
        if one.long_s is not None:  # it travels alone
            send(tick, [taken[one.task]], lane)
    light = [one for one in shared if one.long_s is None]
    are_known = all(one.is_known for one in light)
    for bundle in bundles([taken[one.task] for one in light], load, len(workers), are_known=are_known):
        send(tick, bundle, lane)


def _served(lines: Mapping[Lane, Window], workers: Sequence[KnownWorker]) -> list[Window]:
    """Return the lines without those that name a site where none of these workers is."""
    sites = {site_name(worker.site) for worker in workers} if any(map(site_in, lines)) else ()
    return [window for line, window in lines.items() if not site_in(line) or site_in(line) in sites]


def _credit(tick: Tick, lane: Lane, ready: int, workers: Sequence[KnownWorker]) -> Credit:
    """Return the credit of a lane: our share of its slots, and a little ahead."""
    load = tick.book.lanes[lane]
    whole = sum(worker.slots for worker in workers) + tick.book.fleet.taken_beyond(lane, tick.book.used, tick.now)
    whole += _overbooked(tick, load, workers)
    slots = tick.book.peers.share(lane, whole, load.in_flight + ready, tick.now)
    return credit(
        slots=slots,
        in_flight=load.in_flight,
        per_second=load.per_second,
        most_ahead=_most_ahead(tick, load, slots),
        ending=load.endings.soon(tick.now, tick.book.in_flight),
    )


def _overbooked(tick: Tick, load: LaneLoad, workers: Sequence[KnownWorker]) -> int:
    """Return the slots that a worker which is kept free has too few: other sites must not stand idle for them."""
    kept = tick.book.in_flight.get(load.kept) if load.kept is not None else None
    if kept is None or len({worker.site for worker in workers}) == 1:
        return 0
    return sum(max(0, tick.book.used.get(one.name, 0) - one.whole) for one in workers if one.name == kept.worker)


def _most_ahead(tick: Tick, load: LaneLoad, slots: int) -> float:
    """Return how many slots may be ordered ahead; fewer while a worker is kept free."""
    kept = tick.book.in_flight.get(load.kept) if load.kept is not None else None
    if kept is None or not waits_for_room(tick, kept):
        return math.inf
    return load.per_second * AHEAD.total_seconds() * max(0, slots - kept.weight) / max(1, slots)


def _order_all(tick: Tick, placements: Sequence[Placement], rows: Mapping[TaskRef, TaskRow]) -> Sequence[Placement]:
    """Order the tasks as they were placed, and send the orders that are for one worker alone; return the ordered."""
    left_out: set[TaskRef] = set()
    for one, worker in placements:
        row = rows[one.task]
        tick.doing = row.ref
        if (row.templated or row.site) and not _can_be_ordered(tick, row):
            left_out.add(row.ref)
            continue
        if one.long_s is not None:
            load = tick.book.lanes[row.lane]
            load.endings.expect(row.ref, expected_end(tick.now, one.long_s), tick.book.in_flight, load.in_flight)
        _order(tick, row, worker)
        if worker is not None:
            send(tick, [row], of_worker(worker))
    tick.doing = None
    return [placed for placed in placements if placed[0].task not in left_out] if left_out else placements


def _keep_free(
    tick: Tick, load: LaneLoad, workers: Sequence[KnownWorker], unplaced: Sequence[tuple[TaskRow, str | None]]
) -> None:
    """Choose one worker to keep free for the first task that fits nowhere, if it is time, and order the task there."""
    found = find_room(tick, load, list(places(tick, workers)), unplaced)
    if found is not None and _can_be_ordered(tick, found[0]):
        row, room = found
        _order(tick, row, room.worker)
        order_again(tick, row)


def _can_be_ordered(tick: Tick, row: TaskRow) -> bool:
    """Tell whether the next attempt has its section, and its run's folder; if not, the task fails in the next tick."""
    if fault_of_next(tick, row) is None and astray(tick, row) is None:
        return True
    tick.note(row)
    row.due_at = tick.now
    tick.book.look_by(tick.now)
    return False


def _order(tick: Tick, row: TaskRow, worker: WorkerName | None) -> None:
    if row.limits:
        tick.rely_on_all_shards()
    timeout = tick.terms.order_timeout
    due_at = tick.now + (timeout if worker is None else min(timeout, MISSED_AFTER))
    tick.move(
        row, Move.ORDER, attempt=tick.terms.next_attempt(row), worker=worker, boot=None, ordered_at=tick.now,
        started_at=None, due_at=due_at,
    )  # fmt: skip
