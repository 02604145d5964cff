"""Ideal list scheduling: the baseline of a scheduler that has no overhead and knows every run time in advance."""

from __future__ import annotations

import heapq
from collections.abc import Sequence

from warrener.scheduling.critical_paths import compute_upward_ranks


def simulate_list_scheduling_s(needs: Sequence[Sequence[int]], seconds: Sequence[float], slots: int) -> float:
    """Return the makespan on identical slots if each free slot starts the ready task with the longest remaining path.

    `needs[t]` lists the indices of the dependencies of task t, and must have no cycles. Tasks of equal rank start in
    the order in which they became ready.
    """
    ranks = compute_upward_ranks(needs, seconds)
    unmet = [len(set(own)) for own in needs]
    needed_by: list[list[int]] = [[] for _ in needs]
    for task, own in enumerate(needs):
        for upstream in set(own):
            needed_by[upstream].append(task)
    ready = [(-ranks[task], 0.0, task) for task, count in enumerate(unmet) if not count]
    heapq.heapify(ready)
    running: list[tuple[float, int]] = []
    now_s = 0.0
    while ready or running:
        while ready and len(running) < slots:
            task = heapq.heappop(ready)[2]
            heapq.heappush(running, (now_s + seconds[task], task))
        now_s = running[0][0]
        # All tasks that finish at the same time free their slots before any slot is assigned.
        while running and running[0][0] <= now_s:
            for follower in needed_by[heapq.heappop(running)[1]]:
                unmet[follower] -= 1
                if not unmet[follower]:
                    heapq.heappush(ready, (-ranks[follower], now_s, follower))
    return now_s


def compute_lower_bound_s(needs: Sequence[Sequence[int]], seconds: Sequence[float], slots: int) -> float:
    """Return a lower bound on the makespan: the larger of the critical path and the total work per slot."""
    return max(max(compute_upward_ranks(needs, seconds), default=0.0), sum(seconds) / slots)
