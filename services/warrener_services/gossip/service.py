"""Three loops: one hears gossip, one publishes the news, one hears roll calls.

The first never waits for the broker, and the second never for the agent, so either may be away for long. A reader that
missed news gets it with the full picture, at least every ten seconds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from random import Random

import structlog

from warrener.broker import Broker, Delivery
from warrener.errors import BrokerUnavailable, GossipUnavailable
from warrener.gossip import Change, Gossip, Status
from warrener.ids import new_token
from warrener.messages.topology import control
from warrener.patience import Pauses
from warrener.rules.fleet import tags
from warrener.rules.fleet.membership import MemberNews
from warrener.runtime.listening import listen
from warrener.runtime.restarts import lasting

from .absence import Absence
from .bulletin import Bulletin, Edition, bodies_of, message_of
from .ear import Ear, NoEar

log = structlog.get_logger(__name__)

_CALLS_AT_ONCE = 100
_CALLS_APART_S = 1.0
"""Roll calls within this time are answered together, so that many schedulers that start at once cost one picture."""


class GossipService:
    """Passes gossip on to programs that listen to the broker.

    `who` must be new for every process. The caller closes gossip and broker.
    """

    def __init__(
        self,
        *,
        gossip: Gossip,
        broker: Broker,
        who: str,
        rng: Random,
        first_pause_s: float = 0.5,
        ear: Ear | None = None,
    ) -> None:
        self._gossip = gossip
        self._broker = broker
        self._rng = rng
        self._first_pause_s = first_pause_s
        self._calls = control(who, "rollcall")
        self._bulletin = Bulletin()
        self._ear = ear or NoEar()
        self._gossip_away = Absence("gossip", ear)
        self._broker_away = Absence("broker", ear)

    async def run(self) -> None:
        """Run until cancelled; unpublished news is lost then, which does no harm."""
        async with asyncio.TaskGroup() as group:
            group.create_task(lasting("hearing gossip", self._hear_gossip))
            group.create_task(lasting("publishing news", self._publish_news))
            group.create_task(lasting("hearing roll calls", self._hear_calls))

    def addresses(self) -> Sequence[str]:
        """Return the addresses of living members; each of them leads into the pool."""
        members = self._bulletin.picture.members.values()
        staying = (member for member in members if tags.ASKS not in member.tags)
        return sorted(member.address for member in staying if member.status is Status.ALIVE)

    async def _hear_gossip(self) -> None:
        pauses = self._pauses()
        while True:
            try:
                async for change in self._gossip.changes():
                    self._gossip_away.over("watching")
                    self._take(change)
            except GossipUnavailable as error:
                self._gossip_away.noticed("watching", error)
            self._bulletin.lose_sight()
            self._broker_away.excused("publishing")
            await pauses.rest()

    def _take(self, change: Change) -> None:
        bulletin = self._bulletin
        begins, knew_members = not bulletin.in_sight, bool(bulletin.picture.members)
        notices = bulletin.hear(change)
        self._ear.news(notices)
        if begins:
            log.info("gossip is in sight", members=len(bulletin.picture.members))
        for notice in notices:
            if knew_members and notice.news is not MemberNews.TAGS:
                log.info("a member's state changed", member=notice.member.name, news=notice.news.value)

    async def _publish_news(self) -> None:
        pauses = self._pauses()
        declared = False
        while True:
            edition = await self._bulletin.next()
            try:
                if not declared:
                    await self._broker.declare(())
                    declared = True
                await self._publish(edition)
            except BrokerUnavailable as error:
                declared = False
                if self._bulletin.in_sight:  # an idle program would not notice its return
                    self._broker_away.noticed("publishing", error)
                await pauses.rest()
                self._bulletin.ask_full()  # it holds the unpublished news
            else:
                self._broker_away.over("publishing")

    async def _publish(self, edition: Edition) -> None:
        for body in bodies_of(edition):
            await self._broker.publish(message_of(body, message_id=new_token(self._rng)))

    async def _hear_calls(self) -> None:
        async def answer(_: Sequence[Delivery]) -> None:
            self._bulletin.ask_full()
            await asyncio.sleep(_CALLS_APART_S)

        async def begun() -> None:
            self._broker_away.over("listening")

        await listen(
            self._broker, [self._calls], answer, rng=self._rng, prefetch=_CALLS_AT_ONCE, begun=begun,
            away=partial(self._broker_away.noticed, "listening"),
        )  # fmt: skip

    def _pauses(self) -> Pauses:
        return Pauses(self._rng, first_s=self._first_pause_s)
