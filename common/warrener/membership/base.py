"""The cluster membership interface, which reports the members that appear to be alive.

Membership speeds up failure detection, and its tags add attributes to workers. The database is the source of truth.
Every implementation guarantees the following:

* `list_members` immediately returns the last known state.
* `watch_changes` yields each batch of changes. It also yields a full snapshot at least every ten seconds and after
  every reconnection, so a lost event is harmless.
* If the agent is unavailable, `watch_changes` raises `MembershipUnavailableError`. The caller should wait and call it
  again.
* The tags of a member may total at most 512 bytes. The agent enforces this limit (https://github.com/hashicorp/serf).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

from warrener.core.closeable import AsyncCloseable


class MemberStatus(StrEnum):
    """The status of a cluster member, as seen by the local agent."""

    ALIVE = "alive"
    LEAVING = "leaving"
    LEFT = "left"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class GossipMember:
    """A member of the Serf cluster."""

    name: str
    status: MemberStatus
    address: str = ""
    tags: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class MembershipChange:
    """A batch of members that have changed. If `is_snapshot` is true, the batch is the complete member list."""

    members: Sequence[GossipMember]
    is_snapshot: bool


class ClusterMembership(AsyncCloseable, Protocol):
    """The Serf cluster as seen through the local agent."""

    async def list_members(self) -> Sequence[GossipMember]:
        """Return all members that the agent currently knows.

        Raises:
            MembershipUnavailableError: If the agent is unavailable.
        """
        ...

    def watch_changes(self) -> AsyncIterator[MembershipChange]:
        """Yield a full snapshot, and then changes as they happen.

        Raises:
            MembershipUnavailableError: If the agent is or becomes unavailable.
        """
        ...

    async def get_local_name(self) -> str | None:
        """Return the member name of the local agent, or `None` if there is no agent."""
        ...

    async def get_local_tags(self) -> Mapping[str, str]:
        """Return the tags of the local member, which are empty if there is no agent."""
        ...

    async def set_tags(self, tags: Mapping[str, str | None]) -> None:
        """Set tags on the local member. A value of `None` removes the tag."""
        ...
