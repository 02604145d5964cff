"""Poll for the effects of other tasks, threads and processes."""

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
    timeout_s: float = 120.0,
    interval_s: float = 0.02,
) -> Any:
    """Call `poll` until its result satisfies `condition`, and return that result.

    Exceptions of the types in `ignore` mean that the result is not available yet.

    Raises:
        TimeoutError: If `timeout_s` expires. The message includes the last result.
    """
    deadline_s, delay_s = time.monotonic() + timeout_s, interval_s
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
        await asyncio.sleep(delay_s)
        # During a long wait, frequent requests would take CPU time from the work that they wait for.
        delay_s = min(1.05 * delay_s, 5 * interval_s)
