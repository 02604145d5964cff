"""Keep a message with undecodable properties from stopping the consumers of its queue.

RabbitMQ passes on whatever a publisher has put into a routing key or a property. If aio-pika cannot decode that, it
closes the connection or drops the delivery without acknowledging it, and the broker delivers the message again. One
such message would block the queue forever. The libraries have no option or hook for this, so this module replaces parts
of pamqp, for the whole process. Valid messages are decoded as before. `test_hostile_messages.py` has a case for each
replacement.
"""

from __future__ import annotations

from datetime import datetime

from aio_pika import DeliveryMode
from pamqp import commands, decode
from pamqp.common import FieldTable

_MAX_TABLE_BYTES = 8 * 1024
"""The maximum size of a header table. pamqp copies the rest of a table for each value, which takes quadratic time."""
_TABLE_LENGTH_BYTES = 4
_TIMESTAMP_BYTES = 8
_DECODING_ERRORS = (ValueError, OverflowError, OSError, RecursionError)

_unmarshal_properties = commands.Basic.Properties.unmarshal


def install_lenient_decoders() -> None:
    """Make pamqp replace or omit the parts of a message that it cannot decode, instead of raising an error."""
    decode.METHODS["shortstr"] = _decode_short_string
    decode.METHODS["table"] = _decode_table
    decode.METHODS["timestamp"] = _decode_timestamp
    commands.Basic.Properties.unmarshal = _decode_properties  # type: ignore[method-assign, assignment]


def _decode_short_string(data: bytes) -> tuple[int, str]:
    try:
        return decode.short_str(data)
    except UnicodeDecodeError:
        # The text must not grow, so that it still fits into a short string when it is published with a dead letter.
        size = 1 + data[0]
        return size, data[1:size].decode("ascii", "replace").replace("\N{REPLACEMENT CHARACTER}", "?")


def _decode_table(data: bytes) -> tuple[int, FieldTable]:
    size = _TABLE_LENGTH_BYTES + int.from_bytes(data[:_TABLE_LENGTH_BYTES], "big")
    if size > _MAX_TABLE_BYTES:
        return size, {}
    try:
        return decode.field_table(data)
    except _DECODING_ERRORS:
        return size, {}


def _decode_timestamp(data: bytes) -> tuple[int, datetime | None]:
    try:
        return decode.timestamp(data)
    except _DECODING_ERRORS:
        return _TIMESTAMP_BYTES, None


def _decode_properties(self: commands.Basic.Properties, flags: int, data: bytes) -> None:
    _unmarshal_properties(self, flags, data)
    if self.delivery_mode not in (DeliveryMode.NOT_PERSISTENT, DeliveryMode.PERSISTENT):
        self.delivery_mode = None
