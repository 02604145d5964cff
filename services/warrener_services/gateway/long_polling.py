"""Long polls: events wake the clients that wait for a change of a run; they also look now and then."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager

FALLBACK_POLL_S = 1.0
"""How long a watcher relies on events before it looks by itself: events may be lost, or the broker away."""


class RunWatcherRegistry:
    """The watchers of runs."""

    def __init__(self) -> None:
        self._watchers: dict[str, set[RunWatcher]] = defaultdict(set)
        self.closed = False

    @contextmanager
    def watch(self, *runs: str) -> Iterator[RunWatcher]:
        """Watch runs; from now on no change is missed."""
        watcher = RunWatcher()
        for run in runs:
            self._watchers[run].add(watcher)
        try:
            yield watcher
        finally:
            for run in runs:
                self._watchers[run].discard(watcher)
                if not self._watchers[run]:
                    del self._watchers[run]

    def notify(self, runs: Iterable[str]) -> None:
        for run in set(runs):
            for watcher in self._watchers.get(run, ()):
                watcher.notify(run)

    def close(self) -> None:
        """End all waits, because the gateway stops."""
        self.closed = True
        self.notify(list(self._watchers))


class RunWatcher:
    """One client that waits for news of its runs."""

    def __init__(self) -> None:
        self._event = asyncio.Event()
        self._changed_runs: set[str] = set()

    def notify(self, run: str) -> None:
        self._changed_runs.add(run)
        self._event.set()

    async def wait(self, timeout_s: float, *, debounce_s: float = 0) -> Collection[str]:
        """Return the runs that have changed, with those of a moment later; none if it is time to look anyway."""
        try:
            async with asyncio.timeout(min(timeout_s, FALLBACK_POLL_S)):
                await self._event.wait()
        except TimeoutError:
            pass
        else:
            await asyncio.sleep(debounce_s)
        self._event.clear()
        changed, self._changed_runs = self._changed_runs, set()
        return changed
