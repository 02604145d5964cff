"""A connection to a Serf agent.

Answers and stream records share the socket. One task reads it and only sorts: an answer goes to the call with its Seq,
a record to the stream with its Seq. A Seq is never used twice, so late answers for a call that gave up are dropped.

The agent gives a slow reader 512 events of grace and then drops events without a sign in the stream, and a stalled
stream stalls the commands of its connection. A program that needs both for long opens two connections, and takes a full
picture now and then.

The records of one Seq after its answer: events, lines of a log, answers to a query.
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
    Coordinate,
    KeyReport,
    QueryAck,
    QueryDone,
    QueryEvent,
    QueryReply,
    QueryResponse,
    SerfEvent,
    SerfMember,
    parse_coordinate,
    parse_event,
    parse_key_report,
    parse_log_line,
    parse_members,
    parse_query_record,
    parse_stats,
)
from warrener.membership.serf.rpc.protocol import (
    RPC_VERSION,
    ResponseBody,
    ResponseDecoder,
    ResponsePart,
    SerfConnectionError,
    SerfError,
    SerfProtocolError,
    SerfTimeoutError,
    StreamOverflowError,
    build_rejection_error,
    encode_request,
)

T = TypeVar("T")

_MAX_BUFFERED_RECORDS = 65_536


class RecordStream(ABC, Generic[T]):
    """The records of one stream; iterate over it, in one task at a time.

    Waiting for the next record may be cancelled without losing one. Iteration raises SerfError when the
    connection is lost or the stream overruns, and ends quietly after `stop`.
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
        """Tell whether the stream has ended; records that have come may still wait."""
        return self._end is not None

    @abstractmethod
    def handle_body(self, body: ResponseBody) -> None:
        """Read a record; only the reader of the connection calls this. Raises MalformedAnswer."""

    def put(self, record: T) -> None:
        """Add a record; only the reader of the connection calls this."""
        if len(self._records) >= _MAX_BUFFERED_RECORDS:
            self.end(
                StreamOverflowError(f"{_MAX_BUFFERED_RECORDS} Serf events wait unread; take a full picture, start anew")
            )
        if self._end is None:
            self._records.append(record)
            self._changed.set()

    def end(self, reason: SerfError | None = None) -> None:
        """End the iteration after the waiting records; only the client calls this."""
        if self._end is None:
            self._end = reason or StopAsyncIteration()
            self._changed.set()


class EventStream(RecordStream[SerfEvent]):
    """Events, as `stream` asked for them."""

    def handle_body(self, body: ResponseBody) -> None:
        self.put(parse_event(body))


class LogStream(RecordStream[str]):
    """Lines of the agent's log, as `monitor` asked for them."""

    def handle_body(self, body: ResponseBody) -> None:
        self.put(parse_log_line(body))


class QueryReplyStream(RecordStream[QueryReply]):
    """The members' answers to a query. Ends quietly when the query's time is over."""

    def handle_body(self, body: ResponseBody) -> None:
        record = parse_query_record(body)
        if isinstance(record, QueryDone):
            self.end()
        elif record.member:  # at the end an agent may send many empty answers before it says that the time is over
            self.put(record)

    async def collect(self) -> tuple[tuple[QueryAck, ...], tuple[QueryResponse, ...]]:
        """Wait until the query's time is over; return the members that have heard it, and the answers."""
        records = [record async for record in self]
        return (
            tuple(record for record in records if isinstance(record, QueryAck)),
            tuple(record for record in records if isinstance(record, QueryResponse)),
        )


_CHUNK_BYTES = 64 * 1024
_POOL_TIMEOUT_S = 30.0
"""The least time for commands that the agent answers only after it has asked others."""
_EMPTY_BODY = ResponseBody({})
_NS_PER_S = 1_000_000_000

S = TypeVar("S", bound=RecordStream[Any])


@dataclass(frozen=True, slots=True)
class _PendingCall:
    command: str
    has_body: bool
    response: asyncio.Future[ResponseBody]


