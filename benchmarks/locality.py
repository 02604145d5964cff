"""The `locality` benchmark: real workflows with their files spread over four sites, in simulated time.

A task needs its input files at its own site. A file is copied to each site at most once, and copies do not slow each
other down. HEFT (Topcuoglu, Hariri and Wu, 2002) plans the whole run in advance, and sends each file as soon as it is
written. The other strategies decide as tasks become ready, and a task fetches its files while it holds its slot, as
Warrener's jobs do.
"""

from __future__ import annotations

import heapq
import json
from bisect import insort
from collections.abc import Collection, Mapping, Sequence
from functools import cache
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from warrener.scheduling.critical_paths import build_successor_lists, compute_upward_ranks
from warrener.scheduling.placement.costs import PlacementCandidate, PlacementNode
from warrener.scheduling.placement.greedy_placement import FreeCapacity, PlacementCostTable, get_locality_wait_s
from warrener.scheduling.placement.resources import ResourceVector
from warrener.scheduling.placement.strategies import IdenticalTaskGroup, place_greedily
from warrener_plugins.mincost.strategy import improve_placement

SITES, SLOTS, BYTES_PER_S = 4, 8, 12.5e6
_WAIT_S = 3.0


class TracedTask(NamedTuple):
    """A task of a recorded execution. `inputs` maps each input file to the seconds that it takes to copy."""

    seconds: float
    needs: Sequence[int]
    inputs: Mapping[str, float]
    outputs: Collection[str]


def locality(file: Path) -> dict[str, object]:
    """Return the makespan of each strategy for an execution in WfFormat."""
    tasks = _read_trace(file)
    ours, others = (
        _OnlineScheduler(tasks, is_ours=True).makespan_s(),
        {"heft_s": _run_heft(tasks), "greedy_s": _OnlineScheduler(tasks, is_ours=False).makespan_s()},
    )
    metrics = {name: round(seconds, 1) for name, seconds in {"makespan_s": ours, **others}.items()}
    return {"file": file.name, "tasks": len(tasks), **metrics, "ratio": round(ours / min(others.values()), 3)}


def compute_heft_makespan_s(
    seconds: Sequence[Sequence[float]], needs: Sequence[Mapping[int, float]], sites: Sequence[int]
) -> float:
    """Return the makespan of insertion-based HEFT.

    Args:
        seconds: The run time of each task on each processor, indexed as `seconds[task][processor]`.
        needs: For each task, its dependencies and the seconds that their data takes to move between two sites.
        sites: The site of each processor.
    """
    followers = build_successor_lists([[*own] for own in needs])

    @cache
    def rank(task: int) -> float:
        return fmean(seconds[task]) + max(
            (needs[follower][task] + rank(follower) for follower in followers[task]), default=0
        )

    busy: list[list[tuple[float, float]]] = [[] for _ in sites]
    ends: dict[int, tuple[float, int]] = {}
    for task in sorted(range(len(needs)), key=lambda item: -round(rank(item), 9)):
        choices = []
        for processor, site in enumerate(sites):
            start = max((ends[one][0] + (ends[one][1] != site) * copy for one, copy in needs[task].items()), default=0)
            for begin, end in busy[processor]:
                if start + seconds[task][processor] > begin:
                    start = max(start, end)
            choices.append((start + seconds[task][processor], processor, start))
        end, processor, start = min(choices)
        insort(busy[processor], (start, end))
        ends[task] = end, sites[processor]
    return max(end for end, _ in ends.values())


