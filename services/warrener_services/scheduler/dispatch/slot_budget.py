"""Computes how much one dispatch pass may send to a task queue, given free slots and per-class reserves."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cached_property

from warrener.model.pools import PoolQueue
from warrener.model.task_queues import get_job_queue, get_queue_app
from warrener.model.task_states import WaitReason
from warrener.scheduling.ordering import get_share_weight
from warrener.scheduling.placement.costs import AffinityCost
from warrener_services.scheduler.dispatch.batches import get_max_job_batch_size
from warrener_services.scheduler.state.dispatch_credit import (
    LONG_TASK_DURATION,
    choose_next_scheduler,
    compute_credit,
    divide_strict_slots,
    round_to_messages,
)
from warrener_services.scheduler.state.peer_demand import MIN_PUBLISH_INTERVAL, PUBLISH_INTERVAL
from warrener_services.scheduler.state.priority_bands import ReadyQueue
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.tick.tick import Tick

_MIN_JOB_S = 0.008
"""With this, each slot has four full lists: one each that is queued, prepared, running, and being reported."""
_TURN_SETTLE_TIME = 2 * MIN_PUBLISH_INTERVAL + PUBLISH_INTERVAL
"""How long a scheduler waits before it uses its turn at the unreserved slots of a task queue with a strict reserve.

