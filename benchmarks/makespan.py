"""The `makespan` benchmark: replay real executions, and compare each one with ideal list scheduling."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.installation import BenchmarkInstallation
from benchmarks.list_scheduling import compute_lower_bound_s, simulate_list_scheduling_s
from benchmarks.wfformat import parse_execution


@dataclass(frozen=True, slots=True)
class Replay:
    """A recorded execution, scaled so that the lower bound on its makespan is `bound_s`."""

    file: Path
    tasks: dict[str, Any]
    bound_s: float
    list_scheduling_s: float


def read_replay(file: Path, slots: int, bound_s: float) -> Replay:
    """Read an execution in WfFormat and scale its run times. Exit with an error message if the file is invalid."""
    try:
        execution = parse_execution(file.read_text(encoding="utf-8-sig"))
    except (OSError, ValueError) as error:
        raise SystemExit(f"bench makespan: {file}: {error}") from error
    recorded_bound_s = compute_lower_bound_s(execution.needs, execution.durations_s, slots)
    if not recorded_bound_s:
        raise SystemExit(f"bench makespan: {file}: no task has a run time above zero")
    durations_s = [duration_s * bound_s / recorded_bound_s for duration_s in execution.durations_s]
    return Replay(
        file,
        _build_tasks(execution.needs, durations_s),
        bound_s,
        simulate_list_scheduling_s(execution.needs, durations_s, slots),
    )


def _build_tasks(needs: Sequence[Sequence[int]], durations_s: Sequence[float]) -> dict[str, Any]:
    """Return tasks that only sleep. Like the baseline, the scheduler knows each duration in advance."""
    tasks = {}
    for number, duration_s in enumerate(durations_s):
        seconds = round(duration_s, 6)
        tasks[f"t{number}"] = {
            "needs": [f"t{need}" for need in needs[number]],
            "expected_duration": seconds,
            "call": {"function": "bench.wait", "args": {"seconds": seconds}},
        }
    return tasks


async def measure_makespan(installation: BenchmarkInstallation, replay: Replay, name: str) -> dict[str, Any]:
    """Run a replay as a workflow with this name, and return its makespan from the submission to the final event."""
    start_cpu_s = installation.get_cpu_s()
    start_s = time.perf_counter()
    await installation.run({"workflow": name, "tasks": replay.tasks}, name)
    makespan_s = time.perf_counter() - start_s
    return {
        "file": replay.file.name,
        "tasks": len(replay.tasks),
        "bound_s": replay.bound_s,
        "list_scheduling_s": round(replay.list_scheduling_s, 3),
        "makespan_s": round(makespan_s, 3),
        "ratio": round(makespan_s / replay.list_scheduling_s, 4),
        "cpu_s": round(installation.get_cpu_s() - start_cpu_s, 3),
    }
