"""Plans large runs in a subprocess with its own database connection, so that they do not block the tick loop."""

from __future__ import annotations

import asyncio
import gc
import pickle
import sys
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Protocol

from warrener.core.errors import FencedError, StoreUnavailableError, UnavailableError, describe_error
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.store import open_store
from warrener_services.control_plane.subprocesses import kill_and_wait
from warrener_services.scheduler.state.runs import ExpansionChunk, PlanningAbortedError

_LENGTH_BYTES = 4
"""The size of the length prefix before each chunk on the pipe. A length of zero marks the end of the stream."""
_SUBPROCESS_CODE = "from warrener_services.scheduler.loop.planning_process import main; main()"


class RunPlanningJob(Protocol):
    """A piece of planning work that runs outside the ticks. It must be picklable."""

    def plan(self, tx: Transaction) -> Iterable[ExpansionChunk]:
        """Read the necessary data from the database, and return the chunks to write."""
        ...


PlanningRunner = Callable[[RunPlanningJob], AbstractAsyncContextManager[AsyncIterator[ExpansionChunk]]]
"""Runs a planning job and yields its chunks as they become ready. Raises `PlanningAbortedError` if the job fails."""


def create_inline_runner(store: Store) -> PlanningRunner:
    """Return a runner that plans in this process, which blocks the ticks in the meantime."""

    @asynccontextmanager
    async def run_job(job: RunPlanningJob) -> AsyncIterator[AsyncIterator[ExpansionChunk]]:
        try:
            chunks = await store.read(job.plan)
        except (UnavailableError, FencedError):
            raise
        except Exception as error:
            raise PlanningAbortedError(describe_error(error)) from error
        yield _iter_async(chunks)

    return run_job


def create_subprocess_runner(store_url: str) -> PlanningRunner:
    """Return a runner that starts a subprocess for each job."""

    @asynccontextmanager
    async def run_job(job: RunPlanningJob) -> AsyncIterator[AsyncIterator[ExpansionChunk]]:
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-P", "-c", _SUBPROCESS_CODE, stdin=pipe, stdout=pipe
        )
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            with suppress(BrokenPipeError, ConnectionResetError):
                process.stdin.write(pickle.dumps((store_url, job)))
                process.stdin.close()
            yield _read_chunks(process.stdout)
        finally:
            await kill_and_wait(process)

    return run_job


async def _iter_async(chunks: Iterable[ExpansionChunk]) -> AsyncIterator[ExpansionChunk]:
    for chunk in chunks:
        yield chunk


async def _read_chunks(stream: asyncio.StreamReader) -> AsyncIterator[ExpansionChunk]:
    try:
        while length := int.from_bytes(await stream.readexactly(_LENGTH_BYTES)):
            chunk = pickle.loads(await stream.readexactly(length))  # noqa: S301 - written by our own subprocess
            if isinstance(chunk, StoreUnavailableError):
                raise chunk
            yield chunk
    except asyncio.IncompleteReadError as error:
        raise PlanningAbortedError(
            "the planning process exited early, possibly because it ran out of memory"
        ) from error


def main() -> None:
    """Run the pickled job from standard input, and write its chunks to standard output."""
    gc.disable()  # The process is short-lived, and garbage collection is slow with 100,000 tasks in memory.
    store_url, job = pickle.load(sys.stdin.buffer)  # noqa: S301 - written by our parent process
    chunks: Iterable[ExpansionChunk | StoreUnavailableError]
    try:
        chunks = asyncio.run(_run_job(store_url, job))
    except StoreUnavailableError as error:
        chunks = [error]  # The parent raises it, because an outage must not count against the run.
    except Exception as error:  # noqa: BLE001 - logged here; the scheduler counts it against the run
        sys.exit(f"cannot plan a large run: {describe_error(error)}")
    for chunk in chunks:
        pickled = pickle.dumps(chunk)
        sys.stdout.buffer.write(len(pickled).to_bytes(_LENGTH_BYTES) + pickled)
        sys.stdout.buffer.flush()
    sys.stdout.buffer.write(bytes(_LENGTH_BYTES))


async def _run_job(store_url: str, job: RunPlanningJob) -> Iterable[ExpansionChunk]:
    async with open_store(store_url) as store:
        # Use `apply`, as a tick does. PostgreSQL would abort an ordinary transaction that is idle for this long between
        # statements.
        return await store.apply(lambda tx: (job.plan(tx), ChangeSet()))