After this time, the other schedulers know whose turn it is, and their earlier dispatches are known to this one.
"""


class DispatchBudget:
    """The number of slots that one dispatch pass may still fill in one pool's part of a task queue.

    If the queue has reserved slots, nothing is prefetched: a task is dispatched only when a slot is free.
    """

    def __init__(self, tick: Tick, queue: PoolQueue, workers: Sequence[WorkerRecord]) -> None:
        state = tick.state
        load = tick.state.attempts.queue_loads[queue]
        self._tick = tick
        self._queue = queue
        self._load = load
        self._workers = workers
        self.reserves = state.scheduling.policy.reserves.get(queue.task_queue, {})
        total_slots = state.count_queue_slots(queue, workers, tick.now)
        self.locations = {worker.location for worker in workers}
        self._reserved_slots = {
            name: entry.slots[queue.task_queue] * len(self.locations) for name, entry in self.reserves.items()
        }
        held = {name: slots for name, slots in self._reserved_slots.items() if not self.reserves[name].lend}
        slots = max(1, total_slots - sum(held.values()))  # Reserves always leave at least one slot for other classes.
        self._in_flight = load.in_flight - count_reserved_in_flight(state, queue, len(self.locations))
        self._available_slots = self._total_slots = total_slots
        self._may_start_exclusively = True
        if state.peers.others:
            peer_demands = state.peers.get_queue_demands(queue, tick.now).values()
            self._available_slots -= sum(entry.in_flight for entry in peer_demands)
            share = (
                self._compute_strict_share(slots) if has_strict_reserve(state, queue) else self._compute_share(slots)
            )
            slots = min(share, slots - sum(entry.unreserved_in_flight for entry in peer_demands)) if held else share
        self.credit = compute_credit(
            slots=slots,
            in_flight=self._in_flight,
            per_second=0 if self.reserves else self._estimate_rate(slots),
            ending_soon=load.expected_ends.count_ending_soon(tick.now, state.attempts.in_flight),
            refills_in_bulk=get_queue_app(queue.task_queue) is None,
        )
        if queue.task_queue == get_job_queue(None):
            self.credit = round_to_messages(self.credit, get_max_job_batch_size(workers))
        self.dispatched = 0
        self._slots = slots
        has_backlog = self._in_flight > 2 * slots and not self.reserves
        self._prefetched_priorities = dict(load.priorities) if has_backlog else None

    def _estimate_rate(self, slots: int) -> float:
        """Return how many tasks the slots complete in a second. For short jobs, the measured rate rises too slowly."""
        load = self._load
        seconds = load.get_recent_duration_s(slots)
        if self._queue.task_queue != get_job_queue(None) or seconds >= LONG_TASK_DURATION.total_seconds():
            return load.per_second
        return max(load.per_second, slots / max(seconds, _MIN_JOB_S))

    def get_overtaking_credit(self, priority: int) -> int:
        """Return how many slots' worth of tasks of this priority may go ahead of prefetched tasks in the broker queue.

        Prefetched tasks may turn out to be slow. If more of them wait than there are slots, a more urgent task does not
        wait for them.
        """
        if self._prefetched_priorities is None:
            return 0
        ahead = sum(slots for other, slots in self._prefetched_priorities.items() if other >= priority)
        return max(0, self._slots - ahead)

    def has_credit(self, priority: int) -> bool:
        """Return whether this pass may dispatch another task of this priority."""
        return self.dispatched < max(self.credit.total, self.get_overtaking_credit(priority))

    def _compute_share(self, slots: int) -> int:
        ready, weight = compute_queue_demand(self._tick.state, self._queue)
        return self._tick.state.peers.get_share(
            self._queue, slots, self._load.in_flight + ready, self._tick.now, weight
        )

    def _compute_strict_share(self, slots: int) -> int:
        """Return this scheduler's share of the unreserved slots of a task queue that has a strict reserve.

        The share is based only on demand that the other schedulers already know about.
        """
        state = self._tick.state
        load = self._load
        now = self._tick.now
        name = self._tick.state.peers.name
        known = state.peers.get_propagated_demand(self._queue, now)
        allocations = state.peers.get_reserve_allocations(self._queue, slots, now)
        turn = choose_next_scheduler(allocations)
        if turn is not None or known < load.in_flight + compute_queue_demand(state, self._queue)[0]:
            state.schedule_poll(now + MIN_PUBLISH_INTERVAL)
        load.turn_since = min(load.turn_since or now, now) if turn == name else None
        is_ours = load.turn_since is not None and now - load.turn_since >= _TURN_SETTLE_TIME
        self._may_start_exclusively = is_ours and not any(entry.taken for entry in allocations.values())
        if turn is None:
            return min(known, divide_strict_slots(slots, allocations)[name])
        return max(allocations[name].share, allocations[name].next_slots) if is_ours else 0

    def get_reserved_free(self, task_class: str) -> int:
        """Return how many of its reserved slots a task class may fill now."""
        if task_class not in self._reserved_slots:
            return 0
        return max(
            0,
            min(
                self._reserved_slots[task_class] - self._load.classes[task_class],
                self._available_slots - self._load.in_flight,
            ),
        )

    def leaves_reserves_free(self, slots: int, *, is_boosted: bool) -> bool:
        """Return whether a task that needs `slots` slots can start without using slots reserved for other task classes.

        A task that is too large ever to satisfy this may start when no other unreserved slot is in use. If `is_boosted`
        is set, the task is getting a turn so that its priority does not starve, and may take one reserved slot.
        """
        is_alone = self._may_start_exclusively and not self._in_flight + self.dispatched
        return self.dispatched + slots <= self.credit.free or (is_boosted and slots == 1) or is_alone

    def exceeds_open_slots(self, slots: int, task_class: str) -> bool:
        """Return whether a task is so large that it would need slots that are strictly reserved for other classes."""
        return slots > self._tick.state.scheduling.policy.count_usable_slots(
            self._queue.task_queue, task_class, self._total_slots, len(self.locations)
        )

    @property
    def wait_reason(self) -> WaitReason:
        """Why the tasks that this pass has not reached get no slot."""
        if self._load.in_flight >= self._available_slots:
            return WaitReason.SLOTS_BUSY
        if any(self.get_reserved_free(name) for name, reserve in self.reserves.items() if not reserve.lend):
            return WaitReason.SLOTS_RESERVED
        return WaitReason.TURN

    def spend(self, slots: int, task_class: str) -> None:
        """Deduct the slots of a task that is about to be dispatched from the slots that may still be filled."""
        is_held = task_class in self.reserves and not self.reserves[task_class].lend
        self.dispatched += max(0, slots - self.get_reserved_free(task_class)) if is_held else slots
        if self.dispatched:
            self._load.idle_since = self._load.turn_since = None

    def iter_reserved_exclusions(self, slots: int) -> Iterator[AffinityCost]:
        """Yield a constraint that excludes the sites where a task would use slots reserved for other classes."""
        state = self._tick.state
        free_slots = Counter[str]()
        total_slots = Counter[str]()
        peer_usage = state.peers.get_used_slots(self._tick.now)
        for worker in self._reserve_workers:
            total_slots[worker.site] += worker.slots
            free_slots[worker.site] += (
                worker.slots - state.attempts.used_slots.get(worker.name, 0) - peer_usage.get(worker.name, 0)
            )
        if full := {
            site
            for site, free in free_slots.items()
            if free < min(slots + self._unused_reserves[site], total_slots[site])
        }:
            excluded = tuple((worker.name, None) for worker in self._reserve_workers if worker.site in full)
            yield AffinityCost("worker", excluded, reason=WaitReason.SLOTS_RESERVED)

    @cached_property
    def _reserve_workers(self) -> list[WorkerRecord]:
        """The workers that can run tasks of the task classes that have reserved slots."""
        dedications = {f"class={name}" for name in self.reserves}
        return [entry for entry in self._workers if not entry.dedicated or entry.dedicated & dedications]

    @cached_property
    def _unused_reserves(self) -> dict[str, int]:
        """The number of reserved slots at each site that their classes are not using."""
        sites: dict[str | None, str] = {worker.name: worker.site for worker in self._reserve_workers}
        held = {name: entry.slots[self._queue.task_queue] for name, entry in self.reserves.items() if not entry.lend}
        used: Counter[tuple[str, str]] = Counter()
        for row in (
            self._tick.state.attempts.in_flight.values() if any(self._load.classes[name] for name in held) else ()
        ):
            if row.worker in sites:
                used[sites[row.worker], row.scheduling_key.task_class] += row.slots
        return {site: sum(max(0, n - used[site, name]) for name, n in held.items()) for site in {*sites.values()}}


def has_strict_reserve(state: SchedulerState, queue: PoolQueue) -> bool:
    """Return whether a task queue has reserved slots that other classes must never use."""
    return any(
        entry.strict and not entry.lend for entry in state.scheduling.policy.reserves.get(queue.task_queue, {}).values()
    )


def count_reserved_in_flight(state: SchedulerState, queue: PoolQueue, sites: int) -> int:
    """Return how many of this scheduler's in-flight slots in a task queue are reserved slots."""
    reserves = state.scheduling.policy.reserves.get(queue.task_queue, {})
    classes = state.attempts.queue_loads[queue].classes
    return sum(
        [
            min(entry.slots[queue.task_queue] * sites, classes[name])
            for name, entry in reserves.items()
            if not entry.lend
        ]
    )


