"""The short way of the frames that come with every message: deliveries, confirms and returns.

The library reads a frame with a dozen calls, looks its fields up by name, and hands it from task to task: some 100 µs
for a delivery. So a taker gets the frames of its channel before the library does, straight from the bytes that arrived.
The library reads all other frames of the connection.

The layout of frames is that of AMQP 0-9-1 (https://www.rabbitmq.com/resources/specs/amqp0-9-1.pdf, 2.3.5 and 4.2).

Reading words that are not UTF-8, which the AMQP library refuses.

The library then closes the connection, and the broker delivers the message again. So one such message, from any program
that may write to the broker, would stop its readers for ever. Here wrong bytes of a word become `?`, and unreadable
headers are left out. The message comes in, and is parked like any other without a sense.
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

from warrener.broker.base import Message

_MAX_TABLE_BYTES = 8 * 1024
"""Bytes in the longest table that is read: for each of its values the library copies all that follows."""


def install_lenient_decoders() -> None:
    """Patch the library with these readers, for this whole process."""
    decode.METHODS["shortstr"] = _unpack_short_string
    decode.METHODS["table"] = parse_table


def _unpack_short_string(value: bytes) -> tuple[int, str]:
    if not value:
        raise ValueError("Could not unpack short string value")
    end = value[0] + 1
    return end, decode_lenient(value[1:end])


def decode_lenient(raw: bytes) -> str:
    """Read a short text, and keep it short enough to be written again: parked messages keep such words."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("ascii", "replace").replace("\N{REPLACEMENT CHARACTER}", "?")


def parse_table(value: bytes) -> tuple[int, dict[str, Any]]:
    """Return the length and the values of a table of headers; no values if it is unreadable or too long."""
    size = 4 + int.from_bytes(value[:4], "big")
    if size > _MAX_TABLE_BYTES:
        return size, {}
    try:
        return decode.field_table(value)
    except (ValueError, OverflowError, OSError, RecursionError):  # also for moments that no calendar has
        return size, {}


_METHOD, _HEADER, _BODY, _HEARTBEAT = 1, 2, 3, 8
_FRAME_HEAD = Struct(">BHI")  # kind, channel, length; behind so many bytes one ends the frame
_FRAME_END = 0xCE
_HEARTBEAT_FRAME = b"\x08\0\0\0\0\0\0\xce"
_HEARTBEAT_INTERVAL_S = 1.0
_MAX_SHORT_STRING_BYTES = 255
_READ_CHUNK_BYTES = 256 * 1024

_DELIVER, _RETURN, _ACK, _NACK = (bytes((0, 60, 0, method)) for method in (60, 50, 80, 120))
_CONFIRM = Struct(">QB")
_SIZE_AND_FLAGS = Struct(">4xQH")
_HEADER_PREFIX = Struct(">HHQH")


class MessageProperties(NamedTuple):
    """The properties of a message that we use."""

    kind: str
    message_id: str
    priority: int
    reply_to: str | None
    correlation_id: str | None
    headers: dict[str, Any]


@dataclass(frozen=True, slots=True)
class IncomingMessage:
    """A message that arrived. `words`: the names that its method frame begins or ends with, in their order."""

    delivery_tag: int
    """Of the delivery, on its channel."""
    redelivered: bool
    method_fields: tuple[str, ...]
    properties: MessageProperties
    body: bytes


class ChannelFrameHandler:
    """Takes the frames of one channel."""

    def __init__(
        self,
        *,
        on_deliver: Callable[[IncomingMessage], None] | None = None,
        on_return: Callable[[IncomingMessage], None] | None = None,
        on_confirm: Callable[[int, bool, bool], None] | None = None,
    ) -> None:
        """Hear of delivered and returned messages, and of confirms; frames without a hearer are the library's.

        A confirm is a number, whether it stands for all up to it, and whether the broker has these messages.
        """
        self._on_confirm = on_confirm
        self._callbacks = {
            method: callback for method, callback in ((_DELIVER, on_deliver), (_RETURN, on_return)) if callback
        }
        self._current_callback: Callable[[IncomingMessage], None] | None = None  # of the message that is arriving
        self._method = self._header = b""
        self._missing_bytes = 0
        self._parts: list[bytes] = []

    def handle_frame(self, kind: int, payload: bytes) -> bool:
        """Take a frame; return False if it is the library's."""
        if kind == _METHOD:
            return self._handle_method_frame(payload)
        if self._current_callback is None:
            return False
        if kind == _HEADER:
            self._header, self._missing_bytes = payload, _SIZE_AND_FLAGS.unpack_from(payload)[0]
        else:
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
        callback(IncomingMessage(number, redelivered, method_fields, parse_properties(self._header), body))


def _parse_method_frame(payload: bytes) -> tuple[int, bool, tuple[str, ...]]:
    """Read the number and the words of a delivery (consumer, exchange, key), or of a return (why, exchange, key)."""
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
)
"""The bits of the flags for each property, and its length; properties behind these are not read."""


def parse_properties(header: bytes) -> MessageProperties:
    """Read the payload of a header frame."""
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
        get("headers", {}),
    )  # fmt: skip


def encode_content_frames(message: Message, channel: int, max_frame_bytes: int) -> list[bytes]:
    """Write the frames that follow the method frame of a publish; `most`: how much of a body one of them holds."""
    body = message.body
    optional_fields = (
        (0x0400, message.correlation_id),
        (0x0200, message.reply_to),
        (0x0100, _format_expiration(message)),
    )
    flags = 0x98A0  # content type, delivery mode, priority, message id and kind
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
    """The library reads this instead of the stream: it has all frames without a taker."""

    def __init__(self, stream: asyncio.StreamReader, frame_handlers: dict[int, ChannelFrameHandler]) -> None:
        self._stream, self._frame_handlers = stream, frame_handlers
        self._partial_frame = b""  # a frame that has arrived in part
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
        wanted = bytes(self._buffer[:number])
        del self._buffer[:number]
        return wanted

    def _filter_frames(self, data: bytes) -> None:
        at, taken = 0, False
        while at + _FRAME_HEAD.size < len(data):
            kind, channel, length = _FRAME_HEAD.unpack_from(data, at)
            first, last = at + _FRAME_HEAD.size, at + _FRAME_HEAD.size + length
            if kind not in (_METHOD, _HEADER, _BODY, _HEARTBEAT):
                last = len(data) - 1  # this is no AMQP: the library names the fault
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
        """Let the library know that the broker lives: it gives up a connection without incoming frames."""
        now_s = asyncio.get_running_loop().time()
        if now_s - self._last_heartbeat_s >= _HEARTBEAT_INTERVAL_S:
            self._last_heartbeat_s = now_s
            self._buffer += _HEARTBEAT_FRAME


class AmqpConnection(aio_pika.Connection):
    """A connection of the library; `takers` take frames by the numbers of their channels."""

    def __init__(self, url: URL) -> None:
        super().__init__(url)
        self.frame_handlers: dict[int, ChannelFrameHandler] = {}
        factory = TLSTransportFactory() if self.url.scheme == "amqps" else TCPTransportFactory()
        self.kwargs["transport_factory"] = _FilteringTransportFactory(factory, self.frame_handlers)


class _FilteringTransportFactory(TransportFactory):
    def __init__(self, factory: TransportFactory, frame_handlers: dict[int, ChannelFrameHandler]) -> None:
        self._factory, self._frame_handlers = factory, frame_handlers

    async def create(self, url: URL, **options: Any) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        stream, writer = await self._factory.create(url, **options)
        return cast("asyncio.StreamReader", _FrameFilter(stream, self._frame_handlers)), writer
