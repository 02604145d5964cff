"""An in-memory `ClusterMembership` whose local member has tags, as with a Serf agent."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta

import msgpack

from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import InvalidRequestError, MembershipUnavailableError
from warrener.membership.base import GossipMember, MembershipChange
from warrener.membership.membership_events import MembershipSnapshot, is_alive

MAX_TAGS_BYTES = 512
"""Serf's limit on the encoded size of a member's tags."""


class FakeMembership(AsyncCloseable):
    """A fixed pool of members, empty by default. Only the local member's tags can change."""

    def __init__(
        self,
        members: Sequence[GossipMember] = (),
        *,
        local_name: str | None = None,
        snapshot_interval: timedelta = timedelta(seconds=10),
    ) -> None:
        self._members = {member.name: member for member in members}
        self._local_name = local_name
        self._snapshot_interval_s = snapshot_interval.total_seconds()
        self._watchers: set[asyncio.Queue[MembershipChange | None]] = set()
        self._closed = False

    async def list_members(self) -> Sequence[GossipMember]:
        self._check_open()
        return tuple(self._members.values())

    async def watch_changes(self) -> AsyncIterator[MembershipChange]:
        inbox: asyncio.Queue[MembershipChange | None] = asyncio.Queue()
        self._watchers.add(inbox)
        try:
            while True:
                yield MembershipChange(await self.list_members(), is_snapshot=True)
                async for change in _iter_until_deadline(inbox, self._snapshot_interval_s):
                    yield change
        finally:
            self._watchers.discard(inbox)

    async def get_local_name(self) -> str | None:
        self._check_open()
        return self._local_name

    async def get_local_tags(self) -> Mapping[str, str]:
        self._check_open()
        return {} if self._local_name is None else self._members[self._local_name].tags

    async def set_tags(self, tags: Mapping[str, str | None]) -> None:
        self._check_open()
        if self._local_name is None:
            return
        local_member = self._members[self._local_name]
        merged = {**local_member.tags, **tags}
        new_tags = {name: value for name, value in merged.items() if value is not None}
        _check_size(self._local_name, new_tags)
        local_member = self._members[local_member.name] = replace(local_member, tags=new_tags)
        self._notify_watchers(MembershipChange((local_member,), is_snapshot=False))

    async def close(self) -> None:
        self._closed = True
        self._notify_watchers(None)

    def _notify_watchers(self, change: MembershipChange | None) -> None:
        for inbox in self._watchers:
            inbox.put_nowait(change)

    def _check_open(self) -> None:
        if self._closed:
            raise MembershipUnavailableError("the membership client was closed")


async def _iter_until_deadline(
    inbox: asyncio.Queue[MembershipChange | None], seconds: float
) -> AsyncIterator[MembershipChange]:
    """Yield changes until the next snapshot is due or the membership is closed."""
    deadline = asyncio.get_running_loop().time() + seconds
    while True:
        try:
            async with asyncio.timeout_at(deadline):
                change = await inbox.get()
        except TimeoutError:
            return
        if change is None:
            return
        yield change


def _check_size(name: str, tags: Mapping[str, str]) -> None:
    size = 1 + len(msgpack.packb(dict(tags), use_bin_type=False))  # Serf prefixes the encoded tags with one byte.
    if size > MAX_TAGS_BYTES:
        raise InvalidRequestError(
            f"the tags of {name} take {size} bytes, but the gossip limit is {MAX_TAGS_BYTES}; use fewer or shorter tags"
        )


def get_alive_names(snapshot: MembershipSnapshot) -> set[str]:
    """Return the names of the members that are alive or still in the process of leaving."""
    return {name for name, member in snapshot.members.items() if is_alive(member)}
