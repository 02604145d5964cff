"""Declare exchanges, queues and bindings in RabbitMQ."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from datetime import timedelta

from aio_pika.abc import AbstractConnection
from aiormq.abc import ArgumentsType, TaskWrapper
from aiormq.channel import Channel
from aiormq.exceptions import (
    ChannelAccessRefused,
    ChannelInvalidStateError,
    ChannelLockedResource,
    ChannelNotFoundEntity,
    ChannelPreconditionFailed,
)

from warrener.broker.base import QueueDeclaration
from warrener.broker.rabbitmq.errors import describe_error
from warrener.broker.topology import DEAD_LETTER_EXCHANGE, EXCHANGES, get_upstream_exchange
from warrener.core.errors import BrokerUnavailableError

_CLOSE_TIMEOUT_S = 2.0
_MAX_PRIORITY = 10
_DELIVERY_LIMIT = 100
"""How many times a message may be requeued before a quorum queue dead-letters it.

The value must exceed the number of requeues by workers without free slots, which RabbitMQ 4.0 to 4.2 also count. It is
set explicitly because 3.10 has no limit, while 4.0 drops a message after 20 requeues.
"""
_NO_QUEUE_TEXT = "no queue"
"""Identifies the broker's error for a missing queue. A queue whose node is down also gives NOT_FOUND, but is not lost.
"""
_NO_LIMIT = 1_000_000_000
"""A delivery limit that is never reached. RabbitMQ accepts -1 for "unlimited" only from version 4.0."""


async def open_channel(connection: AbstractConnection, *, confirms: bool = False) -> Channel:
    """Open a plain aiormq channel, whose calls cost half as much as those of an aio-pika channel.

    The channel's buffer of incoming frames has no limit of its own. The prefetch count and the publishers bound its
    size.
    """
    transport = connection.transport
    if transport is None:
        raise ChannelInvalidStateError("the connection was closed")
    try:
        channel = await transport.connection.channel(
            publisher_confirms=confirms, on_return_raises=confirms, frame_buffer_size=0
        )
    except RuntimeError as error:  # aiormq raises this if the connection has just been closed.
        raise ChannelInvalidStateError("the connection was closed") from error
    assert isinstance(channel, Channel)
    return channel


async def close_channel(channel: Channel) -> None:
    """Close a channel. If the broker is slow, or the caller is cancelled, closing continues in the background.

    If closing were interrupted, aiormq would send a second `channel.close`. The broker would then close the whole
    connection, with the subscriptions of all worker pools. aiormq still interrupts it after one heartbeat interval.
    """
    if not channel.is_closed:
        closing = channel.connection.create_task(channel.close())  # The connection cancels its tasks when it closes.
        await asyncio.wait([closing.task if isinstance(closing, TaskWrapper) else closing], timeout=_CLOSE_TIMEOUT_S)


@asynccontextmanager
async def open_temporary_channel(connection: AbstractConnection) -> AsyncIterator[Channel]:
    """Open a channel for a few operations, and always close it afterwards."""
    channel = await open_channel(connection)
    try:
        yield channel
    finally:
        await close_channel(channel)


async def declare_exchanges(connection: AbstractConnection) -> None:
    """Declare the exchanges in `warrener.broker.topology`."""
    try:
        await _declare_exchanges(connection, passive=False)
    except ChannelAccessRefused:
        await _declare_exchanges(connection, passive=True)  # This user may only use existing exchanges.


async def _declare_exchanges(connection: AbstractConnection, *, passive: bool) -> None:
    async with open_temporary_channel(connection) as channel:
        for name, kind in EXCHANGES.items():
            await channel.exchange_declare(name, exchange_type=kind, durable=True, passive=passive)


async def check_upstream_exchange(connection: AbstractConnection, pool: str) -> None:
    """Raise `ChannelNotFoundEntity` unless a scheduler has declared the pool's upstream exchange."""
    async with open_temporary_channel(connection) as channel:
        await channel.exchange_declare(get_upstream_exchange(pool), passive=True)


async def _declare_upstream_exchanges(channel: Channel, queues: Iterable[QueueDeclaration]) -> None:
    """Declare the pools' exchanges to which these durable queues are bound. Only schedulers declare such queues."""
    exchanges = {exchange for queue in queues if not queue.exclusive for exchange, _ in queue.bindings}
    for exchange in sorted(exchanges - EXCHANGES.keys()):
        await channel.exchange_declare(exchange, exchange_type="direct", durable=True)


