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

_LONGEST = 8 * 1024
"""Bytes in the longest table that is read: for each of its values the library copies all that follows."""


def read_wrong_words() -> None:
    """Patch the library with these readers, for this whole process."""
    decode.METHODS["shortstr"] = _short_str
    decode.METHODS["table"] = read_table


def _short_str(value: bytes) -> tuple[int, str]:
    if not value:
        raise ValueError("Could not unpack short string value")
    end = value[0] + 1
    return end, word_of(value[1:end])


def word_of(raw: bytes) -> str:
    """Read a short text, and keep it short enough to be written again: parked messages keep such words."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("ascii", "replace").replace("\N{REPLACEMENT CHARACTER}", "?")


def read_table(value: bytes) -> tuple[int, dict[str, Any]]:
    """Return the length and the values of a table of headers; no values if it is unreadable or too long."""
    size = 4 + int.from_bytes(value[:4], "big")
    if size > _LONGEST:
        return size, {}
    try:
        return decode.field_table(value)
    except (ValueError, OverflowError, OSError, RecursionError):  # also for moments that no calendar has
        return size, {}


_METHOD, _HEADER, _BODY, _HEARTBEAT = 1, 2, 3, 8
_HEAD = Struct(">BHI")  # kind, channel, length; behind so many bytes one ends the frame
_END = 0xCE
_BEAT = b"\x08\0\0\0\0\0\0\xce"
_BEAT_EVERY_S = 1.0
_LONGEST_WORD = 255
_AT_ONCE = 256 * 1024

_DELIVER, _RETURN, _ACK, _NACK = (bytes((0, 60, 0, method)) for method in (60, 50, 80, 120))
_CONFIRM = Struct(">QB")
_SIZE_AND_FLAGS = Struct(">4xQH")
_HEADER_BEGINS = Struct(">HHQH")


class Properties(NamedTuple):
    """The properties of a message that we use."""

    kind: str
    message_id: str
    priority: int
    reply_to: str | None
    correlation_id: str | None
    headers: dict[str, Any]


@dataclass(frozen=True, slots=True)
class Content:
    """A message that arrived. `words`: the names that its method frame begins or ends with, in their order."""

    number: int
    """Of the delivery, on its channel."""
    redelivered: bool
    words: tuple[str, ...]
    properties: Properties
    body: bytes


class Taker:
    """Takes the frames of one channel."""

    def __init__(
        self,
        *,
        delivered: Callable[[Content], None] | None = None,
        returned: Callable[[Content], None] | None = None,
        confirmed: Callable[[int, bool, bool], None] | None = None,
    ) -> None:
        """Hear of delivered and returned messages, and of confirms; frames without a hearer are the library's.

        A confirm is a number, whether it stands for all up to it, and whether the broker has these messages.
        """
        self._confirmed = confirmed
        self._hears = {method: hear for method, hear in ((_DELIVER, delivered), (_RETURN, returned)) if hear}
        self._hear: Callable[[Content], None] | None = None  # of the message that is arriving
        self._method = self._header = b""
        self._missing = 0
        self._parts: list[bytes] = []

    def take(self, kind: int, payload: bytes) -> bool:
        """Take a frame; return False if it is the library's."""
        if kind == _METHOD:
            return self._take_method(payload)
        if self._hear is None:
            return False
        if kind == _HEADER:
            self._header, self._missing = payload, _SIZE_AND_FLAGS.unpack_from(payload)[0]
        else:
            self._parts.append(payload)
            self._missing -= len(payload)
        if self._missing <= 0:
            self._complete()
        return True

    def _take_method(self, payload: bytes) -> bool:
        method = payload[:4]
        if method in (_ACK, _NACK) and self._confirmed is not None:
            number, flags = _CONFIRM.unpack_from(payload, 4)
            self._confirmed(number, bool(flags & 1), method == _ACK)
            return True
        self._hear, self._method = self._hears.get(method), payload
        return self._hear is not None

    def _complete(self) -> None:
        hear, self._hear = self._hear, None
        body, self._parts = b"".join(self._parts), []
        number, redelivered, words = _read_method(self._method)
        assert hear is not None
        hear(Content(number, redelivered, words, read_properties(self._header), body))


def _read_method(payload: bytes) -> tuple[int, bool, tuple[str, ...]]:
    """Read the number and the words of a delivery (consumer, exchange, key), or of a return (why, exchange, key)."""
    if payload.startswith(_RETURN):
        why, at = _word(payload, 6)
        number, redelivered = 0, False
    else:
        why, at = _word(payload, 4)
        number, redelivered = _CONFIRM.unpack_from(payload, at)
        at += 9
    exchange, at = _word(payload, at)
    key, _ = _word(payload, at)
    return number, bool(redelivered), (why, exchange, key)


def _word(data: bytes, at: int) -> tuple[str, int]:
    end = at + 1 + data[at]
    return word_of(data[at + 1 : end]), end