def compute_queue_demand(state: SchedulerState, queue: PoolQueue) -> tuple[int, float]:
    """Return how many slots a task queue's ready tasks could use, and the total fair-share weight of their owners.

    Tasks that are blocked by anything other than a lack of slots are not counted.
    """
    ready_queues = list(state.ready_queues.iter_waiting_for_slots(queue))
    weight = sum(
        get_share_weight(key, state.ready_queues.share_usage.weights)
        for key in {ready_queue.share_key for ready_queue in ready_queues}
        if key
    )
    return sum(_estimate_slots(state, ready_queue) for ready_queue in ready_queues), weight


def _estimate_slots(state: SchedulerState, ready_queue: ReadyQueue) -> int:
    slots_per_task = ready_queue.key.need.slots
    return max(
        slots_per_task,
        math.ceil(
            min(
                count_within_limits(state, ready_queue) * slots_per_task * ready_queue.eligible_fraction,
                ready_queue.max_concurrent_slots,
            )
        ),
    )


def count_within_limits(state: SchedulerState, ready_queue: ReadyQueue) -> int:
    """Return how many tasks in a ready queue could start without exceeding their concurrency limits."""
    limits = ready_queue.key.limits
    return min(len(ready_queue.window), state.limits.count_startable(limits)) if limits else len(ready_queue.window)
