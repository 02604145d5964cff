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

from warrener.core.backoff import Pauses
from warrener.core.errors import StoreUnavailable

log = structlog.get_logger(__name__)

APART = timedelta(seconds=2)
"""How far two clocks may be apart without a warning."""
_FOLLOW_EVERY_S = 15.0


class Clock(Protocol):
    """A clock, as programs use it."""

    def now(self) -> datetime:
        """Return the time of day, aware, in UTC; it never goes back while the program runs."""
        ...

    def boot_s(self) -> float:
        """Return seconds since the machine's boot, suspended time included: leases count on this clock."""
        ...


class SystemClock:
    """The machine's clocks.

    The wall clock is read once and carried on by the monotonic one: a step of the machine's clock does not move
    leases and timers of a running program.
    """

    def __init__(self) -> None:
        self._wall = datetime.now(UTC)
        self._steady = time.monotonic()

    def now(self) -> datetime:
        return self._wall + timedelta(seconds=time.monotonic() - self._steady)

    def boot_s(self) -> float:
        return time.clock_gettime(time.CLOCK_BOOTTIME)


class SharedClock:
    """The clock of a deployment: set by the database's clock, and carried on by the program's own.

    So moments of several programs can be compared, whatever the clocks of their hosts say. `now` jumps only in
    `follow`.
    """

    def __init__(self, own: Clock, ask: Callable[[], Awaitable[datetime]]) -> None:
        """`ask` reads the database's clock."""
        self._own, self._ask = own, ask
        self.ahead = timedelta()
        """How far it is ahead of the program's own clock."""

    def now(self) -> datetime:
        return self._own.now() + self.ahead

    def own(self) -> datetime:
        """Return the program's own time, which never jumps: for durations, not for moments that others read."""
        return self._own.now()

    def boot_s(self) -> float:
        return self._own.boot_s()

    async def behind(self) -> timedelta:
        """Return how far this clock is behind the database's; zero if the time for asking explains the difference."""
        asked = self.now()
        theirs = await self._ask()
        answered = self.now()
        return theirs - answered if theirs > answered else min(theirs - asked, timedelta())

    async def follow(self) -> timedelta:
        """Set the clock by the database's if they are apart; return the difference."""
        behind = await self.behind()
        if abs(behind) < APART:
            return timedelta()
        self.ahead += behind
        return behind

    async def found(self) -> None:
        """Follow the database's clock as soon as the database answers."""
        pauses = Pauses()
        while True:
            try:
                moved = await self.follow()
            except StoreUnavailable:
                await pauses.rest()
                continue
            if moved:
                log.warning("the clock is not the database's; following that", behind_s=round(moved.total_seconds()))
            return

    async def keep(self) -> None:
        """Follow the database's clock for ever."""
        while True:
            await asyncio.sleep(_FOLLOW_EVERY_S)
            await self.found()
