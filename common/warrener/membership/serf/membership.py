"""The membership implementation that uses the local Serf agent.

Commands and event streams use separate connections, because a stalled stream would block the commands on its
connection. The agent silently drops events for a slow reader, so the full member list is fetched every ten seconds and
after every reconnection.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import Self, TypeAlias

from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import (
    InvalidRequestError,
    MembershipUnavailableError,
)
from warrener.membership.base import GossipMember, MembershipChange
from warrener.membership.serf.rpc.client import SerfClient
from warrener.membership.serf.rpc.parsers import parse_members, parse_payload
from warrener.membership.serf.rpc.protocol import SerfCommandRejectedError

AgentLocator: TypeAlias = Callable[[], tuple[str, int, str | None]]
"""Returns an agent's RPC host, port and key. Raises `MembershipUnavailableError` if no agent is running."""

_MEMBER_EVENTS = ("member-join", "member-leave", "member-failed", "member-update", "member-reap")


class SerfMembership(AsyncCloseable):
    """The Serf cluster as seen by one Serf agent.

    The connection is opened on first use. If it is lost, the next call reopens it.
    """

    def __init__(
        self,
        host: str,
        port: int,
        *,
        auth_key: str | None = None,
        snapshot_interval: timedelta = timedelta(seconds=10),
        response_timeout: timedelta = timedelta(seconds=5),
    ) -> None:
        self._address = f"{host}:{port}"
        self._locate: AgentLocator = lambda: (host, port, auth_key)
        self._snapshot_interval_s = snapshot_interval.total_seconds()
        self._response_timeout = response_timeout
        self._command_client: SerfClient | None = None
        self._connecting = asyncio.Lock()
        self._stream_clients: set[SerfClient] = set()
        self._closed = False

    @classmethod
    def from_locator(cls, locate: AgentLocator, description: object) -> Self:
        """Create an instance that calls `locate` before each connection. `description` names the agent in messages."""
        membership = cls("", 0)
        membership._locate = locate
        membership._address = str(description)
        return membership

    def __repr__(self) -> str:
        return f"SerfMembership({self._address})"

    async def list_members(self) -> Sequence[GossipMember]:
        return await (await self._get_command_client()).list_members()

    async def watch_changes(self) -> AsyncIterator[MembershipChange]:
        loop = asyncio.get_running_loop()
        # Open the stream before taking the snapshot, so that no change is missed in between.
        async with self._open_stream(*_MEMBER_EVENTS) as client:
            while True:
                yield MembershipChange(await self.list_members(), is_snapshot=True)
                deadline = loop.time() + self._snapshot_interval_s
                while (change := await self._wait_for_change(client, deadline)) is not None:
                    yield change

    async def get_local_name(self) -> str | None:
        return (await self.get_stats()).get("agent", {}).get("name")

    async def get_stats(self) -> dict[str, dict[str, str]]:
        """Return the agent's statistics by section. Raise `MembershipUnavailableError` if the agent is unavailable."""
        return await (await self._get_command_client()).get_stats()

    async def get_local_tags(self) -> Mapping[str, str]:
        return (await self.get_stats()).get("tags", {})

    async def query(self, name: str, *, within: timedelta = timedelta(seconds=2)) -> Sequence[tuple[str, bytes]]:
        """Send a best-effort query to the pool, and return a (member name, payload) pair for each response.

        Raises:
            MembershipUnavailableError: If the agent is unavailable.
        """
        async with await self._connect() as client:
            try:
                async with asyncio.timeout((within + self._response_timeout).total_seconds()):
                    return await client.query(name, within)
            except TimeoutError:
                return ()

    async def serve_queries(self, name: str, payload: Callable[[], bytes]) -> None:
        """Respond to all queries with this name until cancelled.

        Raises:
            MembershipUnavailableError: If the agent becomes unavailable.
        """
        async with self._open_stream(f"query:{name}") as client:
            while True:
                query = await client.read_record()
                with suppress(SerfCommandRejectedError):  # The response missed the query's deadline.
                    await client.respond(query, payload())

    async def broadcast_event(self, name: str, payload: bytes) -> None:
        """Send a user event to the pool. Delivery is not guaranteed.

        Raises:
            MembershipUnavailableError: If the agent is unavailable.
            InvalidRequestError: If the event is too large.
        """
        await self._send("event", {"Name": name, "Payload": payload, "Coalesce": False})

    async def iter_events(self, name: str) -> AsyncIterator[bytes]:
        """Yield the payloads of the user events with this name.

        Raises:
            MembershipUnavailableError: If the agent becomes unavailable.
        """
        async with self._open_stream(f"user:{name}") as client:
            while True:
                yield parse_payload(await client.read_record())

    async def set_tags(self, tags: Mapping[str, str | None]) -> None:
        values = {name: value for name, value in tags.items() if value is not None}
        removed = [name for name, value in tags.items() if value is None]
        await self._send("tags", {"Tags": values, "DeleteTags": removed})

    async def close(self) -> None:
        self._closed = True
        for client in list(self._stream_clients):
            await client.close()
        async with self._connecting:
            if self._command_client is not None:
                await self._command_client.close()

    async def _send(self, command: str, body: Mapping[str, object]) -> None:
        """Send a command that the agent rejects only if its content is invalid."""
        client = await self._get_command_client()
        try:
            await client.request(command, body)
        except SerfCommandRejectedError as error:
            raise InvalidRequestError(str(error)) from error

    async def _get_command_client(self) -> SerfClient:
        async with self._connecting:
            if self._command_client is None or self._command_client.is_closed:
                if self._command_client is not None:
                    await self._command_client.close()
                self._command_client = await self._connect()
            return self._command_client

    async def _connect(self) -> SerfClient:
        if self._closed:
            raise MembershipUnavailableError("the membership client was closed")
        host, port, auth_key = self._locate()
        return await SerfClient.connect(host, port, auth_key=auth_key, response_timeout=self._response_timeout)

    @asynccontextmanager
    async def _open_stream(self, *types: str) -> AsyncIterator[SerfClient]:
        client = await self._connect()
        self._stream_clients.add(client)
        try:
            await client.subscribe(*types)
            yield client
        finally:
            self._stream_clients.discard(client)
            await client.close()

    async def _wait_for_change(self, client: SerfClient, deadline: float) -> MembershipChange | None:
        """Wait for the next change. Return `None` if a full snapshot is due instead."""
        try:
            async with asyncio.timeout_at(deadline):
                event = await client.read_record()
        except TimeoutError:
            return None
        if event.fields.get(b"Event") == b"member-reap":
            return None  # Only the full list can show that Serf has forgotten (reaped) a member.
        return MembershipChange(parse_members(event), is_snapshot=False)