async def rebind_queues(connection: AbstractConnection, queues: Sequence[QueueDeclaration]) -> None:
    """Declare the bindings of existing queues again.

    This function does not wait for a response to each binding, because many services call it every few seconds.

    Raises:
        ChannelNotFoundEntity: If a queue or an exchange is missing.
    """
    async with open_temporary_channel(connection) as channel:
        await _declare_upstream_exchanges(channel, queues)
        for queue in queues:
            for exchange, key in queue.bindings:
                await channel.queue_bind(queue.name, exchange, key, nowait=True)
        await channel.basic_qos(prefetch_count=1)  # The response arrives after any error from the bindings.


async def find_missing_queues(connection: AbstractConnection, queues: Iterable[QueueDeclaration]) -> list[str]:
    """Return the names of the durable queues that do not exist."""
    missing: list[str] = []
    remaining = deque(queue.name for queue in queues if not queue.exclusive)
    while remaining:
        # The broker closes the channel at each missing queue, so a new channel is needed for the remaining ones.
        async with open_temporary_channel(connection) as channel:
            try:
                while remaining:
                    await channel.queue_declare(remaining[0], passive=True)
                    remaining.popleft()
            except ChannelNotFoundEntity as error:
                name = remaining.popleft()
                if _NO_QUEUE_TEXT in describe_error(error):
                    missing.append(name)
    return missing


async def declare_queues(
    channel: Channel,
    queues: Iterable[QueueDeclaration],
    *,
    quorum: bool = False,
    on_progress: Callable[[], None] = lambda: None,
) -> None:
    """Declare the given queues and their bindings, and call `on_progress` after each queue.

    Raises:
        BrokerUnavailableError: If a queue exists with different arguments or belongs to another connection. The broker
            closes the channel in that case.
    """
    queues = [queue for queue in queues if not queue.passive]
    await _declare_upstream_exchanges(channel, queues)
    for queue in queues:
        try:
            await channel.queue_declare(
                queue.name,
                durable=not queue.exclusive,
                exclusive=queue.exclusive,
                arguments=_build_queue_arguments(queue, quorum=quorum and not queue.exclusive),
            )
        except ChannelPreconditionFailed as error:
            raise BrokerUnavailableError(
                f"the queue {queue.name} exists with different arguments: {' '.join(map(str, error.args))}; "
                "delete it, or run all services with the same version and the same queues= in WARRENER_BROKER"
            ) from error
        except ChannelLockedResource as error:
            raise BrokerUnavailableError(
                f"the queue {queue.name} belongs to another connection; "
                "close that one first (the broker may take half a minute to detect a dead connection)"
            ) from error
        for exchange, key in queue.bindings:
            await channel.queue_bind(queue.name, exchange, key)
        on_progress()


def _build_queue_arguments(queue: QueueDeclaration, *, quorum: bool) -> ArgumentsType:
    arguments: ArgumentsType = _build_quorum_arguments(queue) if quorum else {"x-max-priority": _MAX_PRIORITY}
    if queue.expires is not None:
        arguments["x-expires"] = queue.expires // timedelta(milliseconds=1)
    if queue.max_length is not None:
        arguments["x-max-length"] = queue.max_length
    if queue.max_bytes is not None:
        arguments["x-max-length-bytes"] = queue.max_bytes
    if queue.max_length is not None or queue.max_bytes is not None:
        arguments["x-overflow"] = "reject-publish" if queue.rejects_when_full else "drop-head"
    return arguments


def _build_quorum_arguments(queue: QueueDeclaration) -> ArgumentsType:
    """Return the declaration arguments for a quorum queue.

    Quorum queues support priorities from RabbitMQ 4.0, with only two levels: 5 and above, and 4 and below.
    """
    arguments: ArgumentsType = {"x-queue-type": "quorum", "x-queue-leader-locator": "balanced"}
    if any(exchange == DEAD_LETTER_EXCHANGE for exchange, _ in queue.bindings):
        return {**arguments, "x-delivery-limit": _NO_LIMIT}  # A dead letter cannot be dead-lettered again.
    if queue.untrusted:
        return {**arguments, "x-delivery-limit": _DELIVERY_LIMIT}
    return {**arguments, "x-delivery-limit": _DELIVERY_LIMIT, "x-dead-letter-exchange": DEAD_LETTER_EXCHANGE}
