"""The membership for running without Serf. Failures are then detected only through heartbeats and leases."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress

from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import MembershipUnavailableError
from warrener.membership.base import GossipMember, MembershipChange

_SNAPSHOT_INTERVAL_S = 10.0


class StaticMembership(AsyncCloseable):
    """A pool without any members. There is no local agent, so tags are discarded."""

    def __init__(self) -> None:
        self._closed = asyncio.Event()

    async def list_members(self) -> Sequence[GossipMember]:
        if self._closed.is_set():
            raise MembershipUnavailableError("the membership client was closed")
        return ()

    async def watch_changes(self) -> AsyncIterator[MembershipChange]:
        while True:
            yield MembershipChange(await self.list_members(), is_snapshot=True)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._closed.wait(), _SNAPSHOT_INTERVAL_S)

    async def get_local_name(self) -> str | None:
        return None

    async def get_local_tags(self) -> Mapping[str, str]:
        return {}

    async def set_tags(self, tags: Mapping[str, str | None]) -> None:
        pass

    async def close(self) -> None:
        self._closed.set()
