"""Parts of a program that must outlive their own mistakes.

A cancellation that an error hid.

When a task of an `asyncio.TaskGroup` fails while the task around it is cancelled, the group raises the failure alone
(until Python 3.13). A loop that goes on after failures would then go on for ever.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from warrener.core.backoff import Pauses


def cancellations() -> int:
    """Return how many cancellations of the running task are still in force."""
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()


def heed_cancellation(before: int) -> None:
    """Raise CancelledError if the running task has more cancellations than before."""
    if cancellations() > before:
        raise asyncio.CancelledError


log = structlog.get_logger(__name__)


async def lasting(part: str, work: Callable[[], Awaitable[None]]) -> None:
    """Run a task until it is cancelled; after a failure, log it, rest, and run the task again.

    Otherwise one failed part would end the program with all others, and again at each start, because its cause is still
    there.
    """
    pauses, before = Pauses(first_s=1, longest_s=60), cancellations()
    while True:
        try:
            await work()
        except Exception:
            heed_cancellation(before)
            log.exception("a part of this program failed; it starts again after a pause", part=part)
        await pauses.rest()
