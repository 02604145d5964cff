"""Worker reservations, each of which keeps capacity on one worker for a ready task.

`warrener.scheduling.placement.greedy_placement` explains the algorithm. A task with a reservation holds no other
resource. Reservations exist only in memory, so a scheduler that takes over creates them again. Schedulers publish their
reservations to each other in their demand messages.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Hashable, Iterable, Iterator

from warrener.formats.field_types import MAX_DURATION_S
from warrener.messages.control import PeerWorkerReservationNotice
from warrener.model.pools import PoolQueue, get_pool_queue, get_worker_pool
from warrener.model.resources import UNLIMITED, ResourceVector
from warrener.model.task_states import TaskState
from warrener.scheduling.placement.costs import PlacementCandidate, ReservationGap
from warrener.scheduling.placement.greedy_placement import (
    ExpectedRelease,
    FreeCapacity,
    choose_reserved_worker,
    compute_vacancy,
    get_max_remaining_s,
)
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.state.attempts import WorkerReservation
from warrener_services.scheduler.state.peer_demand import DEMAND_TTL
from warrener_services.scheduler.state.run_times import get_max_duration_s
from warrener_services.scheduler.tick.tick import Tick


def _build_reservation_key(row: TaskRow, candidate: PlacementCandidate) -> tuple[int, Hashable]:
    """Return a task's priority and placement requirements. A task queue reserves at most one worker per such pair."""
    return row.priority, (
        candidate.location,
        tuple(requirement.text for requirement in candidate.requires),
        candidate.dedication_keys,
        candidate.need.gpus > 0,
    )


def can_reserve(tick: Tick, queue: PoolQueue, row: TaskRow, candidate: PlacementCandidate, workers: int) -> bool:
    """Return whether a worker may be reserved for a task that is waiting for capacity.

    It may not if tasks of equal or higher priority have reserved half of the workers, or if one of them with the same
    requirements has a reservation.
    """
    ahead = [
        requirement_key
        for priority, requirement_key in tick.state.attempts.queue_loads[queue].reservations
        if priority >= row.priority
    ]
    return _build_reservation_key(row, candidate)[1] not in ahead and 2 * len(ahead) < workers


def get_gaps(tick: Tick, queue: PoolQueue) -> dict[str, ReservationGap]:
    """Return, for each worker that any scheduler has reserved, the time and resources other tasks may still use."""
    found = {
        worker: ReservationGap(
            max(0.0, (reservation.within_s or 0.0) - DEMAND_TTL.total_seconds()), ResourceVector(*reservation.spare)
        )
        for demand in tick.state.peers.list_demands(tick.now)
        for worker, reservation in demand.reserved.items()
        if get_worker_pool(worker) == queue.pool and tick.state.fleet.serves(worker, queue.task_queue)
    }
    return found | {
        reservation.worker: reservation.vacancy.gap
        for reservation in tick.state.attempts.queue_loads[queue].reservations.values()
    }


def reserve_worker(
    tick: Tick,
    queue: PoolQueue,
    row: TaskRow,
    candidate: PlacementCandidate,
    capacity: FreeCapacity,
    *,
    reserved_worker: str | None,
) -> bool:
    """Reserve the worker that will have capacity for a task soonest, and return whether one was found.

    `reserved_worker` is the worker that the task had reserved before, if any.
    """
    nodes = capacity.cost_table.nodes
    reservations = tick.state.attempts.queue_loads[queue].reservations
    members = [n for _, cohort in capacity.cost_table.get_costs(candidate) for n in cohort.members]
    eligible = {nodes[n].worker: n for n in members if nodes[n].gap is None or nodes[n].worker == reserved_worker}
    eligible = {
        name: n for name, n in eligible.items() if not tick.state.fleet.is_unresponsive(name, tick.now)
    } or eligible
    if not eligible:
        return False
    releases = _list_expected_releases(tick, eligible)
    vacancies = {
        name: compute_vacancy(candidate.need, capacity.free[n], releases[name]) for name, n in eligible.items()
    }
    worker = choose_reserved_worker(vacancies, reserved_worker)
    reservations[_build_reservation_key(row, candidate)] = WorkerReservation(
        row.ref, worker, vacancies[worker], tick.now
    )
    tick.state.peers.has_changes |= worker != reserved_worker
    return True


def cancel_reservations(tick: Tick, row: TaskRow, pools: Iterable[str]) -> None:
    """Release the workers that these pools have reserved for a task."""
    for pool in pools:
        reservations = tick.state.attempts.queue_loads[get_pool_queue(pool, row.task_queue)].reservations
        for key in [key for key, reservation in reservations.items() if reservation.task == row.ref]:
            del reservations[key]


def _list_expected_releases(tick: Tick, workers: Container[str]) -> dict[str, list[ExpectedRelease]]:
    found: dict[str, list[ExpectedRelease]] = defaultdict(list)
    for row in tick.state.attempts.in_flight.values():
        if row.worker is not None and row.worker in workers and row.state is not TaskState.UNREACHABLE:
            need = ResourceVector(row.slots, *row.scheduling_key.need[1:])
            found[row.worker].append((_get_remaining_s(tick, row), need))
    return found


def _get_remaining_s(tick: Tick, row: TaskRow) -> float:
    return get_max_remaining_s(
        get_max_duration_s(tick.state.history, row), (tick.now - (row.started_at or tick.now)).total_seconds()
    )


def get_unreserved_gap(tick: Tick, queue: PoolQueue, large_task: TaskRow, free: int) -> ReservationGap:
    """Return the conditions under which other tasks may overtake a task that is waiting for unreserved slots.

    Args:
        tick: The current tick.
        queue: The task queue and the pool whose slots the task waits for.
        large_task: The waiting task. If it needs more than all unreserved slots, it starts when all of them are free.
        free: The number of unreserved slots that are free now.
    """
    held = {
        name
        for name, reserve in tick.state.scheduling.policy.reserves[large_task.task_queue].items()
        if not reserve.lend
    }
    releases = [
        (_get_remaining_s(tick, row), ResourceVector(row.slots))
        for row in tick.state.attempts.in_flight.values()
        if row.pool_queue == queue and row.scheduling_key.task_class not in held
    ]
    free = max(0, free)
    need = min(large_task.slots, free + sum(taken.slots for _, taken in releases))
    return compute_vacancy(ResourceVector(need), ResourceVector(free), releases).gap


def iter_published_reservations(tick: Tick) -> Iterator[tuple[str, PeerWorkerReservationNotice]]:
    """Yield this scheduler's reservations, by worker name, in the form used by demand messages."""
    for load in tick.state.attempts.queue_loads.values():
        for task, worker, (in_s, _, spare), at in load.reservations.values():
            within_s = max(0.0, in_s - (tick.now - at).total_seconds()) if in_s <= MAX_DURATION_S else None
            amounts = [min(max(0, amount), UNLIMITED) for amount in spare]
            yield worker, PeerWorkerReservationNotice(run=task.run, n=task.n, within_s=within_s, spare=amounts)
