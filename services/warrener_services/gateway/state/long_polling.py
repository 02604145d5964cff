"""Support long polling for changes to runs. Broker events wake the waiting requests, with polling as a fallback."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager

from warrener.core.concurrency import wait_for_event

FALLBACK_POLL_S = 1.0
"""How long a watcher waits for an event before it polls the database. Events can be lost, or the broker be down."""
ANY_RUN = "*"
"""Stands for every run in `RunChangeWaiterRegistry.watch`."""


class RunChangeWaiterRegistry:
    """Tracks the requests that are waiting for changes to each run."""

    def __init__(self) -> None:
        self._watchers: dict[str, set[RunChangeWaiter]] = defaultdict(set)
        self._closed = asyncio.Event()
        self.without_events: set[str] = set()
        """The lone runs that this gateway has accepted a moment ago, until their first event."""

    @property
    def closed(self) -> bool:
        """Whether the gateway is shutting down."""
        return self._closed.is_set()

    async def wait_closed(self) -> None:
        await self._closed.wait()

    async def sleep(self, delay_s: float) -> bool:
        """Sleep, unless the gateway is shutting down, and return whether it is."""
        return await wait_for_event(self._closed, delay_s)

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

    def notify(self, runs: Iterable[str], ended: Collection[str] = ()) -> None:
        """Wake the watchers of runs that have changed. `ended` names those of them that have reached a final state."""
        for run in {*runs, ANY_RUN}:
            self.without_events.discard(run)
            for watcher in self._watchers.get(run, ()):
                watcher.notify(run, has_ended=run in ended)

    def close(self) -> None:
        """Wake all watchers, because the gateway is shutting down."""
        self._closed.set()
        self.notify(self._watchers, ended=self._watchers)


class RunChangeWaiter:
    """Lets one long-polling HTTP request wait until any of the runs that it watches changes."""

    def __init__(self) -> None:
        self._changed = asyncio.Event()
        self._ended = asyncio.Event()
        self._ended_runs: set[str] = set()

    def notify(self, run: str, *, has_ended: bool = False) -> None:
        self._changed.set()
        if has_ended:
            self._ended_runs.add(run)
            self._ended.set()

    def clear(self) -> None:
        """Forget the changes so far, because the caller is about to read the current state."""
        self._changed.clear()
        self._ended.clear()
        self._ended_runs = set()

    def take_ended_runs(self) -> Collection[str]:
        """Return the runs that have ended, and forget the changes so far."""
        ended = self._ended_runs
        self.clear()
        return ended

    async def wait(self, timeout_s: float, *, debounce_s: float = 0) -> bool:
        """Wait for a change, and then for `debounce_s` more seconds unless a run ends.

        Returns:
            Whether there was a change. If not, the caller should poll.
        """
        has_changed = await wait_for_event(self._changed, min(timeout_s, FALLBACK_POLL_S))
        if has_changed and debounce_s:
            await wait_for_event(self._ended, debounce_s)
        self.clear()
        return has_changed

    async def wait_for_end(self, timeout_s: float) -> bool:
        """Wait until a run ends, and return whether one has. If not, the caller should poll."""
        return await wait_for_event(self._ended, min(timeout_s, FALLBACK_POLL_S))
