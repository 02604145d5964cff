"""Cleanup of asyncio subprocesses."""

from __future__ import annotations

import asyncio
from contextlib import suppress

_READ_BYTES = 1 << 16


async def kill_and_wait(process: asyncio.subprocess.Process) -> None:
    """Kill a process if it still runs, discard its remaining output, and wait for it to exit.

    A cancellation that arrives meanwhile is raised afterwards, so the caller never leaves a zombie or an open pipe.
    The process must not have children that hold its pipes open.
    """
    if process.returncode is None:
        with suppress(ProcessLookupError):
            process.kill()
    waiting = asyncio.create_task(_discard_output_and_wait(process))
    cancellation = None
    while not waiting.done():
        try:
            await asyncio.wait([waiting])
        except asyncio.CancelledError as error:
            cancellation = error
    if cancellation is not None:
        raise cancellation
    waiting.result()


async def _discard_output_and_wait(process: asyncio.subprocess.Process) -> None:
    # asyncio stops reading a pipe whose buffer is full, and `wait` does not return before every pipe has ended.
    for stream in (process.stdout, process.stderr):
        while stream is not None and await stream.read(_READ_BYTES):
            pass
    await process.wait()
