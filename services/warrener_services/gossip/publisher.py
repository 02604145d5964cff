"""Three loops: one hears gossip, one publishes the news, one hears roll calls.

The first never waits for the broker, and the second never for the agent, so either may be away for long. A reader that
missed news gets it with the full picture, at least every ten seconds.

The news to be published next, and the messages that carry them.

News adds up while the broker is slow: the latest of each member is enough.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from random import Random

import structlog
from pydantic import ValidationError

from warrener.broker.base import Broker, Delivery, Message
from warrener.core.backoff import Pauses
from warrener.core.errors import BrokerUnavailable, GossipUnavailable
from warrener.core.ids import new_token
from warrener.membership import tags
from warrener.membership.base import Change, Gossip, Member, Status
from warrener.membership.snapshot import MemberNews, Membership, Notice, after
from warrener.messages.base import MOST_NAMED, encode
from warrener.messages.control import Members, MemberSeen
from warrener.messages.topology import CONTROL, control
from warrener.runtime.messaging import listen
from warrener.runtime.supervision import lasting
from warrener_services.gossip.listener import Absence, Ear, NoEar

log = structlog.get_logger(__name__)

MEMBER = "member"
_FRESH = timedelta(seconds=30)
"""How long the broker keeps a hint for a slow reader; the next full picture is newer."""


@dataclass(frozen=True, slots=True)
class Edition:
    """Members to publish together. `full`: these are all."""

    members: Sequence[Member]
    full: bool


class Bulletin:
    """The picture, and the news that others have not heard yet; one task writes, one reads."""

    def __init__(self) -> None:
        self.picture = Membership()
        self._changed: dict[str, Member] = {}
        self._full = False
        self._in_sight = False
        self._due = asyncio.Event()

    @property
    def in_sight(self) -> bool:
        """Tell whether the picture is a present one."""
        return self._in_sight

    def hear(self, change: Change) -> tuple[Notice, ...]:
        """Take a change in; return the news."""
        self.picture, notices = after(self.picture, change)
        self._changed.update({notice.member.name: notice.member for notice in notices})
        if change.full:
            self._in_sight = True
            self._full = True
        if self._full or self._changed:
            self._due.set()
        return notices

    def lose_sight(self) -> None:
        """Publish nothing until gossip is back: an old picture must not pass for a new one."""
        self._in_sight = False
        self._changed.clear()
        self._full = False
        self._due.clear()

    def ask_full(self) -> None:
        """Make the full picture due, if there is one."""
        if self._in_sight:
            self._full = True
            self._due.set()

    async def next(self) -> Edition:
        """Wait until something is due, and take it."""
        await self._due.wait()
        self._due.clear()
        full, self._full = self._full, False
        changed, self._changed = self._changed, {}
        return Edition(tuple((self.picture.members if full else changed).values()), full)


def bodies_of(edition: Edition) -> Iterator[bytes]:
    """Write an edition. One that is too large for a message becomes several, and none of these claims to be full."""
    seen = [one for member in edition.members if (one := _seen(member)) is not None]
    if (body := _body_of(seen, full=edition.full)) is not None:
        yield body
    else:
        yield from _parts_of(seen)


def message_of(body: bytes, *, message_id: str) -> Message:
    """Return the message for a body: a hint that may get lost, and that no disk has to keep."""
    return Message(
        exchange=CONTROL,
        routing_key=MEMBER,
        kind=Members.KIND,
        body=body,
        message_id=message_id,
        durable=False,
        mandatory=False,
        expires=_FRESH,
    )


def _body_of(seen: Sequence[MemberSeen], *, full: bool) -> bytes | None:
    """Return a message's body; None if these members are too many for one."""
    if len(seen) > MOST_NAMED:
        return None
    body = encode(Members(members=list(seen), full=full))
    return body if len(body) <= Members.MOST_BYTES else None


def _parts_of(seen: Sequence[MemberSeen]) -> Iterator[bytes]:
    if (body := _body_of(seen, full=False)) is not None:
        yield body
        return
    middle = len(seen) // 2
    yield from _parts_of(seen[:middle])
    yield from _parts_of(seen[middle:])


def _seen(member: Member) -> MemberSeen | None:
    """Return a member in the form of messages; None if its name or tags are longer than Serf allows."""
    try:
        return MemberSeen(name=member.name, status=member.status.value, address=member.address, tags=dict(member.tags))
    except ValidationError:
        log.warning("left a member out: its name or tags are too long", member=member.name[:80])
        return None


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
