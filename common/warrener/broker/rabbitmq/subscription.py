"""Consume from RabbitMQ queues over one channel, which is reopened if it fails or its connection is lost."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import structlog
from aiormq import spec
from aiormq.abc import AbstractChannel, DeliveredMessage
from aiormq.channel import Channel

from warrener.broker.base import BrokerDelivery, QueueDeclaration, QueueLostCallback
from warrener.broker.rabbitmq.connection import ReconnectingConnection
from warrener.broker.rabbitmq.errors import AMQP_ERRORS, describe_error, translate_errors
from warrener.broker.rabbitmq.frame_codec import AmqpConnection, ChannelFrameHandler, IncomingAmqpMessage
from warrener.broker.rabbitmq.topology import close_channel, declare_queues, find_missing_queues, open_channel
from warrener.broker.validation import build_missing_queue_error
from warrener.core.backoff import Backoff
from warrener.core.concurrency import cancel_and_wait, count_cancellations, raise_if_cancelled, wait_for_event
from warrener.core.errors import BrokerUnavailableError

_TIMEOUT_PER_QUEUE_S = 0.5
"""Extra time allowed for each queue declaration. A busy broker that has lost its queues must recreate many of them."""
_HEALTH_CHECK_INTERVAL_S = 10.0
_MAX_STALLED_CHECKS = 2
_CLOSE_TIMEOUT_S = 5.0
_MAX_UNTRUSTED_BYTES = 256 * 1024 * 1024
"""How much of a worker pool's messages is buffered. The broker limits only their number, and does so for each queue."""

log = structlog.get_logger(__name__)


