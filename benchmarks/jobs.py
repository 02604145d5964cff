"""The `jobs` and `steady` benchmarks, which run short commands as jobs, each under its own runner."""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.installation import BenchmarkInstallation
from benchmarks.metrics import get_children_cpu_s, get_cpu_s, percentile
from benchmarks.open_loop import StartDelayLog
from tests.support.servers.process import list_descendants
from warrener.core.ids import RunId
from warrener.messages.submissions import RunSubmission

TASKS_PER_RUN = 50
_CONCURRENCY = 4
_JOBS_PER_S = 30


async def jobs(installation: BenchmarkInstallation, tasks: int) -> dict[str, float]:
    """Measure the throughput of jobs that print one line, from the first submission to the last stored result."""
    if installation.fleet is not None:
        installation.fleet.start("job_submission")
        installation.pids.append(installation.fleet.pid("job_submission"))
    size = min(tasks, TASKS_PER_RUN)
    workflow = {"workflow": "jobs", "tasks": {f"t{n}": {"job": {"argv": ["echo", "done"]}} for n in range(size)}}
    await installation.run(workflow, "jobs-first")
    runs: set[RunId] = set()
    cpu_before_s, begun = _get_cpu_s(installation), time.perf_counter()

    async def submit(keys: list[str]) -> None:
        for key in keys:
            (answer,) = await installation.client.submit(workflow, [RunSubmission(key=key)])
            assert answer.run is not None, answer.problems
            runs.add(answer.run)

    keys = [f"jobs-{number}" for number in range(tasks // size)]
    async with asyncio.TaskGroup() as group:
        for first in range(_CONCURRENCY):
            group.create_task(submit(keys[first::_CONCURRENCY]))
    await installation.wait_for_runs(runs)
    seconds, number = time.perf_counter() - begun, len(runs) * size
    spent_s = {name: after_s - cpu_before_s[name] for name, after_s in _get_cpu_s(installation).items()}
    return {
        "tasks": number,
        "jobs_per_s": round(number / seconds, 1),
        "cpu_s_per_1000": round(sum(spent_s.values()) / number * 1000, 2),
        **{f"{name}_cpu_s_per_1000": round(one_s / number * 1000, 2) for name, one_s in spent_s.items()},
        "load": round(os.getloadavg()[0], 1),
    }


def _get_cpu_s(installation: BenchmarkInstallation) -> dict[str, float]:
    """Return the CPU time of the services, and separately that of the runners and commands that they started."""
    services = {os.getpid(), *installation.pids}
    parents = [installation.fleet.pid("job_submission")] if installation.fleet else [os.getpid()]
    started = [pid for parent in parents for pid in list_descendants(parent)]
    return {
        "programs": sum(map(get_cpu_s, services)),
        "jobs": sum(map(get_cpu_s, started)) + sum(map(get_children_cpu_s, [*parents, *started])),
    }


async def steady(installation: BenchmarkInstallation, tasks: int, seconds: float) -> dict[str, object]:
    """Measure the start delay of 30 one-second jobs per second, for `--seconds` (default 60, full test 600)."""
    del tasks
    if installation.fleet is not None:
        installation.fleet.start("job_submission")
    with TemporaryDirectory(prefix="warrener-starts-") as directory:
        starts = StartDelayLog(Path(directory) / "starts")
        argv = ["sh", "-c", 'echo "$1" "$(date +%s%N)" >>"$0"; exec sleep 1', str(starts.path), "{{ params.ns }}"]
        workflow = {"workflow": "steady", "params": {"ns": "0"}, "tasks": {"job": {"job": {"argv": argv}}}}
        await installation.run(workflow, "steady-first")
        starts.read_new_delays_s()
        begun, submissions = time.perf_counter(), []
        for number in range(round(_JOBS_PER_S * seconds)):
            await asyncio.sleep(begun + number / _JOBS_PER_S - time.perf_counter())
            request = RunSubmission(key=f"steady-{number}", params={"ns": str(time.time_ns())})
            submissions.append(asyncio.create_task(installation.client.submit(workflow, [request])))
        await installation.wait_for_runs({answer.run for (answer,) in await asyncio.gather(*submissions) if answer.run})
        delays_s = starts.read_new_delays_s()
    return {
        "requested": len(submissions), "started": len(delays_s), "start_p50_s": percentile(delays_s, 50),
        "start_p99_s": percentile(delays_s, 99), "load": round(os.getloadavg()[0], 1),
    }  # fmt: skip
