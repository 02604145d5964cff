"""The Serf RPC client and its streams of events and query replies.

Responses and stream records share one socket. A single task reads the socket and routes each item by its sequence
number (`Seq`) to the pending call or open stream. Sequence numbers are never reused, so a late response to a call that
has timed out is dropped.

The agent buffers 512 events for a slow reader and then drops events silently. A stalled stream also blocks the commands
on its connection. A long-running client that needs both streams and commands should therefore open two connections, and
fetch the full member list periodically.
"""

from __future__ import annotations

import asyncio
import itertools
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from types import TracebackType
from typing import Any, Generic, Self, TypeVar

from warrener.membership.serf.rpc.models import (
    QueryReply,
    SerfEvent,
    SerfMember,
    SerfQueryAck,
    SerfQueryDone,
    SerfQueryEvent,
    SerfQueryResponse,
    parse_event,
    parse_members,
    parse_query_record,
    parse_stats,
)
from warrener.membership.serf.rpc.protocol import (
    RPC_VERSION,
    ResponsePart,
    SerfConnectionError,
    SerfError,
    SerfProtocolError,
    SerfResponseBody,
    SerfResponseDecoder,
    SerfStreamOverflowError,
    SerfTimeoutError,
    build_rejection_error,
    encode_request,
)

T = TypeVar("T")

_MAX_BUFFERED_RECORDS = 65_536


class SerfRecordStream(ABC, Generic[T]):
    """An async iterator over the records of one stream. Only one task may iterate at a time.

    Cancelling the wait for the next record does not lose a record. Iteration raises `SerfError` if the connection is
    lost or the buffer overflows, and ends normally after `SerfClient.stop`.
    """

    def __init__(self, seq: int) -> None:
        self.seq = seq
        self._records: deque[T] = deque()
        self._end: SerfError | StopAsyncIteration | None = None
        self._changed = asyncio.Event()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._records:
            if self._end is not None:
                raise self._end.with_traceback(None)
            self._changed.clear()
            await self._changed.wait()
        return self._records.popleft()

    @property
    def ended(self) -> bool:
        """Whether the stream has ended. Records that were already received may still be buffered."""
        return self._end is not None

    @abstractmethod
    def handle_body(self, body: SerfResponseBody) -> None:
        """Parse and buffer a record. Only the connection's reader task calls this.

        Raises:
            SerfProtocolError: If the record is malformed.
        """

    def put(self, record: T) -> None:
        """Buffer a record. Only the connection's reader task calls this."""
        if len(self._records) >= _MAX_BUFFERED_RECORDS:
            self.end(
                SerfStreamOverflowError(
                    f"{_MAX_BUFFERED_RECORDS} Serf events are unread; fetch the full state and open a new stream"
                )
            )
        if self._end is None:
            self._records.append(record)
            self._changed.set()

    def end(self, reason: SerfError | None = None) -> None:
        """End the iteration after the buffered records. Only the client calls this."""
        if self._end is None:
            self._end = reason or StopAsyncIteration()
            self._changed.set()


class SerfEventStream(SerfRecordStream[SerfEvent]):
    """The events requested with `SerfClient.stream`."""

    def handle_body(self, body: SerfResponseBody) -> None:
        self.put(parse_event(body))


class SerfQueryReplyStream(SerfRecordStream[QueryReply]):
    """The members' replies to a query. Iteration ends normally at the query's deadline."""

    def handle_body(self, body: SerfResponseBody) -> None:
        record = parse_query_record(body)
        if isinstance(record, SerfQueryDone):
            self.end()
        elif record.member:  # At the deadline, an agent may send many empty replies before the `done` record.
            self.put(record)

    async def collect(self) -> tuple[tuple[SerfQueryAck, ...], tuple[SerfQueryResponse, ...]]:
        """Wait until the query's deadline, and return the acknowledgements and the responses."""
        records = [record async for record in self]
        return (
            tuple(record for record in records if isinstance(record, SerfQueryAck)),
            tuple(record for record in records if isinstance(record, SerfQueryResponse)),
        )


_CHUNK_BYTES = 64 * 1024
_POOL_TIMEOUT_S = 30.0
"""The minimum timeout for commands that the agent answers only after contacting other members."""
_EMPTY_BODY = SerfResponseBody({})
_NS_PER_S = 1_000_000_000

S = TypeVar("S", bound=SerfRecordStream[Any])


@dataclass(frozen=True, slots=True)
class _PendingRpcCall:
    command: str
    has_body: bool
    response: asyncio.Future[SerfResponseBody]