class AmqpSubscription:
    """A RabbitMQ subscription, created by `RabbitMQBroker.subscribe`.

    All methods act on the current channel. Deliveries from an earlier channel are ignored, because their tags are no
    longer valid.
    """

    def __init__(
        self,
        connection: ReconnectingConnection[AmqpConnection],
        queues: Sequence[QueueDeclaration],
        *,
        prefetch: int,
        timeout_s: float,
        quorum: bool = False,
        on_queue_lost: QueueLostCallback | None = None,
        on_closed: Callable[[AmqpSubscription], object],
    ) -> None:
        """Start consuming in a background task. `on_closed` is called when the subscription closes."""
        self._connection = connection
        self._queues = {queue.name: queue for queue in queues}
        self._prefetch = prefetch
        self._timeout_s = timeout_s
        self._declare_timeout_s = timeout_s + _TIMEOUT_PER_QUEUE_S * len(self._queues)
        self._quorum = quorum
        self._on_queue_lost = on_queue_lost
        self._on_closed = on_closed
        self._delivery_count = 0  # The total across all channels.
        self._channel: Channel | None = None
        self._consuming: set[str] = set()  # Queue names, which also serve as consumer tags.
        self._arrived: deque[IncomingAmqpMessage] = deque()
        self._arrived_bytes = 0
        self._unacked: dict[int, None] = {}  # The tags that `receive` has returned, in ascending order.
        self._consumer_lock = asyncio.Lock()
        self._ack_lock = asyncio.Lock()  # Separate, so that an ack does not wait for the round trips of `pause`.
        self._changed = asyncio.Event()
        self._broken = asyncio.Event()
        self._paused = False
        self._closed = False
        self._last_logged_error = ""  # Used to log a repeated failure only once.
        self._first_try: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._task = asyncio.create_task(self._run(), name=f"subscription to {', '.join(self._queues)}")

    @property
    def queues(self) -> Iterable[QueueDeclaration]:
        """The queues of this subscription, or no queues while it has no open channel."""
        return () if self._channel is None else self._queues.values()

    async def wait_until_started(self) -> None:
        """Wait, up to the timeout, for the first attempt to declare and consume. Raise its error if it fails."""
        await asyncio.wait([self._first_try], timeout=self._timeout_s)
        if self._first_try.done():
            self._first_try.result()
        else:
            self._first_try.set_result(None)  # Later errors are logged instead of raised.

    async def receive(self, limit: int) -> Sequence[BrokerDelivery]:
        while True:
            if self._closed:
                raise BrokerUnavailableError("this subscription was closed")
            count = min(limit, len(self._arrived), self._prefetch - len(self._unacked))
            if count > 0:
                return [self._build_delivery(self._arrived.popleft()) for _ in range(count)]
            self._changed.clear()
            await self._changed.wait()

    async def ack(self, deliveries: Iterable[BrokerDelivery]) -> None:
        await self._settle_deliveries(deliveries, requeue=False)

    async def requeue(self, deliveries: Iterable[BrokerDelivery]) -> None:
        await self._settle_deliveries(deliveries, requeue=True)

    async def pause(self) -> None:
        self._paused = True
        async with self._lock_channel(self._consumer_lock) as channel:
            if channel is not None:
                await self._stop_consuming(channel)

    async def resume(self) -> None:
        self._paused = False
        async with self._lock_channel(self._consumer_lock) as channel:
            if channel is not None and not self._consuming:
                # A busy worker resumes for nearly every task. An error still closes the channel, and is handled then.
                await self._start_consuming(channel, nowait=True)

    async def close(self) -> None:
        self._closed = True
        self._changed.set()
        await cancel_and_wait(self._task)
        self._on_closed(self)

    @asynccontextmanager
    async def _lock_channel(self, lock: asyncio.Lock) -> AsyncIterator[Channel | None]:
        """Hold a lock for a limited time and yield the channel. Yield `None` if the lock is not acquired in time.

        If the channel fails or hangs, it is abandoned and the broker requeues its deliveries. The timeout is needed
        because, on a connection that has just closed, the library either waits forever for its own writer or cancels
        the waiting task.
        """
        acquired = False
        try:
            with translate_errors("using a channel"):
                async with asyncio.timeout(self._timeout_s), lock:
                    acquired = True
                    yield self._channel
        except BrokerUnavailableError:
            self._broken.set()
        if not acquired:
            yield None

    # Channel lifecycle

    async def _run(self) -> None:
        backoff = Backoff()
        while not self._closed:
            connection = await self._connection.get()
            try:
                await self._run_channel(connection)
            except asyncio.CancelledError:
                if count_cancellations():
                    raise
                # Otherwise, the library cancelled its own pending calls because the connection broke.
            except (BrokerUnavailableError, *AMQP_ERRORS) as error:
                self._record_failure(error)
                if isinstance(error, TimeoutError):
                    self._connection.reconnect("a channel did not respond in time")
                await backoff.wait()
            except Exception:  # An unexpected error must not stop the subscription.
                log.exception("subscription failed unexpectedly", queues=list(self._queues))
                await backoff.wait()

    async def _run_channel(self, connection: AmqpConnection) -> None:
        """Open a channel, declare the queues, and consume until the channel fails."""
        self._broken.clear()
        channel: Channel | None = None
        frame_handler: ChannelFrameHandler | None = None
        try:
            async with asyncio.timeout(self._declare_timeout_s) as timeout:
                await self._report_missing_queues(connection)
                channel = await open_channel(connection)
                connection.frame_handlers[channel.number] = frame_handler = ChannelFrameHandler(
                    on_deliver=partial(self._on_deliver, channel)
                )
                channel.closing.add_done_callback(lambda _: self._broken.set())
                channel.on_consumer_cancel_callbacks.add(self._on_cancelled)
                await declare_queues(
                    channel, self._queues.values(), quorum=self._quorum, on_progress=partial(self._extend, timeout)
                )
                await channel.basic_qos(prefetch_count=self._prefetch)
                async with self._consumer_lock:
                    self._channel = channel
                    if not self._paused:
                        await self._start_consuming(channel)
            raise_if_cancelled()
            self._record_success()
            await self._monitor_channel(channel)
        finally:
            self._channel = None
            self._consuming.clear()
            self._arrived.clear()
            self._unacked.clear()
            self._changed.set()  # The prefetch window is empty again.
            if channel is not None:
                await self._close_channel(channel)
                # Another channel may already have reused the number.
                if connection.frame_handlers.get(channel.number) is frame_handler:
                    del connection.frame_handlers[channel.number]

    def _extend(self, timeout: asyncio.Timeout) -> None:
        """Restart a timeout. A slow broker must not cause a reconnection, which interrupts all other subscriptions."""
        if not timeout.expired():
            timeout.reschedule(asyncio.get_running_loop().time() + self._declare_timeout_s)

    async def _report_missing_queues(self, connection: AmqpConnection) -> None:
        """Call the queue-lost callback for each missing durable queue, because its messages have been lost."""
        queues = [queue for queue in self._queues.values() if queue.passive or self._on_queue_lost is not None]
        missing = await find_missing_queues(connection, queues)
        if self._on_queue_lost is not None:
            for name in missing:
                self._on_queue_lost(name)
        for name in missing:
            if self._queues[name].passive:
                raise build_missing_queue_error(name)

    def _on_cancelled(self, frame: spec.Basic.Cancel | spec.Basic.CancelOk) -> None:
        """Handle the broker cancelling a consumer, which means that its queue was deleted or its node went down."""
        queue = self._queues.get(frame.consumer_tag or "")
        if isinstance(frame, spec.Basic.Cancel) and queue is not None and not queue.exclusive and self._on_queue_lost:
            self._on_queue_lost(queue.name)
        self._broken.set()

    async def _monitor_channel(self, channel: Channel) -> None:
        """Wait until the channel fails. Also poll the queues, because the broker does not report every failure.

        This method raises an exception if a queue is missing, the channel does not respond, or messages are waiting but
        are not being delivered.
        """
        stalled_checks = 0
        while not await wait_for_event(self._broken, _HEALTH_CHECK_INTERVAL_S):
            before = self._delivery_count
            async with asyncio.timeout(self._declare_timeout_s):
                waiting = sum([await _count_messages(channel, name) for name in self._queues])
            could_take = self._consuming and not self._arrived and not self._unacked
            stalled_checks = stalled_checks + 1 if waiting and could_take and self._delivery_count == before else 0
            if stalled_checks >= _MAX_STALLED_CHECKS:
                raise BrokerUnavailableError(
                    f"{waiting} messages are queued but none is being delivered; resubscribing"
                )

    async def _close_channel(self, channel: Channel) -> None:
        """Close the channel, which requeues its unacknowledged deliveries.

        If the subscription itself is closing, its exclusive queues are deleted first.
        """
        with suppress(*AMQP_ERRORS):
            try:
                async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                    if self._closed and not channel.is_closed:
                        for queue in self._queues.values():
                            if queue.exclusive:
                                await channel.basic_cancel(queue.name)
                                await channel.queue_delete(queue.name)
            finally:  # A channel that stayed open would keep receiving messages that nobody reads.
                await close_channel(channel)

    async def _start_consuming(self, channel: Channel, *, nowait: bool = False) -> None:
        for name in self._queues:
            self._consuming.add(name)
            channel.consumers[name] = _ignore_delivery  # As `basic_consume` does, which always waits for the reply.
            await channel.rpc(spec.Basic.Consume(queue=name, consumer_tag=name, nowait=nowait))

    async def _stop_consuming(self, channel: Channel) -> None:
        for name in sorted(self._consuming):
            await channel.basic_cancel(name)
        self._consuming.clear()
        while self._arrived:
            await channel.basic_nack(self._arrived.pop().delivery_tag, requeue=True, wait=False)

    def _on_deliver(self, channel: Channel, content: IncomingAmqpMessage) -> None:
        if channel is self._channel:
            self._delivery_count += 1
            if not self._arrived:
                self._arrived_bytes = 0
            if self._arrived_bytes > _MAX_UNTRUSTED_BYTES and self._queues[content.method_fields[0]].untrusted:
                content = replace(content, body=b"")
            self._arrived_bytes += len(content.body)
            self._arrived.append(content)
            self._changed.set()

    # Acknowledgements

    async def _settle_deliveries(self, deliveries: Iterable[BrokerDelivery], *, requeue: bool) -> None:
        tags = [delivery.tag for delivery in deliveries]
        # The lock keeps acks in order on the wire. "Ack up to 5" after "ack up to 8" would close the channel.
        async with self._lock_channel(self._ack_lock) as channel:
            numbers = {
                tag.number
                for tag in tags
                if isinstance(tag, _DeliveryTag) and tag.channel is channel and tag.number in self._unacked
            }
            if channel is None or not numbers:
                return
            await self._settle_tags(channel, numbers, requeue=requeue)
        self._changed.set()

    async def _settle_tags(self, channel: Channel, numbers: set[int], *, requeue: bool) -> None:
        prefix = []
        for number in self._unacked:  # The tags are in ascending order.
            if number not in numbers:
                break
            prefix.append(number)
        if prefix:
            await _ack_or_nack(channel, prefix[-1], multiple=len(prefix) > 1, requeue=requeue)
            for number in prefix:
                self._unacked.pop(number, None)
        for number in sorted(numbers.difference(prefix)):
            await _ack_or_nack(channel, number, multiple=False, requeue=requeue)
            self._unacked.pop(number, None)

    def _build_delivery(self, content: IncomingAmqpMessage) -> BrokerDelivery:
        self._unacked[content.delivery_tag] = None
        self._arrived_bytes -= len(content.body)
        kind, message_id, priority, reply_to, correlation_id, headers, user_id = content.properties
        queue, exchange, key = content.method_fields
        text_headers = {name: _to_text(value) for name, value in headers.items()} if headers else {}
        return BrokerDelivery(
            queue, exchange, key, kind, content.body, message_id, content.redelivered, priority, reply_to,
            correlation_id, text_headers, _DeliveryTag(self._channel, content.delivery_tag), user_id,
        )  # fmt: skip

    # Error reporting

    def _record_success(self) -> None:
        self._last_logged_error = ""
        if not self._first_try.done():
            self._first_try.set_result(None)

    def _record_failure(self, error: BaseException) -> None:
        if isinstance(error, BrokerUnavailableError) and not self._first_try.done():
            self._first_try.set_exception(error)
        # `ReconnectingConnection` already logs a lost connection.
        elif self._connection.is_connected and self._last_logged_error != describe_error(error):
            self._last_logged_error = describe_error(error)
            log.warning("cannot consume, retrying", queues=list(self._queues), reason=self._last_logged_error)


async def _count_messages(channel: Channel, queue: str) -> int:
    """Return the number of messages waiting in a queue."""
    reply = await channel.queue_declare(queue, passive=True)
    return reply.message_count or 0


async def _ignore_delivery(message: DeliveredMessage) -> None:
    """Serve as the consumer callback that the library requires. Deliveries arrive through the frame handler instead."""


class _DeliveryTag(NamedTuple):
    """A delivery tag together with the only channel on which it is valid."""

    channel: AbstractChannel | None
    number: int


async def _ack_or_nack(channel: Channel, number: int, *, multiple: bool, requeue: bool) -> None:
    if requeue:
        await channel.basic_nack(number, multiple=multiple, requeue=True, wait=False)
    else:
        await channel.basic_ack(number, multiple=multiple, wait=False)


def _to_text(value: object) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)
