"""Chooses workers for the tasks of one dispatch pass.

A task that any worker can run goes to the shared broker queue. That is the cheapest option, and a dead worker cannot
delay it. Other tasks are assigned greedily to specific workers, in scheduling order. Afterwards the placement strategy
may find a cheaper assignment for the same tasks.

A short job that requests resources takes further such jobs along once no worker has capacity left. They run after it,
in its list, and keep the worker overbooked until they have ended or the worker has given them back.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import cached_property
from operator import attrgetter
from typing import NamedTuple

import structlog

from warrener.core.errors import describe_error
from warrener.messages.dispatches import MAX_LIST_SIZE
from warrener.model.ids import WorkerName
from warrener.model.pools import PoolQueue
from warrener.model.resources import NO_RESOURCES, ONE_SLOT, get_cache_keys
from warrener.model.task_queues import get_queue_app
from warrener.model.task_states import WaitReason
from warrener.scheduling.placement.costs import PlacementCandidate
from warrener.scheduling.placement.greedy_placement import FreeCapacity, PlacementCostTable, get_locality_wait_s
from warrener.scheduling.placement.strategies import (
    IdenticalTaskGroup,
    NodeAssignment,
    build_placement,
    get_placement_strategy,
)
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.dispatch import reservations
from warrener_services.scheduler.dispatch.batches import is_short_job
from warrener_services.scheduler.dispatch.drivers import build_driver_affinity
from warrener_services.scheduler.dispatch.placement_inputs import (
    build_base_candidate,
    build_placement_nodes,
    get_dedication_keys,
    iter_affinity_costs,
)
from warrener_services.scheduler.dispatch.slot_budget import DispatchBudget
from warrener_services.scheduler.lifecycle.attempts import cap_to_start_deadline
from warrener_services.scheduler.lifecycle.sites import get_required_location
from warrener_services.scheduler.state.priority_bands import ReadyQueue
from warrener_services.scheduler.state.ready_queues import BLOCKED_BY_CAPACITY, BLOCKED_BY_MATCH
from warrener_services.scheduler.state.run_times import get_duration_in_gap_s
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.tick.tick import Tick

log = structlog.get_logger(__name__)

_MIN_PLACED_DURATION_S = 1.0
"""An unconstrained task that is expected to run at least this long is assigned to a worker if the hosts are uneven.

