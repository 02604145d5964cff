"""The `place` benchmark, which times the placement algorithms in isolation."""

from __future__ import annotations

import gc
import time
from collections.abc import Sequence
from operator import itemgetter
from random import Random
from typing import Any

from warrener.runtime.gc_tuning import set_gc_thresholds
from warrener.scheduling.placement.costs import AttributeValue, PlacementCandidate, PlacementNode, get_host_cost_ms
from warrener.scheduling.placement.greedy_placement import PlacementCostTable
from warrener.scheduling.placement.resources import ResourceVector
from warrener.scheduling.placement.strategies import IdenticalTaskGroup, place_greedily
from warrener.workflows.templates.requirement_expressions import parse_requirement
from warrener_plugins.mincost.strategy import improve_placement

_WORKERS, _ATTRIBUTE_SETS, _CACHED_SETS, _CLASSES, _KEYS = 10_000, 200, 1_000, 500, 2_000
_REQUIREMENTS = (
    *(f"memory >= {size}GiB" for size in (32, 64, 128, 256)), *(f"cpus >= {cores}" for cores in (16, 32, 64)),
    *(f"site in ['s{n}', 's{(n + 1) % 4}']" for n in range(4)), "gpu.count >= 1", "gpu.count >= 4", "ssd", "not spot",
    "version(cuda) >= version('12.4')",
)  # fmt: skip


def measure_placement(tasks: int) -> dict[str, object]:
    """Run five seeded cases, and return the metrics of the one with the median time."""
    set_gc_thresholds()  # Use the same garbage collector settings as the scheduler.
    _time_placement(*_generate_case(Random(0), _CLASSES))  # Warm up, which imports the solver.
    found = sorted(
        (_time_placement(*_generate_case(Random(seed), tasks)) for seed in range(5)), key=itemgetter("seconds")
    )
    return {"tasks": tasks, "workers": _WORKERS, **found[2]}


def _time_placement(groups: Sequence[IdenticalTaskGroup], nodes: Sequence[PlacementNode]) -> dict[str, Any]:
    gc.collect()
    begun, cpu_s = time.perf_counter(), time.process_time()
    cost_table = PlacementCostTable(nodes, (group.candidate for group in groups))
    first = place_greedily(groups, cost_table)
    greedy_s = time.perf_counter() - begun
    best = improve_placement(groups, cost_table, first)
    return {
        "seconds": round(time.perf_counter() - begun, 3), "cpu_s": round(time.process_time() - cpu_s, 3),
        "greedy_seconds": round(greedy_s, 3), "cost": best.cost_ms // 1000, "greedy_cost": first.cost_ms // 1000,
        "placed": sum(assignment.tasks for assignment in best.assignments), "method": best.method,
    }  # fmt: skip


def _generate_case(rng: Random, tasks: int) -> tuple[list[IdenticalTaskGroup], list[PlacementNode]]:
    keys, requirements = [f"k{n}" for n in range(_KEYS)], [*map(parse_requirement, _REQUIREMENTS)]
    attributes = [_generate_attributes(rng) for _ in range(_ATTRIBUTE_SETS)]
    cached = [dict.fromkeys(rng.sample(keys, 3), 0) for _ in range(_CACHED_SETS)]
    nodes = [
        PlacementNode(
            f"w{n}", ResourceVector(16), ResourceVector(rng.randint(1, 16)), attributes=rng.choice(attributes),
            delay_ms=get_host_cost_ms(rng.random()), cached=rng.choice(cached),
        )
        for n in range(_WORKERS)
    ]  # fmt: skip
    candidates = [
        PlacementCandidate(
            ResourceVector(rng.choice((1, 1, 1, 1, 2, 4))), requires=tuple(rng.sample(requirements, rng.randint(1, 3))),
            prefer=((rng.choice(requirements), rng.randint(1, 30)),),
            inputs=tuple((key, rng.randint(1, 60) * 1000) for key in rng.sample(keys, 2)),
        )
        for _ in range(_CLASSES)
    ]  # fmt: skip
    return [
        IdenticalTaskGroup(candidate, tasks // _CLASSES, 300_000 * candidate.need.slots) for candidate in candidates
    ], nodes


def _generate_attributes(rng: Random) -> dict[str, AttributeValue]:
    return {
        "memory": 2 ** rng.randint(34, 39), "cpus": 2 ** rng.randint(3, 7), "site": f"s{rng.randrange(4)}",
        "gpu.count": rng.choice((0, 0, 1, 4, 8)), "ssd": rng.random() < 0.6, "spot": rng.random() < 0.3,
        "cuda": rng.choice(("11.8", "12.4", "12.10")),
    }  # fmt: skip
