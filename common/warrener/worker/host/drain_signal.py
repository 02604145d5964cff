"""SIGUSR1 drains a worker: it takes no more work, and its program ends as planned after the last attempt.

Unlike SIGTERM, which stops soon and leaves jobs to their runners for the next life of the worker, this is for a worker
that will not come back.
"""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

DRAIN_SIGNAL = signal.SIGUSR1

_drain_callbacks: list[Callable[[], None]] = []


@contextmanager
def handle_drain_signal(drain: Callable[[], None]) -> Iterator[None]:
    """Call `drain` of every worker in this process when the signal comes; only in the main thread."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    loop = asyncio.get_running_loop()
    if not _drain_callbacks:
        loop.add_signal_handler(DRAIN_SIGNAL, _run_drain_callbacks)
    _drain_callbacks.append(drain)
    try:
        yield
    finally:
        _drain_callbacks.remove(drain)
        if not _drain_callbacks:
            loop.remove_signal_handler(DRAIN_SIGNAL)


def _run_drain_callbacks() -> None:
    for drain in tuple(_drain_callbacks):
        drain()
