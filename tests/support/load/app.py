"""The Python worker whose functions the workflows of the generated load call."""

from __future__ import annotations

import asyncio
import builtins
import os
import signal
import socket
import threading
import time
from pathlib import Path

from scripts.orchestrator.history.log import append_entry
from warrener import task


@task(worker="load")
async def double(n: int, run: str, task: str, history: str, seconds: float = 0.0) -> int:
    """Return 2n after `seconds`. Log the start and the host to the history, and also the end if the call slept."""
    about = {"kind": "call", "run": run, "task": task, "attempt": 0, "host": socket.gethostname()}
    append_entry(Path(history), "start", **about)
    if seconds:
        await asyncio.sleep(seconds)
        append_entry(Path(history), "end", **about)
    return 2 * n


@task(worker="load")
async def plain(n: int, seconds: float = 0.0) -> int:
    """Return 2n without logging to the history, for loads of thousands of calls where only the results are checked."""
    if seconds:
        await asyncio.sleep(seconds)
    return 2 * n


class Panic(BaseException):
    """An exception that does not derive from `Exception`, like the panics of Rust extension modules."""


@task(worker="load")
async def escape(error: str) -> None:
    """Raise an error that is not an `Exception`: the built-in with this name if there is one, otherwise `Panic`."""
    raise getattr(builtins, error, Panic)


@task(worker="load")
async def block(n: int, seconds: float) -> int:
    """Return 2n after blocking the event loop for `seconds`."""
    time.sleep(seconds)
    return 2 * n


@task(worker="load")
def die() -> None:
    """Kill the worker and this process, as a host without memory might. An isolated call kills only itself."""
    if threading.current_thread() is not threading.main_thread():
        os.kill(os.getppid(), signal.SIGKILL)
    os.kill(os.getpid(), signal.SIGKILL)
