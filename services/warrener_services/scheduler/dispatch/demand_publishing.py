"""Computes this scheduler's demand for slots, and publishes it to the other services after a tick."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from itertools import islice, zip_longest
from typing import TypeVar

import structlog

from warrener.formats.field_types import MAX_DURATION_S, MAX_INT32
from warrener.messages.control import QueueDemand, SchedulerDemand
from warrener.model.ids import is_valid_name
from warrener.model.pools import PoolQueue, get_pool_queue, get_worker_pool
from warrener.model.task_queues import SITE_BOUND_QUEUES
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.dispatch import reservations
from warrener_services.scheduler.dispatch.dispatcher import find_pause
from warrener_services.scheduler.dispatch.queue_waits import update_queue_waits
from warrener_services.scheduler.dispatch.slot_budget import (
    compute_queue_demand,
    count_reserved_in_flight,
    count_within_limits,
    has_strict_reserve,
)
from warrener_services.scheduler.state.peer_demand import (
    MIN_PUBLISH_INTERVAL,
    PUBLISH_INTERVAL,
    REPUBLISH_INTERVAL,
    SOLO_PUBLISH_INTERVAL,
)
from warrener_services.scheduler.state.ready_queues import (
    BLOCKED_BY_LIMIT,
    BLOCKED_BY_MATCH,
    BLOCKED_BY_RATE,
    get_block_condition,
)
from warrener_services.scheduler.tick.tick import Tick

log = structlog.get_logger(__name__)
T = TypeVar("T")

_MAX_TASK_QUEUES = 1_000
"""The maximum number of task queues in a demand message, busiest first. Receivers would reject a longer message."""
_MAX_QUEUED = 10_000
_MAX_SITES = 1_000
"""The maximum number of sites listed per task queue. A bound is needed because workflows can name any site."""
_MAX_RESERVATIONS = 200
_MAX_WORKER_TABLE_BYTES = 120_000
"""The size limit of each per-worker table in a demand message.

Other schedulers get no information about the workers that do not fit, and may dispatch too much to them.
"""


def publish_demand(tick: Tick) -> None:
    """Broadcast how many slots this scheduler uses and needs in each task queue, if an update is due.

    The message also says why the ready queues are waiting. An update is due as soon as one of these reasons changes.
    A scheduler without a name, as in tests, never publishes.
    """
    peers = tick.state.peers
    since = peers.get_time_since_publish(tick.now)
    if not peers.name:
        return
    has_new_waits = update_queue_waits(tick)
    if not has_new_waits and since < (MIN_PUBLISH_INTERVAL if peers.others else SOLO_PUBLISH_INTERVAL):
        return
    demands = _compute_demands(tick)
    is_due = has_new_waits or since >= REPUBLISH_INTERVAL
    if not is_due and not (_should_publish(tick, demands, since) if peers.others else not peers.is_published(demands)):
        return
    used = (
        _truncate_table(((name, n) for name, n in tick.state.attempts.used_slots.items() if n > 0), each_bytes=12)
        if peers.others
        else {}
    )
    detailed = {queue: _add_scaling_details(tick, queue, demand) for queue, demand in demands.items()}
    demand = SchedulerDemand(
        scheduler=peers.name,
        task_queues=detailed,
        used=used,
        resources=_truncate_table(tick.state.attempts.resources.items(), each_bytes=32),
        reserved=dict(islice(reservations.iter_published_reservations(tick), _MAX_RESERVATIONS)),
        waits=tick.state.queue_waits.waits,
        omits_waits=tick.state.queue_waits.is_truncated,
    )
    tick.outbox.send_hint("demand", demand)
    peers.mark_published(demands, tick.now)


def _interleave_pools(entries: Iterable[T], get_pool: Callable[[T], str]) -> Iterator[T]:
    """Yield an entry of each worker pool in turn, so that no pool can push the others out of a truncated table."""
    by_pool: dict[str, list[T]] = {}
    for entry in entries:
        by_pool.setdefault(get_pool(entry), []).append(entry)
    return (entry for turn in zip_longest(*by_pool.values()) for entry in turn if entry is not None)


def _truncate_table(by_worker: Iterable[tuple[str, T]], *, each_bytes: int) -> dict[str, T]:
    """Return the per-worker entries that fit in a demand message, if each takes `each_bytes` plus its name's length."""
    found: dict[str, T] = {}
    remaining_bytes = _MAX_WORKER_TABLE_BYTES
    for name, value in _interleave_pools(by_worker, lambda entry: get_worker_pool(entry[0])):
        if (remaining_bytes := remaining_bytes - len(name) - each_bytes) < 0:
            break
        found[name] = value
    return found


def _should_publish(tick: Tick, demands: dict[PoolQueue, QueueDemand], since: timedelta) -> bool:
    """Return whether the other schedulers need an update now in order to divide the slots correctly."""
    toggled = tick.state.peers.list_toggled_queues(demands)
    if not demands and not toggled:
        return False  # The other schedulers treat silence as zero demand.
    return since >= PUBLISH_INTERVAL or any(_affects_peer_shares(tick, queue, demands) for queue in toggled)


