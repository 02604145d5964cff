"""The measure `jobs`: commands that end at once, each under a runner of its own."""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.installation import Place
from benchmarks.metrics import cpu_s, cpu_s_of_ended, percentile
from benchmarks.open_loop import Starts
from tests.support.servers.process import descendants
from warrener.core.ids import RunId
from warrener.messages.submissions import RunRequest

A_RUN = 50
_SUBMITTING = 4
_A_SECOND = 30


async def jobs(place: Place, tasks: int) -> dict[str, float]:
    """Jobs that print a line, from the first submission to the last result in the store."""
    if place.fleet is not None:
        place.fleet.start("job_submission")
        place.pids.append(place.fleet.pid("job_submission"))
    size = min(tasks, A_RUN)
    workflow = {"workflow": "jobs", "tasks": {f"t{n}": {"job": {"argv": ["echo", "done"]}} for n in range(size)}}
    await place.run(workflow, "jobs-first")
    runs: set[RunId] = set()
    cpu_before_s, begun = _cpu_s(place), time.perf_counter()

    async def submit(keys: list[str]) -> None:
        for key in keys:
            (answer,) = await place.client.submit(workflow, [RunRequest(key=key)])
            assert answer.run is not None, answer.problems
            runs.add(answer.run)

    keys = [f"jobs-{number}" for number in range(tasks // size)]
    async with asyncio.TaskGroup() as group:
        for first in range(_SUBMITTING):
            group.create_task(submit(keys[first::_SUBMITTING]))
    await place.ended(runs)
    seconds, number = time.perf_counter() - begun, len(runs) * size
    spent_s = {who: after_s - cpu_before_s[who] for who, after_s in _cpu_s(place).items()}
    return {
        "tasks": number,
        "jobs_per_s": round(number / seconds, 1),
        "cpu_s_per_1000": round(sum(spent_s.values()) / number * 1000, 2),
        **{f"{who}_cpu_s_per_1000": round(one_s / number * 1000, 2) for who, one_s in spent_s.items()},
        "load": round(os.getloadavg()[0], 1),
    }


def _cpu_s(place: Place) -> dict[str, float]:
    """Return the CPU time of the programs, and that of the runners and commands that they have started."""
    programs = {os.getpid(), *place.pids}
    parents = [place.fleet.pid("job_submission")] if place.fleet else [os.getpid()]
    started = [pid for parent in parents for pid in descendants(parent)]
    return {
        "programs": sum(map(cpu_s, programs)),
        "jobs": sum(map(cpu_s, started)) + sum(map(cpu_s_of_ended, [*parents, *started])),
    }


async def steady(place: Place, tasks: int, seconds: float) -> dict[str, object]:
    """Start delay of 30 real jobs a second, each of a second, for --seconds (60; all of it: 600)."""
    del tasks
    if place.fleet is not None:
        place.fleet.start("job_submission")
    with TemporaryDirectory(prefix="warrener-starts-") as folder:
        starts = Starts(Path(folder) / "starts")
        argv = ["sh", "-c", 'echo "$1" "$(date +%s%N)" >>"$0"; exec sleep 1', str(starts.path), "{{ params.ns }}"]
        workflow = {"workflow": "steady", "params": {"ns": "0"}, "tasks": {"job": {"job": {"argv": argv}}}}
        await place.run(workflow, "steady-first")
        starts.new_s()
        begun, asked = time.perf_counter(), []
        for number in range(round(_A_SECOND * seconds)):
            await asyncio.sleep(begun + number / _A_SECOND - time.perf_counter())
            request = RunRequest(key=f"steady-{number}", params={"ns": str(time.time_ns())})
            asked.append(asyncio.create_task(place.client.submit(workflow, [request])))
        await place.ended({answer.run for (answer,) in await asyncio.gather(*asked) if answer.run})
        delays_s = starts.new_s()
    return {
        "asked": len(asked), "started": len(delays_s), "start_p50_s": percentile(delays_s, 50),
        "start_p99_s": percentile(delays_s, 99), "load": round(os.getloadavg()[0], 1),
    }  # fmt: skip
