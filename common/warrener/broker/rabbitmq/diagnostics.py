"""Check whether services can use a RabbitMQ broker, without changing its state. Used by `warrener admin doctor`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import SystemRandom
from typing import TypeVar

import aio_pika
from aio_pika.abc import AbstractConnection
from aio_pika.exceptions import ChannelNotFoundEntity
from aiormq.exceptions import ChannelAccessRefused
from yarl import URL

from warrener.broker.permissions import BrokerPermissions, get_user_permissions
from warrener.broker.rabbitmq.channels import open_channel
from warrener.broker.rabbitmq.connection import (
    BrokerNodes,
    create_connection,
    describe_alarm,
    get_transport,
    is_blocked,
    parse_broker_url,
)
from warrener.broker.rabbitmq.errors import describe_error, get_missing_exchange, translate_errors
from warrener.broker.rabbitmq.topology import probe_exchange
from warrener.broker.topology import CONTROL_EXCHANGE, EXCHANGES, get_upstream_exchange
from warrener.core.errors import BrokerUnavailableError
from warrener.model.ids import new_token
from warrener.model.pools import parse_pool_user, qualify_name

_TIMEOUT_S = 10.0
_INSPECTION_TIMEOUT_S = 20.0  # It takes about 45 round trips.
_HEARTBEAT_S = 5  # The same interval that the services request.
_ROUND_TRIP_TIMEOUT_S = 5.0

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class QueueDiagnostics:
    """The current number of messages and consumers of a queue."""

    name: str
    messages: int
    consumers: int


@dataclass(frozen=True, slots=True)
class BrokerDiagnostics:
    """The results of checking a broker node that accepted the credentials."""

    address: str
    product: str
    version: str
    heartbeat_s: int
    round_trip_s: float | None
    """The round-trip time of a test message, or `None` if the message was not sent or not received."""
    access_error: str
    """The reason why this user may not send the test message, or an empty string if it is allowed."""
    missing_exchanges: Sequence[str]
    """The exchanges that Warrener needs and that do not exist."""
    queues: Mapping[str, QueueDiagnostics | None]
    alarm: str
    """A description of the resource alarm that blocks publishers, or an empty string if there is none."""
    pool: str | None = None
    """The worker pool to which the user belongs, if any."""
    has_excess_permissions: bool = False
    """Whether this is a pool's user that can create a queue."""
    unchecked: Sequence[str] = ()
    """The exchanges and queues that this user may not inspect."""


async def diagnose_broker(url: str, queues: Sequence[str]) -> list[BrokerDiagnostics | BrokerUnavailableError]:
    """Check each node of a broker and inspect the given queues.

    Args:
        url: The broker URL.
        queues: The names of the queues to inspect. Only those that the user may configure are inspected.

    Returns:
        For each node, its diagnostics or the error that makes it unusable.

    Raises:
        InvalidSettingsError: If the URL is invalid.
    """
    nodes = parse_broker_url(url)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(_diagnose_node(node, queues)) for node in nodes.urls]
    return [task.result() for task in tasks]


async def _diagnose_node(url: URL, queues: Sequence[str]) -> BrokerDiagnostics | BrokerUnavailableError:
    address = BrokerNodes([url]).display_address
    connection = create_connection(url.update_query(heartbeat=str(_HEARTBEAT_S), name="warrener admin doctor"))
    try:
        with translate_errors(f"no connection to the broker at {address}"):
            async with asyncio.timeout(_TIMEOUT_S):
                await connection.connect()
        with translate_errors(f"inspecting the broker at {address}"):
            async with asyncio.timeout(_INSPECTION_TIMEOUT_S):
                return await _collect_diagnostics(connection, address, queues, url.user or "")
    except BrokerUnavailableError as error:
        return error
    finally:
        with suppress(BrokerUnavailableError), translate_errors("closing the broker connection"):
            async with asyncio.timeout(_TIMEOUT_S):
                await connection.close()


