"""The `ramp` benchmark, which raises the rate of calls until their start delay becomes too long."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.installation import BenchmarkInstallation
from benchmarks.metrics import percentile
from benchmarks.open_loop import OpenLoopSubmitter, StartDelayLog

RATE_STEP_PER_S = 500
MAX_START_DELAY_S = 2.0
_STEPS = 40
_TASKS_PER_RUN = 100


async def ramp(installation: BenchmarkInstallation, _tasks: int, seconds: float) -> dict[str, object]:
    """Add 500 calls per second every `--step-seconds` (default 30) until the p99 start delay exceeds 2 s."""
    steps: list[dict[str, float]] = []
    with TemporaryDirectory(prefix="warrener-starts-") as directory:
        starts = StartDelayLog(Path(directory) / "starts")
        for number in range(1, _STEPS + 1):
            rate = number * RATE_STEP_PER_S
            stream = OpenLoopSubmitter(installation, starts, f"ramp-{rate}", tasks_per_run=_TASKS_PER_RUN)
            cpu_s, begun = installation.get_cpu_s(), time.perf_counter()
            requester = asyncio.create_task(stream.submit_at_rate(rate, seconds, lambda: 0.0))
            try:
                await asyncio.wait([requester], timeout=seconds + 2 * MAX_START_DELAY_S)
                elapsed_s = time.perf_counter() - begun
                delays_s = starts.read_new_delays_s() or [elapsed_s]
            finally:
                requester.cancel()  # Runs that have not been accepted by now are late.
                await asyncio.wait([requester])
            step = {
                "requested_per_s": rate,
                "started_per_s": round(len(delays_s) / elapsed_s),
                "start_p50_s": percentile(delays_s, 50),
                "start_p99_s": percentile(delays_s, 99),
                "cores": round((installation.get_cpu_s() - cpu_s) / elapsed_s, 2),
            }
            steps.append(step)
            if step["start_p99_s"] > MAX_START_DELAY_S or not requester.done():
                break
    reached = [step["started_per_s"] for step in steps if step["start_p99_s"] <= MAX_START_DELAY_S]
    return {
        "steps": steps,
        "step_seconds": seconds,
        "reached_per_s": max(reached, default=0),
        "bound": f"until start_p99_s > {MAX_START_DELAY_S:g}, or {_STEPS} steps",
    }
