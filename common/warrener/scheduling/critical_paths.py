"""Algorithms on task graphs: critical paths and reachability.

A task's critical path is the longest expected path from its start to the end of its run. This is the upward rank of
HEFT without communication costs (Topcuoglu, Hariri and Wu, "Performance-effective and low-complexity task scheduling
for heterogeneous computing", IEEE Transactions on Parallel and Distributed Systems 13(3), 2002, formula 4):

    rank(t) = expected(t) + max(rank(s) for every successor s of t)

Starting the ready task with the highest rank first keeps the run's critical path moving.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar


def compute_upward_ranks(needs: Sequence[Sequence[int]], expected_s: Sequence[float]) -> list[float]:
    """Return each task's critical path: the longest expected time, in seconds, from its start to the end of its run.

    This takes time linear in the number of tasks and edges.

    Args:
        needs: For each task number, the numbers of its dependencies. The graph must have no cycles.
        expected_s: The expected run time of each task.
    """
    downstream_s = [0.0] * len(needs)  # The highest rank among each task's successors so far.
    unranked_successors = [0] * len(needs)  # How many of each task's successors have no rank yet.
    for task_needs in needs:
        for upstream in task_needs:
            unranked_successors[upstream] += 1
    ranks = [0.0] * len(needs)
    ready = [task for task, count in enumerate(unranked_successors) if not count]
    while ready:
        task = ready.pop()
        rank = ranks[task] = expected_s[task] + downstream_s[task]
        for upstream in needs[task]:
            downstream_s[upstream] = max(downstream_s[upstream], rank)
            unranked_successors[upstream] -= 1
            if not unranked_successors[upstream]:
                ready.append(upstream)
    return ranks


T = TypeVar("T", int, str)


def find_downstream(start: Iterable[T], get_successors: Callable[[T], Iterable[T]]) -> set[T]:
    """Return the start tasks and all tasks that can be reached from them through `get_successors`."""
    found, pending = set[T](), list(start)
    while pending:
        n = pending.pop()
        if n not in found:
            found.add(n)
            pending.extend(get_successors(n))
    return found


def build_successor_lists(needs: Sequence[Sequence[int]]) -> list[list[int]]:
    """Convert each task's list of dependencies into each task's list of successors."""
    successors: list[list[int]] = [[] for _ in needs]
    for n, task_needs in enumerate(needs):
        for need in task_needs:
            successors[need].append(n)
    return successors
