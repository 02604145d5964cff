"""Submit tasks to one library's workers and write the metrics: `python -m benchmarks.queues.driver celery_app …`.

The driver runs in the compared systems' virtual environment. It is started alongside the workers, and knows only the ID
of their parent process.
"""

from __future__ import annotations

import argparse
import importlib
import json
import os
import sys
import time
from pathlib import Path
from statistics import quantiles

from benchmarks.metrics import get_cpu_s
from benchmarks.queues.counters import CounterReader
from benchmarks.queues.environment import COUNTER_DIR
from benchmarks.queues.submitters import Submit
from tests.support.servers.process import list_descendants

_WARM_UP = 200
_IDLE_S = 0.02
_POLL_INTERVAL_S, _FAST_POLL_INTERVAL_S = 0.005, 0.001


def main() -> int:
    options = _parse_options()
    counts = CounterReader(COUNTER_DIR)
    with importlib.import_module(f"{__package__}.{options.app}").connect() as submit:
        _submit_and_wait(counts, submit, 1)
        _submit_and_wait(counts, submit, _WARM_UP)
        starts_ms = [_measure_single_start_ms(counts, submit) for _ in range(options.singles)]
        metrics = {
            **_summarize_latency(starts_ms),
            **_measure_throughput(counts, submit, options.tasks, options.worker),
        }
        options.metrics_file.write_text(json.dumps(metrics))
    return 0


def _measure_throughput(counts: CounterReader, submit: Submit, tasks: int, worker: int) -> dict[str, float]:
    pids = [os.getpid(), worker, *list_descendants(worker)]
    cpu_before_s, started_ns = sum(map(get_cpu_s, pids)), time.monotonic_ns()
    _submit_and_wait(counts, submit, tasks)
    cpu_after_s, seconds = sum(map(get_cpu_s, pids)), (counts.last_done_ns - started_ns) / 1e9
    return {"tasks_per_s": tasks / seconds, "cpu_s_per_1000": (cpu_after_s - cpu_before_s) / tasks * 1000}


def _summarize_latency(starts_ms: list[float]) -> dict[str, float]:
    percentiles = quantiles(starts_ms, n=100, method="inclusive")
    return {"start_p50_ms": percentiles[49], "start_p99_ms": percentiles[98]}


def _measure_single_start_ms(counts: CounterReader, submit: Submit) -> float:
    started_ns = time.monotonic_ns()
    _submit_and_wait(counts, submit, 1, poll_interval_s=_FAST_POLL_INTERVAL_S)
    time.sleep(_IDLE_S)  # Let the system become idle again.
    return (counts.last_start_ns - started_ns) / 1e6


def _submit_and_wait(
    counts: CounterReader, submit: Submit, tasks: int, *, poll_interval_s: float = _POLL_INTERVAL_S
) -> None:
    """Submit tasks and wait until that many more are done. The parent process kills the driver if this hangs."""
    goal = counts.done + tasks
    submit(tasks)
    while (done := counts.done) < goal:
        time.sleep(poll_interval_s)
    if done > goal:
        raise SystemExit(f"{done - goal} tasks ran twice, so the results would be invalid")


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="driver")
    parser.add_argument("app", help="the module for the library: celery_app, …")
    parser.add_argument("--tasks", type=int, required=True)
    parser.add_argument("--singles", type=int, required=True, help="tasks submitted one at a time")
    parser.add_argument("--worker", type=int, required=True, help="the ID of the workers' parent process")
    parser.add_argument("--metrics-file", type=Path, required=True, help="the output file for the metrics")
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
