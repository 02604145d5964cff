"""The longest expected path from each task to the end of its run: the upward rank of HEFT.

Topcuoglu, Hariri and Wu, "Performance-effective and low-complexity task scheduling for heterogeneous computing", IEEE
Transactions on Parallel and Distributed Systems 13 (3), 2002, formula 4, without costs of communication:

    rank(t) = expected(t) + max(rank(s) for every s that needs t)

To start the ready task of the highest rank first keeps the critical path busy.

Everything behind some tasks of a graph.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar


def compute_upward_ranks(needs: Sequence[Sequence[int]], expected_s: Sequence[float]) -> list[float]:
    """Return the rank of each task, in seconds; `needs[t]` are the numbers of the tasks that t needs, without circles.

    It takes time in proportion to tasks and needs.
    """
    downstream_s = [0.0] * len(needs)  # the longest path of those that need it, as far as it is known
    unranked_successors = [0] * len(needs)  # how many that need it have no rank yet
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
    """Return these tasks and all that can be reached from them; `behind` tells what follows one directly."""
    found, pending = set[T](), list(start)
    while pending:
        n = pending.pop()
        if n not in found:
            found.add(n)
            pending.extend(get_successors(n))
    return found


def build_successor_lists(needs: Sequence[Sequence[int]]) -> list[list[int]]:
    """Turn the needs of each task, by number, into its successors."""
    successors: list[list[int]] = [[] for _ in needs]
    for n, task_needs in enumerate(needs):
        for need in task_needs:
            successors[need].append(n)
    return successors
