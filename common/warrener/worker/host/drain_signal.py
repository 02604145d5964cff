"""Drains a worker on SIGUSR1: it accepts no more work, and exits cleanly after its last attempt.

SIGTERM also drains a worker, but only within the setting `stop_timeout`. See `AttemptManager.close`.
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
    """Call `drain` on SIGUSR1 while the context is active. This works only in the main thread.

    Several workers in one process can register at the same time.
    """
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
