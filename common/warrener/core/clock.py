"""Time, passed in: a steady wall clock, and a clock that counts suspended time.

Sleeping and time-outs use the event loop, so that the simulation can run on virtual time.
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

log = structlog.get_logger(__name__)

MAX_CLOCK_SKEW = timedelta(seconds=2)
"""How far two clocks may be apart without a warning."""
_SYNC_INTERVAL_S = 15.0


class Clock(Protocol):
    """A clock, as programs use it."""

    def now(self) -> datetime:
        """Return the time of day, aware, in UTC; it never goes back while the program runs."""
        ...

    def uptime_s(self) -> float:
        """Return seconds since the machine's boot, suspended time included: leases count on this clock."""
        ...


class SystemClock:
    """The machine's clocks.

    The wall clock is read once and carried on by the monotonic one: a step of the machine's clock does not move
    leases and timers of a running program.
    """

    def __init__(self) -> None:
        self._wall_start = datetime.now(UTC)
        self._monotonic_start = time.monotonic()

    def now(self) -> datetime:
        return self._wall_start + timedelta(seconds=time.monotonic() - self._monotonic_start)

    def uptime_s(self) -> float:
        return time.clock_gettime(time.CLOCK_BOOTTIME)


class DatabaseSyncedClock:
    """The clock of a deployment: set by the database's clock, and carried on by the program's own.

    So moments of several programs can be compared, whatever the clocks of their hosts say. `now` jumps only in
    `follow`.
    """

    def __init__(self, local_clock: Clock, read_database_time: Callable[[], Awaitable[datetime]]) -> None:
        """`ask` reads the database's clock."""
        self._local_clock, self._read_database_time = local_clock, read_database_time
        self.offset = timedelta()
        """How far it is ahead of the program's own clock."""

    def now(self) -> datetime:
        return self._local_clock.now() + self.offset

    def local_now(self) -> datetime:
        """Return the program's own time, which never jumps: for durations, not for moments that others read."""
        return self._local_clock.now()

    def uptime_s(self) -> float:
        return self._local_clock.uptime_s()

    async def measure_lag(self) -> timedelta:
        """Return how far this clock is behind the database's; zero if the time for asking explains the difference."""
        requested_at = self.now()
        database_time = await self._read_database_time()
        answered_at = self.now()
        return (
            database_time - answered_at
            if database_time > answered_at
            else min(database_time - requested_at, timedelta())
        )

    async def sync(self) -> timedelta:
        """Set the clock by the database's if they are apart; return the difference."""
        lag = await self.measure_lag()
        if abs(lag) < MAX_CLOCK_SKEW:
            return timedelta()
        self.offset += lag
        return lag

    async def sync_with_retry(self) -> None:
        """Follow the database's clock as soon as the database answers."""
        backoff = Backoff()
        while True:
            try:
                adjustment = await self.sync()
            except StoreUnavailableError:
                await backoff.wait()
                continue
            if adjustment:
                log.warning(
                    "the clock is not the database's; following that", behind_s=round(adjustment.total_seconds())
                )
            return

    async def sync_forever(self) -> None:
        """Follow the database's clock for ever."""
        while True:
            await asyncio.sleep(_SYNC_INTERVAL_S)
            await self.sync_with_retry()
