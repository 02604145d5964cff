"""RabbitMQ passes on properties that aio-pika cannot decode. Such a message must arrive, and must not block others."""

from __future__ import annotations

import asyncio

import aio_pika
import pytest
from pamqp import commands

from warrener.broker.base import BrokerDelivery, Message
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.topology import CONTROL_EXCHANGE, DEAD_LETTER_EXCHANGE, DEAD_LETTER_QUEUE, get_control_queue

pytestmark = pytest.mark.rabbitmq

HEADERS = 0x2000
DELIVERY_MODE = 0x1000
CORRELATION_ID = 0x0400
TIMESTAMP = 0x0040
KIND = 0x0020


def encode_properties(flag: int, value: bytes) -> bytes:
    """Return the wire format of one property, followed by the message type `hostile`."""
    return (flag | KIND).to_bytes(2, "big") + value + b"\x07hostile"


def with_length(data: bytes) -> bytes:
    return len(data).to_bytes(4, "big") + data


def encode_header(value: bytes, name: bytes = b"name") -> bytes:
    return encode_properties(HEADERS, with_length(bytes([len(name)]) + name + value))


def nest_lists(depth: int) -> bytes:
    value = b"V"
    for _ in range(depth):
        value = b"A" + with_length(value)
    return value


async def send_and_receive(url: str, properties: bytes) -> BrokerDelivery:
    """Publish a message with these encoded properties and a valid one. Return the first, once both have arrived."""
    async with RabbitMQBroker.connect(url, name="test") as broker:
        subscription = await broker.subscribe([get_control_queue("me", "wake")], prefetch=1)
        async with await aio_pika.connect(url) as connection, connection.channel() as channel:
            exchange = await channel.get_exchange(CONTROL_EXCHANGE)
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(commands.Basic.Properties, "marshal", lambda _: properties)
                await exchange.publish(aio_pika.Message(b"first"), "wake")
            await exchange.publish(aio_pika.Message(b"second"), "wake")
        async with asyncio.timeout(30):
            [first] = await subscription.receive(1)
            await subscription.ack([first])
            [second] = await subscription.receive(1)
    assert [first.body, second.body] == [b"first", b"second"]
    assert not first.redelivered
    return first


@pytest.mark.parametrize(
    "properties",
    [
        pytest.param(encode_properties(TIMESTAMP, b"\xff" * 8), id="timestamp beyond the calendar"),
        pytest.param(encode_header(b"T" + b"\xff" * 8), id="header beyond the calendar"),
        pytest.param(encode_header(b"V", name=b"\xff"), id="header name that is not UTF-8"),
        pytest.param(encode_header(nest_lists(1_000)), id="header with deeply nested lists"),
        pytest.param(encode_header(b"A" + with_length(b"V" * 100_000)), id="header that takes long to decode"),
    ],
)
async def test_undecodable_property_is_omitted(amqp_url: str, properties: bytes) -> None:
    delivery = await send_and_receive(amqp_url, properties)
    assert delivery.kind == "hostile"
    assert delivery.headers == {}


@pytest.mark.parametrize(("table_bytes", "names"), [(8192, ["name"]), (8193, [])])
async def test_headers_are_decoded_up_to_8_kib(amqp_url: str, table_bytes: int, names: list[str]) -> None:
    text = b"x" * (table_bytes - 14)
    delivery = await send_and_receive(amqp_url, encode_header(b"S" + with_length(text)))
    assert list(delivery.headers) == names


async def test_unknown_delivery_mode_is_ignored(amqp4_url: str) -> None:
    """RabbitMQ 3.10 refuses such a message, but RabbitMQ 4 delivers it."""
    delivery = await send_and_receive(amqp4_url, encode_properties(DELIVERY_MODE, b"\x07"))
    assert delivery.kind == "hostile"


async def test_text_that_is_not_utf8_is_replaced_and_can_be_dead_lettered(amqp_url: str) -> None:
    delivery = await send_and_receive(amqp_url, encode_properties(CORRELATION_ID, b"\xff" * 256))
    assert delivery.correlation_id == "?" * 255
    async with RabbitMQBroker.connect(amqp_url, name="test") as broker:
        await broker.declare([DEAD_LETTER_QUEUE])
        await broker.publish(
            Message(DEAD_LETTER_EXCHANGE, "", "dead", b"", "m", correlation_id=delivery.correlation_id)
        )
