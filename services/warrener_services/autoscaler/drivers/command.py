"""Workers by a user's commands: one gets the number that there should be, the other prints how many there are."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import structlog

from warrener_services.autoscaler.config import Command
from warrener_services.autoscaler.drivers.base import Crew, DriverFailed, ask

log = structlog.get_logger(__name__)


class CommandDriver:
    """The command chooses how to change the number of workers, and which ones go."""

    def __init__(self, pool: str, told: Command) -> None:
        self._pool, self._told = pool, told

    @property
    def exclusive_to(self) -> str:
        return self._pool

    async def look(self) -> Crew:
        count = await self._count()
        return Crew(frozenset(f"{self._pool}-{number}" for number in range(count)), whole_lane=True)

    async def scale(self, count: int, load: Mapping[str, int]) -> None:  # noqa: ARG002 - the contract's
        await self._run(self._told.argv, count)
        log.info("told the command how many workers there should be", pool=self._pool, count=count)

    async def _count(self) -> int:
        printed = await self._run(self._told.count, 0)
        words = printed.split()
        if len(words) != 1 or not words[0].isdecimal():
            raise DriverFailed(f"`{self._told.count[0]}` printed {printed[:80]!r} and no number of workers")
        return int(words[0])

    async def _run(self, argv: Sequence[str], count: int) -> str:
        words = [word.replace("{count}", str(count)).replace("{pool}", self._pool) for word in argv]
        return await ask(words, within_s=self._told.timeout.total_seconds())
