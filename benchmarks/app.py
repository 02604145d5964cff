"""The Python worker for the benchmarks. Its functions do no work, and some of them report when they started."""

import asyncio
import fcntl
import os
import time
from functools import cache

from warrener import task


@task(worker="bench")
async def noop() -> None:
    """Do nothing."""


@task(worker="bench")
async def wait(seconds: float) -> None:
    """Occupy a slot for `seconds`."""
    await asyncio.sleep(seconds)


@task(worker="bench")
async def stamp() -> int:
    """Return the monotonic clock in nanoseconds. All processes on a machine share this clock."""
    return time.monotonic_ns()


@task(worker="bench")
async def held(requested_ns: int, starts: str, seconds: float) -> None:
    """Append the submission time and the start time to the file `starts`, and then sleep for `seconds`."""
    os.write(_open_for_append(starts), f"{requested_ns} {time.monotonic_ns()}\n".encode())
    if seconds:
        await asyncio.sleep(seconds)


@task(worker="bench")
async def alone(file: str, seconds: float) -> int:
    """Lock `file` for `seconds`, and log in it if another process holds the lock. Return a unique number."""
    descriptor = os.open(file, os.O_WRONLY | os.O_APPEND)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.write(descriptor, b"overlaps\n")
        os.write(descriptor, b"starts\n")
        await asyncio.sleep(seconds)
    finally:
        os.close(descriptor)
    return time.monotonic_ns()


@cache
def _open_for_append(path: str) -> int:
    return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
