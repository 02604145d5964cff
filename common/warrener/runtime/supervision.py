"""Parts of a program that must outlive their own mistakes.

A cancellation that an error hid.

When a task of an `asyncio.TaskGroup` fails while the task around it is cancelled, the group raises the failure alone
(until Python 3.13). A loop that goes on after failures would then go on for ever.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from warrener.core.backoff import Backoff


def count_cancellations() -> int:
    """Return how many cancellations of the running task are still in force."""
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()


def raise_if_cancelled(before: int) -> None:
    """Raise CancelledError if the running task has more cancellations than before."""
    if count_cancellations() > before:
        raise asyncio.CancelledError


log = structlog.get_logger(__name__)


async def run_with_restarts(component: str, work: Callable[[], Awaitable[None]]) -> None:
    """Run a task until it is cancelled; after a failure, log it, rest, and run the task again.

    Otherwise one failed part would end the program with all others, and again at each start, because its cause is still
    there.
    """
    backoff, before = Backoff(initial_s=1, max_s=60), count_cancellations()
    while True:
        try:
            await work()
        except Exception:
            raise_if_cancelled(before)
            log.exception("a part of this program failed; it starts again after a pause", part=component)
        await backoff.wait()
