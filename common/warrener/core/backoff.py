"""Patience with parts that are away: each pause is longer than the last, and no two programs pause alike."""

from __future__ import annotations

import asyncio
from random import Random, SystemRandom


def backoff_s(tries: int, rng: Random, *, first_s: float, longest_s: float) -> float:
    """Return how long to wait after this many failures (from 1): doubled each time, spread by a quarter."""
    return float(min(first_s * 2 ** min(tries - 1, 30), longest_s) * rng.uniform(0.75, 1.25))


class Pauses:
    """The pauses between the tries of one task.

    They begin anew with a short one after a try that lasted longer than the longest pause: it worked for a while, or
    such tries are rare enough.
    """

    def __init__(self, rng: Random | None = None, *, first_s: float = 0.5, longest_s: float = 2.0) -> None:
        self._rng, self._first_s, self._longest_s = rng or SystemRandom(), first_s, longest_s
        self._tries, self._rested_s = 0, 0.0

    async def rest(self) -> None:
        """Wait for the next pause."""
        loop = asyncio.get_running_loop()
        if loop.time() - self._rested_s > self._longest_s:
            self._tries = 0
        self._tries += 1
        await asyncio.sleep(backoff_s(self._tries, self._rng, first_s=self._first_s, longest_s=self._longest_s))
        self._rested_s = loop.time()
