"""The workloads, and how they are timed. Every result is checked, and a wrong one fails the benchmark."""

from __future__ import annotations

import os
import resource
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from statistics import linear_regression, median

from benchmarks.metrics import get_rss_mib, get_tree_cpu_s
from benchmarks.orchestrators.adapters.base import Adapter, Shape

Metrics = dict[str, float]

_WARM_UP_SIZE = 2
_MAX_REPEATS = 5
_REPEAT_BUDGET_S = 3.0
"""A workload is not repeated once its repeats have taken this long."""
_SETTLE_S = 0.2
_MAX_GROWTH_MIB_PER_10000_RUNS = 2


class WrongResultError(Exception):
    """A system returned other results than the workload must produce."""


@dataclass(frozen=True, slots=True)
class Workload:
    """A kind of work, and its measurement.

    Attributes:
        title: A heading, in which `{size}` stands for the size.
        size: The default number of tasks, or of samples.
        measure: Returns the metrics for a size. Systems are compared by `median_ms`.
    """

    title: str
    size: int
    measure: Callable[[Adapter, int], Metrics]


def _check(results: list[int], expected: list[int]) -> None:
    if results != expected:
        raise WrongResultError(f"expected the results {expected}, but got {results}")


def _run_tasks(adapter: Adapter, size: int) -> None:
    _check(adapter.run_tasks(range(size)), [*range(1, size + 1)])


def _run_workflow(shape: Shape, adapter: Adapter, size: int) -> None:
    expected = {"chain": [*range(1, size + 1)], "fan": [1, *[2] * size, 3]}.get(shape, [0] * size)
    _check(adapter.run_workflow(shape, size), expected)


def _measure_duration(run: Callable[[Adapter, int], None], adapter: Adapter, size: int) -> Metrics:
    run(adapter, _WARM_UP_SIZE)
    time.sleep(_SETTLE_S)
    durations_s: list[float] = []
    cpu_before_s = get_tree_cpu_s(os.getpid())
    while len(durations_s) < _MAX_REPEATS and sum(durations_s) < _REPEAT_BUDGET_S:
        started_s = time.perf_counter()
        run(adapter, size)
        durations_s.append(time.perf_counter() - started_s)
        time.sleep(_SETTLE_S)  # The cleanup after the last result costs CPU time too.
    cpu_s = get_tree_cpu_s(os.getpid()) - cpu_before_s
    return {**_summarize(durations_s), "cpu_ms_per_task": round(cpu_s * 1000 / (size * len(durations_s)), 2)}


def _measure_latency(adapter: Adapter, samples: int) -> Metrics:
    durations_s = []
    for value in range(_WARM_UP_SIZE + samples):
        time.sleep(0.05 + value % 7 * 0.003)  # Let the system become idle, and stay out of phase with its polling.
        started_s = time.perf_counter()
        _check([adapter.call(value)], [value + 1])
        durations_s.append(time.perf_counter() - started_s)
    return _summarize(durations_s[_WARM_UP_SIZE:])


def _measure_status(adapter: Adapter, samples: int) -> Metrics:
    command = adapter.create_status_command()
    _measure_command_cpu_s(command)  # The first start may have to write bytecode.
    return _summarize([_measure_command_cpu_s(command) for _ in range(samples)])


def _measure_command_cpu_s(command: list[str]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def _measure_memory(adapter: Adapter, runs: int) -> Metrics:
    """Fit a line to the server's memory in the second half of the runs. The first half fills SQLite's page caches."""
    counts, sizes_mib = range(20, max(runs, 80) + 1, 20), []
    for count in counts:
        _run_tasks(adapter, 16)
        for value in (count, count + 1):
            _check([adapter.call(value)], [value + 1])
            _run_workflow("jobs", adapter, 1)
        sizes_mib.append(get_rss_mib(adapter.get_server_pid()))
    half = len(counts) // 2
    growth_mib = linear_regression(counts[half:], sizes_mib[half:]).slope * 10_000
    return {
        "start_mib": round(sizes_mib[0], 1),
        "halfway_mib": round(sizes_mib[half], 1),
        "end_mib": round(sizes_mib[-1], 1),
        "mib_per_10000_runs": round(growth_mib, 2),
        "met": growth_mib < _MAX_GROWTH_MIB_PER_10000_RUNS,
    }


def _summarize(samples_s: list[float]) -> Metrics:
    return {
        "median_ms": round(median(samples_s) * 1000, 1),
        "min_ms": round(min(samples_s) * 1000, 1),
        "max_ms": round(max(samples_s) * 1000, 1),
        "samples": len(samples_s),
    }


def _measure_workflow(shape: Shape) -> Callable[[Adapter, int], Metrics]:
    return partial(_measure_duration, partial(_run_workflow, shape))


COMPARED_WORKLOADS = {
    "tasks": Workload("{size} functions, submitted one by one", 300, partial(_measure_duration, _run_tasks)),
    "latency": Workload("One function, submission to result", 30, _measure_latency),
    "chain": Workload("Chain of {size} functions", 50, _measure_workflow("chain")),
    "fan": Workload("Fan-out to {size} functions", 300, _measure_workflow("fan")),
    "jobs": Workload("{size} shell jobs", 200, _measure_workflow("jobs")),
    "job-chain": Workload("Chain of {size} shell jobs", 50, _measure_workflow("job-chain")),
    "status": Workload("CPU time of the status command", 3, _measure_status),
}
WORKLOADS = COMPARED_WORKLOADS | {
    "memory": Workload(
        "Memory growth of `warrener up` over {size:,} runs, a tenth of them jobs", 20_000, _measure_memory
    )
}
