"""Temporal's development server on a SQLite file with fsync, and one worker. As a program, this is the worker.

Tasks are ordinary activities, which the server schedules and records individually, as Warrener does.
"""

from __future__ import annotations

import asyncio
import sys
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from importlib.metadata import version
from typing import Any

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.service import RPCError
from temporalio.worker import Worker

from benchmarks.orchestrators.adapters.base import SLOTS, Adapter, Shape, run_process, run_true
from tests.support.servers.process import HOST, find_free_port, is_listening, run_command
from tests.support.waiting import wait_until_sync

_QUEUE = "bench"


@activity.defn
def increment(value: int) -> int:
    return value + 1


@activity.defn
def run_job() -> int:
    return run_true()


def _execute(function: Callable[..., int], *args: int) -> Any:
    return workflow.execute_activity(function, args=args, start_to_close_timeout=timedelta(minutes=5))


@workflow.defn(sandboxed=False)  # The sandbox would import this module again for each run.
class SingleTask:
    """Runs one function."""

    @workflow.run
    async def run(self, value: int) -> Any:
        return await _execute(increment, value)


@workflow.defn(sandboxed=False)
class ManyTasks:
    """Runs the tasks of a `Shape`."""

    @workflow.run
    async def run(self, shape: Shape, size: int) -> list[int]:
        match shape:
            case "chain":
                value = 0
                return [value := await _execute(increment, value) for _ in range(size)]
            case "fan":
                first = await _execute(increment, 0)
                middle = await asyncio.gather(*(_execute(increment, first) for _ in range(size)))
                return [first, *middle, await _execute(increment, middle[0])]
            case "jobs":
                return list(await asyncio.gather(*(_execute(run_job) for _ in range(size))))
            case "job-chain":
                return [await _execute(run_job) for _ in range(size)]


class TemporalAdapter(Adapter):
    """Runs Temporal's asynchronous client on an event loop in the caller's thread."""

    def __init__(self, address: str, loop: asyncio.AbstractEventLoop) -> None:
        self._address, self._wait = address, loop.run_until_complete
        self._client = wait_until_sync(lambda: self._wait(Client.connect(address)), ignore=RuntimeError)
        # The server creates its namespace after it has begun to listen.
        wait_until_sync(lambda: self._submit(SingleTask, 0), ignore=RPCError)
        cli = run_command(["temporal", "--version"], description="temporal --version")
        self.version = f"SDK {version('temporalio')}, CLI {cli.strip().removeprefix('temporal version ')}"

    def run_tasks(self, values: Sequence[int]) -> list[int]:
        handles = [self._submit(SingleTask, value) for value in values]
        return [self._wait(handle.result()) for handle in handles]

    def run_workflow(self, shape: Shape, size: int) -> list[int]:
        return list(self._wait(self._submit(ManyTasks, shape, size).result()))

    def create_status_command(self) -> list[str]:
        handle = self._submit(SingleTask, 0)
        self._wait(handle.result())
        return ["temporal", "workflow", "describe", "--address", self._address, "--workflow-id", handle.id]

    def _submit(self, definition: Any, *args: object) -> Any:
        return self._wait(
            self._client.start_workflow(definition.run, args=args, id=uuid.uuid4().hex, task_queue=_QUEUE)
        )


@contextmanager
def start() -> Iterator[Adapter]:
    port = find_free_port()
    command = (
        "temporal", "server", "start-dev", "--headless", "--ip", HOST, "--port", port, "--log-level", "error",
        "--db-filename", "temporal.db", "--sqlite-pragma", "journal_mode=WAL", "--sqlite-pragma", "synchronous=FULL",
    )  # fmt: skip
    with run_process("server", *command) as server, asyncio.Runner() as runner:
        server.wait_until(lambda: is_listening(port))
        adapter = TemporalAdapter(f"{HOST}:{port}", runner.get_loop())
        with run_process("worker", sys.executable, "-m", __name__, f"{HOST}:{port}"):
            yield adapter


async def _serve(address: str) -> None:
    await Worker(
        await Client.connect(address),
        task_queue=_QUEUE,
        workflows=[SingleTask, ManyTasks],
        activities=[increment, run_job],
        activity_executor=ThreadPoolExecutor(SLOTS),
        max_concurrent_activities=SLOTS,
    ).run()


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1]))