Hosts are uneven if their load per core differs by `_MIN_LOAD_SPREAD`, or their speed by `_MIN_SPEED_RATIO`.
"""
_MIN_LOAD_SPREAD = 0.5
_MIN_SPEED_RATIO = 1.25
_UNPLACED_COST_MS = 10**12
_BLOCKED_COST_MS = 10**6
"""The penalties for leaving a dispatched task unplaced, and for leaving no capacity for a blocked task."""
_STARVATION_TIME = timedelta(seconds=2)
"""How long a single-slot task waits for workers that other schedulers keep full before it gets a reservation."""


class PlacementFailure(NamedTuple):
    """The reason why a task could not be placed.

    Attributes:
        condition: The `BLOCKED_BY_*` condition on which to block the task's ready queue.
        reason: The cause, as `warrener why` reports it.
        candidate: The task as placement evaluated it.
        is_task_specific: Whether other tasks in the same ready queue might still be placed.
    """

    condition: str
    reason: WaitReason
    candidate: PlacementCandidate
    is_task_specific: bool = False


@dataclass(slots=True)
class _PlacedList:
    worker: WorkerName
    size: int = 1


def _find_obstacle(capacity: FreeCapacity, candidate: PlacementCandidate) -> WaitReason:
    """Return why no worker has capacity for a task, by finding the constraint without which one would have."""
    instant = candidate._replace(expected_duration_s=0.0, max_duration_s=0.0)
    if capacity.find_cheapest(instant) is None:
        return _find_excluding_rule(instant, capacity.find_cheapest) or WaitReason.WORKERS_BUSY
    if capacity.find_cheapest(candidate._replace(max_duration_s=0.0)) is None:
        return WaitReason.PLANNED_DRAIN
    return WaitReason.WORKER_RESERVED


def _find_excluding_rule(
    candidate: PlacementCandidate, find_workers: Callable[[PlacementCandidate], object]
) -> WaitReason | None:
    """Return the reason of a placement rule that excludes the last workers that could take a task, if one does."""
    rules = candidate.affinity_costs
    for count in reversed(range(len(rules))):
        if find_workers(candidate._replace(affinity_costs=rules[:count])):
            return rules[count].reason
    return None


class TaskPlacer:
    """Finds workers in one pool for the tasks of one task queue during a dispatch pass.

    `is_contended` means that some of its ready queues are waiting for capacity on specific workers.
    """

    def __init__(
        self,
        tick: Tick,
        queue: PoolQueue,
        workers: Sequence[WorkerRecord],
        budget: DispatchBudget,
        *,
        is_contended: bool,
    ) -> None:
        self._tick = tick
        self._state = tick.state
        self._queue = queue
        self._pool = queue.pool
        self._workers = workers
        self._budget = budget
        self._is_call_queue = get_queue_app(queue.task_queue) is not None
        self._by_site = bool(budget.reserves) and (len(budget.locations) > 1 or bool(self._dedicated))
        self._places_all = (
            self._by_site or (is_contended and not self._is_call_queue) or bool(reservations.get_gaps(tick, queue))
        )
        self._capacity: FreeCapacity | None = None
        self._shared: list[TaskRow] = []
        self._chosen: list[tuple[TaskRow, PlacementCandidate, int, int]] = []
        self._blocked: list[IdenticalTaskGroup] = []
        self._lists = defaultdict[SchedulingKey, list[_PlacedList]](list)

    def can_use_shared_queue(self, row: TaskRow, scheduling_key: SchedulingKey, seconds: float | None) -> bool:
        """Return whether a task with this expected run time may go to the broker queue that all workers share."""
        return not self._places_all and self.suits_any_worker(row, scheduling_key, seconds)

    def suits_any_worker(self, row: TaskRow, scheduling_key: SchedulingKey, seconds: float | None) -> bool:
        """Return whether a task with this expected run time has no reason of its own to be placed."""
        if (
            scheduling_key.need != ONE_SLOT
            or scheduling_key.requirements_digest
            or scheduling_key.depends_on_driver_processes
            or row.ref in self._state.crashes.by_task
        ):
            return False
        if (
            (row.site or scheduling_key.run_location)
            and self._budget.locations != {location := get_required_location(self._tick, row, self._pool)}
            and location
        ):
            return False
        if self._state.fleet.dedications and (
            get_dedication_keys(self._state, row, self._pool) or self._only_dedicated_are_free()
        ):
            return False
        if (
            self._state.fleet.restrictions.suspensions.planned
            and self._estimate_duration_s(seconds) >= self._drains_in_s
        ):
            return False
        if len(self._workers) == 1:
            return True
        is_long = not self._is_call_queue if seconds is None else seconds >= _MIN_PLACED_DURATION_S
        return not (row.policy.prefer or (is_long and self._is_uneven) or self._get_cached_inputs(row))

    def record_shared_dispatch(self, row: TaskRow) -> None:
        """Record that a task was dispatched to the broker queue that all workers share, instead of to one worker.

        If another task is later assigned to a worker in this tick, this task is assigned too, because it affects which
        workers have capacity.
        """
        if not self._is_call_queue:
            self._shared.append(row)

    def place(
        self,
        row: TaskRow,
        ready_queue: ReadyQueue,
        scheduling_key: SchedulingKey,
        seconds: float | None,
        reserved_worker: str | None,
    ) -> WorkerName | PlacementFailure:
        """Allocate capacity for a task and return its worker, or the reason why there is none.

        `reserved_worker` is the worker that was reserved for this task, if any.
        """
        capacity = self._get_capacity(reserved_worker)
        base = self._build_base_candidate(row, scheduling_key)
        if not capacity.cost_table.get_costs(base):
            rule = _find_excluding_rule(base, capacity.cost_table.get_costs)
            return PlacementFailure(BLOCKED_BY_MATCH, rule or WaitReason.WORKERS_UNAVAILABLE, base)
        if self._exceeds_open_slots(scheduling_key):
            return PlacementFailure(BLOCKED_BY_MATCH, WaitReason.STRICT_RESERVE, base)
        candidate = self._build_candidate(
            row, base, seconds, is_owed=self._budget.get_reserved_free(scheduling_key.task_class) > 0
        )
        found = capacity.find_cheapest(candidate)
        is_listable = self._is_listable(row, candidate, seconds)
        if found is None and is_listable and (worker := self._join_list(scheduling_key)) is not None:
            return worker
        if found is None:
            ready_queue.eligible_fraction, ready_queue.max_concurrent_slots = self._estimate_eligible_slots(
                capacity, candidate._replace(inputs=()) if scheduling_key.run else base
            )
            reason = _find_obstacle(capacity, candidate)
            is_task_specific = reason in (WaitReason.WORKER_RESERVED, WaitReason.PLANNED_DRAIN)
            if not is_task_specific and not candidate.affinity_costs:
                self._blocked.append(IdenticalTaskGroup(candidate, len(ready_queue.window), _BLOCKED_COST_MS))
            return PlacementFailure(BLOCKED_BY_CAPACITY, reason, candidate, is_task_specific)
        if (
            reserved_worker is None
            and (candidate.inputs or candidate.prefer or scheduling_key.run)
            and self._should_wait_for_locality(row, found[1] - capacity.cost_table.get_min_cost_ms(candidate))
        ):
            return PlacementFailure(
                BLOCKED_BY_CAPACITY,
                WaitReason.PREFERRED_WORKER,
                base._replace(need=NO_RESOURCES),
                is_task_specific=True,
            )
        capacity.allocate(candidate, found[0])
        self._chosen.append((row, candidate, *found))
        node = capacity.cost_table.nodes[found[0]]
        if is_listable and node.gap is None:
            self._lists[scheduling_key].append(_PlacedList(WorkerName(node.worker)))
        return WorkerName(node.worker)

    def _join_list(self, scheduling_key: SchedulingKey) -> WorkerName | None:
        """Add a job to the shortest list that this pass has begun, and return its worker, unless all are full."""
        shortest = min(self._lists[scheduling_key], key=attrgetter("size"), default=None)
        if shortest is None or shortest.size == MAX_LIST_SIZE:
            return None
        shortest.size += 1
        return shortest.worker

    def _is_listable(self, row: TaskRow, candidate: PlacementCandidate, seconds: float | None) -> bool:
        """Return whether a task is a short job that fits wherever another with its scheduling key does."""
        has_own_rules = candidate.affinity_costs or candidate.inputs or candidate.prefer or row.site
        return (
            candidate.need != ONE_SLOT and not has_own_rules and is_short_job(self._tick, row, seconds, self._workers)
        )

    def has_capacity(self, row: TaskRow, scheduling_key: SchedulingKey, reserved_worker: str | None) -> bool:
        """Return whether an eligible worker has capacity for a task, also by a reservation or in its gap."""
        base = self._build_base_candidate(row, scheduling_key)
        candidate = base._replace(max_duration_s=get_duration_in_gap_s(self._state.history, row))
        return (
            not self._exceeds_open_slots(scheduling_key)
            and self._get_capacity(reserved_worker).find_cheapest(candidate) is not None
        )

    def reserve(self, row: TaskRow, candidate: PlacementCandidate, reserved_worker: str | None) -> None:
        """Reserve a worker for a task that could not be placed, if other tasks could otherwise overtake it forever."""
        tick = self._tick
        if (
            self._capacity is None
            or candidate.need == NO_RESOURCES
            or not (reserved_worker or reservations.can_reserve(tick, self._queue, row, candidate, len(self._workers)))
        ):
            return
        if candidate.need == ONE_SLOT and not (reserved_worker or self._is_starved(row, candidate, self._capacity)):
            return
        if reservations.reserve_worker(
            tick, self._queue, row, candidate, self._capacity, reserved_worker=reserved_worker
        ):
            self._capacity = None
            self._places_all = True  # Tasks that are already placed keep their workers.

    def improve(self) -> None:
        """Reassign this tick's tasks to other workers if that is cheaper or makes room for blocked tasks."""
        if self._capacity is None or not self._chosen:
            return
        cost_table = self._capacity.cost_table
        rows = defaultdict[PlacementCandidate, list[TaskRow]](list)
        greedy: list[tuple[PlacementCandidate, int, int]] = []
        for row, candidate, n, cost in self._chosen:
            node = cost_table.nodes[n]
            # Other placements depended on this one, so it must not move.
            if candidate.affinity_costs or node.gap is not None:
                node.free = node.free.minus(candidate.need) if node.gap is None else NO_RESOURCES
            else:
                rows[candidate].append(row)
                greedy.append((candidate, n, cost))
        groups = [
            *(IdenticalTaskGroup(candidate, len(members), _UNPLACED_COST_MS) for candidate, members in rows.items()),
            *self._blocked,
        ]
        if not rows or len(groups) < 2 or len(cost_table.nodes) < 2:  # noqa: PLR2004
            return
        numbers = {candidate: k for k, candidate in enumerate(rows)}
        assignments = [NodeAssignment(numbers[candidate], n, 1, ms) for candidate, n, ms in greedy]
        initial = build_placement(groups, assignments, "greedy")
        strategy = self._tick.config.placement_strategy
        try:
            best = get_placement_strategy(strategy).improve(groups, cost_table, initial)
            if best.cost_ms >= initial.cost_ms:
                return
            moves = [
                (k, cost_table.nodes[n].worker)
                for k, n, tasks, _ in best.assignments
                if k < len(rows)
                for _ in range(tasks)
            ]
        except (Exception, SystemExit) as error:  # noqa: BLE001 - a faulty plug-in must not stop all dispatching
            log.error("placement strategy failed, placing tasks greedily", name=strategy, reason=describe_error(error))
            return
        if Counter(k for k, _ in moves) == Counter(assignment.group for assignment in assignments):
            for k, worker in moves:
                self._tick.update_task(rows[groups[k].candidate].pop(), worker=worker)
            self._state.schedule_poll(self._tick.now if self._blocked else None)

    def _get_capacity(self, reserved_worker: str | None) -> FreeCapacity:
        """Return the workers' free capacity. Reserved workers offer only their gap, except `reserved_worker`."""
        if self._capacity is None or reserved_worker is not None:
            found = build_placement_nodes(self._tick, self._workers)
            windows = reservations.get_gaps(self._tick, self._queue)
            for node in found:
                node.gap = None if node.worker == reserved_worker else windows.get(node.worker)
            capacity = self._capacity = FreeCapacity(PlacementCostTable(found))
            self._chosen = []
            self._blocked = []
            self._places_all |= not self._is_call_queue and len(found) == len(self._workers)
            while self._shared:
                self._assign_worker(self._shared.pop(), capacity)
        return self._capacity

    def _assign_worker(self, row: TaskRow, capacity: FreeCapacity) -> None:
        candidate = PlacementCandidate()
        if (found := capacity.find_cheapest(candidate)) is not None:
            capacity.allocate(candidate, found[0])
            self._chosen.append((row, candidate, *found))
            due_at = cap_to_start_deadline(
                self._tick, row, self._tick.config.get_dispatch_due_time(self._tick.now, is_shared=False)
            )
            self._tick.update_task(row, worker=capacity.cost_table.nodes[found[0]].worker, due_at=due_at)

    def _build_base_candidate(self, row: TaskRow, key: SchedulingKey) -> PlacementCandidate:
        """Return the part of a task's placement input that decides whether any worker matches it."""
        base = build_base_candidate(self._tick, row, key.need, self._pool)
        if key.depends_on_driver_processes:
            return base._replace(affinity_costs=(build_driver_affinity(self._tick, key, self._workers),))
        return base

    def _build_candidate(
        self, row: TaskRow, base: PlacementCandidate, seconds: float | None, *, is_owed: bool
    ) -> PlacementCandidate:
        """Return a task's full placement input: `base` plus its cached inputs, run times and affinity costs.

        Run times are included only if they affect placement, because equal inputs share their cost calculations.
        """
        state = self._state
        found = (*base.affinity_costs, *iter_affinity_costs(self._tick, row, self._pool))
        if self._by_site and not is_owed:
            found += tuple(self._budget.iter_reserved_exclusions(row.slots))
        duration_s = (
            self._estimate_duration_s(seconds)
            if state.fleet.restrictions.suspensions.planned or self._has_speeds
            else 0.0
        )
        is_reserved = state.peers.others or state.attempts.queue_loads[self._queue].reservations
        max_duration_s = 0.0 if is_owed else get_duration_in_gap_s(state.history, row) if is_reserved else math.inf
        return PlacementCandidate(*base[:5], self._get_cached_inputs(row), duration_s, max_duration_s, found)

    def _get_cached_inputs(self, row: TaskRow) -> tuple[tuple[str, int], ...]:
        """Return the inputs of a task that at least one site has cached, each with its fetch time in milliseconds."""
        if not self._cached or row.templated:
            return ()
        keys = get_cache_keys(row.kind, row.spec.fields)
        return tuple((key, self._cached[key]) for key in keys if key in self._cached)

    def _should_wait_for_locality(self, row: TaskRow, extra_cost_ms: int) -> bool:
        """Return whether a task should wait for a busy worker that suits it better, such as one with its inputs cached.

        It waits for at most half of its start timeout.
        """
        now = self._tick.now
        max_wait_s = self._state.scheduling.policy.locality_wait.total_seconds()
        if (grace_s := row.policy.start_timeout_s) is not None:
            max_wait_s = min(max_wait_s, grace_s / 2)
        remaining_s = get_locality_wait_s(extra_cost_ms, abs(now - (row.ready_at or now)).total_seconds(), max_wait_s)
        self._state.schedule_poll(now + timedelta(seconds=max(remaining_s, 0.05)) if remaining_s else None)
        return remaining_s > 0

    def _is_starved(self, row: TaskRow, candidate: PlacementCandidate, capacity: FreeCapacity) -> bool:
        """Return whether a task has waited a while, and another scheduler uses more slots than we do on its workers."""
        state = self._state
        now = self._tick.now
        if not state.peers.others or now - (row.ready_at or now) < _STARVATION_TIME:
            return False
        names = {
            WorkerName(capacity.cost_table.nodes[n].worker)
            for _, cohort in capacity.cost_table.get_costs(candidate)
            for n in cohort.members
        }
        own_slots = sum(state.attempts.used_slots.get(name, 0) for name in names)
        peer_slots = [sum(other.used.get(name, 0) for name in names) for other in state.peers.list_demands(now)]
        return max(peer_slots, default=0) > own_slots + bool(own_slots)

    def _estimate_eligible_slots(self, capacity: FreeCapacity, candidate: PlacementCandidate) -> tuple[float, int]:
        """Return the fraction of the queue's slots that can run a task, and how many slots such tasks could fill."""
        cohorts = [
            (len(members.members), capacity.cost_table.nodes[members.members[0]].capacity)
            for _, members in capacity.cost_table.get_costs(candidate)
        ]
        slots = sum(number * node_capacity.slots for number, node_capacity in cohorts)
        return slots / self._slots, sum(
            number * node_capacity.count_fitting(candidate.need) * candidate.need.slots
            for number, node_capacity in cohorts
        )

    def _exceeds_open_slots(self, scheduling_key: SchedulingKey) -> bool:
        return bool(self._budget.reserves) and self._budget.exceeds_open_slots(
            scheduling_key.need.slots, scheduling_key.task_class
        )

    def _only_dedicated_are_free(self) -> bool:
        idle = sum(
            max(0, worker.slots - self._state.attempts.used_slots.get(worker.name, 0)) for worker in self._dedicated
        )
        is_spent = self._budget.dispatched + idle >= self._budget.credit.free
        return len(self._dedicated) == len(self._workers) or (bool(self._dedicated) and is_spent)

    def _estimate_duration_s(self, seconds: float | None) -> float:
        return self._state.attempts.queue_loads[self._queue].typical_s if seconds is None else seconds

    @cached_property
    def _slots(self) -> int:
        return sum(worker.slots for worker in self._workers)

    @cached_property
    def _dedicated(self) -> list[WorkerRecord]:
        return [worker for worker in self._workers if worker.dedicated]

    @cached_property
    def _drains_in_s(self) -> float:
        return min(
            self._state.fleet.restrictions.get_time_to_drain_s(worker, self._tick.now) for worker in self._workers
        )

    @cached_property
    def _cached(self) -> dict[str, int]:
        by_location = (
            {worker.location: worker.row.cached for worker in self._workers} if len(self._budget.locations) > 1 else {}
        )
        return {key: cost for cached in by_location.values() for key, cost in cached.items()}

    @cached_property
    def _has_speeds(self) -> bool:
        return any(worker.row.speed != 1 for worker in self._workers)

    @cached_property
    def _is_uneven(self) -> bool:
        loads, speeds = zip(
            *{worker.host: (worker.load, worker.row.speed) for worker in self._workers}.values(), strict=True
        )
        return bool(
            min(max(loads), 1) - min(loads) >= _MIN_LOAD_SPREAD or max(speeds) >= _MIN_SPEED_RATIO * min(speeds)
        )
