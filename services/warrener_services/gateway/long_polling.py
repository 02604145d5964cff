"""Support long polling for changes to runs. Broker events wake the waiting requests, with polling as a fallback."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress

FALLBACK_POLL_S = 1.0
"""How long a watcher waits for an event before it polls the database. Events can be lost, or the broker be down."""
ANY_RUN = "*"
"""Stands for every run in `RunChangeWaiterRegistry.watch`."""


class RunChangeWaiterRegistry:
    """Tracks the requests that are waiting for changes to each run."""

    def __init__(self) -> None:
        self._watchers: dict[str, set[RunChangeWaiter]] = defaultdict(set)
        self._closed = asyncio.Event()

    @property
    def closed(self) -> bool:
        """Whether the gateway is shutting down."""
        return self._closed.is_set()

    async def wait_closed(self) -> None:
        await self._closed.wait()

    async def sleep(self, delay_s: float) -> bool:
        """Sleep, unless the gateway is shutting down, and return whether it is."""
        with suppress(TimeoutError):
            async with asyncio.timeout(delay_s):
                await self._closed.wait()
        return self.closed

    @contextmanager
    def watch(self, *runs: str) -> Iterator[RunChangeWaiter]:
        """Yield a watcher that is notified of every change to these runs for the duration of the context."""
        watcher = RunChangeWaiter()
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
        for run in {*runs, ANY_RUN}:
            for watcher in self._watchers.get(run, ()):
                watcher.notify(run)

    def close(self) -> None:
        """Wake all watchers, because the gateway is shutting down."""
        self._closed.set()
        self.notify(list(self._watchers))


class RunChangeWaiter:
    """Lets one long-polling HTTP request wait until any of the runs that it watches changes."""

    def __init__(self) -> None:
        self._event = asyncio.Event()
        self._changed_runs: set[str] = set()

    def notify(self, run: str) -> None:
        self._changed_runs.add(run)
        self._event.set()

    def clear(self) -> None:
        """Forget the changes so far, because the caller is about to read the current state."""
        self._event.clear()
        self._changed_runs.clear()

    async def wait(self, timeout_s: float, *, debounce_s: float = 0) -> Collection[str]:
        """Wait for a change, and return the changed runs, including any that change in the next `debounce_s` seconds.

        An empty result means that the wait timed out and the caller should poll.
        """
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