async def _collect_diagnostics(
    connection: AbstractConnection,
    address: str,
    queues: Sequence[str],
    user: str,
) -> BrokerDiagnostics:
    transport = get_transport(connection)
    server_properties = transport.connection.server_properties
    pool = parse_pool_user(user)
    permissions = get_user_permissions(user)
    exchanges = await _inspect_permitted(list(EXCHANGES), permissions, partial(_has_exchange, connection))
    missing = [name for name, exists in exchanges.items() if not exists]
    queue_diagnostics = await _inspect_permitted(queues, permissions, partial(_inspect_queue, connection))
    has_excess_permissions = pool is not None and await _can_create_queue(connection, pool)
    # This comes last, because a blocked broker answers nothing on a connection that has published.
    round_trip_s, refused = None, ""
    try:
        if not missing:
            round_trip_s = await _send_test_message(connection, pool)
    except ChannelAccessRefused as error:
        refused = describe_error(error)
    except ChannelNotFoundEntity as error:
        if (exchange := get_missing_exchange(error)) is None:
            raise
        missing.append(exchange)
    return BrokerDiagnostics(
        address=address,
        product=_to_text(server_properties.get("product")) or "a broker",
        version=_to_text(server_properties.get("version")),
        heartbeat_s=transport.connection.connection_tune.heartbeat,
        round_trip_s=round_trip_s,
        access_error=refused,
        missing_exchanges=missing,
        queues=queue_diagnostics,
        alarm=describe_alarm(address) if await is_blocked(transport) else "",
        pool=pool,
        has_excess_permissions=has_excess_permissions,
        unchecked=[name for name in (*EXCHANGES, *queues) if name not in exchanges and name not in queue_diagnostics],
    )


async def _inspect_permitted(
    names: Sequence[str], permissions: BrokerPermissions, inspect: Callable[[str], Awaitable[T]]
) -> dict[str, T]:
    """Inspect those exchanges or queues that the user may declare, and return the results by name."""
    results = {}
    for name in filter(permissions.may_declare, names):
        with suppress(ChannelAccessRefused):
            results[name] = await inspect(name)
    return results


async def _has_exchange(connection: AbstractConnection, exchange: str) -> bool:
    channel = await open_channel(connection)
    try:
        await channel.get_exchange(exchange)
    except ChannelNotFoundEntity:
        return False
    await channel.close()
    return True


async def _inspect_queue(connection: AbstractConnection, name: str) -> QueueDiagnostics | None:
    channel = await open_channel(connection)
    try:
        queue = await channel.get_queue(name)
    except ChannelNotFoundEntity:
        return None
    await channel.close()
    found = queue.declaration_result
    return QueueDiagnostics(name, found.message_count or 0, found.consumer_count or 0)


async def _can_create_queue(connection: AbstractConnection, pool: str) -> bool:
    """Try a declaration that the broker must refuse. Nothing else shows that a pool's user has too many rights."""
    channel = await open_channel(connection)
    try:
        await channel.declare_queue(qualify_name(pool, f"inbox.doctor-{new_token(SystemRandom())}"), exclusive=True)
    except ChannelAccessRefused:
        return False
    return True


async def _send_test_message(connection: AbstractConnection, pool: str | None) -> float | None:
    """Return the round-trip time of a test message in seconds, or `None` if it did not arrive."""
    if pool is not None:
        return await _measure_confirmation(connection, get_upstream_exchange(pool))
    return await _measure_round_trip(connection, f"control.doctor.{new_token(SystemRandom())}")


async def _measure_confirmation(connection: AbstractConnection, exchange_name: str) -> float | None:
    """Publish a message that no queue receives, and return the seconds until the broker confirms it."""
    channel = await open_channel(connection, confirms=True)
    started_s = time.monotonic()
    try:
        async with asyncio.timeout(_ROUND_TRIP_TIMEOUT_S):
            await probe_exchange(channel, exchange_name)
    except TimeoutError:
        return None
    return time.monotonic() - started_s


async def _measure_round_trip(connection: AbstractConnection, name: str) -> float | None:
    """Send a message through the control exchange to a temporary queue, and return the time it took in seconds."""
    channel = await open_channel(connection, confirms=True)
    exchange = await channel.get_exchange(CONTROL_EXCHANGE, ensure=False)
    queue = await channel.declare_queue(name, exclusive=True, auto_delete=True)
    await queue.bind(exchange, name)
    started_s = time.monotonic()
    try:
        async with asyncio.timeout(_ROUND_TRIP_TIMEOUT_S):
            # Once the publish is confirmed, the message is in the queue.
            await exchange.publish(aio_pika.Message(b"{}"), name)
            received = await queue.get(no_ack=True, fail=False)
    except TimeoutError:
        return None
    await channel.close()
    return None if received is None else time.monotonic() - started_s


def _to_text(value: object) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value or "")
