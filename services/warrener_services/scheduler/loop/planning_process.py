"""Large runs are thought through apart from the ticks: in a process of their own, which reads the store by itself."""

from __future__ import annotations

import asyncio
import gc
import pickle
import sys
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Protocol

from warrener.core.errors import FencedError, UnavailableError, describe_error
from warrener.db.base import ChangeSet, Store, Transaction
from warrener.db.store import open_store
from warrener_services.scheduler.state.large_runs import ExpansionChunk

_LENGTH_BYTES = 4
"""The length that precedes each part on its way between processes. Zero: all parts have come."""
_SUBPROCESS_CODE = "from warrener_services.scheduler.loop.planning_process import main; main()"


class PlanningAbortedError(Exception):
    """Not all parts have come."""


class PlanningJob(Protocol):
    """A piece of work that is thought through apart from the ticks."""

    def plan(self, tx: Transaction) -> Iterable[ExpansionChunk]:
        """Read what is needed, and return the parts."""
        ...


PlanningRunner = Callable[[PlanningJob], AbstractAsyncContextManager[AsyncIterator[ExpansionChunk]]]
"""Thinks, and yields the parts as they are ready. Raises EndedEarly."""


def create_inline_runner(store: Store) -> PlanningRunner:
    """Think within this process; the ticks wait meanwhile."""

    @asynccontextmanager
    async def run_job(job: PlanningJob) -> AsyncIterator[AsyncIterator[ExpansionChunk]]:
        try:
            chunks = await store.read(job.plan)
        except (UnavailableError, FencedError):
            raise
        except Exception as error:
            raise PlanningAbortedError(describe_error(error)) from error
        yield _iter_async(chunks)

    return run_job


def create_subprocess_runner(store_url: str) -> PlanningRunner:
    """Think in a process for each source."""

    @asynccontextmanager
    async def run_job(job: PlanningJob) -> AsyncIterator[AsyncIterator[ExpansionChunk]]:
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", _SUBPROCESS_CODE, stdin=pipe, stdout=pipe)
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            with suppress(BrokenPipeError, ConnectionResetError):
                process.stdin.write(pickle.dumps((store_url, job)))
                process.stdin.close()
            yield _read_chunks(process.stdout)
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    process.kill()
                await process.wait()

    return run_job


async def _iter_async(chunks: Iterable[ExpansionChunk]) -> AsyncIterator[ExpansionChunk]:
    for chunk in chunks:
        yield chunk


async def _read_chunks(stream: asyncio.StreamReader) -> AsyncIterator[ExpansionChunk]:
    try:
        while length := int.from_bytes(await stream.readexactly(_LENGTH_BYTES)):
            yield pickle.loads(await stream.readexactly(length))  # noqa: S301 - written by our own process
    except asyncio.IncompleteReadError as error:
        raise PlanningAbortedError(
            "thinking it through ended early; perhaps it took more memory than there is"
        ) from error


def main() -> None:
    """Think the source on standard input through, and write its parts."""
    gc.disable()  # the process ends before garbage matters, and collecting it among 100,000 tasks takes long
    store_url, job = pickle.load(sys.stdin.buffer)  # noqa: S301 - written by our own process
    try:
        chunks = asyncio.run(_run_job(store_url, job))
    except Exception as error:  # noqa: BLE001 - a sentence for the log; the run is left aside for a while
        sys.exit(f"cannot think a large run through: {describe_error(error)}")
    for chunk in chunks:
        pickled = pickle.dumps(chunk)
        sys.stdout.buffer.write(len(pickled).to_bytes(_LENGTH_BYTES) + pickled)
        sys.stdout.buffer.flush()
    sys.stdout.buffer.write(bytes(_LENGTH_BYTES))


async def _run_job(store_url: str, job: PlanningJob) -> Iterable[ExpansionChunk]:
    async with open_store(store_url) as store:
        # Like a tick: PostgreSQL would end a transaction in which so much is thought between its statements.
        return await store.apply(lambda tx: (job.plan(tx), ChangeSet()))
