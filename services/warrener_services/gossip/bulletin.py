"""The news to be published next, and the messages that carry them.

News adds up while the broker is slow: the latest of each member is enough.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta

import structlog
from pydantic import ValidationError

from warrener.broker import Message
from warrener.gossip import Change, Member
from warrener.messages.hints import Members, MemberSeen
from warrener.messages.topology import CONTROL
from warrener.messages.wire import MOST_NAMED, encode
from warrener.rules.fleet.membership import Membership, Notice, after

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
