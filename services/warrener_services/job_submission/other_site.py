"""Another site, as a worker reaches it for its guests: by one channel, which is made anew after a cut."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import structlog

from warrener.errors import Unavailable
from warrener.messages.orders import Order
from warrener.targets.remote.channel import Channel, Connect

log = structlog.get_logger(__name__)

_AGAIN_S = 1.0
"""How long a failed login holds for all guests: thousands may wait, and each would try one."""
_PIECES_AT_ONCE = 8


class OtherSite:
    """Asks the program `run_folders` there. All methods raise Unavailable, and what that program raises."""

    def __init__(self, name: str, connect: Connect) -> None:
        self.name, self._connect = name, connect
        self.pieces = asyncio.Semaphore(_PIECES_AT_ONCE)
        """Taken for each piece of a file, which is in memory meanwhile."""
        self.answered_s = 0.0
        """When it last answered, on the monotonic clock."""
        self._channel: Channel | None = None
        self._turn = asyncio.Lock()
        self._trouble, self._again_s = "", 0.0

    async def check(self, folder: str = "") -> None:
        """Raise TaskFailed unless the way leads to the folder of a site, whose id has this end."""
        await self._ask("check", folder=folder)

    async def step(self, name: str, order: Order, *given: Any) -> Any:
        """Do a step of an attempt there."""
        return await self._ask("step", name=name, ref=order.ref, project=order.project, given=given)

    async def _ask(self, do: str, **said: Any) -> Any:
        answer = await (await self._connected()).ask(do, **said)
        self.answered_s = time.monotonic()
        return answer

    async def _connected(self) -> Channel:
        async with self._turn:
            if self._channel is not None and not self._channel.is_cut:
                return self._channel
            if time.monotonic() < self._again_s:
                raise Unavailable(self._trouble)
            if self._channel is not None:
                self._channel.close()
            try:
                self._channel, self._trouble = await self._connect(), ""
            except Unavailable as error:
                if str(error) != self._trouble:
                    log.warning("another site cannot be reached", site=self.name, reason=str(error))
                self._trouble, self._again_s = str(error), time.monotonic() + _AGAIN_S
                raise
            return self._channel
