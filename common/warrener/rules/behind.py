"""Everything behind some tasks of a graph."""

from __future__ import annotations

from collections.abc import Callable, Iterable


def reach(begin: Iterable[int], behind: Callable[[int], Iterable[int]]) -> set[int]:
    """Return these tasks and all that can be reached from them; `behind` tells what follows one directly."""
    found, left = set[int](), list(begin)
    while left:
        n = left.pop()
        if n not in found:
            found.add(n)
            left.extend(behind(n))
    return found
