"""Injectable clocks, each with a wall time and an uptime that includes time spent suspended.

Sleeps and timeouts use the event loop instead of these clocks, so that the simulation can run on virtual time.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import Protocol

import structlog

from warrener.core.backoff import Backoff
from warrener.core.errors import StoreUnavailableError
from warrener.core.system.host import get_uptime_s

log = structlog.get_logger(__name__)

MAX_CLOCK_SKEW = timedelta(seconds=2)
"""The largest difference between two clocks that does not cause a warning."""
_SYNC_INTERVAL_S = 15.0


class Clock(Protocol):
    """The interface through which services read the time."""

    def now(self) -> datetime:
        """Return the current time as a timezone-aware UTC datetime. It never decreases while the process runs."""
        ...

    def uptime_s(self) -> float:
        """Return the seconds since the machine booted, including time spent suspended. Leases use this clock."""
        ...


class SystemClock:
    """A `Clock` backed by the operating system's clocks.

    The wall clock is read once and then advanced by the monotonic clock. A jump of the system time therefore does not
    affect the leases and timers of a running process.
    """

    def __init__(self) -> None:
        self._wall_start = datetime.now(UTC)
        self._monotonic_start = time.monotonic()

    def now(self) -> datetime:
        return self._wall_start + timedelta(seconds=time.monotonic() - self._monotonic_start)

    def uptime_s(self) -> float:
        return get_uptime_s()


class DatabaseSyncedClock:
    """A `Clock` that follows the database server's time by adding an offset to the local clock.

    Timestamps from different services are then comparable, even if the clocks of their hosts disagree. The value of
    `now` jumps only when `sync` adjusts the offset.
    """

    def __init__(self, local_clock: Clock, read_database_time: Callable[[], Awaitable[datetime]]) -> None:
        """Create a clock whose offset is zero until `sync` compares it with `read_database_time`."""
        self._local_clock = local_clock
        self._read_database_time = read_database_time
        self.offset = timedelta()
        """How far this clock is ahead of the local clock."""

    def now(self) -> datetime:
        return self._local_clock.now() + self.offset

    def local_now(self) -> datetime:
        """Return the local time, which never jumps. Use it for durations, not for timestamps that others read."""
        return self._local_clock.now()

    def uptime_s(self) -> float:
        return self._local_clock.uptime_s()

    async def measure_lag(self) -> timedelta:
        """Return how far this clock is behind the database's clock. The result is negative if it is ahead.

        A difference that the duration of the query could explain counts as zero.
        """
        requested_at = self.now()
        database_time = await self._read_database_time()
        answered_at = self.now()
        return (
            database_time - answered_at
            if database_time > answered_at
            else min(database_time - requested_at, timedelta())
        )

    async def sync(self) -> timedelta:
        """Set this clock to the database's time if they differ by at least `MAX_CLOCK_SKEW`, and return the change."""
        lag = await self.measure_lag()
        if abs(lag) < MAX_CLOCK_SKEW:
            return timedelta()
        self.offset += lag
        return lag

    async def sync_with_retry(self) -> None:
        """Synchronize with the database's clock, retrying until the database is available."""
        backoff = Backoff()
        while True:
            try:
                adjustment = await self.sync()
            except StoreUnavailableError:
                await backoff.wait()
                continue
            if adjustment:
                log.warning(
                    "clock differs from the database clock, using the database's time",
                    behind_s=round(adjustment.total_seconds()),
                )
            return

    async def sync_forever(self) -> None:
        """Synchronize with the database's clock periodically, until cancelled."""
        while True:
            await asyncio.sleep(_SYNC_INTERVAL_S)
            await self.sync_with_retry()
