"""Large runs are thought through apart from the ticks: in a process of their own, which reads the store by itself."""

from __future__ import annotations

import asyncio
import gc
import pickle
import sys
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Protocol

from warrener.core.errors import Fenced, Unavailable, in_short
from warrener.db.base import Changes, Store, Transaction
from warrener.db.store import open_store
from warrener_services.scheduler.state.large_runs import Part

_LENGTH_BYTES = 4
"""The length that precedes each part on its way between processes. Zero: all parts have come."""
_PROGRAM = "from warrener_services.scheduler.loop.planning_process import main; main()"


class EndedEarly(Exception):
    """Not all parts have come."""


class Matter(Protocol):
    """A piece of work that is thought through apart from the ticks."""

    def read(self, tx: Transaction) -> Iterable[Part]:
        """Read what is needed, and return the parts."""
        ...


Apart = Callable[[Matter], AbstractAsyncContextManager[AsyncIterator[Part]]]
"""Thinks, and yields the parts as they are ready. Raises EndedEarly."""


def by(store: Store) -> Apart:
    """Think within this process; the ticks wait meanwhile."""

    @asynccontextmanager
    async def apart(source: Matter) -> AsyncIterator[AsyncIterator[Part]]:
        try:
            parts = await store.read(source.read)
        except (Unavailable, Fenced):
            raise
        except Exception as error:
            raise EndedEarly(in_short(error)) from error
        yield _each(parts)

    return apart


def in_own_process(store_url: str) -> Apart:
    """Think in a process for each source."""

    @asynccontextmanager
    async def apart(source: Matter) -> AsyncIterator[AsyncIterator[Part]]:
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", _PROGRAM, stdin=pipe, stdout=pipe)
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            with suppress(BrokenPipeError, ConnectionResetError):
                process.stdin.write(pickle.dumps((store_url, source)))
                process.stdin.close()
            yield _received(process.stdout)
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    process.kill()
                await process.wait()

    return apart


async def _each(parts: Iterable[Part]) -> AsyncIterator[Part]:
    for part in parts:
        yield part


async def _received(written: asyncio.StreamReader) -> AsyncIterator[Part]:
    try:
        while length := int.from_bytes(await written.readexactly(_LENGTH_BYTES)):
            yield pickle.loads(await written.readexactly(length))  # noqa: S301 - written by our own process
    except asyncio.IncompleteReadError as error:
        raise EndedEarly("thinking it through ended early; perhaps it took more memory than there is") from error


def main() -> None:
    """Think the source on standard input through, and write its parts."""
    gc.disable()  # the process ends before garbage matters, and collecting it among 100,000 tasks takes long
    store_url, source = pickle.load(sys.stdin.buffer)  # noqa: S301 - written by our own process
    try:
        parts = asyncio.run(_read(store_url, source))
    except Exception as error:  # noqa: BLE001 - a sentence for the log; the run is left aside for a while
        sys.exit(f"cannot think a large run through: {in_short(error)}")
    for part in parts:
        written = pickle.dumps(part)
        sys.stdout.buffer.write(len(written).to_bytes(_LENGTH_BYTES) + written)
        sys.stdout.buffer.flush()
    sys.stdout.buffer.write(bytes(_LENGTH_BYTES))


async def _read(store_url: str, source: Matter) -> Iterable[Part]:
    async with open_store(store_url) as store:
        # Like a tick: PostgreSQL would end a transaction in which so much is thought between its statements.
        return await store.apply(lambda tx: (source.read(tx), Changes()))
