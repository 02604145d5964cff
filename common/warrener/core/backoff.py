"""Patience with parts that are away: each pause is longer than the last, and no two programs pause alike."""

from __future__ import annotations

import asyncio
from random import Random, SystemRandom


def compute_backoff_s(tries: int, rng: Random, *, initial_s: float, max_s: float) -> float:
    """Return how long to wait after this many failures (from 1): doubled each time, spread by a quarter."""
    return float(min(initial_s * 2 ** min(tries - 1, 30), max_s) * rng.uniform(0.75, 1.25))


class Backoff:
    """The pauses between the tries of one task.

    They begin anew with a short one after a try that lasted longer than the longest pause: it worked for a while, or
    such tries are rare enough.
    """

    def __init__(self, rng: Random | None = None, *, initial_s: float = 0.5, max_s: float = 2.0) -> None:
        self._rng, self._initial_s, self._max_s = rng or SystemRandom(), initial_s, max_s
        self._tries, self._last_wait_ended_s = 0, 0.0

    async def wait(self) -> None:
        """Wait for the next pause."""
        loop = asyncio.get_running_loop()
        if loop.time() - self._last_wait_ended_s > self._max_s:
            self._tries = 0
        self._tries += 1
        await asyncio.sleep(compute_backoff_s(self._tries, self._rng, initial_s=self._initial_s, max_s=self._max_s))
        self._last_wait_ended_s = loop.time()
