"""The dispatch pass, which runs once per tick and decides which ready tasks are sent to workers.

    pick a ready queue ─▶ paused? ─▶ limits? ─▶ rate? ─▶ credit? ─▶ place ─▶ dispatch ─▶ optimize ─▶ batch

Tasks that hold a worker reservation are tried first, then classes with unused reserved slots. All other tasks follow in
priority order, with occasional exceptions made by the starvation guard.

When a task fails a check, the later checks have no effect, and its ready queue is blocked until that condition changes.
When a task runs out of credit, the pass ends for that task queue, so that no other task overtakes it.
The pass notes both causes, and `queue_waits.py` publishes them for `warrener why`.

Each worker pool has its own pass over a task queue, with its own credit, and sees only the ready queues of the projects
that it serves. A full or stalled pool therefore holds up no other. If several pools may take a task, the least utilized
one is asked first, and the task belongs to a pool only once it is dispatched.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from operator import itemgetter

from warrener.model.ids import WorkerName
from warrener.model.pools import DEFAULT_POOL, PoolQueue, get_pool_queue
from warrener.model.resources import ONE_SLOT, ResourceVector
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import TaskQueue
from warrener.model.task_states import TaskRole, TaskState, TaskTransition, WaitReason
from warrener.scheduling.ordering import FAIR_SHARE_QUANTUM_S
from warrener.scheduling.placement.costs import ReservationGap
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.worker_matching import list_pause_selectors
from warrener_services.scheduler.dispatch.batches import send_dispatches
from warrener_services.scheduler.dispatch.circuits import get_circuit_allowance
from warrener_services.scheduler.dispatch.drivers import drop_lost_process
from warrener_services.scheduler.dispatch.placement_inputs import has_matching_worker
from warrener_services.scheduler.dispatch.placer import PlacementFailure, TaskPlacer
from warrener_services.scheduler.dispatch.reservations import cancel_reservations, get_unreserved_gap
from warrener_services.scheduler.dispatch.slot_budget import DispatchBudget
from warrener_services.scheduler.lifecycle.attempts import (
    apply_templated_timeout,
    build_attempt_spec,
    cap_to_start_deadline,
    check_next_spec,
    get_auto_memory_bytes,
    has_attempt_spec,
)
from warrener_services.scheduler.lifecycle.reuse.leases import is_still_miss, recall, take_lease
from warrener_services.scheduler.lifecycle.sites import check_site_conflict
from warrener_services.scheduler.state.attempts import TaskQueueLoad
from warrener_services.scheduler.state.dispatch_credit import LONG_TASK_DURATION
from warrener_services.scheduler.state.priority_bands import ReadyQueue
from warrener_services.scheduler.state.ready_queues import (
    BLOCKED_BY_CAPACITY,
    BLOCKED_BY_CONTENTION,
    BLOCKED_BY_MATCH,
    BLOCKED_BY_PAUSE,
    BLOCKED_BY_RESERVE,
)
from warrener_services.scheduler.state.run_times import (
    DEFAULT_DURATION_S,
    MIN_RUN_TIME_S,
    compute_expected_end,
    get_duration_in_gap_s,
    get_expected_s,
)
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.tick.scheduling_keys import compute_scheduling_key
from warrener_services.scheduler.tick.tick import Tick

MAX_STEPS = 1_000
"""The maximum number of tasks that a pass examines without dispatching them. The next tick then starts immediately."""
_COST_PER_STEP = 5_000
MAX_SKIPPED_PER_QUEUE = 200
"""How many tasks of a ready queue may be skipped in search of one that can start.

