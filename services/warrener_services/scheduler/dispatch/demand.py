"""The demand of a scheduler, told to the others after a tick."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import timedelta
from heapq import nlargest
from itertools import islice
from typing import TypeVar

import structlog

from warrener.core.field_types import LARGEST, LONGEST_S
from warrener.core.ids import is_name
from warrener.core.run_states import site_name
from warrener.core.task_queues import BOUND, Lane
from warrener.db.rows.tasks import TaskRow
from warrener.messages.control import Demand, LaneDemand
from warrener.workflow.worker_matching import names_of_task
from warrener_services.scheduler.dispatch import reservations
from warrener_services.scheduler.dispatch.budget import in_reserve, is_strict, wanted, within_limits
from warrener_services.scheduler.state.peers import AGAIN_EVERY, ALONE_EVERY, AT_ONCE, TELL_EVERY
from warrener_services.scheduler.state.ready_queues import LIMIT, MATCH, RATE, blocked_on
from warrener_services.scheduler.tick.tick import Tick

log = structlog.get_logger(__name__)
T = TypeVar("T")

_MOST_LANES = 1_000
"""How many lanes a message names, those with the most work first. A longer message could not be read."""
_MOST_QUEUED = 10_000
_MOST_SITES = 1_000
"""The same for the sites of a lane: workflows can name any."""
_MOST_RESERVED = 200
_OF_WORKERS_BYTES = 120_000
"""The room of each table by worker. Of the workers beyond it the others hear nothing, and may order too much there."""


def tell(tick: Tick) -> None:
    """Tell our demand for each lane, if it is time. An engine without a name, as in a test, tells nothing."""
    peers = tick.book.peers
    since = peers.since_told(tick.now)
    if not peers.name or since < (AT_ONCE if peers.others else ALONE_EVERY):
        return
    lanes = _lanes(tick)
    if since < AGAIN_EVERY and not (_worth_sharing(tick, lanes, since) if peers.others else not peers.has_told(lanes)):
        return
    used = _some(((name, n) for name, n in tick.book.used.items() if n > 0), each_bytes=12) if peers.others else {}
    heard = tick.book.fleet.slots(tick.now)
    slots = {lane: heard[lane] for lane in islice(dict.fromkeys((*lanes, *heard)), _MOST_LANES)}
    heaviest = _heaviest(tick)
    described = {lane: _described(tick, lane, demand, heaviest.get(lane, 1)) for lane, demand in lanes.items()}
    speeds = ((worker.name, worker.speed) for worker in tick.book.fleet if worker.speed != 1)
    demand = Demand(
        scheduler=peers.name, lanes=described, used=used, slots=slots, speeds=_some(speeds, each_bytes=24),
        resources=_some(tick.book.resources.items(), each_bytes=32),
        reserved=dict(islice(reservations.told(tick), _MOST_RESERVED)),
    )  # fmt: skip
    tick.out.hint("demand", demand)
    peers.told(lanes, tick.now)


def _some(by_worker: Iterable[tuple[str, T]], *, each_bytes: int) -> dict[str, T]:
    """Return as many entries as a table has room for, if each takes so many bytes beside its name."""
    found: dict[str, T] = {}
    left = _OF_WORKERS_BYTES
    for name, value in by_worker:
        if (left := left - len(name) - each_bytes) < 0:
            break
        found[name] = value
    return found


def _worth_sharing(tick: Tick, lanes: dict[Lane, LaneDemand], since: timedelta) -> bool:
    """Tell whether the other schedulers need to know our demand, to share slots with us."""
    turned = tick.book.peers.turned(lanes)
    if not lanes and not turned:
        return False  # a silent scheduler has no demand
    return since >= TELL_EVERY or any(_matters(tick, lane, lanes) for lane in turned)


def _lanes(tick: Tick) -> dict[Lane, LaneDemand]:
    book = tick.book
    found: dict[Lane, LaneDemand] = {}
    for lane in book.lanes.keys() | book.lines.lanes.keys():
        in_flight = max(0, book.lanes[lane].in_flight if lane in book.lanes else 0)
        book.lines.fronts(book.lines.lanes[lane])
        ready, weight = wanted(book, lane)
        if in_flight or book.lines.lanes[lane].lines:
            found[lane] = LaneDemand(in_flight=in_flight, ready=min(ready, LARGEST), weight=weight)
            if lane in book.scheduling.file.reserves:
                found[lane] = _beside_reserves(tick, lane, found[lane])
    return dict(nlargest(_MOST_LANES, found.items(), key=lambda one: one[1].total))


def _beside_reserves(tick: Tick, lane: Lane, demand: LaneDemand) -> LaneDemand:
    """Add the facts by which schedulers keep the reserves of a lane together."""
    book, load = tick.book, tick.book.lanes[lane]
    reserved = in_reserve(book, lane, len({one.site for one in book.fleet.of_lane(lane, tick.now)}))
    is_idle = demand.in_flight <= reserved and is_strict(book, lane)
    slots = [line.profile.need.slots for _, line in book.lines.fronts(book.lines.lanes[lane]) if is_idle]
    if not (slots and book.peers.had(lane)):
        load.idle_since = load.turn_since = None
    if slots:
        load.idle_since = load.idle_since or tick.now
    return demand.model_copy(
        update={"in_reserve": reserved, "idle_since": load.idle_since, "next_slots": max(slots, default=0)}
    )


def _queued(tick: Tick, lane: Lane) -> Iterator[TaskRow]:
    """Yield the ready tasks that more workers could start, if they are like those that are there."""
    pauses = tick.book.fleet.restraints.pauses
    for line in tick.book.lines.lanes[lane].lines.values():
        word, first = blocked_on(line), line.window.first
        is_paused = bool(pauses) and first is not None and not pauses.isdisjoint(names_of_task(first))
        if not is_paused and word not in (LIMIT, RATE) and not (word == MATCH and line.profile.asks):
            yield from islice(line.window, within_limits(tick.book, line))


def _heaviest(tick: Tick) -> dict[Lane, int]:
    """Return, for each lane with a heavy task in flight, the most slots that one task takes."""
    found: dict[Lane, int] = {}
    for row in tick.book.in_flight.values():
        if row.weight > 1:
            found[row.lane] = max(row.weight, found.get(row.lane, 1))
    return found


def _described(tick: Tick, lane: Lane, demand: LaneDemand, heaviest: int) -> LaneDemand:
    """Add the facts by which workers and `elastic` give slots to a lane."""
    book = tick.book
    load = book.lanes.get(lane)
    ready = list(islice(_queued(tick, lane), _MOST_QUEUED))
    weights = [row.weight for row in ready]
    sites: Counter[str] = Counter()
    if lane in BOUND:
        for row in ready:
            if is_name(site := row.site or site_name(book.sites.get(row.run))):
                sites[site] += row.weight
    oldest = min([row.ready_at for row in ready if row.ready_at is not None], default=tick.now)
    return demand.model_copy(
        update={
            "queued": sum(weights),
            "sites": dict(sites.most_common(_MOST_SITES)),
            "heaviest": max([heaviest, *weights]),
            "oldest_s": min(max((tick.now - oldest).total_seconds(), 0.0), LONGEST_S),
            "method": load.method if load else "",
            "mean_s": load.typical_s if load else 0.0,
        }
    )


def _matters(tick: Tick, lane: Lane, lanes: dict[Lane, LaneDemand]) -> bool:
    """Tell whether our demand for a lane changes the share of others: the lane has fewer slots than all want."""
    peers = tick.book.peers
    own = max(peers.had(lane), lanes[lane].total if lane in lanes else 0)
    slots = sum(worker.slots for worker in tick.book.fleet.of_lane(lane, tick.now))
    slots += tick.book.fleet.taken_beyond(lane, tick.book.used, tick.now)
    return peers.others_want(lane, tick.now) + own > slots
