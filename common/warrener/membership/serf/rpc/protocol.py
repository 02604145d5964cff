"""The wire format and the errors of Serf's RPC protocol. This module does no I/O.

The protocol is an unframed sequence of MessagePack objects. A request is a header `{Command, Seq}`, followed by a body
for some commands. A response is a header `{Seq, Error}`, sometimes followed by a body. Neither the header nor the
command reliably indicates whether a body follows: a failed `join` has one, but a `join` that is rejected for lack of a
key does not. However, no body contains both header fields. The decoder therefore distinguishes headers from bodies by
their fields, and assigns each body to the preceding header.

The agent uses the old MessagePack format, which has no separate binary type. Strings arrive as bytes, and are decoded
only where they are known to be text.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

import msgpack

from warrener.core.errors import MembershipUnavailableError


class SerfProtocolError(MembershipUnavailableError):
    """The agent sent data that does not follow Serf's RPC protocol."""


class SerfCommandRejectedError(MembershipUnavailableError):
    """The agent rejected a command. The connection remains usable."""


RPC_VERSION = 1
MAX_RESPONSE_BYTES = 64 * 1024 * 1024
"""The maximum size of a decoded object. The member lists of the largest known pools need a tenth of this."""
_MAX_ITEMS = 200_000


@dataclass(frozen=True, slots=True)
class SerfResponseHeader:
    """The header of a response or stream record. `error` is empty on success."""

    seq: int
    error: str


@dataclass(frozen=True, slots=True)
class SerfResponseBody:
    """The body of a Serf RPC response or stream record. It belongs to the header that precedes it."""

    fields: Mapping[bytes, Any]


ResponsePart: TypeAlias = SerfResponseHeader | SerfResponseBody


def encode_request(command: str, seq: int, body: Mapping[str, object] | None = None) -> bytes:
    """Encode a request header and its optional body."""
    parts: list[Mapping[str, object]] = [{"Command": command, "Seq": seq}]
    if body is not None:
        parts.append(body)
    return b"".join(msgpack.packb(part, use_bin_type=False) for part in parts)


def decode_text(raw: object) -> str:
    r"""Decode untrusted text. Bytes that are not valid UTF-8 become `\xNN`, so that they remain distinguishable."""
    if not isinstance(raw, bytes):
        raise SerfProtocolError(f"the Serf agent sent {type(raw).__name__} instead of a string")
    return raw.decode("utf-8", errors="backslashreplace")


class SerfResponseDecoder:
    """Incrementally decodes a byte stream into headers and bodies, however the stream is split into chunks.

    After a `SerfProtocolError`, the decoder is unusable, because the start of the next object is unknown.
    """

    def __init__(self) -> None:
        self._unpacker = msgpack.Unpacker(
            raw=True,
            max_buffer_size=MAX_RESPONSE_BYTES,
            max_array_len=_MAX_ITEMS,
            max_map_len=_MAX_ITEMS,
        )

    def feed(self, data: bytes) -> list[ResponsePart]:
        """Add received bytes and return the parts that are now complete. Raise `SerfProtocolError` on invalid data."""
        try:
            self._unpacker.feed(data)
            return [_parse_part(item) for item in self._unpacker]
        except (msgpack.UnpackException, ValueError, TypeError, OverflowError) as error:
            raise SerfProtocolError(f"the Serf agent sent bytes that are not MessagePack: {error}") from error


def _parse_part(item: object) -> ResponsePart:
    if not isinstance(item, dict):
        raise SerfProtocolError(f"the Serf agent sent {type(item).__name__} instead of a response")
    if b"Seq" not in item or b"Error" not in item:
        return SerfResponseBody(item)
    seq = item[b"Seq"]
    if not isinstance(seq, int):
        raise SerfProtocolError("the Serf agent sent a response whose Seq is not a number")
    return SerfResponseHeader(seq, decode_text(item[b"Error"]))
