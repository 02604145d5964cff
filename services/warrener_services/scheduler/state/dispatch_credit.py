"""Credit-based flow control: how many tasks a scheduler dispatches, and in what batch sizes.

Broker queues are kept short. A task queue receives as many dispatches as its free slots can start, plus as many as it
completes in `PREFETCH_WINDOW`. Workers therefore never wait for the scheduler, and an urgent task never waits behind a
long queue.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from datetime import timedelta
from typing import NamedTuple

PREFETCH_WINDOW = timedelta(milliseconds=200)
"""How much work is queued beyond the free slots. It exceeds the round trip to the scheduler under load."""

BULK_PREFETCH_WINDOW = timedelta(milliseconds=500)
"""The same for jobs, which complete at a much lower rate than calls. They must still fill messages and ticks."""

FREE_SOON_WINDOW = timedelta(milliseconds=50)
"""A slot that will be free within this time counts as free, because a dispatch can take this long to arrive."""

MAX_BATCH_SIZE = 50
"""The maximum number of short tasks per dispatch message. Larger batches gain little and delay urgent tasks."""

BRIEF_BATCH_DURATION = timedelta(milliseconds=2)
"""Function calls with at most this total run time are sent in one message, as a second would cost more than it saves.
"""

LONG_TASK_DURATION = timedelta(milliseconds=100)
"""A task that is expected to run longer than this is never batched or prefetched.

