"""Declare exchanges, queues and bindings in RabbitMQ."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from datetime import timedelta

from aio_pika.abc import AbstractChannel, AbstractQueue
from aio_pika.exceptions import ChannelNotFoundEntity, ChannelPreconditionFailed
from aiormq.exceptions import ChannelAccessRefused, ChannelLockedResource
from pamqp.common import FieldTable

from warrener.broker.base import QueueDeclaration
from warrener.broker.rabbitmq.channels import ChannelPool
from warrener.broker.rabbitmq.errors import describe_error
from warrener.broker.topology import DEAD_LETTER_EXCHANGE, EXCHANGES, get_upstream_exchange
from warrener.core.errors import BrokerUnavailableError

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


async def declare_exchanges(channels: ChannelPool) -> None:
    """Declare the exchanges in `warrener.broker.topology`."""
    try:
        await _declare_exchanges(channels, passive=False)
    except ChannelAccessRefused:
        await _declare_exchanges(channels, passive=True)  # This user may only use existing exchanges.


async def _declare_exchanges(channels: ChannelPool, *, passive: bool) -> None:
    async with channels.borrow() as channel:
        for name, kind in EXCHANGES.items():
            await channel.declare_exchange(name, kind, durable=True, passive=passive)


def is_missing_exchange_error(error: BaseException) -> bool:
    """Return whether the broker has closed a channel because an exchange does not exist."""
    return isinstance(error, ChannelNotFoundEntity) and "no exchange" in describe_error(error)


async def check_upstream_exchange(channels: ChannelPool, pool: str) -> None:
    """Raise `ChannelNotFoundEntity` unless a scheduler has declared the pool's upstream exchange."""
    async with channels.borrow() as channel:
        await channel.get_exchange(get_upstream_exchange(pool))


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
    remaining = deque(queue.name for queue in queues if not queue.exclusive)
    while remaining:
        # The broker closes the channel at each missing queue, so a new channel is needed for the remaining ones.
        async with channels.borrow() as channel:
            try:
                while remaining:
                    await channel.get_queue(remaining[0])
                    remaining.popleft()
            except ChannelNotFoundEntity as error:
                name = remaining.popleft()
                if _NO_QUEUE_TEXT in describe_error(error):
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
    for queue in queues:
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

    Quorum queues support priorities from RabbitMQ 4.0, with only two levels: 5 and above, and 4 and below.
    """
    arguments: FieldTable = {"x-queue-type": "quorum", "x-queue-leader-locator": "balanced"}
    if any(exchange == DEAD_LETTER_EXCHANGE for exchange, _ in queue.bindings):
        return {**arguments, "x-delivery-limit": _NO_LIMIT}  # A dead letter cannot be dead-lettered again.
    if queue.untrusted:
        return {**arguments, "x-delivery-limit": _DELIVERY_LIMIT}
    return {**arguments, "x-delivery-limit": _DELIVERY_LIMIT, "x-dead-letter-exchange": DEAD_LETTER_EXCHANGE}
