"""A fast path for the AMQP frames that accompany every message: deliveries, confirms and returns.

aiormq makes a dozen calls to read a frame, looks up its fields by name, and passes it between tasks, which costs about
100 µs per delivery. To avoid that, a `ChannelFrameHandler` parses these frames for its channel directly from the
received bytes. All other frames on the connection are passed on to the library. The frame layout is defined by AMQP
0-9-1 (https://www.rabbitmq.com/resources/specs/amqp0-9-1.pdf, sections 2.3.5 and 4.2).

This module also makes decoding lenient. If a string in a frame is not valid UTF-8, the library closes the connection
and the broker redelivers the message. A single such message, from any client that may publish, would therefore block
the queue's consumers forever. Here, invalid bytes are replaced with `?` and unreadable headers are dropped, so the
message is received and becomes a dead letter like any other invalid message.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from struct import Struct
from typing import Any, NamedTuple, cast

import aio_pika
from aiormq import TransportFactory
from aiormq.connection import TCPTransportFactory, TLSTransportFactory
from pamqp import decode
from pamqp.encode import field_table
from yarl import URL

from warrener.broker.base import MAX_BODY_BYTES, Message

_MAX_TABLE_BYTES = 8 * 1024
"""The maximum size of a header table to decode. For each value, the library copies the whole rest of the table."""


def install_lenient_decoders() -> None:
    """Replace the AMQP library's string and table decoders with lenient ones, for the whole process."""
    decode.METHODS["shortstr"] = _unpack_short_string
    decode.METHODS["table"] = parse_table


def _unpack_short_string(value: bytes) -> tuple[int, str]:
    if not value:
        raise ValueError("Could not unpack short string value")
    end = value[0] + 1
    return end, decode_lenient(value[1:end])


def decode_lenient(raw: bytes) -> str:
    """Decode a short string, replacing invalid bytes with `?`.

    The result is never longer than the input, so it still fits into a short string when it is republished with a dead
    letter.
    """
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("ascii", "replace").replace("\N{REPLACEMENT CHARACTER}", "?")


def parse_table(value: bytes) -> tuple[int, dict[str, Any]]:
    """Return the size in bytes and the contents of a header table. An invalid or oversized table is read as empty."""
    size = 4 + int.from_bytes(value[:4], "big")
    if size > _MAX_TABLE_BYTES:
        return size, {}
    try:
        return decode.field_table(value)
    # These include the errors for out-of-range timestamps.
    except (ValueError, OverflowError, OSError, RecursionError):
        return size, {}


_METHOD, _HEADER, _BODY, _HEARTBEAT = 1, 2, 3, 8
_FRAME_HEAD = Struct(">BHI")  # Frame type, channel and payload length. One end byte follows the payload.
_FRAME_END = 0xCE
_HEARTBEAT_FRAME = b"\x08\0\0\0\0\0\0\xce"
_HEARTBEAT_INTERVAL_S = 1.0
_MAX_SHORT_STRING_BYTES = 255
_READ_CHUNK_BYTES = 256 * 1024
_TRUNCATED_BODY_BYTES = 2 * MAX_BODY_BYTES
"""The size at which a body is truncated. The broker may accept far larger ones, which every reader rejects anyway."""

_DELIVER, _RETURN, _ACK, _NACK = (bytes((0, 60, 0, method)) for method in (60, 50, 80, 120))
_CONFIRM = Struct(">QB")
_SIZE_AND_FLAGS = Struct(">4xQH")
_HEADER_PREFIX = Struct(">HHQH")


class MessageProperties(NamedTuple):
    """The AMQP message properties that Warrener uses."""

    kind: str
    message_id: str
    priority: int
    reply_to: str | None
    correlation_id: str | None
    headers: dict[str, Any]
    user_id: str | None = None


@dataclass(frozen=True, slots=True)
class IncomingAmqpMessage:
    """A delivered or returned message.

    `method_fields` holds the strings of the method frame: the consumer tag (for a delivery) or reply text (for a
    return), the exchange, and the routing key.
    """

    delivery_tag: int
    """The number of the delivery on its channel."""
    redelivered: bool
    method_fields: tuple[str, ...]
    properties: MessageProperties
    body: bytes


