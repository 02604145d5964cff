"""The RabbitMQ implementation of `warrener.broker.base.Broker`.

Publishing and consuming use separate connections. When RabbitMQ is low on memory or disk space, it blocks connections
that publish, and consuming and acknowledging must keep working. All publishing uses a single channel in confirm mode,
with many messages in flight.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Self, TypeVar

from aio_pika.abc import AbstractConnection
from aio_pika.exceptions import DeliveryError, PublishError

from warrener.broker.base import Message, QueueDeclaration, QueueLostCallback
from warrener.broker.permissions import BrokerPermissions, get_user_permissions
from warrener.broker.rabbitmq.channels import ChannelPool, open_channel
from warrener.broker.rabbitmq.connection import ReconnectingConnection, describe_alarm, parse_broker_url
from warrener.broker.rabbitmq.errors import describe_error, get_missing_exchange, translate_errors
from warrener.broker.rabbitmq.publisher import ConfirmPublisher
from warrener.broker.rabbitmq.subscription import AmqpSubscription
from warrener.broker.rabbitmq.topology import declare_exchanges, declare_queues, find_missing_queues, probe_exchange
from warrener.broker.topology import find_destination_queue
from warrener.broker.validation import build_nack_error, build_unroutable_error, check_publishable, is_publishable
from warrener.core.closeable import AsyncCloseable
from warrener.core.concurrency import cancel_and_wait
from warrener.core.errors import BrokerBlockedError, BrokerUnavailableError

T = TypeVar("T")


class RabbitMQBroker(AsyncCloseable):
    """A RabbitMQ client that reconnects automatically. Create it with `connect`."""

    def __init__(
        self, url: str, *, name: str, timeout_s: float, heartbeat_s: int, permissions: BrokerPermissions | None = None
    ) -> None:
        nodes = parse_broker_url(url)
        self.user = nodes.urls[0].user or "guest"
        self._permissions = permissions or get_user_permissions(self.user)
        self._missing_exchange: str | None = None  # The one for which the broker has closed the publishing channel.
        self._quorum = nodes.quorum
        self._timeout_s = timeout_s
        self._publish_connection: ReconnectingConnection[ConfirmPublisher] = ReconnectingConnection(
            nodes,
            name=f"{name} publish",
            heartbeat_s=heartbeat_s,
            timeout_s=timeout_s,
            prepare=self._prepare_publishing,
        )
        self._consume_connection: ReconnectingConnection[ChannelPool] = ReconnectingConnection(
            nodes,
            name=f"{name} consume",
            heartbeat_s=heartbeat_s,
            timeout_s=timeout_s,
            prepare=self._prepare_exchanges,
        )
        self._rejecting_queues: dict[tuple[str, str], QueueDeclaration] = {}
        self._publisher: ConfirmPublisher | None = None  # The most recent one.
        self._subscriptions: dict[AmqpSubscription, None] = {}
        self._closed = False
        self._tasks = [
            asyncio.create_task(self._publish_connection.run(), name=f"broker connection {name} publish"),
            asyncio.create_task(self._consume_connection.run(), name=f"broker connection {name} consume"),
        ]

    @classmethod
    def connect(
        cls,
        url: str,
        *,
        name: str,
        timeout_s: float = 10.0,
        heartbeat_s: int = 5,
        permissions: BrokerPermissions | None = None,
    ) -> Self:
        """Start connecting in the background, and keep retrying indefinitely. Each outage is logged once.

        Args:
            url: The broker URL. It may list several cluster nodes; see `warrener.broker.rabbitmq.connection`.
            name: The connection name that the broker's administrators see.
            timeout_s: How long a call waits for the broker.
            heartbeat_s: The AMQP heartbeat interval. An unresponsive broker is detected after three intervals plus
                three to five seconds. Smaller values cause slightly more traffic.
            permissions: The permissions that the URL's user is known to have. By default, they follow from its name.

        Raises:
            InvalidSettingsError: If the URL is invalid.
        """
        return cls(url, name=name, timeout_s=timeout_s, heartbeat_s=heartbeat_s, permissions=permissions)

    async def declare(self, queues: Iterable[QueueDeclaration]) -> Sequence[str]:
        queues = self._register_queues(queues)
        with translate_errors(f"declaring queues at {self._consume_connection.address}"):
            channels = await self._wait_for_connection(self._consume_connection)
            async with asyncio.timeout(self._timeout_s):
                missing = await find_missing_queues(channels, queues)
                # Use a separate channel, because the broker closes it if a queue has different arguments.
                async with channels.borrow() as channel:
                    await declare_queues(channel, queues, quorum=self._quorum)
        return missing

    async def publish(self, message: Message) -> None:
        check_publishable(message)
        await self._send_and_confirm(message.kind, lambda publisher: self._publish_or_explain(publisher, message))

    async def publish_best_effort(self, messages: Sequence[Message]) -> None:
        publishable = [message for message in messages if is_publishable(message)]
        if publishable:
            kind = publishable[0].kind
            await self._send_and_confirm(kind, lambda publisher: publisher.publish_best_effort(publishable))

    async def _publish_or_explain(self, publisher: ConfirmPublisher, message: Message) -> None:
        try:
            await publisher.publish(message)
        except PublishError as error:
            raise build_unroutable_error(message) from error
        except DeliveryError as error:
            route = message.exchange, message.routing_key
            queue = self._rejecting_queues.get(route) or find_destination_queue(*route)
            raise build_nack_error(message, queue) from error

    async def _send_and_confirm(self, kind: str, send: Callable[[ConfirmPublisher], Awaitable[None]]) -> None:
        """Call `send` with the current publisher, and report a timeout during a resource alarm as that alarm."""
        address = self._publish_connection.address
        with translate_errors(f"publishing a {kind} message at {address}"):
            publisher = await self._wait_for_connection(self._publish_connection)
            try:
                async with asyncio.timeout(self._timeout_s):
                    await send(publisher)
            except TimeoutError as error:
                if await publisher.check_alarm():
                    raise BrokerBlockedError(f"publishing a {kind} message: {describe_alarm(address)}") from error
                raise

    async def subscribe(
        self, queues: Sequence[QueueDeclaration], *, prefetch: int, on_queue_lost: QueueLostCallback | None = None
    ) -> AmqpSubscription:
        """Declare the given queues and start consuming from them. See `Broker.subscribe`.

        If the broker is unavailable, this method still returns after the timeout. Deliveries start once the broker is
        available again.
        """
        self._check_open()
        queues = self._register_queues(queues)
        subscription = AmqpSubscription(
            self._consume_connection,
            queues,
            prefetch=prefetch,
            timeout_s=self._timeout_s,
            quorum=self._quorum,
            permissions=self._permissions,
            on_queue_lost=on_queue_lost,
            on_closed=self._remove_subscription,
        )
        self._subscriptions[subscription] = None
        try:
            await subscription.wait_until_started()
        except BaseException:
            await subscription.close()
            raise
        return subscription

    def get_error(self) -> str:
        if self._closed:
            return "this connection to the broker was closed"
        for connection in (self._publish_connection, self._consume_connection):
            if not connection.is_connected:
                return str(connection.build_unavailable_error())
        if self._publisher is not None and self._publisher.is_blocked:
            return describe_alarm(self._publish_connection.address)
        return ""

    def reconnect(self, reason: str) -> None:
        self._publish_connection.reconnect(reason)
        self._consume_connection.reconnect(reason)

    async def close(self) -> None:
        self._closed = True
        while self._subscriptions:
            await self._subscriptions.popitem()[0].close()
        await cancel_and_wait(*self._tasks)

    def _remove_subscription(self, subscription: AmqpSubscription) -> None:
        self._subscriptions.pop(subscription, None)

    def _register_queues(self, queues: Iterable[QueueDeclaration]) -> list[QueueDeclaration]:
        """Record which of the queues reject messages when they are full, and return all the queues as a list.

        The record is used for error messages, because the broker's rejection (nack) does not name the queue.
        """
        queue_list = list(queues)
        self._rejecting_queues.update(
            (binding, queue) for queue in queue_list if queue.rejects_when_full for binding in queue.bindings
        )
        return queue_list

    async def _prepare_exchanges(self, connection: AbstractConnection) -> ChannelPool:
        channels = ChannelPool(connection)
        await declare_exchanges(channels, self._permissions)
        return channels

    async def _prepare_publishing(self, connection: AbstractConnection) -> ConfirmPublisher:
        has_declared = await declare_exchanges(ChannelPool(connection), self._permissions)
        channel = await open_channel(connection, confirms=True)
        if self._missing_exchange is not None and not has_declared:
            # The connection counts as down until the exchange exists, so that this is one outage, and is logged once.
            await probe_exchange(channel, self._missing_exchange)
        self._missing_exchange = None

        def reconnect(_: object, error: BaseException | None) -> None:
            if connection.transport is not None:  # Otherwise, its successor may already be connected.
                self._missing_exchange = get_missing_exchange(error)
                self._publish_connection.reconnect(describe_error(error) if error else "the channel was closed")

        # The broker closes the channel if an exchange is missing. Reconnecting declares it, or waits for it.
        channel.close_callbacks.add(reconnect)
        self._publisher = ConfirmPublisher(connection, channel, self.user)
        return self._publisher

    async def _wait_for_connection(self, connection: ReconnectingConnection[T]) -> T:
        self._check_open()
        if connection.is_connected:
            return await connection.get()  # This returns immediately, so no timeout is needed.
        try:
            async with asyncio.timeout(self._timeout_s):
                return await connection.get()
        except TimeoutError:
            raise connection.build_unavailable_error() from None

    def _check_open(self) -> None:
        if self._closed:
            raise BrokerUnavailableError("this connection to the broker was closed")
