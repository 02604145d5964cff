"""Publish messages on one channel in confirm mode, with many messages in flight.

When RabbitMQ is low on memory or disk space, it raises an alarm, notifies publishers and stops reading from their
connections. Messages written to a blocked connection would sit in its buffers and then all arrive together when the
alarm clears. Publishers therefore write nothing during an alarm, and wait for it to clear.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

import aio_pika
import structlog
from aio_pika.abc import AbstractChannel, AbstractConnection
from aio_pika.exceptions import DeliveryError

from warrener.broker.base import Message
from warrener.broker.rabbitmq.connection import get_transport, is_blocked

log = structlog.get_logger(__name__)


class ConfirmPublisher:
    """Publishes messages on a channel that is in confirm mode and raises an error for returned messages."""

    def __init__(self, connection: AbstractConnection, channel: AbstractChannel, user: str) -> None:
        self._transport = get_transport(connection)
        self._channel = channel
        self._user = user
        self._alarm: asyncio.Future[None] | None = None  # It is pending while the broker blocks the connection.
        channel.close_callbacks.add(self._on_channel_closed)

    @property
    def is_blocked(self) -> bool:
        """Whether `check_alarm` has found an alarm that has not cleared since."""
        return self._alarm is not None and not self._alarm.done()

    async def publish(self, message: Message) -> None:
        """Wait until there is no alarm, publish the message, and wait for the confirm. The caller applies a timeout.

        Raises:
            PublishError: If the message is mandatory and matches no queue.
            DeliveryError: If the broker rejects the message.
        """
        await self._transport.ready()
        exchange = await self._channel.get_exchange(message.exchange, ensure=False)
        await exchange.publish(self._convert(message), message.routing_key, mandatory=message.mandatory)

    async def publish_best_effort(self, messages: Sequence[Message]) -> None:
        """Publish messages in order, and wait for their confirms. Those that the broker does not store are dropped."""
        results = await asyncio.gather(*map(self._publish_or_drop, messages), return_exceptions=True)
        for result in results:
            if result is not None:
                raise result

    async def check_alarm(self) -> bool:
        """Return whether the broker is blocking this connection. The start and the end of an alarm are logged."""
        if not self.is_blocked and await is_blocked(self._transport):
            log.warning("the broker is blocked by a memory or disk alarm")
            self._alarm = asyncio.ensure_future(self._wait_for_alarm_to_clear())
        return self.is_blocked

    async def _wait_for_alarm_to_clear(self) -> None:
        await self._transport.ready()
        log.info("the broker accepts messages again")

    async def _publish_or_drop(self, message: Message) -> None:
        with suppress(DeliveryError):
            await self.publish(message)

    def _on_channel_closed(self, *_: object) -> None:
        if self._alarm is not None:
            self._alarm.cancel()

    def _convert(self, message: Message) -> aio_pika.Message:
        modes = aio_pika.DeliveryMode
        return aio_pika.Message(
            message.body,
            content_type="application/json",
            type=message.kind,
            message_id=message.message_id,
            user_id=self._user,
            priority=message.priority,
            delivery_mode=modes.PERSISTENT if message.durable else modes.NOT_PERSISTENT,
            expiration=None if message.expires is None else max(0.0, message.expires.total_seconds()),
            reply_to=message.reply_to,
            correlation_id=message.correlation_id,
            headers=dict(message.headers),
        )