class SerfClient:
    """A connection, made by `connect`. Awaited calls raise SerfError, and none waits for ever."""

    def __init__(
        self, address: str, streams: tuple[asyncio.StreamReader, asyncio.StreamWriter], timeout_s: float
    ) -> None:
        self._address = address
        self._reader, self._writer = streams
        self._timeout_s = timeout_s
        self._seqs = itertools.count(1)
        self._calls: dict[int, _PendingCall] = {}
        self._streams: dict[int, RecordStream[Any]] = {}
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
        """Connect and show the key, if there is one; `answer_within` holds for each step and call."""
        address = f"{host}:{port}"
        timeout_s = response_timeout.total_seconds()
        try:
            async with asyncio.timeout(timeout_s):
                streams = await asyncio.open_connection(host, port)
        except TimeoutError as error:
            raise SerfTimeoutError(f"the Serf agent at {address} does not answer within {timeout_s:g} s") from error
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
        """Tell whether the connection is gone, so that every call would raise."""
        return self._close_reason is not None

    async def list_members(self) -> tuple[SerfMember, ...]:
        return parse_members(await self._request("members", has_body=True))

    async def list_members_filtered(
        self, *, tags: Mapping[str, str] | None = None, status: str = "", name: str = ""
    ) -> tuple[SerfMember, ...]:
        """Return the members that match all of these regular expressions, each against a whole value."""
        body = {"Tags": dict(tags or {}), "Status": status, "Name": name}
        return parse_members(await self._request("members-filtered", body, has_body=True))

    async def set_tags(self, values: Mapping[str, str], *, delete: Iterable[str] = ()) -> None:
        """Set and remove tags of the agent's own member; all its tags together have at most 512 bytes."""
        await self._request("tags", {"Tags": dict(values), "DeleteTags": list(delete)})

    async def join(self, addresses: Iterable[str], *, replay: bool = False) -> int:
        """Join pools through these members; return how many could be reached, CommandRejected if none."""
        body = {"Existing": list(addresses), "Replay": replay}
        response = await self._request("join", body, has_body=True, min_timeout_s=_POOL_TIMEOUT_S)
        count = response.fields.get(b"Num")
        return count if isinstance(count, int) else 0

    async def leave(self) -> None:
        """Let the agent leave its pool and end; the connection goes with it."""
        await self._request("leave", min_timeout_s=_POOL_TIMEOUT_S)

    async def force_leave(self, name: str) -> None:
        """Declare a failed member to have left."""
        await self._request("force-leave", {"Node": name})

    async def send_event(self, name: str, payload: bytes = b"", *, coalesce: bool = False) -> None:
        """Send a user event: best effort, at most once. With `coalesce` only the latest of a name arrives."""
        await self._request("event", {"Name": name, "Payload": payload, "Coalesce": coalesce})

    async def get_stats(self) -> dict[str, dict[str, str]]:
        """Return the agent's figures by section; its own name is at `["agent"]["name"]`."""
        return parse_stats(await self._request("stats", has_body=True))

    async def stream(self, *types: str) -> EventStream:
        """Begin a stream of these event types: `member-failed`, `user`, `user:deploy`, …; none: all."""
        return await self._open_stream(EventStream(next(self._seqs)), "stream", {"Type": ",".join(types) or "*"})

    async def monitor(self, level: str = "INFO") -> LogStream:
        """Follow the agent's log from this level on; the last lines come first. One at a time on a connection."""
        return await self._open_stream(LogStream(next(self._seqs)), "monitor", {"LogLevel": level})

    async def query(
        self,
        name: str,
        payload: bytes = b"",
        *,
        nodes: Iterable[str] = (),
        tags: Mapping[str, str] | None = None,
        ack: bool = False,
        within: timedelta | None = None,
    ) -> QueryReplyStream:
        """Ask the members, or those of these names and tags (regular expressions); best effort, like events.

        Name and payload have 1024 bytes together. Without `within` the agent chooses by the size of the pool.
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
        return await self._open_stream(QueryReplyStream(next(self._seqs)), "query", body)

    async def respond(self, query: QueryEvent, payload: bytes) -> None:
        """Answer a query of the stream, once, in its time; an answer has 1024 bytes."""
        await self._request("respond", {"ID": query.id, "Payload": payload})

    async def get_coordinate(self, name: str) -> Coordinate | None:
        """Return a member's place in the space of round-trip times; None if that is unknown."""
        return parse_coordinate(await self._request("get-coordinate", {"Node": name}, has_body=True))

    async def install_key(self, key: str) -> KeyReport:
        """Let every member also read messages under this key, base 64. Raises CommandRejected if one fails."""
        return await self._run_key_command("install-key", key)

    async def use_key(self, key: str) -> KeyReport:
        """Let every member write with this key, which must be installed everywhere."""
        return await self._run_key_command("use-key", key)

    async def remove_key(self, key: str) -> KeyReport:
        """Let every member forget this key, which must not be in use."""
        return await self._run_key_command("remove-key", key)

    async def list_keys(self) -> KeyReport:
        """Return the keys of all members: a program that may ask this agent may read them."""
        return await self._run_key_command("list-keys")

    async def _run_key_command(self, command: str, key: str | None = None) -> KeyReport:
        body = None if key is None else {"Key": key}
        return parse_key_report(await self._request(command, body, has_body=True, min_timeout_s=_POOL_TIMEOUT_S))

    async def _open_stream(self, stream: S, command: str, body: Mapping[str, object]) -> S:
        self._streams[stream.seq] = stream
        try:
            await self._request(command, body, seq=stream.seq)
        except BaseException:
            self._streams.pop(stream.seq, None)
            raise
        return stream

    async def stop(self, seq: int) -> None:
        """End the stream of this Seq."""
        stream = self._streams.pop(seq, None)
        if stream is not None:
            stream.end()
        await self._request("stop", {"Stop": seq})

    async def close(self) -> None:
        """Drop the connection; calls and streams end with ConnectionLost. Closing twice does nothing."""
        self._fail(SerfConnectionError(f"the connection to the Serf agent at {self._address} was closed here"))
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
    ) -> ResponseBody:
        if self._close_reason is not None:
            raise self._close_reason.with_traceback(None)
        seq = next(self._seqs) if seq is None else seq
        limit_s = max(self._timeout_s, min_timeout_s)
        call = _PendingCall(command, has_body, asyncio.get_running_loop().create_future())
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
            raise SerfConnectionError(f"the Serf agent at {self._address} went away: {error}") from error
        finally:
            self._calls.pop(seq, None)
            _discard_future(call.response)

    async def _read_responses(self) -> None:
        decoder = ResponseDecoder()
        try:
            while data := await self._reader.read(_CHUNK_BYTES):
                for part in decoder.feed(data):
                    self._route_part(part)
            self._fail(SerfConnectionError(f"the Serf agent at {self._address} closed the connection"))
        except OSError as error:
            self._fail(SerfConnectionError(f"the Serf agent at {self._address} went away: {error}"))
        except SerfProtocolError as error:
            self._fail(error)
        finally:
            # However the reading ended: no call may wait for it any more.
            self._fail(SerfConnectionError(f"the answers of the Serf agent at {self._address} are no longer read"))
            self._writer.close()

    def _route_part(self, part: ResponsePart) -> None:
        if isinstance(part, ResponseBody):
            self._route_body(part)
            return
        self._header_seq = part.seq
        call = self._calls.get(part.seq)
        if call is None:
            return  # of a stream, whose body follows, or of a call that gave up
        if part.error:
            self._resolve_call(part.seq, build_rejection_error(call.command, part.error))
        elif not call.has_body:
            self._resolve_call(part.seq, _EMPTY_BODY)

    def _route_body(self, body: ResponseBody) -> None:
        """Give a body to the call or stream of the header before it; drop it if that one gave up."""
        seq, self._header_seq = self._header_seq, None
        if seq is None:
            return
        if seq in self._calls:
            self._resolve_call(seq, body)
        elif (stream := self._streams.get(seq)) is not None:
            stream.handle_body(body)
            if stream.ended:
                del self._streams[seq]

    def _resolve_call(self, seq: int, outcome: ResponseBody | SerfError) -> None:
        # Remove the call at once, and not when its caller wakes: the next header with this Seq belongs to its stream.
        response = self._calls.pop(seq).response
        if response.done():
            return
        if isinstance(outcome, ResponseBody):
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


def _discard_future(response: asyncio.Future[ResponseBody]) -> None:
    """Give up an answer. A failure in it counts as seen, because the caller has got another one."""
    if not response.cancel() and not response.cancelled():
        response.exception()