class SerfClient:
    """A connection to a Serf agent. Create it with `connect`.

    Every call has a timeout, and raises `SerfError` on failure.
    """

    def __init__(
        self, address: str, streams: tuple[asyncio.StreamReader, asyncio.StreamWriter], timeout_s: float
    ) -> None:
        self._address = address
        self._reader, self._writer = streams
        self._timeout_s = timeout_s
        self._seqs = itertools.count(1)
        self._calls: dict[int, _PendingRpcCall] = {}
        self._streams: dict[int, SerfRecordStream[Any]] = {}
        self._header_seq: int | None = None
        self._close_reason: SerfError | None = None
        self._read_task = asyncio.create_task(self._read_responses(), name=f"read from the Serf agent at {address}")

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
            raise SerfTimeoutError(f"the Serf agent at {address} did not respond within {timeout_s:g} s") from error
        except OSError as error:
            reason = error.strerror or str(error)
            raise SerfConnectionError(f"the Serf agent at {address} cannot be reached: {reason}") from error
        client = cls(address, streams, timeout_s)
        try:
            await client._request("handshake", {"Version": RPC_VERSION})
            if auth_key is not None:
                await client._request("auth", {"AuthKey": auth_key})
        except BaseException:
            await client.close()
            raise
        return client

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    @property
    def is_closed(self) -> bool:
        """Whether the connection is closed, in which case every call raises an error."""
        return self._close_reason is not None

    async def list_members(self) -> tuple[SerfMember, ...]:
        return parse_members(await self._request("members", has_body=True))

    async def set_tags(self, values: Mapping[str, str], *, delete: Iterable[str] = ()) -> None:
        """Set and delete tags of the agent's own member. Its tags may total at most 512 bytes."""
        await self._request("tags", {"Tags": dict(values), "DeleteTags": list(delete)})

    async def join(self, addresses: Iterable[str], *, replay: bool = False) -> int:
        """Join a pool through the members at these addresses, and return how many of them were reached.

        Raises:
            SerfCommandRejectedError: If no member could be reached.
        """
        body = {"Existing": list(addresses), "Replay": replay}
        response = await self._request("join", body, has_body=True, min_timeout_s=_POOL_TIMEOUT_S)
        count = response.fields.get(b"Num")
        return count if isinstance(count, int) else 0

    async def leave(self) -> None:
        """Make the agent leave its pool and exit, which also closes the connection."""
        await self._request("leave", min_timeout_s=_POOL_TIMEOUT_S)

    async def force_leave(self, name: str) -> None:
        """Mark a failed member as having left."""
        await self._request("force-leave", {"Node": name})

    async def send_event(self, name: str, payload: bytes = b"") -> None:
        """Send a user event, which is delivered at most once."""
        await self._request("event", {"Name": name, "Payload": payload, "Coalesce": False})

    async def get_stats(self) -> dict[str, dict[str, str]]:
        """Return the agent's statistics by section. The agent's own name is at `["agent"]["name"]`."""
        return parse_stats(await self._request("stats", has_body=True))

    async def stream(self, *types: str) -> SerfEventStream:
        """Open a stream of events of the given types, or of all types if none is given.

        Examples of types are `member-failed`, `user` and `user:deploy`.
        """
        return await self._open_stream(SerfEventStream(next(self._seqs)), "stream", {"Type": ",".join(types) or "*"})

    async def query(
        self,
        name: str,
        payload: bytes = b"",
        *,
        nodes: Iterable[str] = (),
        tags: Mapping[str, str] | None = None,
        ack: bool = False,
        within: timedelta | None = None,
    ) -> SerfQueryReplyStream:
        """Send a query to the members and return the stream of replies. As with events, delivery is not guaranteed.

        Args:
            name: The name of the query.
            payload: The query's payload. The name and the payload may total at most 1024 bytes.
            nodes: If given, only the members with these names are queried.
            tags: If given, only the members whose tags match these regular expressions are queried.
            ack: Whether members should acknowledge that they received the query.
            within: How long to wait for replies. By default, the agent chooses a time based on the size of the pool.
        """
        body = {
            "FilterNodes": list(nodes),
            "FilterTags": dict(tags or {}),
            "RequestAck": ack,
            "RelayFactor": 0,
            "Timeout": int(within.total_seconds() * _NS_PER_S) if within is not None else 0,
            "Name": name,
            "Payload": payload,
        }
        return await self._open_stream(SerfQueryReplyStream(next(self._seqs)), "query", body)

    async def respond(self, query: SerfQueryEvent, payload: bytes) -> None:
        """Respond to a query from an event stream, once and before its deadline, with at most 1024 bytes."""
        await self._request("respond", {"ID": query.id, "Payload": payload})

    async def _open_stream(self, stream: S, command: str, body: Mapping[str, object]) -> S:
        self._streams[stream.seq] = stream
        try:
            await self._request(command, body, seq=stream.seq)
        except BaseException:
            self._streams.pop(stream.seq, None)
            raise
        return stream

    async def stop(self, seq: int) -> None:
        """Stop the stream with this sequence number."""
        stream = self._streams.pop(seq, None)
        if stream is not None:
            stream.end()
        await self._request("stop", {"Stop": seq})

    async def close(self) -> None:
        """Close the connection. Closing it again has no effect.

        Pending calls and open streams fail with `SerfConnectionError`.
        """
        self._fail(
            SerfConnectionError(f"the connection to the Serf agent at {self._address} was closed by this client")
        )
        self._read_task.cancel()
        self._writer.close()
        await asyncio.wait([self._read_task])
        with suppress(OSError):
            await self._writer.wait_closed()

    async def _request(
        self,
        command: str,
        body: Mapping[str, object] | None = None,
        *,
        has_body: bool = False,
        seq: int | None = None,
        min_timeout_s: float = 0.0,
    ) -> SerfResponseBody:
        if self._close_reason is not None:
            raise self._close_reason.with_traceback(None)
        seq = next(self._seqs) if seq is None else seq
        limit_s = max(self._timeout_s, min_timeout_s)
        call = _PendingRpcCall(command, has_body, asyncio.get_running_loop().create_future())
        self._calls[seq] = call
        try:
            async with asyncio.timeout(limit_s):
                self._writer.write(encode_request(command, seq, body))
                await self._writer.drain()
                return await call.response
        except TimeoutError as error:
            raise SerfTimeoutError(
                f"the Serf agent at {self._address} did not answer {command} within {limit_s:g} s"
            ) from error
        except OSError as error:
            raise SerfConnectionError(f"lost the connection to the Serf agent at {self._address}: {error}") from error
        finally:
            self._calls.pop(seq, None)
            _discard_future(call.response)

    async def _read_responses(self) -> None:
        decoder = SerfResponseDecoder()
        try:
            while data := await self._reader.read(_CHUNK_BYTES):
                for part in decoder.feed(data):
                    self._route_part(part)
            self._fail(SerfConnectionError(f"the Serf agent at {self._address} closed the connection"))
        except OSError as error:
            self._fail(SerfConnectionError(f"lost the connection to the Serf agent at {self._address}: {error}"))
        except SerfProtocolError as error:
            self._fail(error)
        finally:
            # Whatever ended the reading, no call may be left waiting for a response.
            self._fail(
                SerfConnectionError(f"this client has stopped reading responses from the Serf agent at {self._address}")
            )
            self._writer.close()

    def _route_part(self, part: ResponsePart) -> None:
        if isinstance(part, SerfResponseBody):
            self._route_body(part)
            return
        self._header_seq = part.seq
        call = self._calls.get(part.seq)
        if call is None:
            return  # The header belongs to a stream (its body follows) or to an abandoned call.
        if part.error:
            self._resolve_call(part.seq, build_rejection_error(call.command, part.error))
        elif not call.has_body:
            self._resolve_call(part.seq, _EMPTY_BODY)

    def _route_body(self, body: SerfResponseBody) -> None:
        """Pass a body to the call or stream named in the preceding header, or drop it if that was abandoned."""
        seq, self._header_seq = self._header_seq, None
        if seq is None:
            return
        if seq in self._calls:
            self._resolve_call(seq, body)
        elif (stream := self._streams.get(seq)) is not None:
            stream.handle_body(body)
            if stream.ended:
                del self._streams[seq]

    def _resolve_call(self, seq: int, outcome: SerfResponseBody | SerfError) -> None:
        # Remove the call now rather than when its caller wakes up, because the next header with this sequence number
        # belongs to the call's stream.
        response = self._calls.pop(seq).response
        if response.done():
            return
        if isinstance(outcome, SerfResponseBody):
            response.set_result(outcome)
        else:
            response.set_exception(outcome)

    def _fail(self, reason: SerfError) -> None:
        if self._close_reason is not None:
            return
        self._close_reason = reason
        for seq in list(self._calls):
            self._resolve_call(seq, reason)
        for stream in self._streams.values():
            stream.end(reason)
        self._streams.clear()


def _discard_future(response: asyncio.Future[SerfResponseBody]) -> None:
    """Cancel the future of an RPC response, or retrieve its exception so that asyncio does not log it as unhandled."""
    if not response.cancel() and not response.cancelled():
        response.exception()