class ChannelFrameHandler:
    """Parses the delivery, return and confirm frames of one channel."""

    def __init__(
        self,
        *,
        on_deliver: Callable[[IncomingAmqpMessage], None] | None = None,
        on_return: Callable[[IncomingAmqpMessage], None] | None = None,
        on_confirm: Callable[[int, bool, bool], None] | None = None,
    ) -> None:
        """Set the callbacks. Frames that have no callback are left to the library.

        Args:
            on_deliver: Called with each delivered message.
            on_return: Called with each message that the broker returns as unroutable.
            on_confirm: Called with a sequence number, whether the confirm also covers all earlier numbers, and whether
                it is an ack rather than a nack.
        """
        self._on_confirm = on_confirm
        self._callbacks = {
            method: callback for method, callback in ((_DELIVER, on_deliver), (_RETURN, on_return)) if callback
        }
        # The callback for the message that is currently being received.
        self._current_callback: Callable[[IncomingAmqpMessage], None] | None = None
        self._method = self._header = b""
        self._body_bytes = self._missing_bytes = 0
        self._parts: list[bytes] = []

    def handle_frame(self, kind: int, payload: bytes) -> bool:
        """Process a frame. Return `False` if the library must handle it instead."""
        if kind == _METHOD:
            return self._handle_method_frame(payload)
        if self._current_callback is None:
            return False
        if kind == _HEADER:
            self._header, self._missing_bytes = payload, _SIZE_AND_FLAGS.unpack_from(payload)[0]
            self._body_bytes = self._missing_bytes
        else:
            if self._body_bytes - self._missing_bytes < _TRUNCATED_BODY_BYTES:
                self._parts.append(payload)
            self._missing_bytes -= len(payload)
        if self._missing_bytes <= 0:
            self._complete()
        return True

    def _handle_method_frame(self, payload: bytes) -> bool:
        method = payload[:4]
        if method in (_ACK, _NACK) and self._on_confirm is not None:
            number, flags = _CONFIRM.unpack_from(payload, 4)
            self._on_confirm(number, bool(flags & 1), method == _ACK)
            return True
        self._current_callback, self._method = self._callbacks.get(method), payload
        return self._current_callback is not None

    def _complete(self) -> None:
        callback, self._current_callback = self._current_callback, None
        body, self._parts = b"".join(self._parts), []
        number, redelivered, method_fields = _parse_method_frame(self._method)
        assert callback is not None
        callback(IncomingAmqpMessage(number, redelivered, method_fields, parse_properties(self._header), body))


def _parse_method_frame(payload: bytes) -> tuple[int, bool, tuple[str, ...]]:
    """Return the delivery tag, the redelivered flag and the string fields of a deliver or return method frame."""
    if payload.startswith(_RETURN):
        first_field, at = _read_short_string(payload, 6)
        number, redelivered = 0, False
    else:
        first_field, at = _read_short_string(payload, 4)
        number, redelivered = _CONFIRM.unpack_from(payload, at)
        at += 9
    exchange, at = _read_short_string(payload, at)
    key, _ = _read_short_string(payload, at)
    return number, bool(redelivered), (first_field, exchange, key)


def _read_short_string(data: bytes, at: int) -> tuple[str, int]:
    end = at + 1 + data[at]
    return decode_lenient(data[at + 1 : end]), end


_SHORT_STRING, _TABLE = -1, -2
_LAYOUT = (
    (0x8000, "content_type", _SHORT_STRING),
    (0x4000, "content_encoding", _SHORT_STRING),
    (0x2000, "headers", _TABLE),
    (0x1000, "delivery_mode", 1),
    (0x0800, "priority", 1),
    (0x0400, "correlation_id", _SHORT_STRING),
    (0x0200, "reply_to", _SHORT_STRING),
    (0x0100, "expiration", _SHORT_STRING),
    (0x0080, "message_id", _SHORT_STRING),
    (0x0040, "timestamp", 8),
    (0x0020, "kind", _SHORT_STRING),
    (0x0010, "user_id", _SHORT_STRING),
)
"""The flag bit, name and size of each message property, in wire order. Later properties are not parsed."""


def parse_properties(header: bytes) -> MessageProperties:
    """Parse the message properties from the payload of a content header frame."""
    _, flags = _SIZE_AND_FLAGS.unpack_from(header)
    found: dict[str, Any] = {}
    at = _SIZE_AND_FLAGS.size
    for bit, name, size in _LAYOUT:
        if not flags & bit or at >= len(header):
            continue
        if size == _SHORT_STRING:
            found[name], at = _read_short_string(header, at)
        elif size == _TABLE:
            used, found[name] = parse_table(header[at:])
            at += used
        else:
            found[name] = header[at]
            at += size
    get = found.get
    return MessageProperties(
        get("kind", ""), get("message_id", ""), get("priority", 0), get("reply_to"), get("correlation_id"),
        get("headers", {}), get("user_id"),
    )  # fmt: skip


