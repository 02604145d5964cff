"""Track the member list and derive events from membership changes. This module does no I/O.

A partial change replaces the members that it lists, and a full snapshot replaces all members. Partial changes can
therefore be reordered, lost or repeated without lasting effect, because the next snapshot corrects the list.

    unknown ──JOINED──▶ up ──FAILED──▶ down ──RECOVERED──▶ up        up:   alive or leaving
                        up ──LEFT────▶ down                          down: failed, left or forgotten

A member that is missing from a snapshot may still be running. Serf forgets members after some days, and a restarted
agent may never have known them.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from types import MappingProxyType

from warrener.membership.base import GossipMember, MembershipChange, MemberStatus


class MembershipEventType(StrEnum):
    """The ways in which a member can change."""

    JOINED = "joined"
    FAILED = "failed"
    LEFT = "left"
    RECOVERED = "recovered"
    FORGOTTEN = "forgotten"  # The member is missing from a full snapshot.
    UPDATED = "updated"  # The member's tags or address changed, or it started leaving. It remains up or down as before.


@dataclass(frozen=True, slots=True)
class MembershipEvent:
    """A change to one member, with the member's current state. A forgotten member has the status `left`."""

    type: MembershipEventType
    member: GossipMember


@dataclass(frozen=True, slots=True)
class MembershipSnapshot:
    """The last known members, keyed by name."""

    members: Mapping[str, GossipMember] = field(default_factory=lambda: MappingProxyType({}))


def is_alive(member: GossipMember) -> bool:
    """Return whether a member appears to be running. A member that is leaving still counts as running."""
    return member.status in (MemberStatus.ALIVE, MemberStatus.LEAVING)


def apply_membership_change(
    snapshot: MembershipSnapshot, change: MembershipChange
) -> tuple[MembershipSnapshot, tuple[MembershipEvent, ...]]:
    """Apply a change, and return the new snapshot and the resulting events (at most one per member)."""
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


def _classify_change(before: GossipMember | None, current: GossipMember) -> MembershipEventType | None:
    if is_alive(current):
        if before is None:
            return MembershipEventType.JOINED
        if not is_alive(before):
            return MembershipEventType.RECOVERED
    elif before is None or _DEPARTURE_EVENTS.get(before.status) != _DEPARTURE_EVENTS[current.status]:
        return _DEPARTURE_EVENTS[current.status]
    return MembershipEventType.UPDATED if before != current else None


def _build_forgotten_event(member: GossipMember) -> MembershipEvent:
    return MembershipEvent(
        MembershipEventType.FORGOTTEN, GossipMember(member.name, MemberStatus.LEFT, member.address, member.tags)
    )
