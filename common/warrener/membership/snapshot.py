"""The members that seem alive, by the news of gossip; pure.

A partial change replaces the members that it names; a full one replaces all. So the order, the loss and the repetition
of partial changes do not matter: the next full one makes the picture right.

    unknown ──joined──▶ here ──failed──▶ gone ──back──▶ here        here: alive or leaving
                        here ──left────▶ gone                       gone: failed, left, or forgotten

A member that is missing from a full picture may still live: Serf forgets members after days, and a restarted agent
never knew them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from types import MappingProxyType

from warrener.membership.base import Change, Member, Status


class MemberNews(StrEnum):
    """The news of a member."""

    JOINED = "joined"
    FAILED = "failed"
    LEFT = "left"
    BACK = "back"
    FORGOTTEN = "forgotten"  # it is missing from a full picture
    TAGS = "tags"  # its tags or address changed, or it began to leave; it stays here or gone


@dataclass(frozen=True, slots=True)
class Notice:
    """One piece of news, with the member as it is now. A forgotten member is shown as `left`."""

    news: MemberNews
    member: Member


@dataclass(frozen=True, slots=True)
class Membership:
    """The last known members, by name."""

    members: Mapping[str, Member] = field(default_factory=lambda: MappingProxyType({}))

    @property
    def here(self) -> frozenset[str]:
        """The names of the members that are alive or just leaving."""
        return frozenset(name for name, member in self.members.items() if is_here(member))


def is_here(member: Member) -> bool:
    """Tell whether a member seems to run; a leaving one still does."""
    return member.status in (Status.ALIVE, Status.LEAVING)


def after(picture: Membership, change: Change) -> tuple[Membership, tuple[Notice, ...]]:
    """Return the picture after a change, and the news: at most one notice for each member."""
    heard = {member.name: member for member in change.members}
    old = picture.members
    notices = [
        Notice(news, member) for name, member in heard.items() if (news := _news(old.get(name), member)) is not None
    ]
    if change.full:
        notices += [_forgotten(old[name]) for name in old if name not in heard]
        return Membership(MappingProxyType(heard)), tuple(notices)
    return Membership(MappingProxyType({**old, **heard})), tuple(notices)


_GONE = {Status.FAILED: MemberNews.FAILED, Status.LEFT: MemberNews.LEFT}


def _news(before: Member | None, now: Member) -> MemberNews | None:
    if is_here(now):
        if before is None:
            return MemberNews.JOINED
        if not is_here(before):
            return MemberNews.BACK
    elif before is None or _GONE.get(before.status) != _GONE[now.status]:
        return _GONE[now.status]
    return MemberNews.TAGS if before != now else None


def _forgotten(member: Member) -> Notice:
    return Notice(MemberNews.FORGOTTEN, Member(member.name, Status.LEFT, member.address, member.tags))
