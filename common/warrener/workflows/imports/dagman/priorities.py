"""DAGMan's priorities are any whole numbers, ours go from 0 to 9: their order is kept."""

from __future__ import annotations

from collections.abc import Iterable

from warrener.rules.ordering import DEFAULT_PRIORITY

LEVELS = 10


def levels(priorities: Iterable[int]) -> dict[int, int]:
    """Return the level of each priority; only more than ten different ones share levels.

    DAGMan's usual priority 0 becomes ours if there is room on both sides.
    """
    order = sorted({*priorities})
    if len(order) > LEVELS:
        return {priority: n * LEVELS // len(order) for n, priority in enumerate(order)}
    below = sum(priority < 0 for priority in order)
    usual = DEFAULT_PRIORITY if 0 in order else DEFAULT_PRIORITY + 1
    first = max(0, min(usual - below, LEVELS - len(order)))
    return {priority: first + n for n, priority in enumerate(order)}
