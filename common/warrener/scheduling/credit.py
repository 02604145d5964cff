"""Credit: how many tasks a scheduler releases, and in which bundles. Pure rules.

Queues stay short. A lane gets as many orders as its free slots can start, plus what it completes in `AHEAD`, so that no
worker waits for the scheduler and no urgent task waits behind a long queue.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from datetime import timedelta
from typing import NamedTuple

AHEAD = timedelta(milliseconds=200)
"""How much work lies in a queue beyond the free slots: more than the way there and back takes under load."""

SOON = timedelta(milliseconds=50)
"""A slot that will be free this soon counts as free: an order may be on its way for that long."""

MAX_BUNDLE = 50
"""How many light orders one message carries at most: more gains little and delays the urgent."""

BRIEF = timedelta(milliseconds=2)
"""Calls that take no longer than this together go to a worker in one message: a second one costs more than it saves."""

LONG = timedelta(milliseconds=50)
"""A task with an expected run time above this travels alone, and waits at the scheduler until a slot is free, or should
be so `SOON`. Calls without a history travel alone too, if calls take longer on average."""

_MEMORY_S = 0.5


class Credit(NamedTuple):
    """Up to how many more slots' worth of orders a lane gets tasks now."""

    whole: int
    """All tasks: for the free slots, and ahead of them."""
    long: int
    """Tasks that take long: for the slots that are free, or should be in a moment."""
    free: int
    """Tasks that must not wait in a queue: for the free slots alone."""


def credit(
    *, slots: int, in_flight: int, per_second: float, most_ahead: float = math.inf, ending: float = math.inf
) -> Credit:
    """Return the credit of a lane: never negative, and none without workers.

    `most_ahead` bounds what is ordered ahead of free slots. `ending`: how many tasks should end in a moment.
    """
    if slots <= 0:
        return Credit(0, 0, 0)
    free = slots - in_flight
    ahead = min(math.ceil(per_second * AHEAD.total_seconds()), most_ahead)
    return Credit(max(0, free + int(ahead)), max(0, free + int(min(ahead, ending))), max(0, free))


def shares(slots: int, demands: Mapping[str, int]) -> dict[str, int]:
    """Share the slots of a lane by the demand of each scheduler; each one with work gets at least one slot.

    A scheduler that is alone with its work gets all slots. Apart from that least slot, the sum of all shares is
    `slots`, if all schedulers know the same demands.
    """
    wanted = sum(demands.values())
    given: dict[str, int] = {}
    before = 0
    for name in sorted(demands):  # the fractions add up as they go, so that none gets lost
        after = before + demands[name]
        whole = slots * after // wanted - slots * before // wanted if wanted else 0
        given[name] = max(min(1, demands[name], slots), whole)
        before = after
    return given


def weighted(slots: int, demands: Mapping[str, int], weights: Mapping[str, float]) -> dict[str, int]:
    """Return the demands of schedulers as fair shares cut them, in hundredths of slots: weighted max-min fairness.

    A scheduler without a weight has nothing waiting, and keeps what it has.
    """
    left, weight, cut = float(slots), sum(weights.values()), dict[str, int]()
    for name in sorted(demands, key=lambda name: (weights[name] and demands[name] / weights[name], name)):
        part = min(demands[name], left * weights[name] / max(weight, weights[name]) if weights[name] else left)
        cut[name] = max(round(100 * part), min(1, demands[name]))
        left, weight = left - part, weight - weights[name]
    return cut


class Stake(NamedTuple):
    """A scheduler's stake in the slots beside a strict reserve, as it has told the others."""

    share: int
    taken: int
    idle_since_s: float = math.inf
    next_slots: int = 0


def whose_turn(stakes: Mapping[str, Stake]) -> str | None:
    """Return the only scheduler that may order, the one idle longest, while a task is heavier than its share."""
    if all(one.next_slots <= one.share for one in stakes.values()):
        return None
    return min(stakes, key=lambda name: (stakes[name].idle_since_s, name))


def strict_shares(slots: int, stakes: Mapping[str, Stake]) -> dict[str, int]:
    """Return how many slots each scheduler may have, so that no free slot is given twice.

    While some have more than their share, the free slots go to the others by what they lack.
    """
    lacks = {name: max(0, one.share - one.taken) for name, one in stakes.items()}
    free, lacking, given = max(0, slots - sum(one.taken for one in stakes.values())), sum(lacks.values()), {}
    for name in sorted(stakes, key=lambda name: (stakes[name].idle_since_s, name)):
        part = math.ceil(free * lacks[name] / max(1, lacking))
        given[name] = min(stakes[name].share, stakes[name].taken + part)
        free, lacking = free - part, lacking - lacks[name]
    return given


def smooth_rate(rate: float, completed: int, elapsed_s: float) -> float:
    """Return the completions per second after `completed` more in `elapsed_s`: an exponential mean over 0.5 s."""
    if elapsed_s <= 0:
        return rate + completed / _MEMORY_S
    forgotten = -math.expm1(-elapsed_s / _MEMORY_S)  # exact also for the shortest of times
    return rate * (1 - forgotten) + completed * (forgotten / elapsed_s)


def bundle_size(*, orders: int, workers: int, mean: timedelta, are_known: bool) -> int:
    """Return how many light orders of one lane travel in a message.

    `mean`: how long one takes, 0 if unknown; `are_known`: whether each of these calls has a history.

    An idle lane gets one. As the backlog grows, every worker gets the orders of two messages, up to `MAX_BUNDLE`, and
    not more work than fits into `SOON`, because the last call of a bundle waits for the others. Known
    calls that are over within `BRIEF` together travel in one message. Long calls are never bundled.
    """
    if mean > LONG:
        return 1
    short, brief = (int(SOON / mean), int(BRIEF / mean)) if mean else (MAX_BUNDLE, 0)
    each = orders // max(1, workers)
    return max(1, min(MAX_BUNDLE, short, max(each // 2, min(brief, each) if are_known else 0)))
