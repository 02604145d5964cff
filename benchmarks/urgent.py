"""The `urgent` benchmark: how soon a high-priority task starts while very many others are waiting and running."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

from benchmarks.installation import BenchmarkInstallation, make_call_workflow
from benchmarks.metrics import percentile
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import RunId

TASKS_PER_RUN = 100
URGENT_TASKS = 50
_CONCURRENCY = 20


async def urgent(installation: BenchmarkInstallation, tasks: int) -> dict[str, object]:
    """Measure the start delay of high-priority calls behind a backlog of `--tasks` others (default 20,000)."""
    others, workflow = make_call_workflow("noop", TASKS_PER_RUN), make_call_workflow("stamp", 1)
    runs: set[RunId] = set()

    async def submit(keys: list[str]) -> None:
        for key in keys:
            (answer,) = await installation.client.submit(others, [RunSubmission(key=key)])
            assert answer.run is not None, answer.problems
            runs.add(answer.run)

    keys = [f"other-{number}" for number in range(tasks // TASKS_PER_RUN)]
    with _freeze_worker(installation):  # Otherwise most tasks would finish before the last run is accepted.
        async with asyncio.TaskGroup() as group:
            for first in range(_CONCURRENCY):
                group.create_task(submit(keys[first::_CONCURRENCY]))
    starts_ms: list[float] = []
    ended: set[RunId] = set()
    while len(starts_ms) < URGENT_TASKS and not runs <= ended:
        started_ns = time.monotonic_ns()
        (answer,) = await installation.client.submit(
            workflow, [RunSubmission(key=f"urgent-{len(starts_ms)}", priority=9)]
        )
        assert answer.run is not None, answer.problems
        while answer.run not in ended:
            event = await installation.client.events.get()
            if event.state == "succeeded":
                ended.add(event.run)
        (task,) = await installation.list_tasks(answer.run)
        starts_ms.append((int(task.output or 0) - started_ns) / 1e6)
    left = TASKS_PER_RUN * len(runs - ended)
    p50_ms = percentile(starts_ms, 50)
    return {
        "urgent": len(starts_ms),
        "others": tasks,
        "others_left": left,
        "start_p50_ms": p50_ms,
        "start_p99_ms": percentile(starts_ms, 99),
        "goal": "start_p50_ms <= 10",
        "met": p50_ms <= 10,
    }


@contextmanager
def _freeze_worker(installation: BenchmarkInstallation) -> Iterator[None]:
    """Suspend the worker for the duration of the context, if it is a separate process."""
    if installation.fleet is None:
        yield
        return
    pid = installation.fleet.pid("bench")
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)