A later task may be short enough for the gap before a reservation, or may have waited long enough for data locality.
"""
_MAX_PRELOADED_TASKS = 64
_LONG_S = LONG_TASK_DURATION.total_seconds()


def dispatch_ready_tasks(tick: Tick) -> None:
    """Dispatch as many ready tasks to each task queue as its workers can start."""
    state = tick.state
    ready_queues = tick.state.ready_queues
    state.limits.release(tick.tasks.finished, tick.changes.limits)
    for condition in {
        state.limits.relaxed_conditions.popleft(): None for _ in range(len(state.limits.relaxed_conditions))
    }:
        ready_queues.wake(condition)
    if state.fleet.has_changed:
        ready_queues.update_partition_keys(state.fleet.dedications)
        state.fleet.has_changed = not ready_queues.wake_unmatched(tick.now)
    examined: set[TaskQueue] = set()
    for _, queue, workers, was_contended in sorted(_iter_dispatch_passes(tick), key=itemgetter(0, 1)):
        max_dispatches = get_circuit_allowance(tick, queue) if state.events.circuits else None
        if max_dispatches != 0:
            # The tasks for which an earlier pool had no capacity may fit into this one.
            is_contended = (queue.task_queue in examined and _wake_contended(tick, queue)) or was_contended
            examined.add(queue.task_queue)
            _QueueDispatcher(tick, queue, workers, is_contended=is_contended, max_dispatches=max_dispatches).run()


def _iter_dispatch_passes(tick: Tick) -> Iterator[tuple[tuple[object, ...], PoolQueue, list[WorkerRecord], bool]]:
    """Yield the sort key, queue, workers and `is_contended` for each pool's task queues that have tasks and workers.

    The order matters because several task queues may compete for the same limit, and several pools for the same task.
    """
    state = tick.state
    ready_queues = tick.state.ready_queues
    for task_queue, group in ready_queues.groups.items():
        pools = [pool for pool, count in group.pools.items() if count] if group.queues else ()
        for pool in pools:
            queue = get_pool_queue(pool, task_queue)
            load = state.attempts.queue_loads[queue]
            is_contended = _wake_contended(tick, queue)
            heads = ready_queues.list_heads(group, pool)
            if heads and (workers := state.fleet.list_available(queue, tick.now)):
                first = min([rank[2] for rank, _ in heads])
                utilization = _get_utilization(tick, queue, workers) if len(pools) > 1 else 0.0
                # Queue times and critical paths are comparable only within one task queue, so they are left out.
                yield (first.level, first.deadline_at, first.ready_at, utilization), queue, workers, is_contended
            else:
                load.reservations = {}
                load.is_cut_short = False


def _wake_contended(tick: Tick, queue: PoolQueue) -> bool:
    """Wake the ready queues that wait for capacity, unless the last pass was cut short.

    Return whether tasks that need placement may still wait, in a ready queue or for their worker to claim them.
    """
    if tick.state.attempts.queue_loads[queue].is_cut_short:
        return True
    ready_queues = tick.state.ready_queues
    have_others_waited = ready_queues.wake((BLOCKED_BY_CONTENTION, queue.task_queue), queue.pool)
    if ready_queues.wake((BLOCKED_BY_CAPACITY, queue.task_queue), queue.pool):
        return True
    return have_others_waited and any(
        row.state is TaskState.DISPATCHED and row.scheduling_key.need != ONE_SLOT and row.pool_queue == queue
        for row in tick.state.attempts.in_flight.values()
    )


def _get_utilization(tick: Tick, queue: PoolQueue, workers: Sequence[WorkerRecord]) -> float:
    """Return the fraction of a pool's slots that all schedulers use, or infinity if all its heartbeats are overdue."""
    state = tick.state
    slots = sum(worker.slots for worker in workers if state.fleet.is_alive(worker.name, tick.now))
    peer_slots = sum(demand.in_flight for demand in state.peers.get_queue_demands(queue, tick.now).values())
    return (state.attempts.queue_loads[queue].in_flight + peer_slots) / slots if slots else math.inf


def find_pause(state: SchedulerState, row: TaskRow) -> tuple[str, str] | None:
    """Return the type and the name of the first paused thing that a task belongs to, such as `("class", "batch")`."""
    pauses = state.fleet.restrictions.pauses
    return next((selector for selector in list_pause_selectors(row) if selector in pauses), None) if pauses else None