def _compute_demands(tick: Tick) -> dict[PoolQueue, QueueDemand]:
    state = tick.state
    found: dict[PoolQueue, QueueDemand] = {}
    waiting = {get_pool_queue(pool, name) for name, group in state.ready_queues.groups.items() for pool in group.pools}
    for queue in waiting.union(state.attempts.queue_loads):
        group = state.ready_queues.groups[queue.task_queue]
        in_flight = max(0, state.attempts.queue_loads[queue].in_flight if queue in state.attempts.queue_loads else 0)
        state.ready_queues.list_heads(group, queue.pool)
        ready, weight = compute_queue_demand(state, queue)
        if in_flight or group.pools[queue.pool]:
            found[queue] = QueueDemand(in_flight=in_flight, ready=min(ready, MAX_INT32), weight=weight)
            if queue.task_queue in state.scheduling.policy.reserves:
                found[queue] = _add_reserve_details(tick, queue, found[queue])
    busiest = sorted(found.items(), key=lambda entry: -entry[1].total)
    return dict(islice(_interleave_pools(busiest, lambda entry: entry[0].pool), _MAX_TASK_QUEUES))


def _add_reserve_details(tick: Tick, queue: PoolQueue, demand: QueueDemand) -> QueueDemand:
    """Add to a task queue's demand the fields that schedulers need to keep its reserved slots free together."""
    state = tick.state
    load = tick.state.attempts.queue_loads[queue]
    reserved = count_reserved_in_flight(
        state, queue, len({entry.location for entry in state.fleet.list_available(queue, tick.now)})
    )
    is_idle = demand.in_flight <= reserved and has_strict_reserve(state, queue)
    slots = [
        ready_queue.key.need.slots
        for _, ready_queue in state.ready_queues.list_heads(state.ready_queues.groups[queue.task_queue], queue.pool)
        if is_idle
    ]
    if not (slots and state.peers.get_published_demand(queue)):
        load.idle_since = load.turn_since = None
    if slots:
        load.idle_since = load.idle_since or tick.now
    return demand.model_copy(
        update={"in_reserve": reserved, "idle_since": load.idle_since, "next_slots": max(slots, default=0)}
    )


def _iter_startable_tasks(tick: Tick, queue: PoolQueue) -> Iterator[TaskRow]:
    """Yield the ready tasks that could start if there were more workers like the existing ones."""
    pool = queue.pool
    for ready_queue in tick.state.ready_queues.groups[queue.task_queue].queues.values():
        condition = get_block_condition(ready_queue)
        first = ready_queue.window.first
        is_unmatched = condition == BLOCKED_BY_MATCH or (ready_queue, pool) in tick.state.ready_queues.unmatched_pools
        is_paused = first is not None and find_pause(tick.state, first) is not None
        if (
            not is_paused
            and pool in ready_queue.pools
            and condition not in (BLOCKED_BY_LIMIT, BLOCKED_BY_RATE)
            and not (is_unmatched and ready_queue.key.requirements_digest)
        ):
            yield from islice(ready_queue.window, count_within_limits(tick.state, ready_queue))


def _add_scaling_details(tick: Tick, queue: PoolQueue, demand: QueueDemand) -> QueueDemand:
    """Add to a task queue's demand the backlog details that the autoscaler uses to decide on its workers."""
    state = tick.state
    load = state.attempts.queue_loads.get(queue)
    ready = list(islice(_iter_startable_tasks(tick, queue), _MAX_QUEUED))
    sites: Counter[str] = Counter()
    if queue.task_queue in SITE_BOUND_QUEUES:
        for row in ready:
            location = state.runs.sites.get(row.run)
            site = row.site or (location.site if location else "")
            if is_valid_name(site):
                sites[site] += row.slots
    oldest = min([row.ready_at for row in ready if row.ready_at is not None], default=tick.now)
    return demand.model_copy(
        update={
            "queued": sum(row.slots for row in ready),
            "sites": dict(sites.most_common(_MAX_SITES)),
            "oldest_s": min(max((tick.now - oldest).total_seconds(), 0.0), MAX_DURATION_S),
            "mean_s": load.typical_s if load else 0.0,
        }
    )


def _affects_peer_shares(tick: Tick, queue: PoolQueue, demands: dict[PoolQueue, QueueDemand]) -> bool:
    """Return whether total demand exceeds a task queue's slots, so that our demand affects the others' shares."""
    peers = tick.state.peers
    own = max(peers.get_published_demand(queue), demands[queue].total if queue in demands else 0)
    slots = tick.state.count_queue_slots(queue, tick.state.fleet.list_available(queue, tick.now), tick.now)
    return sum(demand.total for demand in peers.get_queue_demands(queue, tick.now).values()) + own > slots
