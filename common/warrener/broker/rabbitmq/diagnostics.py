"""A look at a RabbitMQ broker from outside, to see whether programs can use it; the look changes nothing."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import SystemRandom
from typing import cast

import aio_pika
from aio_pika.abc import AbstractConnection
from aio_pika.connection import make_url
from aiormq.exceptions import ChannelAccessRefused, ChannelNotFoundEntity
from yarl import URL

from warrener.broker.rabbitmq.connection import BrokerNodes, ResourceAlarm, parse_broker_url
from warrener.broker.rabbitmq.errors import describe_error, translate_errors
from warrener.broker.rabbitmq.topology import open_channel
from warrener.broker.topology import CONTROL_EXCHANGE, EXCHANGES
from warrener.core.errors import BrokerUnavailableError
from warrener.core.ids import new_token

_TIMEOUT_S = 10.0
_HEARTBEAT_S = 5  # the same that programs ask for
_ROUND_TRIP_TIMEOUT_S = 5.0


@dataclass(frozen=True, slots=True)
class QueueDiagnostics:
    """A queue as it is now."""

    name: str
    messages: int
    consumers: int


@dataclass(frozen=True, slots=True)
class BrokerDiagnostics:
    """A broker that accepts our login."""

    address: str
    product: str
    version: str
    heartbeat_s: int
    round_trip_s: float | None
    """How long a message took there and back; None if it did not come back, or was not sent."""
    access_error: str
    """Why this user may not send itself a message; empty if allowed."""
    missing_exchanges: Sequence[str]
    """The missing exchanges of Warrener."""
    queues: Mapping[str, QueueDiagnostics | None]
    alarm: str
    """The alarm that stops it from taking messages; empty without one."""


async def diagnose_broker(
    url: str, queues: Sequence[str], owners: Sequence[str]
) -> list[BrokerDiagnostics | BrokerUnavailableError]:
    """Look at each node of a broker, and at some queues; an unusable node is returned as its error.

    `owners`: programs by whose names the user may make a queue `control.<owner>.…`. Raises InvalidSettings.
    """
    nodes = parse_broker_url(url)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(_diagnose_node(node, queues, owners)) for node in nodes.urls]
    return [task.result() for task in tasks]


async def _diagnose_node(
    url: URL, queues: Sequence[str], owners: Sequence[str]
) -> BrokerDiagnostics | BrokerUnavailableError:
    try:
        return await _connect_and_diagnose(url, queues, owners)
    except BrokerUnavailableError as error:
        return error


async def _connect_and_diagnose(url: URL, queues: Sequence[str], owners: Sequence[str]) -> BrokerDiagnostics:
    address = BrokerNodes([url]).display_address
    connection = aio_pika.Connection(make_url(url.update_query(heartbeat=str(_HEARTBEAT_S), name="warrener doctor")))
    alarm = ResourceAlarm(address)
    try:
        with translate_errors(f"no connection to the broker at {address}"):
            async with asyncio.timeout(_TIMEOUT_S):
                await connection.connect()
        alarm.watch(connection)
        with translate_errors(f"looking at the broker at {address}"):
            async with asyncio.timeout(_TIMEOUT_S):
                return await _collect_diagnostics(connection, address, queues, owners, alarm)
    finally:
        with suppress(BrokerUnavailableError), translate_errors("leaving the broker"):
            async with asyncio.timeout(_TIMEOUT_S):
                await connection.close()


async def _collect_diagnostics(
    connection: AbstractConnection, address: str, queues: Sequence[str], owners: Sequence[str], alarm: ResourceAlarm
) -> BrokerDiagnostics:
    assert connection.transport is not None
    aiormq_connection = connection.transport.connection
    server_properties = cast("Mapping[str, object]", getattr(aiormq_connection, "server_properties", None) or {})
    tuned = getattr(aiormq_connection, "connection_tune", None)
    missing = [name for name in EXCHANGES if not await _has_exchange(connection, name)]
    queue_diagnostics = {name: await _inspect_queue(connection, name) for name in queues}
    round_trip_s, refused = (None, "") if missing else await _try_round_trip(connection, owners)
    return BrokerDiagnostics(
        address=address,
        product=_to_text(server_properties.get("product")) or "a broker",
        version=_to_text(server_properties.get("version")),
        heartbeat_s=int(getattr(tuned, "heartbeat", 0) or 0),
        round_trip_s=round_trip_s,
        access_error=refused,
        missing_exchanges=missing,
        queues=queue_diagnostics,
        alarm=alarm.describe(),
    )


async def _has_exchange(connection: AbstractConnection, exchange: str) -> bool:
    channel = await open_channel(connection)
    try:
        await channel.exchange_declare(exchange, passive=True)
    except ChannelNotFoundEntity:
        return False
    await channel.close()
    return True


async def _inspect_queue(connection: AbstractConnection, name: str) -> QueueDiagnostics | None:
    channel = await open_channel(connection)
    try:
        found = await channel.queue_declare(name, passive=True)
    except ChannelNotFoundEntity:
        return None
    await channel.close()
    return QueueDiagnostics(name, found.message_count or 0, found.consumer_count or 0)


async def _try_round_trip(connection: AbstractConnection, owners: Sequence[str]) -> tuple[float | None, str]:
    """Send a message in the name of the first permitted owner; return its time, and the reason if none is permitted."""
    refused = ""
    for owner in owners:
        try:
            return await _measure_round_trip(connection, f"control.{owner}.doctor-{new_token(SystemRandom())}"), ""
        except ChannelAccessRefused as error:
            refused = refused or describe_error(error)
    return None, refused


async def _measure_round_trip(connection: AbstractConnection, queue: str) -> float | None:
    """Send a message through the real exchange to a queue of our own."""
    channel = await open_channel(connection, confirms=True)
    await channel.queue_declare(queue, exclusive=True, auto_delete=True)
    await channel.queue_bind(queue, CONTROL_EXCHANGE, queue)
    started_s = time.monotonic()
    try:
        async with asyncio.timeout(_ROUND_TRIP_TIMEOUT_S):
            await channel.basic_publish(
                b"{}", exchange=CONTROL_EXCHANGE, routing_key=queue, mandatory=True
            )  # confirmed: it is there
            received = await channel.basic_get(queue, no_ack=True)
    except TimeoutError:
        return None
    await channel.close()
    return None if received.delivery_tag is None else time.monotonic() - started_s


def _to_text(value: object) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value or "")
