"""Converts ready tasks and workers into the `PlacementCandidate` and `PlacementNode` objects that placement uses."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Any

from warrener.messages.heartbeats import get_worker_resources
from warrener.model.ids import TaskRef
from warrener.model.pools import get_pool_queue, split_name
from warrener.model.resources import ResourceVector
from warrener.model.task_queues import get_job_queue
from warrener.model.task_states import TaskState, WaitReason
from warrener.scheduling.placement.costs import (
    AffinityCost,
    AttributeValue,
    PlacementCandidate,
    PlacementNode,
    explain_mismatch,
    get_host_cost_ms,
)
from warrener.scheduling.task_policy import PlacementAffinity
from warrener.workflows.templates.requirement_expressions import parse_requirement
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.worker_matching import build_candidate, build_dedication_selectors
from warrener_services.scheduler.lifecycle.sites import get_required_location
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.tick.tick import Tick

_UNRESPONSIVE_COST_MS = 600_000
"""The placement cost of a worker that did not pick up the last dispatch addressed to it."""
_NO_VALUE = ""
_build_cached_candidate = lru_cache(maxsize=4096)(build_candidate)


def build_base_candidate(tick: Tick, row: TaskRow, need: ResourceVector, pool: str) -> PlacementCandidate:
    """Return the placement input for a task in a pool: its resources, location, requirements and preferences.

    Its cached inputs, run time and affinities are not included.
    """
    location = get_required_location(tick, row, pool)
    return _build_cached_candidate(row.policy, need, location, get_dedication_keys(tick.state, row, pool))


def has_matching_worker(tick: Tick, row: TaskRow, need: ResourceVector, pool: str) -> bool:
    """Return whether an available worker of a pool could run a task if it had no other tasks."""
    candidate = build_base_candidate(tick, row, need, pool)
    return any(
        explain_mismatch(candidate, build_empty_node(worker, worker.slots)) is None
        for worker in tick.state.fleet.list_available(get_pool_queue(pool, row.task_queue), tick.now)
    )


def get_dedication_keys(state: SchedulerState, row: TaskRow, pool: str) -> frozenset[str]:
    """Return the selectors, such as `owner=ada`, that match a task and to which a worker of a pool is dedicated."""
    if not (dedications := state.fleet.get_observations(pool).dedications):
        return frozenset()
    return build_dedication_selectors(row.policy.task_class, row.owner, row.project) & dedications


def iter_affinity_costs(tick: Tick, row: TaskRow, pool: str) -> Iterator[AffinityCost]:
    """Yield the placement costs that depend on where other tasks run, such as those of `spread` and `together`."""
    policy = row.policy
    if tick.state.crashes.is_suspect(row.ref):
        excluded = tuple((host, None) for host in sorted(_list_suspect_hosts(tick.state, pool)))
        yield AffinityCost("host", excluded, reason=WaitReason.ISOLATED)
    if (spread := policy.spread) is not None:
        others = (
            other for other in tick.state.attempts.affinity_tasks.get(row.run, {}).values() if other.policy.spread
        )
        counts = Counter(_get_worker_attribute(tick, other.worker, spread.by) for other in others)
        maximum = spread.max or math.inf
        costs_ms = tuple((value, None if n >= maximum else n * spread.weight * 1000) for value, n in counts.items())
        yield AffinityCost(spread.by, costs_ms, reason=WaitReason.SPREAD)
    together = policy.together
    if together is not None and (anchor := _find_affinity_anchor(tick, row, together)) is not None:
        others_ms = None if together.required else together.weight * 1000
        yield AffinityCost(together.by, ((anchor, 0),), others_ms, WaitReason.TOGETHER)
    if policy.job_requires and get_required_location(tick, row, pool) is None:
        yield AffinityCost("site", tuple((site, 0) for site in _list_build_sites(tick, row)), None)


def _list_build_sites(tick: Tick, row: TaskRow) -> list[str]:
    """Return those of an env task's possible sites whose job workers meet the most of its run's `requires`."""
    fleet = tick.state.fleet
    job_queue = get_job_queue(row.task_queue.partition(".")[2] or None)
    builders, workers = (
        [
            worker
            for worker in fleet.list_available_for(row.project, queue, tick.now)
            if fleet.is_alive(worker.name, tick.now)
        ]
        for queue in (row.task_queue, job_queue)
    )
    met = Counter[str]()
    for texts in row.policy.job_requires:
        rules = [*map(parse_requirement, texts)]
        met.update({worker.site for worker in workers if all(rule.matches(worker.attributes) for rule in rules)})
    sites = {worker.site for worker in builders if explain_worker_mismatch(worker, row) is None}
    max_met = max((met[site] for site in sites), default=0)
    return sorted(site for site in sites if met[site] == max_met)


def _list_suspect_hosts(state: SchedulerState, pool: str) -> set[str]:
    """Return a pool's hosts that have an in-flight task that is suspected of crashing workers."""
    found = set()
    for ref in filter(state.crashes.is_suspect, state.crashes.by_task):
        row = state.attempts.in_flight.get(ref)
        if row is not None and row.worker is not None and row.pool == pool:
            worker = state.fleet.get(row.worker)
            found.add(split_name(worker.host)[1] if worker else row.worker)
    return found


