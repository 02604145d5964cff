"""Declare exchanges, queues and bindings in RabbitMQ, by the rule in `warrener.broker.permissions`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import replace
from datetime import timedelta

import aio_pika
from aio_pika.abc import AbstractChannel, AbstractQueue
from aio_pika.exceptions import ChannelNotFoundEntity, ChannelPreconditionFailed
from aiormq.exceptions import ChannelAccessRefused, ChannelLockedResource
from pamqp.common import FieldTable

from warrener.broker.base import QueueDeclaration
from warrener.broker.permissions import BrokerPermissions
from warrener.broker.rabbitmq.channels import ChannelPool
from warrener.broker.rabbitmq.errors import is_missing_queue_error
from warrener.broker.topology import DEAD_LETTER_EXCHANGE, EXCHANGES
from warrener.core.errors import BrokerUnavailableError

_MAX_PRIORITY = 10
_DELIVERY_LIMIT = 100
"""How many times a message may be requeued before a quorum queue dead-letters it.

The value must exceed the number of requeues by workers without free slots, which RabbitMQ 4.0 to 4.2 also count. It is
set explicitly because 3.10 has no limit, while 4.0 drops a message after 20 requeues.
"""
_NO_LIMIT = 1_000_000_000
"""A delivery limit that is never reached. RabbitMQ accepts -1 for "unlimited" only from version 4.0."""
_ABANDONED_AFTER = timedelta(minutes=1)
"""How long the replicated queue of a subscriber outlives it."""


async def declare_exchanges(channels: ChannelPool, permissions: BrokerPermissions) -> bool:
    """Declare the exchanges in `warrener.broker.topology` if the user may do so, and return whether it may."""
    if not all(map(permissions.may_declare, EXCHANGES)):
        return False
    try:
        async with channels.borrow() as channel:
            for name, kind in EXCHANGES.items():
                await channel.declare_exchange(name, kind, durable=True)
    except ChannelAccessRefused:  # An administrator has chosen this user's permissions.
        return False
    return True


async def probe_exchange(channel: AbstractChannel, name: str) -> None:
    """Publish a message that no queue of a direct exchange receives, on a channel in confirm mode.

    Raises:
        ChannelNotFoundEntity: If the exchange does not exist.
    """
    exchange = await channel.get_exchange(name, ensure=False)
    await exchange.publish(aio_pika.Message(b"{}"), "", mandatory=False)


async def count_waiting_messages(channel: AbstractChannel, declaration: QueueDeclaration) -> int:
    """Return at least how many messages wait in a queue, using a channel that has no consumers.

    A passive queue must not be declared, so its first message is fetched and put back. It then counts as redelivered.

    Raises:
        ChannelNotFoundEntity: If the queue does not exist, or its node is down.
    """
    queue = await channel.get_queue(declaration.name, ensure=not declaration.passive)
    if not declaration.passive:
        return queue.declaration_result.message_count or 0
    message = await queue.get(fail=False, timeout=None)
    if message is None:
        return 0
    await message.nack(requeue=True)
    return 1


async def _declare_upstream_exchanges(channel: AbstractChannel, queues: Iterable[QueueDeclaration]) -> None:
    """Declare the pools' exchanges to which these durable queues are bound. Only schedulers declare such queues."""
    exchanges = {exchange for queue in queues if not queue.exclusive for exchange, _ in queue.bindings}
    for exchange in sorted(exchanges - EXCHANGES.keys()):
        await channel.declare_exchange(exchange, "direct", durable=True)


async def bind_queue(queue: AbstractQueue, declaration: QueueDeclaration) -> None:
    """Declare the bindings of a queue. Raise `ChannelNotFoundEntity` if the queue or an exchange is missing."""
    for exchange, key in declaration.bindings:
        await queue.bind(exchange, key)


async def find_missing_queues(channels: ChannelPool, queues: Iterable[QueueDeclaration]) -> list[str]:
    """Return the names of the durable queues that do not exist."""
    missing: list[str] = []
    remaining = deque(queue for queue in queues if not queue.exclusive)
    while remaining:
        # The broker closes the channel at each missing queue, so a new channel is needed for the remaining ones.
        async with channels.borrow() as channel:
            try:
                while remaining:
                    await count_waiting_messages(channel, remaining[0])
                    remaining.popleft()
            except ChannelNotFoundEntity as error:
                name = remaining.popleft().name
                if is_missing_queue_error(error):
                    missing.append(name)
    return missing


async def declare_queues(
    channel: AbstractChannel,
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
    for wanted in queues:
        # From RabbitMQ 4.2, an exclusive queue outlasts its failed node. It can be neither declared again nor deleted,
        # and the broker rejects every message that its bindings match. A quorum queue that expires takes its place.
        is_replaced = quorum and wanted.exclusive and wanted.replicated
        queue = replace(wanted, exclusive=False, expires=_ABANDONED_AFTER, untrusted=True) if is_replaced else wanted
        try:
            declared = await channel.declare_queue(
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
        if is_replaced:
            await declared.purge()
        await bind_queue(declared, queue)
        on_progress()


def _build_queue_arguments(queue: QueueDeclaration, *, quorum: bool) -> FieldTable:
    arguments: FieldTable = _build_quorum_arguments(queue) if quorum else {"x-max-priority": _MAX_PRIORITY}
    if queue.expires is not None:
        arguments["x-expires"] = queue.expires // timedelta(milliseconds=1)
    if queue.max_length is not None:
        arguments["x-max-length"] = queue.max_length
    if queue.max_bytes is not None:
        arguments["x-max-length-bytes"] = queue.max_bytes
    if queue.max_length is not None or queue.max_bytes is not None:
        arguments["x-overflow"] = "reject-publish" if queue.rejects_when_full else "drop-head"
    return arguments


def _build_quorum_arguments(queue: QueueDeclaration) -> FieldTable:
    """Return the declaration arguments for a quorum queue.

    Quorum queues support priorities from RabbitMQ 4.0. Up to 4.2 they have only two levels, which meet at 5.
    """
    arguments: FieldTable = {"x-queue-type": "quorum", "x-queue-leader-locator": "balanced"}
    if any(exchange == DEAD_LETTER_EXCHANGE for exchange, _ in queue.bindings):
        return {**arguments, "x-delivery-limit": _NO_LIMIT}  # A dead letter cannot be dead-lettered again.
    if queue.untrusted:
        return {**arguments, "x-delivery-limit": _DELIVERY_LIMIT}
    return {**arguments, "x-delivery-limit": _DELIVERY_LIMIT, "x-dead-letter-exchange": DEAD_LETTER_EXCHANGE}