def _run_heft(tasks: Sequence[TracedTask]) -> float:
    needs = [
        {need: max((task.inputs.get(name, 0.0) for name in tasks[need].outputs), default=0.0) for need in task.needs}
        for task in tasks
    ]
    return compute_heft_makespan_s(
        [[task.seconds] * SITES * SLOTS for task in tasks], needs, [n // SLOTS for n in range(SITES * SLOTS)]
    )


class _OnlineScheduler:
    """Places ready tasks greedily, longest path first. `is_ours` adds min-cost flow and waiting for locality."""

    def __init__(self, tasks: Sequence[TracedTask], *, is_ours: bool) -> None:
        self._tasks, self._is_ours, self._now_s = tasks, is_ours, 0.0
        self._ranks = compute_upward_ranks([task.needs for task in tasks], [task.seconds for task in tasks])
        self._ready = {n: 0.0 for n, task in enumerate(tasks) if not task.needs}
        self._free, self._files = [SLOTS] * SITES, [dict[str, float]() for _ in range(SITES)]
        self._events: list[tuple[float, int, int]] = []

    def makespan_s(self) -> float:
        followers, unmet = (
            build_successor_lists([task.needs for task in self._tasks]),
            [len(task.needs) for task in self._tasks],
        )
        while self._ready or sum(self._free) < SITES * SLOTS:
            self._dispatch()
            self._now_s, task, site = heapq.heappop(self._events)
            if task >= 0:
                self._free[site] += 1
                self._files[site].update(dict.fromkeys(self._tasks[task].outputs, self._now_s))
                for follower in followers[task]:
                    unmet[follower] -= 1
                    if not unmet[follower]:
                        self._ready[follower] = self._now_s
        return self._now_s

    def _dispatch(self) -> None:
        cached = [dict.fromkeys(files, 0) for files in self._files]
        cost_table = PlacementCostTable(
            [
                PlacementNode(str(n), ResourceVector(SLOTS), ResourceVector(self._free[n]), cached=cached[n])
                for n in range(SITES)
            ]
        )
        capacity, chosen = FreeCapacity(cost_table), dict[int, IdenticalTaskGroup]()
        for task in sorted(self._ready, key=lambda n: (-self._ranks[n], self._ready[n], n)):
            one = PlacementCandidate(
                inputs=tuple((name, round(s * 1000)) for name, s in self._tasks[task].inputs.items())
            )
            if (found := capacity.find_cheapest(one)) is None:
                break
            left_s = get_locality_wait_s(
                found[1] - cost_table.get_min_cost_ms(one), self._now_s - self._ready[task], _WAIT_S
            )
            if self._is_ours and left_s > 1e-6:
                if (event := (round(self._now_s + left_s, 6), -1, 0)) not in self._events:
                    heapq.heappush(self._events, event)
            else:
                capacity.allocate(one, found[0])
                chosen[task] = IdenticalTaskGroup(one, 1, 10**9)
        first = place_greedily([*chosen.values()], cost_table)
        for k, site, _, _ in (
            improve_placement([*chosen.values()], cost_table, first) if self._is_ours else first
        ).assignments:
            self._start([*chosen][k], site)

    def _start(self, task: int, site: int) -> None:
        one, now_s = self._tasks[task], self._now_s
        arrivals = [self._files[site].setdefault(name, now_s + seconds) for name, seconds in one.inputs.items()]
        heapq.heappush(self._events, (max([now_s, *arrivals]) + one.seconds, task, site))
        self._free[site] -= 1
        del self._ready[task]


def _read_trace(file: Path) -> list[TracedTask]:
    """Read the tasks of an execution. Files that no task produces are assumed to be at every site."""
    workflow = json.loads(file.read_text(encoding="utf-8-sig"))["workflow"]
    specification, seconds = (
        workflow["specification"],
        {item["id"]: item["runtimeInSeconds"] for item in workflow["execution"]["tasks"]},
    )
    numbers, made = (
        {item["id"]: n for n, item in enumerate(specification["tasks"])},
        {name for item in specification["tasks"] for name in item["outputFiles"]},
    )
    copies_s = {item["id"]: item["sizeInBytes"] / BYTES_PER_S for item in specification["files"]}
    return [
        TracedTask(
            max(seconds[item["id"]], 1e-3), [numbers[need] for need in item["parents"]],
            {name: copies_s[name] for name in item["inputFiles"] if name in made}, item["outputFiles"],
        )
        for item in specification["tasks"]
    ]  # fmt: skip
