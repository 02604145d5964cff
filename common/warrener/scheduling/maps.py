"""Maps: when the next items of a task with `for_each` are begun, and how the task ends by them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Protocol

MAX_MAP_ITEMS = 1_000_000
"""The most items of one map."""

MIN_ACTIVE_ITEMS = 100
"""So many items of a map are begun however long the line of their lane is: its turn is decided in that line."""
MAX_ITEMS_PER_TICK = 1_000
"""The most items that one tick begins."""


@dataclass(frozen=True, slots=True)
class MapPolicy:
    """The bounds of a map, as its definition says them."""

    max_parallel: int | None = None
    tolerate: int | str = 0
    fail_fast: bool = False


class MapCounts(Protocol):
    """How many items there are, were begun, have ended, and failed."""

    size: int
    made: int
    ended: int
    failed: int


def count_startable_items(counts: MapCounts, policy: MapPolicy, *, is_queue_short: bool) -> int:
    """Return how many more items may be begun now; `is_line_short`: whether the workers might soon want more."""
    if is_exhausted(counts, policy):
        return 0
    active = counts.made - counts.ended
    maximum = active + MAX_ITEMS_PER_TICK if is_queue_short else max(active, MIN_ACTIVE_ITEMS)
    if policy.max_parallel is not None:
        maximum = min(maximum, policy.max_parallel)
    return max(0, min(maximum - active, MAX_ITEMS_PER_TICK, counts.size - counts.made))


def is_exhausted(counts: MapCounts, policy: MapPolicy) -> bool:
    """Tell whether no further item is begun."""
    return counts.made >= counts.size or (policy.fail_fast and not is_tolerated(counts, policy))


def is_tolerated(counts: MapCounts, policy: MapPolicy) -> bool:
    """Tell whether a map may succeed with its failures so far."""
    if isinstance(policy.tolerate, str):
        return counts.failed * 100 <= float(policy.tolerate.rstrip("%")) * counts.size
    return counts.failed <= policy.tolerate


def parse_map_policy(fields: dict[str, Any]) -> MapPolicy:
    """Return the bounds of a map, by the fields of its `for_each`."""
    return MapPolicy(fields.get("max_parallel"), fields.get("tolerate", 0), fields.get("on_failure") == "fail_fast")
