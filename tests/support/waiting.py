"""Poll for the effects of other tasks, threads and processes. Tests should wait for an event where one exists."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Any

from scripts.orchestrator.waiting import ExceptionTypes, wait_until


async def retry_until_success(
    action: Callable[[], Awaitable[Any]], ignore: ExceptionTypes, *, timeout_s: float = 60.0
) -> Any:
    """Repeat `action` until it raises none of the exceptions in `ignore`, and return its result."""
    return await wait_until(action, lambda _: True, ignore=ignore, timeout_s=timeout_s)


def wait_until_sync(
    poll: Callable[[], Any],
    condition: Callable[[Any], Any] = bool,
    *,
    ignore: ExceptionTypes = (),
    timeout_s: float = 120.0,
) -> Any:
    """Poll like `wait_until`, in a test that has no event loop."""
    deadline_s = time.monotonic() + timeout_s
    while True:
        try:
            found = poll()
            if condition(found):
                return found
        except ignore as error:
            found = error
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"it did not happen within {timeout_s:g} s; the last answer was {found!r}")
        time.sleep(0.05)


__all__ = ["retry_until_success", "wait_until", "wait_until_sync"]
