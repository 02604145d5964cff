"""Algorithms on task graphs: critical paths and reachability.

A task's critical path is the longest expected path from its start to the end of its run. This is the upward rank of
HEFT without communication costs (Topcuoglu, Hariri and Wu, "Performance-effective and low-complexity task scheduling
for heterogeneous computing", IEEE Transactions on Parallel and Distributed Systems 13(3), 2002, formula 4):

    rank(t) = expected(t) + max(rank(s) for every successor s of t)

Starting the ready task with the highest rank first keeps the run's critical path moving.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import TypeVar


def compute_upward_ranks(needs: Sequence[Sequence[int]], expected_s: Sequence[float]) -> list[float]:
    """Return each task's critical path: the longest expected time, in seconds, from its start to the end of its run.

    This takes time linear in the number of tasks and edges.

    Args:
        needs: For each task number, the numbers of its dependencies. The graph must have no cycles.
        expected_s: The expected run time of each task.
    """
    ranks = [0.0] * len(needs)  # Until a task is visited, this is the highest rank among its successors so far.
    for task in iter_reverse_topological(needs):
        ranks[task] += expected_s[task]
        for upstream in needs[task]:
            ranks[upstream] = max(ranks[upstream], ranks[task])
    return ranks


def iter_reverse_topological(needs: Sequence[Sequence[int]]) -> Iterator[int]:
    """Yield every task after its successors, one chain at a time, so that the first tasks can start early."""
    remaining = Counter(chain.from_iterable(needs))
    free = [n for n in reversed(range(len(needs))) if not remaining[n]]
    while free:
        n = free.pop()
        yield n
        for upstream in needs[n]:
            remaining[upstream] -= 1
            if not remaining[upstream]:
                free.append(upstream)


T = TypeVar("T", int, str)


def find_downstream(start: Iterable[T], get_successors: Callable[[T], Iterable[T]]) -> set[T]:
    """Return the start tasks and all tasks that can be reached from them through `get_successors`."""
    found = set[T]()
    pending = list(start)
    while pending:
        n = pending.pop()
        if n not in found:
            found.add(n)
            pending.extend(get_successors(n))
    return found


def build_successor_lists(needs: Sequence[Iterable[int]]) -> list[list[int]]:
    """Convert each task's list of dependencies into each task's list of successors."""
    successors: list[list[int]] = [[] for _ in needs]
    for n, task_needs in enumerate(needs):
        for need in task_needs:
            successors[need].append(n)
    return successors