def encode_content_frames(message: Message, channel: int, max_frame_bytes: int, user: str) -> list[bytes]:
    """Encode the header and body frames that follow a publish method frame.

    Each body frame holds at most `max_frame_bytes` of the body.
    """
    body = message.body
    optional_fields = (
        (0x0400, message.correlation_id),
        (0x0200, message.reply_to),
        (0x0100, _format_expiration(message)),
    )
    flags = 0x98B0  # Content type, delivery mode, priority, message ID, type and user ID are always present.
    encoded_fields = b""
    for bit, value in optional_fields:
        if value is not None:
            flags |= bit
            encoded_fields += _encode_short_string(value)
    headers = b""
    if message.headers:
        flags |= 0x2000
        headers = field_table(dict(message.headers))
    header = b"".join(
        (
            _HEADER_PREFIX.pack(60, 0, len(body), flags),
            _JSON_CONTENT_TYPE,
            headers,
            bytes((2 if message.durable else 1, message.priority)),
            encoded_fields,
            _encode_short_string(message.message_id),
            _encode_short_string(message.kind),
            _encode_short_string(user),
        )
    )
    parts = (
        [body]
        if len(body) <= max_frame_bytes
        else [body[start : start + max_frame_bytes] for start in range(0, len(body), max_frame_bytes)]
    )
    return [_encode_frame(_HEADER, channel, header), *(_encode_frame(_BODY, channel, part) for part in parts if part)]


def _encode_frame(kind: int, channel: int, payload: bytes) -> bytes:
    return _FRAME_HEAD.pack(kind, channel, len(payload)) + payload + b"\xce"


def _encode_short_string(text: str) -> bytes:
    raw = text.encode(errors="replace")[:_MAX_SHORT_STRING_BYTES]
    return bytes((len(raw),)) + raw


_JSON_CONTENT_TYPE = _encode_short_string("application/json")


def _format_expiration(message: Message) -> str | None:
    expires = message.expires
    return None if expires is None else str(max(0, expires // timedelta(milliseconds=1)))


class _FrameFilter:
    """Wraps the socket's stream reader, so that the library sees only the frames that no handler has consumed."""

    def __init__(self, stream: asyncio.StreamReader, frame_handlers: dict[int, ChannelFrameHandler]) -> None:
        self._stream, self._frame_handlers = stream, frame_handlers
        self._partial_frame = b""  # The start of a frame that has not fully arrived yet.
        self._buffer = bytearray()
        self._last_heartbeat_s = 0.0

    def at_eof(self) -> bool:
        return not self._buffer and self._stream.at_eof()

    async def readexactly(self, number: int) -> bytes:
        while len(self._buffer) < number:
            data = await self._stream.read(_READ_CHUNK_BYTES)
            if not data:
                raise asyncio.IncompleteReadError(bytes(self._buffer) + self._partial_frame, number)
            self._filter_frames(self._partial_frame + data if self._partial_frame else data)
        chunk = bytes(self._buffer[:number])
        del self._buffer[:number]
        return chunk

    def _filter_frames(self, data: bytes) -> None:
        at, taken = 0, False
        while at + _FRAME_HEAD.size < len(data):
            kind, channel, length = _FRAME_HEAD.unpack_from(data, at)
            first, last = at + _FRAME_HEAD.size, at + _FRAME_HEAD.size + length
            if kind not in (_METHOD, _HEADER, _BODY, _HEARTBEAT):
                last = len(data) - 1  # This is not valid AMQP. Pass it on, so that the library reports the error.
            if last >= len(data):
                break
            frame_handler = self._frame_handlers.get(channel)
            if (
                frame_handler is not None
                and data[last] == _FRAME_END
                and frame_handler.handle_frame(kind, data[first:last])
            ):
                taken = True
            else:
                self._buffer += data[at : last + 1]
            at = last + 1
        self._partial_frame = data[at:]
        if taken:
            self._inject_heartbeat()

    def _inject_heartbeat(self) -> None:
        """Pass a synthetic heartbeat to the library, which drops a connection on which it sees no frames."""
        now_s = asyncio.get_running_loop().time()
        if now_s - self._last_heartbeat_s >= _HEARTBEAT_INTERVAL_S:
            self._last_heartbeat_s = now_s
            self._buffer += _HEARTBEAT_FRAME


class AmqpConnection(aio_pika.Connection):
    """An aio-pika connection that parses message frames with this module's faster code instead of the library's.

    `frame_handlers` maps channel numbers to the handlers that parse their frames.
    """

    def __init__(self, url: URL) -> None:
        super().__init__(url)
        self.frame_handlers: dict[int, ChannelFrameHandler] = {}
        factory = TLSTransportFactory() if self.url.scheme == "amqps" else TCPTransportFactory()
        self.kwargs["transport_factory"] = _AmqpFrameFilterTransportFactory(factory, self.frame_handlers)


class _AmqpFrameFilterTransportFactory(TransportFactory):
    def __init__(self, factory: TransportFactory, frame_handlers: dict[int, ChannelFrameHandler]) -> None:
        self._factory, self._frame_handlers = factory, frame_handlers

    async def create(self, url: URL, **options: Any) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        stream, writer = await self._factory.create(url, **options)
        return cast("asyncio.StreamReader", _FrameFilter(stream, self._frame_handlers)), writer
