"""Gossip tells which members seem alive.

It is a hint, never the truth.

The promises of an implementation:

* `members` returns the last known picture at once; `changes` yields every batch of changes after that, and the full
  picture at least every ten seconds and after every reconnection, so that a lost event is harmless.
* Without its agent, `changes` raises GossipUnavailable; the caller waits and begins again.
* `tell` sets tags of the member beside this program; a tag of None is removed. All tags together have at most 512 bytes
  (https://github.com/hashicorp/serf, enforced by the agent).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

from warrener.core.closeable import AsyncCloseable


class MemberStatus(StrEnum):
    """The status of a member."""

    ALIVE = "alive"
    LEAVING = "leaving"
    LEFT = "left"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Member:
    """One member of the pool."""

    name: str
    status: MemberStatus
    address: str = ""
    tags: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class MembershipChange:
    """The members that changed at one moment. `full`: these are all members."""

    members: Sequence[Member]
    is_snapshot: bool


class Membership(AsyncCloseable, Protocol):
    """One view of the pool, through one agent."""

    async def list_members(self) -> Sequence[Member]:
        """Return all members as the agent knows them now; raises GossipUnavailable."""
        ...

    def watch_changes(self) -> AsyncIterator[MembershipChange]:
        """Yield the full picture first, then changes as they come; raises GossipUnavailable when the agent goes."""
        ...

    async def get_local_name(self) -> str | None:
        """Return the name of the member beside this program; None where there is no agent."""
        ...

    async def get_local_tags(self) -> Mapping[str, str]:
        """Return the tags of the member beside this program; none where there is no agent."""
        ...

    async def set_tags(self, tags: Mapping[str, str | None]) -> None:
        """Set (or, with None, remove) tags of the member beside this program."""
        ...
