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

from warrener.broker.base import Message, OnGone, Queue
from warrener.broker.rabbitmq.connection import Alarm, Link, read_place
from warrener.broker.rabbitmq.errors import end, explain, translated
from warrener.broker.rabbitmq.frames import Connection
from warrener.broker.rabbitmq.publisher import Nacked, Publisher, Returned
from warrener.broker.rabbitmq.subscription import AmqpSubscription
from warrener.broker.rabbitmq.topology import (
    bind_again,
    declare_exchanges,
    declare_queues,
    missing_queues,
    open_channel,
)
from warrener.broker.validation import check_publishable, is_publishable, nacked, unroutable
from warrener.core.closeable import Closing
from warrener.core.errors import BrokerUnavailable
from warrener.messages.topology import REFUSING

_BIND_EVERY_S = 3.0
"""How often bindings are renewed. Shorter: deleted ones are whole again sooner; the broker looks at each binding of
each program as often."""

T = TypeVar("T")
log = structlog.get_logger(__name__)


class RabbitMQ(Closing):
    """A connection to RabbitMQ that heals by itself; made by `connect`."""

    def __init__(self, url: str, *, name: str, timeout_s: float, heartbeat_s: int) -> None:
        place = read_place(url)
        self._quorum = place.quorum
        self._timeout_s = timeout_s
        self._publishing: Link[Publisher] = Link(
            place,
            name=f"{name} publish",
            heartbeat_s=heartbeat_s,
            timeout_s=timeout_s,
            prepare=self._prepare_publishing,
        )
        self._consuming: Link[Connection] = Link(
            place,
            name=f"{name} consume",
            heartbeat_s=heartbeat_s,
            timeout_s=timeout_s,
            prepare=_prepare_consuming,
        )
        self._refusing = dict(REFUSING)
        self._alarm = Alarm(self._publishing.where)
        self._subscriptions: dict[AmqpSubscription, None] = {}
        self._closed = False
        self._lives = [
            asyncio.create_task(self._publishing.run(), name=f"broker connection {name} publish"),
            asyncio.create_task(self._consuming.run(), name=f"broker connection {name} consume"),
            asyncio.create_task(self._keep_bound(), name=f"bindings of {name}"),
        ]

    @classmethod
    def connect(cls, url: str, *, name: str, timeout_s: float = 10.0, heartbeat_s: int = 5) -> Self:
        """Begin to connect, and try for ever: an outage is logged once, and ends by itself.

        `url` may name the nodes of a cluster, as `amqp_place` says; raises InvalidSettings.

        `timeout_s`: how long a call waits for the broker. `heartbeat_s`: a frozen broker is noticed after three of
        these and three seconds; smaller values cost a little traffic.
        """
        return cls(url, name=name, timeout_s=timeout_s, heartbeat_s=heartbeat_s)

    async def declare(self, queues: Iterable[Queue]) -> Sequence[str]:
        queues = self._noted(queues)
        with translated(f"declaring queues at {self._consuming.where}"):
            connection = await self._wait_for(self._consuming)
            async with asyncio.timeout(self._timeout_s):
                missing = await missing_queues(connection, queues)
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
            await self._sent(message.kind, lambda publisher: publisher.publish(message))
        except Returned as error:
            raise unroutable(message) from error
        except Nacked as error:
            raise nacked(message, self._refusing.get((message.exchange, message.routing_key))) from error

    async def throw(self, messages: Sequence[Message]) -> None:
        light = [message for message in messages if is_publishable(message)]
        if light:
            with suppress(Nacked):
                await self._sent(light[0].kind, lambda publisher: publisher.throw(light))

    async def _sent(self, kind: str, send: Callable[[Publisher], asyncio.Future[None]]) -> None:
        """Send messages and wait for their confirm."""
        with translated(f"publishing a {kind} message at {self._publishing.where}"):
            publisher = await self._wait_for(self._publishing)
            try:
                async with asyncio.timeout(self._timeout_s):
                    if self._alarm.reason:
                        await self._alarm.over()
                    await send(publisher)
            except TimeoutError as error:
                if self._alarm.reason:
                    raise self._alarm.blocked(kind) from error
                raise

    async def subscribe(
        self, queues: Sequence[Queue], *, prefetch: int, lost: OnGone | None = None
    ) -> AmqpSubscription:
        """Declare these queues and consume them, as `Broker.subscribe` says.

        If the broker is away, this returns after a while all the same, and deliveries come when the broker is back.
        """
        self._check_open()
        queues = self._noted(queues)
        subscription = AmqpSubscription(
            self._consuming, queues, prefetch=prefetch, timeout_s=self._timeout_s, quorum=self._quorum, lost=lost,
            closed=self._forget,
        )  # fmt: skip
        self._subscriptions[subscription] = None
        try:
            await subscription.started()
        except BaseException:
            await subscription.close()
            raise
        return subscription

    async def ready(self) -> bool:
        return not self.trouble()

    def trouble(self) -> str:
        if self._closed:
            return "this connection to the broker was closed"
        for link in (self._publishing, self._consuming):
            if not link.up:
                return str(link.unavailable())
        return self._alarm.trouble()

    def renew(self, why: str) -> None:
        self._publishing.drop(why)
        self._consuming.drop(why)

    async def close(self) -> None:
        self._closed = True
        while self._subscriptions:
            await self._subscriptions.popitem()[0].close()
        await end(*self._lives)

    async def _keep_bound(self) -> None:
        """Bind the consumed queues again and again: a binding may be removed, or an exchange with all of its own."""
        while True:
            await asyncio.sleep(_BIND_EVERY_S)
            queues = [queue for subscription in self._subscriptions for queue in subscription.queues]
            if not queues or not self._consuming.up:
                continue
            try:
                with translated("binding queues again"):
                    async with asyncio.timeout(self._timeout_s):
                        await self._bind_again(queues)
            except BrokerUnavailable as error:
                log.debug("cannot bind queues again", reason=str(error))

    async def _bind_again(self, queues: Sequence[Queue]) -> None:
        connection = await self._consuming.get()
        try:
            await bind_again(connection, queues)
        except ChannelNotFoundEntity as error:
            log.warning("an exchange or a queue is gone; making it anew", reason=explain(error))
            await declare_exchanges(connection)
            await bind_again(connection, queues)

    def _forget(self, subscription: AmqpSubscription) -> None:
        self._subscriptions.pop(subscription, None)

    def _noted(self, queues: Iterable[Queue]) -> list[Queue]:
        """Remember which of these queues refuse messages when they are full: the broker's refusal names no queue."""
        noted = list(queues)
        self._refusing.update((binding, queue) for queue in noted if queue.refuses for binding in queue.bindings)
        return noted

    async def _prepare_publishing(self, connection: Connection) -> Publisher:
        await declare_exchanges(connection)
        channel = await open_channel(connection, confirms=True)
        self._alarm.watch(connection)
        # The broker closes the channel when an exchange was deleted: a new connection declares it again.
        channel.closing.add_done_callback(lambda closing: self._publishing.drop(_why_closed(closing)))
        return Publisher(connection, channel)

    async def _wait_for(self, link: Link[T]) -> T:
        self._check_open()
        if link.up:
            return await link.get()  # at once
        try:
            async with asyncio.timeout(self._timeout_s):
                return await link.get()
        except TimeoutError:
            raise link.unavailable() from None

    def _check_open(self) -> None:
        if self._closed:
            raise BrokerUnavailable("this connection to the broker was closed")


async def _prepare_consuming(connection: Connection) -> Connection:
    await declare_exchanges(connection)
    return connection


def _why_closed(closing: asyncio.Future[None]) -> str:
    error = None if closing.cancelled() else closing.exception()
    return explain(error) if error else "the channel for publishing was closed"
