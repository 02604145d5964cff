"""Exponential backoff with jitter, so that services do not all retry an unavailable dependency at the same time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random, SystemRandom
from typing import TypeVar

from warrener.core.errors import StorageUnavailableError

T = TypeVar("T")
_MAX_STORAGE_DELAY_S = 15.0


def compute_backoff_s(tries: int, rng: Random, *, initial_s: float, max_s: float) -> float:
    """Return the delay in seconds after `tries` failures, counting from 1.

    The delay doubles with each failure up to `max_s`, and then gets a random jitter of up to 25% in either direction.
    """
    return float(min(initial_s * 2 ** min(tries - 1, 30), max_s) * rng.uniform(0.75, 1.25))


class Backoff:
    """Exponential backoff for one retry loop.

    The delay is reset to `initial_s` after a try that lasted longer than `max_s`. Such a try either worked for a while,
    or is slow enough that retrying it soon does no harm.
    """

    def __init__(self, rng: Random | None = None, *, initial_s: float = 0.5, max_s: float = 2.0) -> None:
        self._rng = rng or SystemRandom()
        self._initial_s = initial_s
        self._max_s = max_s
        self._tries = 0
        self._last_wait_ended_s = 0.0

    async def wait(self) -> None:
        """Sleep until the next retry is due."""
        loop = asyncio.get_running_loop()
        if loop.time() - self._last_wait_ended_s > self._max_s:
            self._tries = 0
        self._tries += 1
        await asyncio.sleep(compute_backoff_s(self._tries, self._rng, initial_s=self._initial_s, max_s=self._max_s))
        self._last_wait_ended_s = loop.time()


async def retry_while_unavailable(
    request: Callable[[], Awaitable[T]],
    report_wait: Callable[[str], None],
    errors: tuple[type[Exception], ...] = (StorageUnavailableError,),
) -> T:
    """Repeat a request to an object store until it raises none of `errors`.

    `report_wait` receives the reason, and finally an empty string.
    """
    backoff = Backoff(initial_s=1.0, max_s=_MAX_STORAGE_DELAY_S)
    has_waited = False
    try:
        while True:
            try:
                return await request()
            except errors as error:
                has_waited = True
                report_wait(f"waiting for storage: {error}")
                await backoff.wait()
    finally:
        if has_waited:
            report_wait("")
