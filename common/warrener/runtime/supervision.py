"""Restarts the components of a service after unexpected errors.

A loop that continues after errors must check for a hidden cancellation. Until Python 3.13, if a task in an
`asyncio.TaskGroup` fails while the enclosing task is being cancelled, the group raises only the failure. The loop would
then run forever. `count_cancellations` and `raise_if_cancelled` detect this case.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from warrener.core.backoff import Backoff


def count_cancellations() -> int:
    """Return the number of pending cancellation requests for the current task."""
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()


def raise_if_cancelled(before: int) -> None:
    """Raise `CancelledError` if the current task has more than `before` pending cancellation requests."""
    if count_cancellations() > before:
        raise asyncio.CancelledError


log = structlog.get_logger(__name__)


async def run_with_restarts(component: str, work: Callable[[], Awaitable[None]]) -> None:
    """Run a component until cancelled. If it fails, log the error and restart it with backoff.

    Without this, one failing component would stop the whole service, and would do so again after every restart for as
    long as the cause persists.
    """
    backoff, before = Backoff(initial_s=1, max_s=60), count_cancellations()
    while True:
        try:
            await work()
        except Exception:
            raise_if_cancelled(before)
            log.exception("component failed, restarting after a delay", component=component)
        await backoff.wait()
