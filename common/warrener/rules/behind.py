"""Everything behind some tasks of a graph."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

T = TypeVar("T", int, str)


def all_behind(begin: Iterable[T], behind: Callable[[T], Iterable[T]]) -> set[T]:
    """Return these tasks and all that can be reached from them; `behind` tells what follows one directly."""
    found, left = set[T](), list(begin)
    while left:
        n = left.pop()
        if n not in found:
            found.add(n)
            left.extend(behind(n))
    return found


def successors_of(needs: Sequence[Sequence[int]]) -> list[list[int]]:
    """Turn the needs of each task, by number, into its successors."""
    successors: list[list[int]] = [[] for _ in needs]
    for n, own in enumerate(needs):
        for need in own:
            successors[need].append(n)
    return successors
