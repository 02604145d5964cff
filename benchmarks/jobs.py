"""The `steady` benchmark, which starts short jobs at a constant rate."""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.installation import BenchmarkInstallation
from benchmarks.metrics import percentile
from benchmarks.open_loop import StartDelayLog
from warrener.messages.submissions import RunSubmission

_JOBS_PER_S = 30


async def steady(installation: BenchmarkInstallation, tasks: int, seconds: float) -> dict[str, object]:
    """Measure the start delay of 30 one-second jobs per second, for `--seconds` (default 60, full test 600)."""
    del tasks
    if installation.fleet is not None:
        installation.fleet.start("job_submission")
    with TemporaryDirectory(prefix="warrener-starts-") as directory:
        starts = StartDelayLog(Path(directory) / "starts")
        argv = ["sh", "-c", 'echo "$1" "$(date +%s%N)" >>"$0"; exec sleep 1', str(starts.path), "{{ params.ns }}"]
        workflow = {"workflow": "steady", "params": {"ns": "0"}, "tasks": {"job": {"argv": argv}}}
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
