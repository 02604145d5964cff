"""The rules for maps (`for_each` tasks): how many items may start, and whether the map succeeds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Protocol

MAX_MAP_ITEMS = 1_000_000
"""The maximum number of items in one map."""
DEFAULT_MAX_ITEMS = 100_000
"""The maximum number of items in a map that does not set `max_items`."""

MIN_ACTIVE_ITEMS = 100
"""A map may have this many active items however long their ready queue is, so that they can compete in that queue."""
MAX_ITEMS_PER_TICK = 1_000
"""The maximum number of a map's items that one tick starts."""


@dataclass(frozen=True, slots=True)
class MapPolicy:
    """A map's concurrency limit and failure handling, from its definition."""

    max_parallel: int | None = None
    tolerate: int | str = 0
    fail_fast: bool = False


class MapItemCounts(Protocol):
    """A map's total number of items (`size`), and how many of them were created, have ended and have failed."""

    size: int
    created: int
    ended: int
    failed: int


def count_startable_items(counts: MapItemCounts, policy: MapPolicy, *, is_queue_short: bool) -> int:
    """Return how many more items of a map may start now.

    `is_queue_short` means that the items' ready queue is running low, so workers might soon need more tasks.
    """
    if is_exhausted(counts, policy):
        return 0
    active = counts.created - counts.ended
    maximum = active + MAX_ITEMS_PER_TICK if is_queue_short else max(active, MIN_ACTIVE_ITEMS)
    if policy.max_parallel is not None:
        maximum = min(maximum, policy.max_parallel)
    return max(0, min(maximum - active, MAX_ITEMS_PER_TICK, counts.size - counts.created))


def is_exhausted(counts: MapItemCounts, policy: MapPolicy) -> bool:
    """Return whether a map will start no more items, because all have started or it is failing fast."""
    return counts.created >= counts.size or (policy.fail_fast and not is_tolerated(counts, policy))


def is_tolerated(counts: MapItemCounts, policy: MapPolicy) -> bool:
    """Return whether a map's failures so far are within its `tolerate` setting."""
    if isinstance(policy.tolerate, str):
        return counts.failed * 100 <= float(policy.tolerate.rstrip("%")) * counts.size
    return counts.failed <= policy.tolerate


def parse_map_policy(fields: dict[str, Any]) -> MapPolicy:
    """Build a map's policy from the fields of its `for_each`."""
    return MapPolicy(fields.get("max_parallel"), fields.get("tolerate", 0), fields.get("on_failure") == "fail_fast")