def _find_affinity_anchor(tick: Tick, row: TaskRow, together: PlacementAffinity) -> AttributeValue | None:
    """Return the host, or other worker attribute value, at which `together` places a task, or None if still open."""
    anchors = tick.state.runs.affinity_anchors.setdefault(row.run, {})
    key = (together.tasks, together.by)
    if key in anchors:
        return anchors[key]
    if together.tasks:
        numbers = tick.tx.tasks.get_numbers_by_name(row.run, together.tasks)
        stored = tick.tx.tasks.load([TaskRef(row.run, n) for n in numbers.values()])
        rows = sorted(map(tick.tasks.get_current, stored.values()), key=lambda other: together.tasks.index(other.name))
        worker = next((other.worker for other in rows if other.worker), None)
    else:
        active = [
            other
            for other in tick.state.attempts.affinity_tasks.get(row.run, {}).values()
            if other.policy.sets_affinity
        ]
        if active:
            return _get_worker_attribute(tick, active[0].worker, together.by)
        done = (
            other
            for other in tick.tasks.finished
            if other.run == row.run and other.state is TaskState.SUCCEEDED and other.policy.sets_affinity
        )
        worker = next((other.worker for other in done), None) or tick.tx.tasks.find_affinity_worker(row.run)
    found = None if worker is None else _get_worker_attribute(tick, worker, together.by)
    if found is not None and found != _NO_VALUE:
        anchors[key] = found
    return found


def _get_worker_attribute(tick: Tick, name: str | None, attribute: str) -> AttributeValue:
    worker = tick.state.fleet.get(name or "")
    return _NO_VALUE if worker is None else worker.attributes.get(attribute, _NO_VALUE)


def build_placement_nodes(tick: Tick, workers: Sequence[WorkerRecord]) -> list[PlacementNode]:
    """Return the placement input for each live worker, less the capacity that any scheduler is using.

    Workers whose attributes are not known yet are left out.
    """
    state = tick.state
    fleet = tick.state.fleet
    now = tick.now
    peer_usage = state.peers.get_used_slots(now)
    resources: list[Mapping[Any, Sequence[int]]] = [
        state.attempts.resources,
        *(demand.resources for demand in state.peers.list_demands(now)),
    ]
    found = []
    for worker in sorted(workers, key=attrgetter("name"), reverse=True):
        if worker.has_attributes and fleet.is_alive(worker.name, now):
            name = worker.name
            node = build_empty_node(worker, worker.slots)
            node.free = ResourceVector(
                worker.slots - state.attempts.used_slots.get(name, 0) - peer_usage.get(name, 0), *node.capacity[1:]
            )
            for taken in resources:
                if name in taken:
                    node.free = node.free.minus(ResourceVector(*taken[name]))
            quarantine = fleet.restrictions.quarantines.get(worker.host)
            failures = (
                (0, 0.0) if quarantine is None else (quarantine.failure_count, (now - quarantine.at).total_seconds())
            )
            node.delay_ms = get_host_cost_ms(worker.load, *failures) + _UNRESPONSIVE_COST_MS * fleet.is_unresponsive(
                name, now
            )
            node.drains_in_s = fleet.restrictions.get_time_to_drain_s(worker, now)
            found.append(node)
    # Schedulers learn of each other's dispatches with a delay. To avoid collisions, each scheduler breaks ties between
    # equal workers from a different starting point.
    first = len(found) * sum(other < state.peers.name for other in state.peers.others) // (len(state.peers.others) + 1)
    return found[first:] + found[:first]


def build_empty_node(worker: WorkerRecord, slots: int) -> PlacementNode:
    """Return a placement node for a worker with the given number of slots, as if it had no tasks."""
    capacity = ResourceVector(
        slots, *get_worker_resources(worker.row.attributes, is_remote=worker.row.detached_jobs)[1:]
    )
    return PlacementNode(
        worker.name,
        capacity,
        capacity,
        worker.location,
        worker.attributes,
        0,
        worker.dedicated,
        worker.row.cached,
        worker.row.speed,
    )


def explain_worker_mismatch(worker: WorkerRecord, row: TaskRow) -> str | None:
    """Return why a worker can no longer run a task that was dispatched to it, or None if it still can.

    The worker may have restarted with different attributes since the dispatch.
    """
    if not worker.has_attributes:
        return None
    need = row.scheduling_key.need._replace(slots=1)
    dedication_keys = (
        build_dedication_selectors(row.policy.task_class, row.owner, row.project) if worker.dedicated else frozenset()
    )
    return explain_mismatch(
        _build_cached_candidate(row.policy, need, None, dedication_keys), build_empty_node(worker, 1)
    )
