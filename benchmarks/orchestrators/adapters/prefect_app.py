"""Prefect's tasks and flow. Results are persisted, and never reused."""

from __future__ import annotations

from prefect import flow, task
from prefect.task_runners import ThreadPoolTaskRunner
from prefect.task_worker import serve

from benchmarks.orchestrators.adapters.base import SLOTS, Shape, run_true

# Each task run has its own key, so its result is stored but is never a cache hit.
uncached_task = task(persist_result=True, cache_key_fn=lambda context, _: str(context.task_run.id))


@uncached_task
def increment(value: int) -> int:
    return value + 1


@uncached_task
def run_job() -> int:
    return run_true()


@flow(task_runner=ThreadPoolTaskRunner(max_workers=SLOTS))
def run_flow(shape: Shape, size: int) -> list[int]:
    match shape:
        case "chain":
            value = 0
            return [value := increment(value) for _ in range(size)]
        case "fan":
            first = increment(0)
            middle = increment.map([first] * size).result()
            return [first, *middle, increment(middle[0])]
        case "jobs":
            futures = [run_job.submit() for _ in range(size)]
            return [future.result() for future in futures]
        case "job-chain":
            return [run_job() for _ in range(size)]


def serve_tasks() -> None:
    serve(increment, limit=SLOTS)
