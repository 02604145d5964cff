"""Serf's RPC protocol as bytes: MessagePack objects one after another, without frames; no I/O in here.

A request is a header {Command, Seq} and, for some commands, a body. An answer is a header {Seq, Error} and sometimes a
body. The header does not say whether a body follows, and the command does not always tell either: a failed `join` has
one, a `join` refused for want of a key has none. But no body has both fields of a header. So the shape of an object
tells the two apart, and a body belongs to the header before it.

The agent speaks the old MessagePack without a type for bytes: text arrives as bytes and is decoded where it is known to
be text.

The errors of a Serf agent, sorted by what the caller may do about them.

SerfError
├── ConnectionLost       the agent cannot be reached, or went away: connect anew
├── NoAnswer             no answer in time; the command may have been carried out
├── MalformedAnswer      this is not a Serf agent's protocol; the connection was closed
├── TooSlow              events were not taken fast enough; the stream ended: take a full picture, start anew
└── CommandRejected      the agent said no, in its own words: repeating is useless
    └── KeyRejected      it wants another RPC key, or one at all
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

import msgpack


class SerfError(Exception):
    """The root of this package's errors; none of them ever carries the RPC key."""


class SerfConnectionError(SerfError):
    """There is no connection to the agent (any more)."""


class SerfTimeoutError(SerfError):
    """The agent did not answer in time."""


class SerfProtocolError(SerfError):
    """The agent's bytes are not of Serf's RPC protocol."""


class StreamOverflowError(SerfError):
    """More events came than may wait in a stream."""


class CommandRejectedError(SerfError):
    """The agent refused a command; `reason` is its own sentence."""

    def __init__(self, command: str, reason: str) -> None:
        self.command = command
        self.reason = reason
        super().__init__(f"the Serf agent refused {command}: {reason}")


class KeyRejectedError(CommandRejectedError):
    """The agent refused the RPC key, or the lack of one."""


_KEY_REASONS = frozenset({"Invalid authentication token", "Authentication required"})


def build_rejection_error(command: str, reason: str) -> CommandRejectedError:
    """Make the error for an agent's refusal, in one line."""
    reason = " ".join(reason.split())
    return (KeyRejectedError if reason in _KEY_REASONS else CommandRejectedError)(command, reason)


RPC_VERSION = 1
MAX_RESPONSE_BYTES = 64 * 1024 * 1024
"""The largest object read; the members of the largest known pools take a tenth of it."""
_MAX_ITEMS = 200_000


@dataclass(frozen=True, slots=True)
class ResponseHeader:
    """The beginning of an answer, or of a record of a stream; `error` is empty when all is well."""

    seq: int
    error: str


@dataclass(frozen=True, slots=True)
class ResponseBody:
    """The body of the header before it."""

    fields: Mapping[bytes, Any]


ResponsePart: TypeAlias = ResponseHeader | ResponseBody


def encode_request(command: str, seq: int, body: Mapping[str, object] | None = None) -> bytes:
    """Write one request."""
    parts: list[Mapping[str, object]] = [{"Command": command, "Seq": seq}]
    if body is not None:
        parts.append(body)
    return b"".join(msgpack.packb(part, use_bin_type=False) for part in parts)


def decode_text(raw: object) -> str:
    r"""Read text that strangers may have written: bytes that are not UTF-8 show as \xNN and stay distinct."""
    if not isinstance(raw, bytes):
        raise SerfProtocolError(f"the Serf agent sent {type(raw).__name__} where text belongs")
    return raw.decode("utf-8", errors="backslashreplace")


class ResponseDecoder:
    """Turns the bytes of a connection into parts, however they are cut.

    After MalformedAnswer nothing more can be read: where the next object begins is not known.
    """

    def __init__(self) -> None:
        self._unpacker = msgpack.Unpacker(
            raw=True,
            max_buffer_size=MAX_RESPONSE_BYTES,
            max_array_len=_MAX_ITEMS,
            max_map_len=_MAX_ITEMS,
        )
        self._broken = False

    def feed(self, data: bytes) -> list[ResponsePart]:
        """Return the parts that these bytes complete; raises MalformedAnswer."""
        if self._broken:
            raise SerfProtocolError("the Serf agent's answers cannot be read since an earlier fault")
        try:
            self._unpacker.feed(data)
            return [_parse_part(item) for item in self._unpacker]
        except SerfProtocolError:
            self._broken = True
            raise
        except (msgpack.UnpackException, ValueError, TypeError, OverflowError) as error:
            self._broken = True
            raise SerfProtocolError(f"the Serf agent sent bytes that are not MessagePack: {error}") from error


def _parse_part(item: object) -> ResponsePart:
    if not isinstance(item, dict):
        raise SerfProtocolError(f"the Serf agent sent {type(item).__name__} where an answer belongs")
    if b"Seq" not in item or b"Error" not in item:
        return ResponseBody(item)
    seq = item[b"Seq"]
    if not isinstance(seq, int):
        raise SerfProtocolError("the Serf agent sent an answer whose Seq is no number")
    return ResponseHeader(seq, decode_text(item[b"Error"]))