class _QueueDispatcher:
    """Decides which ready tasks of one task queue are dispatched to one pool in this tick, and sends them."""

    def __init__(
        self,
        tick: Tick,
        queue: PoolQueue,
        workers: Sequence[WorkerRecord],
        *,
        is_contended: bool,
        max_dispatches: int | None,
    ) -> None:
        """Create a dispatcher. `max_dispatches` limits the number of tasks while the queue's target is down."""
        self._max_dispatches = max_dispatches
        self._tick = tick
        self._state = tick.state
        self._queue = queue
        self._workers = workers
        self._task_queue = queue.task_queue
        self._pool = queue.pool
        self._ready_queues = tick.state.ready_queues.groups[self._task_queue]
        self._load = tick.state.attempts.queue_loads[queue]
        self._is_stalled = self._load.is_stalled(tick.now)
        self._budget = DispatchBudget(tick, queue, workers)
        self._placer = TaskPlacer(tick, queue, workers, self._budget, is_contended=is_contended)
        self._dispatched: list[tuple[TaskRow, float | None]] = []
        self._queues_with_skips: list[ReadyQueue] = []
        self._steps = 0
        self._blocked_priority = -1
        """The highest priority of a task for which no worker had capacity in this pass."""
        self._gap: ReservationGap | None = None
        """The conditions under which a task may overtake a large task that is waiting for enough unreserved slots."""

    def run(self) -> None:
        for key, (ref, worker, _, _) in list(self._load.reservations.items()):
            self._load.reservations.pop(key, None)  # It is created again below if it is still needed.
            row = self._state.ready_queues.rows.get(ref)
            if row is not None and (ready_queue := self._state.ready_queues.get(row.scheduling_key)) is not None:
                self._try_dispatch(ready_queue, row, reserved_worker=worker)
        while self._steps < MAX_STEPS and self._serve_next_queue():
            pass
        for ready_queue in self._queues_with_skips:
            if ready_queue.skipped:
                self._state.ready_queues.block(ready_queue, (BLOCKED_BY_CAPACITY, self._task_queue), ready_queue.key)
        if self._gap is not None:
            # Unblock the waiting task, so that it counts in the demand that the other schedulers see.
            self._state.ready_queues.wake((BLOCKED_BY_RESERVE, self._task_queue))
        self._load.wait_reason = self._budget.wait_reason
        self._load.is_cut_short = self._steps >= MAX_STEPS
        if self._load.is_cut_short:
            self._state.schedule_poll(self._tick.now)
        self._placer.improve()
        send_dispatches(self._tick, self._dispatched, self._task_queue, self._workers)

    def _serve_next_queue(self) -> bool:
        """Try to dispatch from the ready queue that is next in order, and return whether to go on dispatching."""
        budget = self._budget
        heads = self._state.ready_queues.list_heads(self._ready_queues, self._pool)
        owed = (
            [entry for entry in heads if budget.get_reserved_free(entry[1].key.task_class)] if budget.reserves else ()
        )
        if not owed and not any(budget.has_credit(entry.key.priority) for _, entry in heads):
            return False
        ready_queue = min(owed or heads, key=itemgetter(0))[1]
        leading = ready_queue.key.tier
        period = self._state.scheduling.policy.low_priority_share
        waiting = {entry.key.tier for _, entry in heads}
        if len(waiting) == 1 or not period or (owed and budget.reserves[ready_queue.key.task_class].strict):
            return self._serve_queue(ready_queue)
        guards = self._ready_queues.starvation_guards
        owed_tier = guards[self._pool].get_owed_priority(waiting, leading, period)
        before = len(self._dispatched)
        if owed_tier is None:
            should_continue = self._try_dispatch(ready_queue, ready_queue.window.first)
        else:
            low = min((entry for entry in heads if entry[1].key.tier == owed_tier), key=itemgetter(0))[1]
            if owed and not budget.leaves_reserves_free(low.key.need.slots, is_boosted=True):
                return self._try_dispatch(ready_queue, ready_queue.window.first)
            should_continue = self._try_dispatch(
                low, low.window.oldest, boosted_priority=max(entry.key.priority for _, entry in heads)
            )
        # While a large task is waiting for slots, its turn has not ended, so the guard does not advance.
        if len(self._dispatched) > before and self._gap is None:
            guards[self._pool] = guards[self._pool].record_start(owed_tier, period)
        return should_continue

    def _serve_queue(self, ready_queue: ReadyQueue) -> bool:
        """Dispatch one or more tasks from a ready queue, and return whether to go on dispatching in this tick.

        If it is this pool's only ready queue, it fills all available slots. If it is the only ready queue of its
        owner or project, it dispatches up to `FAIR_SHARE_QUANTUM_S` of work. Otherwise it dispatches one task.
        """
        is_alone = self._ready_queues.pools[self._pool] == 1
        quantum_left_s = FAIR_SHARE_QUANTUM_S * (self._ready_queues.keys[ready_queue.share_key] == 1)
        while (should_continue := self._try_dispatch(ready_queue, ready_queue.window.first)) and self._can_continue(
            ready_queue
        ):
            if not is_alone:
                row, seconds = self._dispatched[-1]
                quantum_left_s -= row.slots * max(seconds or DEFAULT_DURATION_S, MIN_RUN_TIME_S)
                if quantum_left_s <= 0:
                    break
        return should_continue

    def _can_continue(self, ready_queue: ReadyQueue) -> bool:
        """Return whether no task was passed over so far, slots remain, and the ready queue has another task."""
        return not self._steps and self._budget.has_credit(ready_queue.key.priority) and len(ready_queue.window) > 0

    def _try_dispatch(  # noqa: PLR0911 - one for each check
        self,
        ready_queue: ReadyQueue,
        row: TaskRow | None,
        *,
        reserved_worker: str | None = None,
        boosted_priority: int | None = None,
    ) -> bool:
        """Dispatch a task or block its ready queue, and return whether the pass should continue.

        Args:
            ready_queue: The ready queue that holds the task.
            row: The task, or None if the queue has no task in memory.
            reserved_worker: The worker that was reserved for the task, if any.
            boosted_priority: If the starvation guard chose the task, the priority of the tasks that it overtakes.
        """
        tick = self._tick
        state = self._state
        budget = self._budget
        if row is None or len(self._dispatched) == self._max_dispatches:
            return row is None and self._handle_empty_window(ready_queue)
        scheduling_key = self._refresh_scheduling_key(row)
        if scheduling_key is None or self._block_if_held(ready_queue, row, scheduling_key):
            self._steps += 1
            return True
        seconds = get_expected_s(state.history, row)
        if reserved_worker is None and not budget.reserves and budget.dispatched >= self._get_credit(row, seconds):
            return False
        if budget.reserves and not self._leaves_reserves_free(
            row, scheduling_key, reserved_worker, is_boosted=boosted_priority is not None
        ):
            return self._wait_for_unreserved_slots(ready_queue, row)
        if self._gap is not None and not self._try_to_fill_gap(self._gap, row, scheduling_key):
            self._wait_behind_large_task(ready_queue, row)
            return True
        self._preload_entries(ready_queue, row)
        if not is_still_miss(tick, row):
            recall(tick, row)
            self._steps += 1
            return True
        worker: WorkerName | PlacementFailure | None = None
        if reserved_worker is not None or not self._placer.can_use_shared_queue(row, scheduling_key, seconds):
            worker = self._placer.place(row, ready_queue, scheduling_key, seconds, reserved_worker)
        if isinstance(worker, PlacementFailure):
            self._handle_unplaced(
                ready_queue,
                row,
                scheduling_key,
                worker,
                reserved_worker=reserved_worker,
                is_boosted=boosted_priority is not None,
            )
            return True
        if boosted_priority is not None:
            tick.attempts.boosted_priorities[row.ref] = boosted_priority
        self._dispatch(ready_queue, row, scheduling_key, worker, seconds)
        return True

    def _preload_entries(self, ready_queue: ReadyQueue, row: TaskRow) -> None:
        """Read together what `is_still_miss` needs for a task, and for those that this pass will reach next."""
        miss = row.wait_state.miss
        count = min(self._budget.credit.total - self._budget.dispatched, _MAX_PRELOADED_TASKS)
        if miss is not None and count > 1 and not self._tick.results.has_work(miss.work_key):
            misses = (other.wait_state.miss for other in (row, *ready_queue.window.list_first(count)))
            self._tick.results.preload_work(one.work_key for one in misses if one is not None)

    def _handle_empty_window(self, ready_queue: ReadyQueue) -> bool:
        """Handle a ready queue that has no task left in memory, and return whether to go on dispatching in this tick.

        If its next tasks are only in the database, dispatching stops so that nothing overtakes them. The next tick
        loads them.
        """
        if ready_queue.skipped:
            self._state.ready_queues.block(ready_queue, (BLOCKED_BY_CAPACITY, self._task_queue), ready_queue.key)
            return True
        ready_queue.window.widen()
        self._state.schedule_poll(self._tick.now)
        return False

    def _refresh_scheduling_key(self, row: TaskRow) -> SchedulingKey | None:
        """Return a task's current scheduling key, or dequeue the task and return None if it cannot start."""
        tick = self._tick
        state = self._state
        if row.templated and not tick.cpu.allows(row):
            self._skip_task(row, WaitReason.TURN)
            return None
        if (row.templated or row.site) and (check_next_spec(tick, row) or check_site_conflict(tick, row)):
            tick.set_timer(row, tick.now)  # The timer handler fails the task in the next tick.
            self._skip_task(row, WaitReason.TURN)
            return None
        if row.policy.has_templated_timeout:
            apply_templated_timeout(tick, row)
        if row.policy.is_workflow_function:
            drop_lost_process(tick, row)
        differs = row.kind == TaskKind.JOB and has_attempt_spec(tick, row)
        return compute_scheduling_key(
            state, row, build_attempt_spec(tick, row, tick.config.get_next_attempt(row)) if differs else None
        )

    def _block_if_held(self, ready_queue: ReadyQueue, row: TaskRow, scheduling_key: SchedulingKey) -> bool:
        """Return whether a task must wait for a pause, a concurrency limit or a rate limit, and block its queue if so.

        A task that is in the wrong ready queue, such as that of another owner, is moved instead. A stalled pool leaves
        a task to the other pools if one of them can run it.
        """
        state = self._state
        if scheduling_key.is_confinable != ready_queue.key.is_confinable or (
            scheduling_key.project != ready_queue.key.project and state.fleet.pools.depends_on_project
        ):
            return self._move_if_rekeyed(row, scheduling_key)
        if state.ready_queues.shared_by and state.ready_queues.get_share_key(scheduling_key) != ready_queue.share_key:
            return self._move_if_rekeyed(row, scheduling_key)
        if self._is_stalled and not all(
            load.is_stalled(self._tick.now) for load in self._iter_matching_pools(ready_queue, row, scheduling_key)
        ):
            ready_queue.placement_reason = None
            state.ready_queues.block(ready_queue, (BLOCKED_BY_CAPACITY, self._task_queue), ready_queue.key)
            return True
        if (pause := find_pause(state, row)) is not None:
            if not self._move_if_rekeyed(row, scheduling_key):
                state.ready_queues.block(ready_queue, (BLOCKED_BY_PAUSE, ""), pause)
            return True
        if (
            row.limits
            and (missing := state.limits.find_blocking_condition(row, ready_queue.key, self._tick.now)) is not None
        ):
            if not self._move_if_rekeyed(row, scheduling_key):
                state.ready_queues.block(ready_queue, *missing)
                state.limits.record_demand(row, ready_queue.key, len(ready_queue.window), missing[0], self._tick.now)
            return True
        return False

    def _iter_matching_pools(
        self, ready_queue: ReadyQueue, row: TaskRow, key: SchedulingKey
    ) -> Iterator[TaskQueueLoad]:
        """Yield the load of each other pool that serves a task's project and has a worker that matches the task."""
        for pool in ready_queue.pools:
            if pool != self._pool and has_matching_worker(self._tick, row, key.need, pool):
                yield self._state.attempts.queue_loads[get_pool_queue(pool, self._task_queue)]

    def _move_if_rekeyed(self, row: TaskRow, scheduling_key: SchedulingKey) -> bool:
        """Move a task to the correct ready queue if its scheduling key has changed, and return whether it moved.

        A task may block only tasks that have the same key.
        """
        is_misplaced = scheduling_key != row.scheduling_key
        if is_misplaced:
            self._tick.update_task(row, scheduling_key=scheduling_key)
        return is_misplaced

    def _get_credit(self, row: TaskRow, seconds: float | None) -> int:
        """Return how many slots may be filled in this tick, including any prefetch that is allowed for this task.

        A task with a start timeout is never prefetched, because it can expire in a ready queue but not in a broker
        queue. Nor is one that writes temporary files, because it would overtake the readers of those that exist.
        """
        credit = self._budget.credit
        if row.due_at is not None and row.policy.start_timeout_s is not None:
            return credit.free
        if row.policy.has_temporary_outputs or row.role is TaskRole.RECREATE:
            slots = credit.free
        elif seconds is not None and seconds >= _LONG_S:
            slots = credit.long
        else:
            slots = credit.total
        return max(slots, self._budget.get_overtaking_credit(row.priority))

    def _leaves_reserves_free(
        self, row: TaskRow, scheduling_key: SchedulingKey, reserved_worker: str | None, *, is_boosted: bool
    ) -> bool:
        """Return whether a task can start without using slots that are reserved for other task classes.

        The result is also True for a multi-slot task that cannot start anyway, because no worker has capacity for it.
        """
        budget = self._budget
        if budget.get_reserved_free(scheduling_key.task_class) or budget.leaves_reserves_free(
            row.slots, is_boosted=is_boosted
        ):
            return True
        return row.slots > 1 and not self._placer.has_capacity(row, scheduling_key, reserved_worker)

    def _wait_for_unreserved_slots(self, ready_queue: ReadyQueue, row: TaskRow) -> bool:
        """Hold back a task that would use reserved slots, and return whether the pass should continue.

        If the task needs several slots, later tasks may still start as long as they do not delay it.
        """
        budget = self._budget
        if row.slots == 1:
            budget.dispatched = max(budget.dispatched, budget.credit.total)
            return False
        self._steps += 1
        if self._gap is None:
            free = budget.credit.free - budget.dispatched
            self._gap = get_unreserved_gap(self._tick, self._queue, row, free)
        self._state.ready_queues.block(ready_queue, (BLOCKED_BY_RESERVE, self._task_queue), ready_queue.key)
        return True

    def _wait_behind_large_task(self, ready_queue: ReadyQueue, row: TaskRow) -> None:
        """Hold back a task that would delay a waiting large task. A shorter task in its ready queue may still start."""
        self._steps += 1
        if len(ready_queue.skipped) < MAX_SKIPPED_PER_QUEUE:
            self._skip_task(row, WaitReason.SLOTS_RESERVED)
        else:
            self._state.ready_queues.block(ready_queue, (BLOCKED_BY_RESERVE, self._task_queue), ready_queue.key)

    def _try_to_fill_gap(self, window: ReservationGap, row: TaskRow, scheduling_key: SchedulingKey) -> bool:
        """Return whether a task can start without delaying a waiting large task, and deduct spare slots it uses."""
        if (
            self._budget.get_reserved_free(scheduling_key.task_class)
            or get_duration_in_gap_s(self._state.history, row) <= window.within_s
        ):
            return True
        if row.slots > window.spare.slots:
            return False
        self._gap = ReservationGap(window.within_s, ResourceVector(window.spare.slots - row.slots))
        return True

    def _handle_unplaced(
        self,
        ready_queue: ReadyQueue,
        row: TaskRow,
        scheduling_key: SchedulingKey,
        failure: PlacementFailure,
        *,
        reserved_worker: str | None,
        is_boosted: bool,
    ) -> None:
        """Skip or block a task for which no worker was found, and reserve a worker for it if it qualifies."""
        tick = self._tick
        candidate = failure.candidate
        self._steps += 1 + (
            0 if ready_queue.skipped else candidate.evaluation_cost * len(self._workers) // _COST_PER_STEP
        )
        is_overdue = tick.now - (row.ready_at or tick.now) >= self._state.scheduling.policy.starvation_timeout
        if (
            failure.condition == BLOCKED_BY_CAPACITY
            and not ready_queue.skipped
            and (reserved_worker or is_boosted or is_overdue or row.priority >= self._blocked_priority)
        ):
            self._placer.reserve(row, candidate, reserved_worker)
        if reserved_worker is not None or self._move_if_rekeyed(row, scheduling_key):
            return
        if failure.condition == BLOCKED_BY_CAPACITY:
            self._blocked_priority = max(self._blocked_priority, row.priority)
        if failure.is_task_specific and len(ready_queue.skipped) < MAX_SKIPPED_PER_QUEUE:
            self._skip_task(row, failure.reason)
        else:
            if not ready_queue.skipped:
                ready_queue.placement_reason = failure.reason
            # Tasks that are alike in this pool may differ in another, for example for its dedicated workers.
            block_key = (
                ready_queue.key
                if failure.is_task_specific or len(ready_queue.pools) > 1
                else (
                    scheduling_key._replace(limits=(), site="", owner="", project=""),
                    candidate.location,
                    candidate.dedication_keys,
                )
            )
            condition = failure.condition
            seconds = get_expected_s(self._state.history, row)
            if condition == BLOCKED_BY_CAPACITY and self._placer.suits_any_worker(row, scheduling_key, seconds):
                condition = BLOCKED_BY_CONTENTION
            if condition == BLOCKED_BY_MATCH and any(self._iter_matching_pools(ready_queue, row, scheduling_key)):
                self._state.ready_queues.unmatched_pools.add((ready_queue, self._pool))
                condition = BLOCKED_BY_CAPACITY
                ready_queue.placement_reason = None  # It waits for the other pools.
            self._state.ready_queues.block(ready_queue, (condition, self._task_queue), block_key)

    def _skip_task(self, row: TaskRow, reason: WaitReason) -> None:
        ready_queue = self._state.ready_queues.get(row.scheduling_key)
        assert ready_queue is not None
        if not ready_queue.skipped:
            ready_queue.placement_reason = reason
        self._queues_with_skips.append(ready_queue)
        self._state.ready_queues.skip(ready_queue, row)

    def _dispatch(
        self,
        ready_queue: ReadyQueue,
        row: TaskRow,
        scheduling_key: SchedulingKey,
        worker: WorkerName | None,
        seconds: float | None,
    ) -> None:
        tick = self._tick
        state = self._state
        load = self._load
        self._budget.spend(row.slots, scheduling_key.task_class)
        if len(ready_queue.pools) > 1:
            cancel_reservations(tick, row, ready_queue.pools)
        if row.limits:
            tick.fence_all_shards()  # The allocations are valid only while this scheduler leads all of its shards.
            state.limits.acquire(row, ready_queue.key, tick.now, tick.changes.limits)
        if seconds is not None and seconds >= _LONG_S:
            load.expected_ends.add(
                row.ref, compute_expected_end(tick.now, seconds), state.attempts.in_flight, load.in_flight
            )
        due_at = tick.config.get_dispatch_due_time(tick.now, is_shared=worker is None)
        has_start_timeout = row.due_at is not None
        if row.policy.auto_memory is not None:
            row.auto_memory_bytes = get_auto_memory_bytes(tick, row, tick.config.get_next_attempt(row))
        attempt = tick.config.get_next_attempt(row)
        tick.transition(
            row,
            TaskTransition.DISPATCH,
            attempt=attempt,
            uncounted_attempts=row.uncounted_attempts + attempt - row.attempt - 1,  # A restore skips numbers.
            named_pool=None if self._pool == DEFAULT_POOL else self._pool,
            worker=worker,
            instance_id=None,
            dispatched_at=tick.now,
            started_at=None,
            due_at=due_at,
            scheduling_key=scheduling_key,
        )
        take_lease(tick, row)
        if has_start_timeout:
            row.due_at = cap_to_start_deadline(tick, row, due_at)
            state.schedule_poll(row.due_at)
        if ready_queue.share_key:
            state.ready_queues.share_usage.charge_start(
                row,
                ready_queue.share_key,
                (load.typical_s or DEFAULT_DURATION_S) if seconds is None else seconds,
            )
        if worker is None:
            self._placer.record_shared_dispatch(row)
        self._dispatched.append((row, seconds))
