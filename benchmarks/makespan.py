"""The `makespan` benchmark: replay real executions, and compare each one with ideal list scheduling."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.installation import BenchmarkApp, BenchmarkInstallation
from benchmarks.list_scheduling import compute_lower_bound_s, simulate_list_scheduling_s
from warrener import replay as app
from warrener.core.errors import WarrenerError
from warrener_plugins.importers.wfformat import RecordedExecution, build_replay_workflow, parse_execution

APP = BenchmarkApp("warrener.replay", f"{app.APP}.wait", {"seconds": 0})


@dataclass(frozen=True, slots=True)
class Replay:
    """A recorded execution, scaled so that the lower bound on its makespan is `bound_s`."""

    file: str
    workflow: dict[str, Any]
    tasks: int
    bound_s: float
    list_scheduling_s: float


def read_replays(files: Sequence[str], slots: int, bound: float) -> list[Replay]:
    """Read and scale all files before anything runs. Exit with an error message if a file is invalid."""
    try:
        return [_scale_execution(file, parse_execution(Path(file).read_text(encoding="utf-8-sig"), file), slots, bound)
                for file in files]  # fmt: skip
    except (OSError, UnicodeDecodeError, WarrenerError) as error:
        raise SystemExit(f"bench makespan: {error}") from error


def _scale_execution(file: str, execution: RecordedExecution, slots: int, bound: float) -> Replay:
    numbers = {task.id: n for n, task in enumerate(execution.tasks)}
    needs = [[numbers[need] for need in task.needs] for task in execution.tasks]
    duration_s = [task.duration_s for task in execution.tasks]
    min_s = compute_lower_bound_s(needs, duration_s, slots)
    scale = bound / min_s if min_s else 1.0
    seconds = [task_s * scale for task_s in duration_s]
    return Replay(
        file,
        build_replay_workflow(execution, time_scale=scale),
        len(needs),
        compute_lower_bound_s(needs, seconds, slots),
        simulate_list_scheduling_s(needs, seconds, slots),
    )


async def measure_makespans(
    installation: BenchmarkInstallation, replays: Sequence[Replay], report: Callable[[dict[str, Any]], None]
) -> None:
    """Run the replays one at a time, and report each one's makespan from submission to the final event."""
    for number, replay in enumerate(replays):
        report(await _measure_makespan(installation, number, replay))


async def _measure_makespan(installation: BenchmarkInstallation, number: int, scaled: Replay) -> dict[str, Any]:
    cpu_s, begun = installation.get_cpu_s(), time.perf_counter()
    await installation.run(scaled.workflow, f"makespan-{number}")
    seconds = time.perf_counter() - begun
    return {
        "file": Path(scaled.file).name,
        "tasks": scaled.tasks,
        "bound_s": round(scaled.bound_s, 3),
        "list_scheduling_s": round(scaled.list_scheduling_s, 3),
        "makespan_s": round(seconds, 3),
        "ratio": round(seconds / scaled.list_scheduling_s, 4) if scaled.list_scheduling_s else 0.0,
        "cpu_s": round(installation.get_cpu_s() - cpu_s, 3),
    }
