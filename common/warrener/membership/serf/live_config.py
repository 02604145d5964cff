"""The configuration that can change while programs run.

The program `gossip` spreads it, and every program with an agent follows.

The table in the store is the truth. Its version and values travel in a user event, which may get lost. So the version
is also in a tag (`cfg`) of the member that spreads it. A program that finds a newer version there asks for it. Events
and answers are signed, and versions older than the known one are ignored.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Literal

import structlog
from pydantic import Field

from warrener.core.backoff import Pauses
from warrener.core.errors import Forged, GossipUnavailable, InvalidMessage, Refused
from warrener.membership.serf.membership import SerfGossip
from warrener.messages.base import Body
from warrener.messages.signing import OrderSigner, OrderVerifier, proved, read_proved

NAME = "warrener-config"
"""The name of the event and of the query."""
TAG = "cfg"
LOOK_EVERY_S = 5.0
"""How often the table and the tags are read."""

_TELL_AGAIN = 12

log = structlog.get_logger("warrener.agent")


class ToldConfiguration(Body):
    """All configured values; for any other setting each program's own value holds."""

    kind: Literal["configuration/1"] = "configuration/1"
    version: int = Field(ge=0)
    values: dict[str, str] = Field(default={}, max_length=100)


async def tell(gossip: SerfGossip, read: Callable[[], Awaitable[ToldConfiguration]], signer: OrderSigner) -> None:
    """Tell the pool each change of the configuration, until cancelled. `read` may not raise."""
    told = ToldConfiguration(version=0)
    rounds = 0

    async def answer() -> None:
        pauses = Pauses()
        while True:
            try:
                await gossip.answer(NAME, lambda: proved(told, signer))
            except GossipUnavailable as error:
                log.debug("questions for the configuration cannot be answered", reason=str(error))
            await pauses.rest()

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(answer())
        while True:
            now = await read()
            news = now.version > told.version
            told = now if news else told
            try:
                if news:
                    log.info("telling the pool a new configuration", version=now.version)
                    await gossip.announce(NAME, proved(now, signer))
                if now.version and (news or rounds % _TELL_AGAIN == 0):  # a restarted agent has lost its tags
                    await gossip.tell({TAG: str(now.version)})
            except (GossipUnavailable, Refused) as error:
                log.warning("the configuration cannot be told; it is tried again", reason=str(error))
                rounds = -1
            rounds += 1
            await asyncio.sleep(LOOK_EVERY_S)


class Follower:
    """Follows the configuration for one program; `take` gets the values of each newer version."""

    def __init__(self, gossip: SerfGossip, verifier: OrderVerifier, take: Callable[[Mapping[str, str]], None]) -> None:
        self._gossip, self._verifier, self._take = gossip, verifier, take
        self.version = 0

    async def run(self) -> None:
        """Follow until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._hear())
            tasks.create_task(self._look())

    async def _hear(self) -> None:
        pauses = Pauses()
        while True:
            try:
                async for payload in self._gossip.announcements(NAME):
                    self._consider(payload)
            except GossipUnavailable as error:
                log.debug("the configuration cannot be followed", reason=str(error))
            await pauses.rest()

    async def _look(self) -> None:
        while True:
            try:
                if await self._newest() > self.version:
                    for _, payload in await self._gossip.ask(NAME):
                        self._consider(payload)
            except GossipUnavailable as error:
                log.debug("the configuration cannot be asked for", reason=str(error))
            await asyncio.sleep(LOOK_EVERY_S)

    async def _newest(self) -> int:
        """Return the newest version in a tag of a living member."""
        tags = [member.tags.get(TAG, "") for member in await self._gossip.members() if member.status == "alive"]
        return max((int(tag) for tag in tags if tag.isdecimal()), default=0)

    def _consider(self, payload: bytes) -> None:
        try:
            told = read_proved(payload, self._verifier, ToldConfiguration)
        except (Forged, InvalidMessage) as error:
            log.warning("passed over a configuration", reason=str(error))
            return
        if told.version > self.version:
            self.version = told.version
            self._take(told.values)
