"""Waiting for what other tasks, threads and processes do; where an event can be had, tests wait for that.

Waiting as the trials do.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import Any

Errors = type[Exception] | tuple[type[Exception], ...]


async def until(
    look: Callable[[], Any | Awaitable[Any]],
    good: Callable[[Any], Any] = bool,
    *,
    despite: Errors = (),
    within_s: float = 30.0,
) -> Any:
    """Look until what is found is good, and return it; raises TimeoutError, with what was found last.

    `despite`: errors that say that there is nothing to be seen yet.
    """
    ends_s = time.monotonic() + within_s
    while True:
        try:
            found = look()
            if inspect.isawaitable(found):
                found = await found
            if good(found):
                return found
        except despite as error:
            found = error
        if time.monotonic() > ends_s:
            raise TimeoutError(f"it did not happen within {within_s:g} s; the last answer was {found!r}")
        await asyncio.sleep(0.02)


async def until_it_goes(act: Callable[[], Awaitable[Any]], despite: Errors, *, within_s: float = 60.0) -> Any:
    """Do something again until it raises none of these errors, and return what it gave."""
    return await until(act, lambda _: True, despite=despite, within_s=within_s)


def until_now(
    look: Callable[[], Any], good: Callable[[Any], Any] = bool, *, despite: Errors = (), within_s: float = 30.0
) -> Any:
    """Wait in the same way, in a test without an event loop."""
    ends_s = time.monotonic() + within_s
    while True:
        try:
            found = look()
            if good(found):
                return found
        except despite as error:
            found = error
        if time.monotonic() > ends_s:
            raise TimeoutError(f"it did not happen within {within_s:g} s; the last answer was {found!r}")
        time.sleep(0.05)


__all__ = ["until", "until_it_goes", "until_now"]
