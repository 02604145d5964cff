"""The Serf RPC client.

A connection handles one request at a time, and has at most one stream. Responses and stream records share the socket,
and are told apart by their sequence number (`Seq`). Sequence numbers are never reused, so a late response to a
cancelled request is dropped.

The agent buffers 512 events for a slow reader and then drops events silently. A stalled stream also blocks the commands
on its connection. A long-running client that needs both streams and commands should therefore open two connections, and
fetch the full member list periodically.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import timedelta
from typing import Self

from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import MembershipUnavailableError, explain_connection_error
from warrener.membership.base import GossipMember
from warrener.membership.serf.rpc.parsers import parse_members, parse_payload, parse_stats
from warrener.membership.serf.rpc.protocol import (
    RPC_VERSION,
    ResponsePart,
    SerfCommandRejectedError,
    SerfProtocolError,
    SerfResponseBody,
    SerfResponseDecoder,
    SerfResponseHeader,
    decode_text,
    encode_request,
)

_CHUNK_BYTES = 64 * 1024
_POOL_TIMEOUT_S = 30.0
"""The minimum timeout for commands that the agent answers only after contacting other members."""
_NS_PER_S = 1_000_000_000
_KEY_REASONS = frozenset({"Invalid authentication token", "Authentication required"})


class SerfClient(AsyncCloseable):
    """A connection to a Serf agent. Create it with `connect`.

    Every request has a timeout. Failures raise `MembershipUnavailableError`, whose message never contains the RPC key.
    """

    def __init__(
        self, address: str, streams: tuple[asyncio.StreamReader, asyncio.StreamWriter], timeout_s: float
    ) -> None:
        self._address = address
        self._reader, self._writer = streams
        self._timeout_s = timeout_s
        self._lock = asyncio.Lock()
        self._decoder = SerfResponseDecoder()
        self._parts: deque[ResponsePart] = deque()
        self._records: deque[SerfResponseBody] = deque()
        self._request_seq = self._header_seq = 0
        self._stream_seq: int | None = None

    @classmethod
    async def connect(
        cls,
        host: str,
        port: int,
        *,
        auth_key: str | None = None,
        response_timeout: timedelta = timedelta(seconds=5),
    ) -> Self:
        """Connect to an agent, and authenticate if a key is given. `response_timeout` applies to each step and call."""
        address = f"{host}:{port}"
        timeout_s = response_timeout.total_seconds()
        try:
            async with asyncio.timeout(timeout_s):
                streams = await asyncio.open_connection(host, port)
        except TimeoutError as error:
            raise MembershipUnavailableError(
                f"the Serf agent at {address} did not respond within {timeout_s:g} s"
            ) from error
        except OSError as error:
            reason = explain_connection_error(error.strerror or str(error))
            raise MembershipUnavailableError(f"the Serf agent at {address} cannot be reached: {reason}") from error
        client = cls(address, streams, timeout_s)
        try:
            await client.request("handshake", {"Version": RPC_VERSION})
            if auth_key is not None:
                await client.request("auth", {"AuthKey": auth_key})
        except BaseException:
            await client.close()
            raise
        return client

    @property
    def is_closed(self) -> bool:
        """Whether the connection is closed, in which case every request raises an error."""
        return self._writer.is_closing() or self._reader.at_eof()

    async def list_members(self) -> tuple[GossipMember, ...]:
        return parse_members(await self.request("members", has_body=True))

    async def join(self, addresses: Iterable[str]) -> None:
        """Join a pool through the members at these addresses.

        Raises:
            SerfCommandRejectedError: If no member could be reached.
        """
        body = {"Existing": list(addresses), "Replay": False}
        await self.request("join", body, has_body=True, min_timeout_s=_POOL_TIMEOUT_S)

    async def leave(self) -> None:
        """Make the agent leave its pool and exit, which also closes the connection."""
        await self.request("leave", min_timeout_s=_POOL_TIMEOUT_S)

    async def get_stats(self) -> dict[str, dict[str, str]]:
        """Return the agent's statistics by section. The agent's own name is at `["agent"]["name"]`."""
        return parse_stats(await self.request("stats", has_body=True))

    async def subscribe(self, *types: str) -> None:
        """Open the connection's stream, for events of types such as `member-failed`, `user` and `user:deploy`."""
        await self.request("stream", {"Type": ",".join(types)})
        self._stream_seq = self._request_seq

    async def read_record(self) -> SerfResponseBody:
        """Wait for the stream's next record. Cancelling the wait does not lose a record."""
        async with self._lock:
            while not self._records:
                await self._read_part()
        return self._records.popleft()

    async def query(self, name: str, within: timedelta) -> list[tuple[str, bytes]]:
        """Query the members, and return the name and payload of each that responds in time. This uses the stream."""
        await self.request("query", {"Name": name, "Timeout": int(within.total_seconds() * _NS_PER_S)})
        self._stream_seq = self._request_seq
        responses = []
        while (record := await self.read_record()).fields.get(b"Type") != b"done":
            # At the deadline, an agent may send many empty replies before the `done` record.
            if member := decode_text(record.fields.get(b"From")):
                responses.append((member, parse_payload(record)))
        return responses

    async def respond(self, query: SerfResponseBody, payload: bytes) -> None:
        """Respond to a query from the stream, once and before its deadline, with at most 1024 bytes."""
        await self.request("respond", {"ID": query.fields.get(b"ID"), "Payload": payload})

    async def close(self) -> None:
        """Close the connection, so that pending requests and reads fail. Closing it again has no effect."""
        self._writer.transport.abort()
        with suppress(OSError):
            await asyncio.shield(self._writer.wait_closed())  # All callers wait for the same future.

    async def request(
        self,
        command: str,
        body: Mapping[str, object] | None = None,
        *,
        has_body: bool = False,
        min_timeout_s: float = 0.0,
    ) -> SerfResponseBody:
        """Send a command, and return the body of its response, which is empty unless `has_body` is set."""
        limit_s = max(self._timeout_s, min_timeout_s)
        try:
            async with asyncio.timeout(limit_s), self._lock:
                if self.is_closed:
                    raise self._build_closed_error()
                self._request_seq += 1
                self._writer.write(encode_request(command, self._request_seq, body))
                return await self._read_response(command, has_body=has_body)
        except TimeoutError as error:
            await self.close()  # The problem may affect only this connection.
            raise MembershipUnavailableError(
                f"the Serf agent at {self._address} did not answer {command} within {limit_s:g} s"
            ) from error

    async def _read_response(self, command: str, *, has_body: bool) -> SerfResponseBody:
        while True:
            part = await self._read_part()
            if self._header_seq != self._request_seq:
                continue
            if isinstance(part, SerfResponseBody):
                return part
            if part.error in _KEY_REASONS:
                raise MembershipUnavailableError(
                    f"the Serf agent at {self._address} rejected the key: {part.error}; "
                    "put its rpc_auth into WARRENER_GOSSIP, as serf://key@host:port"
                )
            if part.error:
                raise SerfCommandRejectedError(f"the Serf agent refused {command}: {' '.join(part.error.split())}")
            if not has_body:
                return SerfResponseBody({})

    async def _read_part(self) -> ResponsePart:
        """Return the next header or body. A record of the stream is also kept for `read_record`."""
        try:
            while not self._parts:
                if not (data := await self._reader.read(_CHUNK_BYTES)):
                    raise self._build_closed_error()
                self._parts += self._decoder.feed(data)
        except OSError as error:
            raise self._build_closed_error() from error
        except SerfProtocolError:
            await self.close()
            raise
        part = self._parts.popleft()
        if isinstance(part, SerfResponseHeader):
            self._header_seq = part.seq
        elif self._header_seq == self._stream_seq:
            self._records.append(part)
        return part

    def _build_closed_error(self) -> MembershipUnavailableError:
        return MembershipUnavailableError(f"the connection to the Serf agent at {self._address} was closed")
