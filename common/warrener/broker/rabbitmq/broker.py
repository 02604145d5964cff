"""RabbitMQ, as `warrener.broker.base` wants it.

There are two connections. When the broker runs out of memory or disk, it blocks connections that publish, and consuming
and settling must go on. Publishing uses one channel with confirms, with many messages in flight.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Self, TypeVar

import structlog
from aiormq.exceptions import ChannelNotFoundEntity

from warrener.broker.base import Message, QueueDeclaration, QueueLostCallback
from warrener.broker.rabbitmq.connection import ReconnectingConnection, ResourceAlarm, parse_broker_url
from warrener.broker.rabbitmq.errors import cancel_and_wait, describe_error, translate_errors
from warrener.broker.rabbitmq.frames import AmqpConnection
from warrener.broker.rabbitmq.publisher import ConfirmPublisher, MessageNackedError, MessageReturnedError
from warrener.broker.rabbitmq.subscription import AmqpSubscription
from warrener.broker.rabbitmq.topology import (
    declare_exchanges,
    declare_queues,
    find_missing_queues,
    open_channel,
    rebind_queues,
)
from warrener.broker.topology import REJECT_WHEN_FULL_QUEUES
from warrener.broker.validation import build_nack_error, build_unroutable_error, check_publishable, is_publishable
from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import BrokerUnavailableError

_REBIND_INTERVAL_S = 3.0
"""How often bindings are renewed. Shorter: deleted ones are whole again sooner; the broker looks at each binding of
each program as often."""

T = TypeVar("T")
log = structlog.get_logger(__name__)


class RabbitMQBroker(AsyncCloseable):
    """A connection to RabbitMQ that heals by itself; made by `connect`."""

    def __init__(self, url: str, *, name: str, timeout_s: float, heartbeat_s: int) -> None:
        nodes = parse_broker_url(url)
        self._quorum = nodes.quorum
        self._timeout_s = timeout_s
        self._publish_connection: ReconnectingConnection[ConfirmPublisher] = ReconnectingConnection(
            nodes,
            name=f"{name} publish",
            heartbeat_s=heartbeat_s,
            timeout_s=timeout_s,
            prepare=self._prepare_publishing,
        )
        self._consume_connection: ReconnectingConnection[AmqpConnection] = ReconnectingConnection(
            nodes,
            name=f"{name} consume",
            heartbeat_s=heartbeat_s,
            timeout_s=timeout_s,
            prepare=_prepare_consuming,
        )
        self._rejecting_queues = dict(REJECT_WHEN_FULL_QUEUES)
        self._alarm = ResourceAlarm(self._publish_connection.address)
        self._subscriptions: dict[AmqpSubscription, None] = {}
        self._closed = False
        self._tasks = [
            asyncio.create_task(self._publish_connection.run(), name=f"broker connection {name} publish"),
            asyncio.create_task(self._consume_connection.run(), name=f"broker connection {name} consume"),
            asyncio.create_task(self._rebind_periodically(), name=f"bindings of {name}"),
        ]

    @classmethod
    def connect(cls, url: str, *, name: str, timeout_s: float = 10.0, heartbeat_s: int = 5) -> Self:
        """Begin to connect, and try for ever: an outage is logged once, and ends by itself.

        `url` may name the nodes of a cluster, as `amqp_place` says; raises InvalidSettings.

        `timeout_s`: how long a call waits for the broker. `heartbeat_s`: a frozen broker is noticed after three of
        these and three seconds; smaller values cost a little traffic.
        """
        return cls(url, name=name, timeout_s=timeout_s, heartbeat_s=heartbeat_s)

    async def declare(self, queues: Iterable[QueueDeclaration]) -> Sequence[str]:
        queues = self._register_queues(queues)
        with translate_errors(f"declaring queues at {self._consume_connection.address}"):
            connection = await self._wait_for_connection(self._consume_connection)
            async with asyncio.timeout(self._timeout_s):
                missing = await find_missing_queues(connection, queues)
                # A channel of its own: the broker closes it when a queue differs.
                channel = await open_channel(connection)
                try:
                    await declare_queues(channel, queues, quorum=self._quorum)
                finally:
                    await channel.close()
        return missing

    async def publish(self, message: Message) -> None:
        check_publishable(message)
        try:
            await self._send_and_confirm(message.kind, lambda publisher: publisher.publish(message))
        except MessageReturnedError as error:
            raise build_unroutable_error(message) from error
        except MessageNackedError as error:
            raise build_nack_error(
                message, self._rejecting_queues.get((message.exchange, message.routing_key))
            ) from error

    async def publish_best_effort(self, messages: Sequence[Message]) -> None:
        publishable = [message for message in messages if is_publishable(message)]
        if publishable:
            with suppress(MessageNackedError):
                await self._send_and_confirm(
                    publishable[0].kind, lambda publisher: publisher.publish_best_effort(publishable)
                )

    async def _send_and_confirm(self, kind: str, send: Callable[[ConfirmPublisher], asyncio.Future[None]]) -> None:
        """Send messages and wait for their confirm."""
        with translate_errors(f"publishing a {kind} message at {self._publish_connection.address}"):
            publisher = await self._wait_for_connection(self._publish_connection)
            try:
                async with asyncio.timeout(self._timeout_s):
                    if self._alarm.reason:
                        await self._alarm.wait_until_cleared()
                    await send(publisher)
            except TimeoutError as error:
                if self._alarm.reason:
                    raise self._alarm.build_blocked_error(kind) from error
                raise

    async def subscribe(
        self, queues: Sequence[QueueDeclaration], *, prefetch: int, on_queue_lost: QueueLostCallback | None = None
    ) -> AmqpSubscription:
        """Declare these queues and consume them, as `Broker.subscribe` says.

        If the broker is away, this returns after a while all the same, and deliveries come when the broker is back.
        """
        self._check_open()
        queues = self._register_queues(queues)
        subscription = AmqpSubscription(
            self._consume_connection,
            queues,
            prefetch=prefetch,
            timeout_s=self._timeout_s,
            quorum=self._quorum,
            lost=on_queue_lost,
            on_closed=self._remove_subscription,
        )
        self._subscriptions[subscription] = None
        try:
            await subscription.wait_until_started()
        except BaseException:
            await subscription.close()
            raise
        return subscription

    async def is_ready(self) -> bool:
        return not self.get_error()

    def get_error(self) -> str:
        if self._closed:
            return "this connection to the broker was closed"
        for connection in (self._publish_connection, self._consume_connection):
            if not connection.is_connected:
                return str(connection.build_unavailable_error())
        return self._alarm.describe()

    def reconnect(self, reason: str) -> None:
        self._publish_connection.reconnect(reason)
        self._consume_connection.reconnect(reason)

    async def close(self) -> None:
        self._closed = True
        while self._subscriptions:
            await self._subscriptions.popitem()[0].close()
        await cancel_and_wait(*self._tasks)

    async def _rebind_periodically(self) -> None:
        """Bind the consumed queues again and again: a binding may be removed, or an exchange with all of its own."""
        while True:
            await asyncio.sleep(_REBIND_INTERVAL_S)
            queues = [queue for subscription in self._subscriptions for queue in subscription.queues]
            if not queues or not self._consume_connection.is_connected:
                continue
            try:
                with translate_errors("binding queues again"):
                    async with asyncio.timeout(self._timeout_s):
                        await self._rebind(queues)
            except BrokerUnavailableError as error:
                log.debug("cannot bind queues again", reason=str(error))

    async def _rebind(self, queues: Sequence[QueueDeclaration]) -> None:
        connection = await self._consume_connection.get()
        try:
            await rebind_queues(connection, queues)
        except ChannelNotFoundEntity as error:
            log.warning("an exchange or a queue is gone; making it anew", reason=describe_error(error))
            await declare_exchanges(connection)
            await rebind_queues(connection, queues)

    def _remove_subscription(self, subscription: AmqpSubscription) -> None:
        self._subscriptions.pop(subscription, None)

    def _register_queues(self, queues: Iterable[QueueDeclaration]) -> list[QueueDeclaration]:
        """Remember which of these queues refuse messages when they are full: the broker's refusal names no queue."""
        queue_list = list(queues)
        self._rejecting_queues.update(
            (binding, queue) for queue in queue_list if queue.rejects_when_full for binding in queue.bindings
        )
        return queue_list

    async def _prepare_publishing(self, connection: AmqpConnection) -> ConfirmPublisher:
        await declare_exchanges(connection)
        channel = await open_channel(connection, confirms=True)
        self._alarm.watch(connection)
        # The broker closes the channel when an exchange was deleted: a new connection declares it again.
        channel.closing.add_done_callback(
            lambda closing: self._publish_connection.reconnect(_describe_close_reason(closing))
        )
        return ConfirmPublisher(connection, channel)

    async def _wait_for_connection(self, connection: ReconnectingConnection[T]) -> T:
        self._check_open()
        if connection.is_connected:
            return await connection.get()  # at once
        try:
            async with asyncio.timeout(self._timeout_s):
                return await connection.get()
        except TimeoutError:
            raise connection.build_unavailable_error() from None

    def _check_open(self) -> None:
        if self._closed:
            raise BrokerUnavailableError("this connection to the broker was closed")


async def _prepare_consuming(connection: AmqpConnection) -> AmqpConnection:
    await declare_exchanges(connection)
    return connection


def _describe_close_reason(closing: asyncio.Future[None]) -> str:
    error = None if closing.cancelled() else closing.exception()
    return describe_error(error) if error else "the channel for publishing was closed"
