"""DBOS on PostgreSQL, as a library in the caller's process or behind a queue. As a program, this is the worker.

Results and the queue are polled every 10 ms instead of every second. Parallel steps run concurrently within their
workflow, which is several times faster than enqueuing each of them.
"""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from importlib.metadata import version
from pathlib import Path
from typing import Any

from dbos import DBOS, DBOSClient

from benchmarks.orchestrators.adapters.base import SLOTS, Adapter, Shape, run_postgresql, run_process, run_true

_POLL_INTERVAL_S = 0.01
_QUEUE = "bench"
_READY_FILE = Path("worker.ready")
_job_threads = ThreadPoolExecutor(SLOTS)


@DBOS.step()
def increment(value: int) -> int:
    return value + 1


@DBOS.step()
async def increment_async(value: int) -> int:
    return value + 1


@DBOS.step()
def run_job() -> int:
    return run_true()


@DBOS.step()
async def run_job_async() -> int:
    return await asyncio.wrap_future(_job_threads.submit(run_true))


@DBOS.workflow(name="single")
def single(value: int) -> Any:
    return increment(value)


@DBOS.workflow(name="sequential")
def sequential(shape: Shape, size: int) -> list[int]:
    if shape == "job-chain":
        return [run_job() for _ in range(size)]
    value = 0
    return [value := increment(value) for _ in range(size)]


@DBOS.workflow(name="parallel")
async def parallel(shape: Shape, size: int) -> list[int]:
    if shape == "jobs":
        return list(await asyncio.gather(*(run_job_async() for _ in range(size))))
    first = await increment_async(0)
    middle = await asyncio.gather(*(increment_async(first) for _ in range(size)))
    return [first, *middle, await increment_async(middle[0])]


class DbosAdapter(Adapter):
    """Starts workflows with `submit`, which takes a workflow and its arguments and returns a handle."""

    version = version("dbos")

    def __init__(self, database_url: str, submit: Callable[..., Any]) -> None:
        self._database_url, self._submit = database_url, submit

    def run_tasks(self, values: Sequence[int]) -> list[int]:
        handles = [self._submit(single, value) for value in values]
        return [_get_result(handle) for handle in handles]

    def run_workflow(self, shape: Shape, size: int) -> list[int]:
        return list(_get_result(self._submit(parallel if shape in ("fan", "jobs") else sequential, shape, size)))

    def create_status_command(self) -> list[str]:
        handle = self._submit(single, 0)
        _get_result(handle)
        return ["dbos", "workflow", "get", "--sys-db-url", self._database_url, handle.get_workflow_id()]


def _get_result(handle: Any) -> Any:
    return handle.get_result(polling_interval_sec=_POLL_INTERVAL_S)


def _launch(database_url: str) -> None:
    DBOS(config={"name": "bench", "system_database_url": database_url, "log_level": "WARNING"})
    DBOS.launch()


@contextmanager
def start_direct() -> Iterator[Adapter]:
    with run_postgresql() as url:
        _launch(url)
        try:
            yield DbosAdapter(url, DBOS.start_workflow)
        finally:
            DBOS.destroy()


@contextmanager
def start_queue() -> Iterator[Adapter]:
    with run_postgresql() as url, run_process("worker", sys.executable, "-m", __name__, url) as worker:
        worker.wait_until(_READY_FILE.exists)
        client = DBOSClient(system_database_url=url)

        def enqueue(workflow: Callable[..., Any], *args: object) -> Any:
            return client.enqueue({"workflow_name": workflow.__name__, "queue_name": _QUEUE}, *args)

        try:
            yield DbosAdapter(url, enqueue)
        finally:
            client.destroy()


if __name__ == "__main__":
    _launch(sys.argv[1])
    DBOS.register_queue(_QUEUE, worker_concurrency=SLOTS, polling_interval_sec=_POLL_INTERVAL_S)
    _READY_FILE.touch()
    signal.pause()
