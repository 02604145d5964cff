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

from warrener.membership.base import Member, MembershipChange, MemberStatus


class MembershipEventType(StrEnum):
    """The news of a member."""

    JOINED = "joined"
    FAILED = "failed"
    LEFT = "left"
    RECOVERED = "back"
    FORGOTTEN = "forgotten"  # it is missing from a full picture
    UPDATED = "tags"  # its tags or address changed, or it began to leave; it stays here or gone


@dataclass(frozen=True, slots=True)
class MembershipEvent:
    """One piece of news, with the member as it is now. A forgotten member is shown as `left`."""

    type: MembershipEventType
    member: Member


@dataclass(frozen=True, slots=True)
class MembershipSnapshot:
    """The last known members, by name."""

    members: Mapping[str, Member] = field(default_factory=lambda: MappingProxyType({}))

    @property
    def alive_names(self) -> frozenset[str]:
        """The names of the members that are alive or just leaving."""
        return frozenset(name for name, member in self.members.items() if is_alive(member))


def is_alive(member: Member) -> bool:
    """Tell whether a member seems to run; a leaving one still does."""
    return member.status in (MemberStatus.ALIVE, MemberStatus.LEAVING)


def apply_membership_change(
    snapshot: MembershipSnapshot, change: MembershipChange
) -> tuple[MembershipSnapshot, tuple[MembershipEvent, ...]]:
    """Return the picture after a change, and the news: at most one notice for each member."""
    reported = {member.name: member for member in change.members}
    old = snapshot.members
    events = [
        MembershipEvent(event_type, member)
        for name, member in reported.items()
        if (event_type := _classify_change(old.get(name), member)) is not None
    ]
    if change.is_snapshot:
        events += [_build_forgotten_event(old[name]) for name in old if name not in reported]
        return MembershipSnapshot(MappingProxyType(reported)), tuple(events)
    return MembershipSnapshot(MappingProxyType({**old, **reported})), tuple(events)


_DEPARTURE_EVENTS = {MemberStatus.FAILED: MembershipEventType.FAILED, MemberStatus.LEFT: MembershipEventType.LEFT}


def _classify_change(before: Member | None, current: Member) -> MembershipEventType | None:
    if is_alive(current):
        if before is None:
            return MembershipEventType.JOINED
        if not is_alive(before):
            return MembershipEventType.RECOVERED
    elif before is None or _DEPARTURE_EVENTS.get(before.status) != _DEPARTURE_EVENTS[current.status]:
        return _DEPARTURE_EVENTS[current.status]
    return MembershipEventType.UPDATED if before != current else None


def _build_forgotten_event(member: Member) -> MembershipEvent:
    return MembershipEvent(
        MembershipEventType.FORGOTTEN, Member(member.name, MemberStatus.LEFT, member.address, member.tags)
    )