_WORD, _TABLE = -1, -2
_LAYOUT = (
    (0x8000, "content_type", _WORD), (0x4000, "content_encoding", _WORD), (0x2000, "headers", _TABLE),
    (0x1000, "delivery_mode", 1), (0x0800, "priority", 1), (0x0400, "correlation_id", _WORD),
    (0x0200, "reply_to", _WORD), (0x0100, "expiration", _WORD), (0x0080, "message_id", _WORD), (0x0040, "timestamp", 8),
    (0x0020, "kind", _WORD),
)  # fmt: skip
"""The bits of the flags for each property, and its length; properties behind these are not read."""


def read_properties(header: bytes) -> Properties:
    """Read the payload of a header frame."""
    _, flags = _SIZE_AND_FLAGS.unpack_from(header)
    found: dict[str, Any] = {}
    at = _SIZE_AND_FLAGS.size
    for bit, name, size in _LAYOUT:
        if not flags & bit or at >= len(header):
            continue
        if size == _WORD:
            found[name], at = _word(header, at)
        elif size == _TABLE:
            used, found[name] = read_table(header[at:])
            at += used
        else:
            found[name] = header[at]
            at += size
    get = found.get
    return Properties(
        get("kind", ""), get("message_id", ""), get("priority", 0), get("reply_to"), get("correlation_id"),
        get("headers", {}),
    )  # fmt: skip


def write_content(message: Message, channel: int, most: int) -> list[bytes]:
    """Write the frames that follow the method frame of a publish; `most`: how much of a body one of them holds."""
    body = message.body
    said = ((0x0400, message.correlation_id), (0x0200, message.reply_to), (0x0100, _lifetime(message)))
    flags = 0x98A0  # content type, delivery mode, priority, message id and kind
    words = b""
    for bit, word in said:
        if word is not None:
            flags |= bit
            words += _written(word)
    headers = b""
    if message.headers:
        flags |= 0x2000
        headers = field_table(dict(message.headers))
    header = b"".join((
        _HEADER_BEGINS.pack(60, 0, len(body), flags), _JSON, headers,
        bytes((2 if message.durable else 1, message.priority)), words, _written(message.message_id),
        _written(message.kind),
    ))  # fmt: skip
    parts = [body] if len(body) <= most else [body[start : start + most] for start in range(0, len(body), most)]
    return [_frame(_HEADER, channel, header), *(_frame(_BODY, channel, part) for part in parts if part)]


def _frame(kind: int, channel: int, payload: bytes) -> bytes:
    return _HEAD.pack(kind, channel, len(payload)) + payload + b"\xce"


def _written(word: str) -> bytes:
    raw = word.encode(errors="replace")[:_LONGEST_WORD]
    return bytes((len(raw),)) + raw


_JSON = _written("application/json")


def _lifetime(message: Message) -> str | None:
    expires = message.expires
    return None if expires is None else str(max(0, expires // timedelta(milliseconds=1)))


class _Sieve:
    """The library reads this instead of the stream: it has all frames without a taker."""

    def __init__(self, stream: asyncio.StreamReader, takers: dict[int, Taker]) -> None:
        self._stream, self._takers = stream, takers
        self._begun = b""  # a frame that has arrived in part
        self._left = bytearray()
        self._beat_s = 0.0

    def at_eof(self) -> bool:
        return not self._left and self._stream.at_eof()

    async def readexactly(self, number: int) -> bytes:
        while len(self._left) < number:
            data = await self._stream.read(_AT_ONCE)
            if not data:
                raise asyncio.IncompleteReadError(bytes(self._left) + self._begun, number)
            self._sift(self._begun + data if self._begun else data)
        wanted = bytes(self._left[:number])
        del self._left[:number]
        return wanted

    def _sift(self, data: bytes) -> None:
        at, taken = 0, False
        while at + _HEAD.size < len(data):
            kind, channel, length = _HEAD.unpack_from(data, at)
            first, last = at + _HEAD.size, at + _HEAD.size + length
            if kind not in (_METHOD, _HEADER, _BODY, _HEARTBEAT):
                last = len(data) - 1  # this is no AMQP: the library names the fault
            if last >= len(data):
                break
            taker = self._takers.get(channel)
            if taker is not None and data[last] == _END and taker.take(kind, data[first:last]):
                taken = True
            else:
                self._left += data[at : last + 1]
            at = last + 1
        self._begun = data[at:]
        if taken:
            self._beat()

    def _beat(self) -> None:
        """Let the library know that the broker lives: it gives up a connection without incoming frames."""
        now_s = asyncio.get_running_loop().time()
        if now_s - self._beat_s >= _BEAT_EVERY_S:
            self._beat_s = now_s
            self._left += _BEAT


class Connection(aio_pika.Connection):
    """A connection of the library; `takers` take frames by the numbers of their channels."""

    def __init__(self, url: URL) -> None:
        super().__init__(url)
        self.takers: dict[int, Taker] = {}
        factory = TLSTransportFactory() if self.url.scheme == "amqps" else TCPTransportFactory()
        self.kwargs["transport_factory"] = _Sieved(factory, self.takers)


class _Sieved(TransportFactory):
    def __init__(self, factory: TransportFactory, takers: dict[int, Taker]) -> None:
        self._factory, self._takers = factory, takers

    async def create(self, url: URL, **options: Any) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        stream, writer = await self._factory.create(url, **options)
        return cast("asyncio.StreamReader", _Sieve(stream, self._takers)), writer
