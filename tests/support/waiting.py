"""Waiting for what other tasks, threads and processes do; where an event can be had, tests wait for that.

Waiting as the trials do.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import Any

ExceptionTypes = type[Exception] | tuple[type[Exception], ...]


async def wait_until(
    poll: Callable[[], Any | Awaitable[Any]],
    condition: Callable[[Any], Any] = bool,
    *,
    ignore: ExceptionTypes = (),
    timeout_s: float = 30.0,
) -> Any:
    """Look until what is found is good, and return it; raises TimeoutError, with what was found last.

    `despite`: errors that say that there is nothing to be seen yet.
    """
    deadline_s = time.monotonic() + timeout_s
    while True:
        try:
            found = poll()
            if inspect.isawaitable(found):
                found = await found
            if condition(found):
                return found
        except ignore as error:
            found = error
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"it did not happen within {timeout_s:g} s; the last answer was {found!r}")
        await asyncio.sleep(0.02)


async def retry_until_success(
    action: Callable[[], Awaitable[Any]], ignore: ExceptionTypes, *, timeout_s: float = 60.0
) -> Any:
    """Do something again until it raises none of these errors, and return what it gave."""
    return await wait_until(action, lambda _: True, ignore=ignore, timeout_s=timeout_s)


def wait_until_sync(
    poll: Callable[[], Any],
    condition: Callable[[Any], Any] = bool,
    *,
    ignore: ExceptionTypes = (),
    timeout_s: float = 30.0,
) -> Any:
    """Wait in the same way, in a test without an event loop."""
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
