"""Tests that the frame fast path, which bypasses the AMQP library, encodes and decodes frames as the library does."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

import pytest
from aiormq import spec
from hypothesis import example, given
from hypothesis import strategies as st
from pamqp.body import ContentBody
from pamqp.frame import marshal, unmarshal
from pamqp.header import ContentHeader

from warrener.broker.base import Message
from warrener.broker.rabbitmq.frame_codec import (
    AmqpConnection,
    ChannelFrameHandler,
    IncomingAmqpMessage,
    encode_content_frames,
    parse_properties,
)

HANDLED_CHANNEL, OTHER_CHANNEL = 1, 2
SHORT_TEXTS = st.text(max_size=60)
MAYBE = st.none() | SHORT_TEXTS
NAMES = st.text(max_size=32)
"""Header names. They are short because the library truncates them to 128 bytes."""


def content(properties: spec.Basic.Properties, body: bytes, channel: int, maximum: int = 10) -> bytes:
    parts = [marshal(ContentBody(body[at : at + maximum]), channel) for at in range(0, len(body), maximum)]
    return marshal(ContentHeader(properties=properties, body_size=len(body)), channel) + b"".join(parts)


def delivery(number: int, body: bytes, channel: int = HANDLED_CHANNEL) -> bytes:
    frame = spec.Basic.Deliver("queue", number, redelivered=number % 2 == 0, exchange="", routing_key="key")
    return marshal(frame, channel) + content(spec.Basic.Properties(message_id=str(number)), body, channel)


async def filter_frames(pieces: list[bytes], handler: ChannelFrameHandler) -> bytes:
    """Feed `pieces` through the frame filter, and return the bytes that reach the AMQP library."""
    stream = asyncio.StreamReader()
    connection = AmqpConnection("amqp://localhost/")
    connection.frame_handlers[HANDLED_CHANNEL] = handler
    factory = connection.kwargs["transport_factory"]

    class Given:
        async def create(self, *_: Any, **__: Any) -> Any:
            return stream, None

    factory._factory = Given()
    reader, _ = await factory.create(connection.url)
    left = b""
    for piece in pieces:
        stream.feed_data(piece)
    stream.feed_eof()
    try:
        while not reader.at_eof():
            left += await reader.readexactly(1)
    except asyncio.IncompleteReadError as error:
        left += error.partial
    await connection.close()
    return left.replace(b"\x08\0\0\0\0\0\0\xce", b"")


@given(
    kind=SHORT_TEXTS, message_id=SHORT_TEXTS, reply_to=MAYBE, correlation_id=MAYBE, priority=st.integers(0, 9),
    durable=st.booleans(), expires=st.none() | st.integers(0, 10_000), body=st.binary(max_size=40),
    headers=st.dictionaries(NAMES, SHORT_TEXTS, max_size=3),
)  # fmt: skip
@example(body=b"", expires=1001, headers={}, durable=True, kind="k", message_id="m", reply_to=None,
         correlation_id=None, priority=4)  # fmt: skip
def test_encoded_message_is_decoded_identically_by_library_and_fast_path(body, expires, headers, durable, **fields):
    ttl = None if expires is None else timedelta(milliseconds=expires)
    message = Message("", "key", body=body, expires=ttl, headers=headers, durable=durable, **fields)
    header, *parts = encode_content_frames(message, 7, 16, "ada")
    _, channel, read = unmarshal(header)
    assert isinstance(read, ContentHeader)
    properties = read.properties
    assert (channel, read.body_size, properties.content_type) == (7, len(body), "application/json")
    assert (properties.message_type, properties.message_id, properties.priority) == (
        fields["kind"], fields["message_id"], fields["priority"],
    )  # fmt: skip
    assert (properties.reply_to, properties.correlation_id) == (fields["reply_to"], fields["correlation_id"])
    assert (properties.headers or {}, properties.delivery_mode) == (headers, 2 if durable else 1)
    assert properties.expiration == (None if expires is None else str(expires))
    assert b"".join(unmarshal(part)[2].value for part in parts) == body
    ours = parse_properties(header[7:-1])
    assert ours._asdict() == {**fields, "headers": headers, "user_id": "ada"}
    assert properties.user_id == "ada"


async def test_only_deliveries_are_intercepted_however_stream_is_split():
    others = [marshal(spec.Basic.CancelOk("queue"), HANDLED_CHANNEL), delivery(9, b"for others", OTHER_CHANNEL)]
    stream = delivery(1, b"") + others[0] + delivery(2, b"a long body of three frames") + others[1] + delivery(3, b"x")
    for step in (1, 7, 50, len(stream)):
        received: list[IncomingAmqpMessage] = []
        pieces = [stream[at : at + step] for at in range(0, len(stream), step)]
        assert await filter_frames(pieces, ChannelFrameHandler(on_deliver=received.append)) == b"".join(others)
        assert [(item.delivery_tag, item.redelivered, item.properties.message_id, item.body) for item in received] == [
            (1, False, "1", b""), (2, True, "2", b"a long body of three frames"), (3, False, "3", b"x"),
        ]  # fmt: skip
        assert received[0].method_fields == ("queue", "", "key")


async def test_confirms_and_returns_are_intercepted_only_if_handler_is_set():
    received: list[Any] = []
    back = marshal(spec.Basic.Return(312, "NO_ROUTE", "orders", "job"), HANDLED_CHANNEL)
    back += content(spec.Basic.Properties(message_id="lost"), b"body", HANDLED_CHANNEL)
    stream = (
        back + marshal(spec.Basic.Ack(3, multiple=True), HANDLED_CHANNEL) + marshal(spec.Basic.Nack(4), HANDLED_CHANNEL)
    )
    handler = ChannelFrameHandler(
        on_return=lambda item: received.append((item.method_fields, item.properties.message_id)),
        on_confirm=lambda *text: received.append(text),
    )
    assert await filter_frames([stream], handler) == b""
    assert received == [(("NO_ROUTE", "orders", "job"), "lost"), (3, True, True), (4, False, False)]
    assert await filter_frames([stream], ChannelFrameHandler()) == stream


@pytest.mark.parametrize("text", [b"AMQP\0\0\x09\x01", b"HTTP/1.1 400 Bad Request\r\n\r\n"])
async def test_non_amqp_data_reaches_library_unchanged(text):
    assert await filter_frames([text], ChannelFrameHandler()) == text


def nested(depth: int) -> bytes:
    value = b"V"
    for _ in range(depth):
        value = b"A" + len(value).to_bytes(4, "big") + value
    return value


@pytest.mark.parametrize(
    "value",
    [b"T" + b"\xff" * 8, nested(1_000), b"A" + (100_000).to_bytes(4, "big") + b"V" * 100_000],
    ids=["a moment that no calendar has", "lists in lists", "a list that takes long to read"],
)
def test_unsupported_header_values_are_dropped(value):
    table = b"\x04when" + value
    header = b"\0\x3c\0\0" + bytes(8) + b"\x20\x80" + len(table).to_bytes(4, "big") + table + b"\x02id"
    assert (parse_properties(header).headers, parse_properties(header).message_id) == ({}, "id")


def test_properties_with_invalid_utf8_can_be_encoded_again() -> None:
    """A malformed message is published to the dead-letter queue with the properties that its sender set."""
    token = bytes((255,)) + b"\xff" * 255
    header = bytes(12) + bytes((0x04, 0xA0)) + token + bytes((0,)) + token
    found = parse_properties(header)
    assert (found.kind, found.correlation_id) == ("?" * 255, "?" * 255)
    message = Message("e", "k", found.kind, b"", "é" * 255, correlation_id=found.correlation_id)
    [written] = encode_content_frames(message, 1, 1000, "ada")
    assert b"?" * 255 in written
