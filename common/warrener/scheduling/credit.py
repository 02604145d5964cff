"""Credit: how many tasks a scheduler releases, and in which bundles. Pure rules.

Queues stay short. A lane gets as many orders as its free slots can start, plus what it completes in `AHEAD`, so that no
worker waits for the scheduler and no urgent task waits behind a long queue.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from datetime import timedelta
from typing import NamedTuple

PREFETCH_WINDOW = timedelta(milliseconds=200)
"""How much work lies in a queue beyond the free slots: more than the way there and back takes under load."""

FREE_SOON_WINDOW = timedelta(milliseconds=50)
"""A slot that will be free this soon counts as free: an order may be on its way for that long."""

MAX_BATCH_SIZE = 50
"""How many light orders one message carries at most: more gains little and delays the urgent."""

BRIEF_BATCH_DURATION = timedelta(milliseconds=2)
"""Calls that take no longer than this together go to a worker in one message: a second one costs more than it saves."""

LONG_TASK_DURATION = timedelta(milliseconds=50)
"""A task with an expected run time above this travels alone, and waits at the scheduler until a slot is free, or should
be so `SOON`. Calls without a history travel alone too, if calls take longer on average."""

_RATE_WINDOW_S = 0.5


class DispatchCredit(NamedTuple):
    """Up to how many more slots' worth of orders a lane gets tasks now."""

    total: int
    """All tasks: for the free slots, and ahead of them."""
    long: int
    """Tasks that take long: for the slots that are free, or should be in a moment."""
    free: int
    """Tasks that must not wait in a queue: for the free slots alone."""


def compute_credit(
    *, slots: int, in_flight: int, per_second: float, max_prefetch: float = math.inf, ending_soon: float = math.inf
) -> DispatchCredit:
    """Return the credit of a lane: never negative, and none without workers.

    `most_ahead` bounds what is ordered ahead of free slots. `ending`: how many tasks should end in a moment.
    """
    if slots <= 0:
        return DispatchCredit(0, 0, 0)
    free = slots - in_flight
    prefetch = min(math.ceil(per_second * PREFETCH_WINDOW.total_seconds()), max_prefetch)
    return DispatchCredit(max(0, free + int(prefetch)), max(0, free + int(min(prefetch, ending_soon))), max(0, free))


def divide_slots(slots: int, demands: Mapping[str, int]) -> dict[str, int]:
    """Share the slots of a lane by the demand of each scheduler; each one with work gets at least one slot.

    A scheduler that is alone with its work gets all slots. Apart from that least slot, the sum of all shares is
    `slots`, if all schedulers know the same demands.
    """
    total_demand = sum(demands.values())
    assigned: dict[str, int] = {}
    before = 0
    for name in sorted(demands):  # the fractions add up as they go, so that none gets lost
        after = before + demands[name]
        share = slots * after // total_demand - slots * before // total_demand if total_demand else 0
        assigned[name] = max(min(1, demands[name], slots), share)
        before = after
    return assigned


def weight_demands(slots: int, demands: Mapping[str, int], weights: Mapping[str, float]) -> dict[str, int]:
    """Return the demands of schedulers as fair shares cut them, in hundredths of slots: weighted max-min fairness.

    A scheduler without a weight has nothing waiting, and keeps what it has.
    """
    remaining, weight, weighted_demands = float(slots), sum(weights.values()), dict[str, int]()
    for name in sorted(demands, key=lambda name: (weights[name] and demands[name] / weights[name], name)):
        part = min(
            demands[name], remaining * weights[name] / max(weight, weights[name]) if weights[name] else remaining
        )
        weighted_demands[name] = max(round(100 * part), min(1, demands[name]))
        remaining, weight = remaining - part, weight - weights[name]
    return weighted_demands


class ReserveAllocation(NamedTuple):
    """A scheduler's stake in the slots beside a strict reserve, as it has told the others."""

    share: int
    taken: int
    idle_since_s: float = math.inf
    next_slots: int = 0


def choose_next_scheduler(allocations: Mapping[str, ReserveAllocation]) -> str | None:
    """Return the only scheduler that may order, the one idle longest, while a task is heavier than its share."""
    if all(allocation.next_slots <= allocation.share for allocation in allocations.values()):
        return None
    return min(allocations, key=lambda name: (allocations[name].idle_since_s, name))


def divide_strict_slots(slots: int, allocations: Mapping[str, ReserveAllocation]) -> dict[str, int]:
    """Return how many slots each scheduler may have, so that no free slot is given twice.

    While some have more than their share, the free slots go to the others by what they lack.
    """
    deficits = {name: max(0, allocation.share - allocation.taken) for name, allocation in allocations.items()}
    free, total_deficit, assigned = (
        max(0, slots - sum(allocation.taken for allocation in allocations.values())),
        sum(deficits.values()),
        {},
    )
    for name in sorted(allocations, key=lambda name: (allocations[name].idle_since_s, name)):
        part = math.ceil(free * deficits[name] / max(1, total_deficit))
        assigned[name] = min(allocations[name].share, allocations[name].taken + part)
        free, total_deficit = free - part, total_deficit - deficits[name]
    return assigned


def smooth_rate(rate: float, completed: int, elapsed_s: float) -> float:
    """Return the completions per second after `completed` more in `elapsed_s`: an exponential mean over 0.5 s."""
    if elapsed_s <= 0:
        return rate + completed / _RATE_WINDOW_S
    decay = -math.expm1(-elapsed_s / _RATE_WINDOW_S)  # exact also for the shortest of times
    return rate * (1 - decay) + completed * (decay / elapsed_s)


def compute_batch_size(*, dispatches: int, workers: int, mean: timedelta, has_history: bool) -> int:
    """Return how many light orders of one lane travel in a message.

    `mean`: how long one takes, 0 if unknown; `are_known`: whether each of these calls has a history.

    An idle lane gets one. As the backlog grows, every worker gets the orders of two messages, up to `MAX_BATCH_SIZE`, and
    not more work than fits into `SOON`, because the last call of a bundle waits for the others. Known
    calls that are over within `BRIEF` together travel in one message. Long calls are never bundled.
    """
    if mean > LONG_TASK_DURATION:
        return 1
    short, brief = (int(FREE_SOON_WINDOW / mean), int(BRIEF_BATCH_DURATION / mean)) if mean else (MAX_BATCH_SIZE, 0)
    per_worker = dispatches // max(1, workers)
    return max(1, min(MAX_BATCH_SIZE, short, max(per_worker // 2, min(brief, per_worker) if has_history else 0)))
