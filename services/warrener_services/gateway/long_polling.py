"""Long polls: events wake the clients that wait for a change of a run; they also look now and then."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager

FALLBACK_S = 1.0
"""How long a watcher relies on events before it looks by itself: events may be lost, or the broker away."""


class Watchers:
    """The watchers of runs."""

    def __init__(self) -> None:
        self._watchers: dict[str, set[Watcher]] = defaultdict(set)
        self.closed = False

    @contextmanager
    def of(self, *runs: str) -> Iterator[Watcher]:
        """Watch runs; from now on no change is missed."""
        watcher = Watcher()
        for run in runs:
            self._watchers[run].add(watcher)
        try:
            yield watcher
        finally:
            for run in runs:
                self._watchers[run].discard(watcher)
                if not self._watchers[run]:
                    del self._watchers[run]

    def happened(self, runs: Iterable[str]) -> None:
        for run in set(runs):
            for watcher in self._watchers.get(run, ()):
                watcher.hear(run)

    def close(self) -> None:
        """End all waits, because the gateway stops."""
        self.closed = True
        self.happened(list(self._watchers))


class Watcher:
    """One client that waits for news of its runs."""

    def __init__(self) -> None:
        self._came = asyncio.Event()
        self._news: set[str] = set()

    def hear(self, run: str) -> None:
        self._news.add(run)
        self._came.set()

    async def next(self, at_most_s: float, *, settle_s: float = 0) -> Collection[str]:
        """Return the runs that have changed, with those of a moment later; none if it is time to look anyway."""
        try:
            async with asyncio.timeout(min(at_most_s, FALLBACK_S)):
                await self._came.wait()
        except TimeoutError:
            pass
        else:
            await asyncio.sleep(settle_s)
        self._came.clear()
        news, self._news = self._news, set()
        return news
