"""The calls of the load; each notes in the history that it started, on which host, and that it ended."""

from __future__ import annotations

import asyncio
import builtins
import os
import signal
import socket
import time
from pathlib import Path
from typing import Any

from tests.support.history.log import append_entry
from warrener import Worker

worker = Worker("load")


@worker.function
async def double(n: int, run: str, task: str, history: str, seconds: float = 0.0) -> int:
    """Return 2n, after some seconds."""
    about = {"kind": "call", "run": run, "task": task, "attempt": 0, "host": socket.gethostname()}
    append_entry(Path(history), "start", **about)
    if seconds:
        await asyncio.sleep(seconds)
        append_entry(Path(history), "end", **about)
    return 2 * n


@worker.function
async def plain(n: int, seconds: float = 0.0) -> int:
    """Return 2n and note nothing: for loads of many thousands, whose results alone are looked at."""
    if seconds:
        await asyncio.sleep(seconds)
    return 2 * n


@worker.function
async def add(tasks: dict[str, Any]) -> dict[str, Any]:
    """Return the output by which a task adds these tasks."""
    return {"tasks": tasks}


class Panic(BaseException):
    """As libraries in Rust raise it."""


@worker.function
async def escape(error: str) -> None:
    """Raise what is no Exception: one of Python's by its name, or a Panic."""
    raise getattr(builtins, error, Panic)


@worker.function
async def block(n: int, seconds: float) -> int:
    """Return 2n, and let no other call have the loop meanwhile."""
    time.sleep(seconds)
    return 2 * n


@worker.function
def die() -> None:
    """Take the worker along."""
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    worker.run()