It waits in the scheduler until a slot is free or should be within `FREE_SOON_WINDOW`. Calls without a history are not
batched either if the task queue's mean run time exceeds this value.
"""

_RATE_WINDOW_S = 0.5


class DispatchCredit(NamedTuple):
    """The number of additional slots that may be dispatched to a task queue now, for three categories of tasks."""

    total: int
    """The credit for ordinary tasks: the free slots plus the prefetch."""
    long: int
    """The credit for long tasks: the slots that are free or about to be."""
    free: int
    """The credit for tasks that must not wait in a broker queue: the free slots only."""


def compute_credit(
    *, slots: int, in_flight: int, per_second: float, ending_soon: float = math.inf, refills_in_bulk: bool = False
) -> DispatchCredit:
    """Return how many more slots' worth of tasks may be dispatched to a task queue now. Without workers, it is zero.

    Args:
        slots: The number of slots available to this scheduler.
        in_flight: The number of slots that its in-flight tasks use.
        per_second: The rate at which tasks complete.
        ending_soon: The number of tasks that are expected to finish in a moment.
        refills_in_bulk: Whether to wait until half of the prefetch is used up. Otherwise each report is answered by a
            dispatch of its own size, and small messages stay small.
    """
    if slots <= 0:
        return DispatchCredit(0, 0, 0)
    free = slots - in_flight
    prefetch = math.ceil(per_second * (BULK_PREFETCH_WINDOW if refills_in_bulk else PREFETCH_WINDOW).total_seconds())
    if refills_in_bulk and free + prefetch < prefetch // 2:
        return DispatchCredit(0, 0, 0)
    return DispatchCredit(max(0, free + prefetch), max(0, free + int(min(prefetch, ending_soon))), max(0, free))


def round_to_messages(credit: DispatchCredit, message_size: int) -> DispatchCredit:
    """Return a credit whose prefetch ends with a full message. A few more jobs would make all lists half as long."""
    full = credit.total - credit.total % message_size
    return credit._replace(total=full) if full > credit.long else credit


def divide_slots(slots: int, demands: Mapping[str, int]) -> dict[str, int]:
    """Divide a task queue's slots among the schedulers in proportion to their demand.

    Every scheduler with work gets at least one slot, and the only scheduler with work gets all of them. Apart from that
    minimum, the shares add up to `slots`, provided that all schedulers use the same demands.
    """
    total_demand = sum(demands.values())
    assigned: dict[str, int] = {}
    before = 0
    for name in sorted(demands):  # Round the running total instead of each share, so that no fraction is lost.
        after = before + demands[name]
        share = slots * after // total_demand - slots * before // total_demand if total_demand else 0
        assigned[name] = max(min(1, demands[name], slots), share)
        before = after
    return assigned


def weight_demands(slots: int, demands: Mapping[str, int], weights: Mapping[str, float]) -> dict[str, int]:
    """Return each scheduler's demand for slots, capped at its weighted max-min fair share, in hundredths of a slot.

    A scheduler with weight zero has no waiting tasks, and keeps the slots that it is using.
    """
    remaining = float(slots)
    weight = sum(weights.values())
    weighted_demands = dict[str, int]()
    for name in sorted(demands, key=lambda name: (weights[name] and demands[name] / weights[name], name)):
        part = min(
            demands[name], remaining * weights[name] / max(weight, weights[name]) if weights[name] else remaining
        )
        weighted_demands[name] = max(round(100 * part), min(1, demands[name]))
        remaining = remaining - part
        weight = weight - weights[name]
    return weighted_demands


class UnreservedSlotShare(NamedTuple):
    """One scheduler's share and use of a task queue's unreserved slots, as derived from its published demand.

    It is used for task queues in which some slots are strictly reserved for a task class.

    Attributes:
        share: The number of unreserved slots that the scheduler is entitled to.
        taken: The number of unreserved slots that it is using.
        idle_since_s: The timestamp since which it has had ready tasks but no unreserved slot in use, or infinity.
        next_slots: While it is idle, the maximum number of slots that its next task needs.
    """

    share: int
    taken: int
    idle_since_s: float = math.inf
    next_slots: int = 0


def choose_next_scheduler(allocations: Mapping[str, UnreservedSlotShare]) -> str | None:
    """Return the scheduler whose turn it is to use a task queue's unreserved slots, or None if all may use them.

    If any scheduler's next task is larger than its share, the schedulers take turns, starting with the one that has
    been idle for longest.
    """
    if all(allocation.next_slots <= allocation.share for allocation in allocations.values()):
        return None
    return min(allocations, key=lambda name: (allocations[name].idle_since_s, name))


def divide_strict_slots(slots: int, allocations: Mapping[str, UnreservedSlotShare]) -> dict[str, int]:
    """Return how many of a task queue's unreserved slots each scheduler may use, so that none is assigned twice.

    While some schedulers exceed their share, the free slots are divided among the others in proportion to how far each
    is below its share.
    """
    deficits = {name: max(0, allocation.share - allocation.taken) for name, allocation in allocations.items()}
    free = max(0, slots - sum(allocation.taken for allocation in allocations.values()))
    total_deficit = sum(deficits.values())
    assigned = {}
    for name in sorted(allocations, key=lambda name: (allocations[name].idle_since_s, name)):
        part = math.ceil(free * deficits[name] / max(1, total_deficit))
        assigned[name] = min(allocations[name].share, allocations[name].taken + part)
        free = free - part
        total_deficit = total_deficit - deficits[name]
    return assigned


def smooth_rate(rate: float, completed: int, elapsed_s: float) -> float:
    """Return the completion rate after `completed` more tasks in `elapsed_s`, as an exponential average over 0.5 s."""
    if elapsed_s <= 0:
        return rate + completed / _RATE_WINDOW_S
    decay = -math.expm1(-elapsed_s / _RATE_WINDOW_S)  # `expm1` stays accurate for very short intervals.
    return rate * (1 - decay) + completed * (decay / elapsed_s)


def compute_batch_size(*, dispatches: int, workers: int, mean: timedelta, has_history: bool) -> int:
    """Return how many short calls of one task queue to put in each dispatch message.

    An idle queue gets one call per message. As the backlog grows, batches are sized so that each worker gets two
    messages, up to `MAX_BATCH_SIZE` calls each. A batch holds at most `FREE_SOON_WINDOW` of work, because its last call
    waits for the others. Calls with a history that together finish within `BRIEF_BATCH_DURATION` share one message.
    Long calls are never batched.

    Args:
        dispatches: The number of calls to send.
        workers: The number of workers that consume from the task queue.
        mean: The mean run time of a call, or zero if it is unknown.
        has_history: Whether every one of these calls has a run time history.
    """
    if mean > LONG_TASK_DURATION:
        return 1
    short, brief = (int(FREE_SOON_WINDOW / mean), int(BRIEF_BATCH_DURATION / mean)) if mean else (MAX_BATCH_SIZE, 0)
    per_worker = dispatches // max(1, workers)
    return max(1, min(MAX_BATCH_SIZE, short, max(per_worker // 2, min(brief, per_worker) if has_history else 0)))


def compute_job_batch_size(*, in_flight: int, workers: int) -> int:
    """Return how many short jobs of one task queue to put in each dispatch message.

    Each worker's part of the jobs in flight makes two messages, so that it can start on one while the other is
    reported and replaced. The credit limits how much work that is.
    """
    return max(1, min(MAX_BATCH_SIZE, in_flight // max(1, workers) // 2))
