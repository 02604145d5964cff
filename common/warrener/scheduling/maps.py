"""Maps: when the next items of a task with `for_each` are begun, and how the task ends by them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Protocol

MOST_ITEMS = 1_000_000
"""The most items of one map."""

AT_LEAST = 100
"""So many items of a map are begun however long the line of their lane is: its turn is decided in that line."""
AT_ONCE = 1_000
"""The most items that one tick begins."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """The bounds of a map, as its definition says them."""

    max_parallel: int | None = None
    tolerate: int | str = 0
    fail_fast: bool = False


class Counts(Protocol):
    """How many items there are, were begun, have ended, and failed."""

    size: int
    made: int
    ended: int
    failed: int


def room(counts: Counts, bounds: Bounds, *, is_line_short: bool) -> int:
    """Return how many more items may be begun now; `is_line_short`: whether the workers might soon want more."""
    if is_over(counts, bounds):
        return 0
    going = counts.made - counts.ended
    most = going + AT_ONCE if is_line_short else max(going, AT_LEAST)
    if bounds.max_parallel is not None:
        most = min(most, bounds.max_parallel)
    return max(0, min(most - going, AT_ONCE, counts.size - counts.made))


def is_over(counts: Counts, bounds: Bounds) -> bool:
    """Tell whether no further item is begun."""
    return counts.made >= counts.size or (bounds.fail_fast and not is_tolerated(counts, bounds))


def is_tolerated(counts: Counts, bounds: Bounds) -> bool:
    """Tell whether a map may succeed with its failures so far."""
    if isinstance(bounds.tolerate, str):
        return counts.failed * 100 <= float(bounds.tolerate.rstrip("%")) * counts.size
    return counts.failed <= bounds.tolerate


def bounds_of(fields: dict[str, Any]) -> Bounds:
    """Return the bounds of a map, by the fields of its `for_each`."""
    return Bounds(fields.get("max_parallel"), fields.get("tolerate", 0), fields.get("on_failure") == "fail_fast")
