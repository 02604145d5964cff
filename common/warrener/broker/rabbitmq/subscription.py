"""Consume from RabbitMQ queues over one channel, which is reopened if it fails or its connection is lost."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import takewhile

import structlog
from aio_pika import IncomingMessage
from aio_pika.abc import AbstractChannel, AbstractIncomingMessage, AbstractQueue
from aio_pika.exceptions import ChannelNotFoundEntity
from pamqp.commands import Basic

from warrener.broker.base import MAX_BODY_BYTES, BrokerDelivery, QueueDeclaration, QueueLostCallback
from warrener.broker.permissions import UNRESTRICTED, BrokerPermissions
from warrener.broker.rabbitmq.channels import ChannelPool, close_channel
from warrener.broker.rabbitmq.connection import ReconnectingConnection
from warrener.broker.rabbitmq.errors import (
    AMQP_ERRORS,
    describe_error,
    get_missing_exchange,
    is_interrupted_call,
    is_missing_queue_error,
    translate_errors,
)
from warrener.broker.rabbitmq.topology import (
    bind_queue,
    count_waiting_messages,
    declare_exchanges,
    declare_queues,
    find_missing_queues,
)
from warrener.broker.validation import build_missing_queue_error
from warrener.core.backoff import Backoff
from warrener.core.concurrency import cancel_and_wait, count_cancellations, raise_if_cancelled, wait_for_event
from warrener.core.errors import BrokerUnavailableError

_TIMEOUT_PER_QUEUE_S = 0.5
"""Extra time allowed for each queue declaration. A busy broker that has lost its queues must recreate many of them."""
_HEALTH_CHECK_INTERVAL_S = 10.0
_MAX_STALLED_CHECKS = 2
_CLOSE_TIMEOUT_S = 5.0
_TRUNCATED_BODY_BYTES = 2 * MAX_BODY_BYTES
"""The size at which a body is truncated. The broker may accept far larger ones, which every reader rejects anyway."""
_MAX_UNTRUSTED_BYTES = 256 * 1024 * 1024
"""How much of a worker pool's messages is buffered. The broker limits only their number, and does so for each queue."""

log = structlog.get_logger(__name__)


class AmqpSubscription:
    """A RabbitMQ subscription, created by `RabbitMQBroker.subscribe`.

    All methods act on the current channel. Deliveries from an earlier channel are ignored, because the broker has
    already requeued them.
    """

    def __init__(
        self,
        connection: ReconnectingConnection[ChannelPool],
        queues: Sequence[QueueDeclaration],
        *,
        prefetch: int,
        timeout_s: float,
        quorum: bool = False,
        permissions: BrokerPermissions = UNRESTRICTED,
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
        self._permissions = permissions
        self._on_queue_lost = on_queue_lost
        self._maybe_missing: set[str] = set()  # Passive queues are looked for only after a failure.
        self._on_closed = on_closed
        self._delivery_count = 0  # The total across all channels.
        self._channel: AbstractChannel | None = None
        self._consuming: list[AbstractQueue] = []  # The name of each queue also serves as its consumer tag.
        self._arrived: deque[AbstractIncomingMessage] = deque()
        self._arrived_bytes = 0
        self._unacked: dict[AbstractIncomingMessage, None] = {}  # What `receive` has returned, in that order.
        self._consumer_lock = asyncio.Lock()
        self._ack_lock = asyncio.Lock()  # Separate, so that an ack does not wait for the round trips of `pause`.
        self._changed = asyncio.Event()
        self._broken = asyncio.Event()
        self._paused = False
        self._closed = False
        self._last_logged_error = ""  # Used to log a repeated failure only once.
        self._first_try: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._task = asyncio.create_task(self._run(), name=f"subscription to {', '.join(self._queues)}")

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
                await self._cancel_consumers()
                while self._arrived:
                    await self._arrived.pop().nack(requeue=True)

    async def resume(self) -> None:
        self._paused = False
        async with self._lock_channel(self._consumer_lock) as channel:
            if channel is not None and not self._consuming:
                await self._start_consuming(channel)

    async def close(self) -> None:
        self._closed = True
        self._changed.set()
        await cancel_and_wait(self._task)
        self._on_closed(self)

    @asynccontextmanager
    async def _lock_channel(self, lock: asyncio.Lock) -> AsyncIterator[AbstractChannel | None]:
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
        missing_exchange: str | None = None
        while not self._closed:
            channels = await self._connection.get()
            try:
                if missing_exchange:
                    async with asyncio.timeout(self._timeout_s):
                        await declare_exchanges(channels, self._permissions)
                missing_exchange = None
                await self._run_channel(channels)
            except asyncio.CancelledError:
                if count_cancellations():
                    raise
                # Otherwise, the library cancelled its own pending calls because the connection broke.
            except (BrokerUnavailableError, *AMQP_ERRORS) as error:
                missing_exchange = get_missing_exchange(error)
                is_beyond_repair = missing_exchange and not self._permissions.may_declare(missing_exchange)
                self._record_failure(BrokerUnavailableError(describe_error(error)) if is_beyond_repair else error)
                if isinstance(error, TimeoutError):
                    self._connection.reconnect("a channel did not respond in time")
                await backoff.wait()
            except Exception as error:  # An unexpected error must not stop the subscription.
                if not is_interrupted_call(error):
                    log.exception("subscription failed unexpectedly", queues=list(self._queues))
                await backoff.wait()

    async def _run_channel(self, channels: ChannelPool) -> None:
        """Open a channel, declare the queues, and consume until the channel fails."""
        self._broken.clear()
        channel: AbstractChannel | None = None
        try:
            async with asyncio.timeout(self._declare_timeout_s) as timeout:
                await self._report_missing_queues(channels)
                channel = await channels.acquire()
                channel.close_callbacks.add(self._on_channel_closed)
                underlay = await channel.get_underlay_channel()
                underlay.on_consumer_cancel_callbacks.add(self._on_cancelled)
                await declare_queues(
                    channel, self._queues.values(), quorum=self._quorum, on_progress=partial(self._extend, timeout)
                )
                await channel.set_qos(prefetch_count=self._prefetch)
                async with self._consumer_lock:
                    self._channel = channel
                    if not self._paused:
                        await self._start_consuming(channel)
            raise_if_cancelled()
            self._record_success()
            await self._monitor_channel(channels, channel)
        finally:
            try:
                if channel is not None:
                    self._maybe_missing = set(self._queues)
                    await self._release_channel(channels, channel)
            finally:
                self._consuming.clear()
                self._arrived.clear()
                self._unacked.clear()
                self._changed.set()  # The prefetch window is empty again.

    def _extend(self, timeout: asyncio.Timeout) -> None:
        """Restart a timeout. A slow broker must not cause a reconnection, which interrupts all other subscriptions."""
        if not timeout.expired():
            timeout.reschedule(asyncio.get_running_loop().time() + self._declare_timeout_s)

    async def _report_missing_queues(self, channels: ChannelPool) -> None:
        """Call the queue-lost callback for each missing durable queue, because its messages have been lost."""
        queues = [
            queue
            for queue in self._queues.values()
            if (queue.name in self._maybe_missing if queue.passive else self._on_queue_lost is not None)
        ]
        missing = await find_missing_queues(channels, queues)
        self._maybe_missing = set(missing)
        self._report_lost(missing)

    def _report_lost(self, names: Sequence[str]) -> None:
        """Pass missing queues to the callback. Raise `BrokerUnavailableError` if another service must declare one."""
        if self._on_queue_lost is not None:
            for name in names:
                self._on_queue_lost(name)
        for name in names:
            if self._queues[name].passive:
                raise build_missing_queue_error(name)

    def _on_channel_closed(self, *_: object) -> None:
        self._broken.set()

    def _on_cancelled(self, _frame: Basic.Cancel) -> None:
        """Start over with a new channel, which also finds out whether the cancelled consumer's queue is gone.

        The broker gives no reason. The queue may have been deleted, or its node may be down. From RabbitMQ 4.3, a
        quorum queue also cancels a consumer that has exceeded the consumer timeout, and keeps its messages.
        """
        self._broken.set()

    async def _monitor_channel(self, channels: ChannelPool, channel: AbstractChannel) -> None:
        """Wait until the channel fails. Also check the queues, because the broker does not report every failure.

        The check restores bindings that someone has deleted. It raises an exception if a queue or an exchange is
        missing, the channel does not respond, or messages are waiting but are not being delivered.
        """
        stalled_checks = 0
        while not await wait_for_event(self._broken, _HEALTH_CHECK_INTERVAL_S):
            before = self._delivery_count
            waiting = 0
            async with asyncio.timeout(self._declare_timeout_s):
                await channel.set_qos(prefetch_count=self._prefetch)  # A round trip that needs no permission.
            for declaration in self._queues.values():
                async with asyncio.timeout(self._declare_timeout_s):
                    waiting += await self._check_queue(channels, declaration)
            is_stalled = waiting and self._is_idle() and self._delivery_count == before
            stalled_checks = stalled_checks + 1 if is_stalled else 0
            if stalled_checks >= _MAX_STALLED_CHECKS:
                raise BrokerUnavailableError("messages are queued but none is being delivered; resubscribing")

    async def _check_queue(self, channels: ChannelPool, declaration: QueueDeclaration) -> int:
        """Restore a queue's bindings, and return at least how many of its messages wait."""
        if declaration.passive and not self._is_idle():
            return 0  # Its messages are expected to wait, and looking at one would count against its delivery limit.
        async with channels.borrow() as channel:
            if not declaration.passive:
                await bind_queue(await channel.get_queue(declaration.name, ensure=False), declaration)
            return await count_waiting_messages(channel, declaration)

    def _is_idle(self) -> bool:
        return bool(self._consuming) and not self._arrived and not self._unacked

    async def _release_channel(self, channels: ChannelPool, channel: AbstractChannel) -> None:
        """Give up a channel, which requeues its unacknowledged deliveries.

        If the subscription is closing, the channel is emptied and returned to the pool. Otherwise it is closed.
        """
        is_working = channel is self._channel and not self._broken.is_set()
        self._channel = None
        channel.close_callbacks.discard(self._on_channel_closed)
        underlay = await channel.get_underlay_channel()
        underlay.on_consumer_cancel_callbacks.discard(self._on_cancelled)
        is_reusable = False
        try:
            with suppress(BrokerUnavailableError), translate_errors("closing a subscription"):
                async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                    if self._closed and not channel.is_closed:
                        await self._empty_channel(channel)
                        is_reusable = is_working
        finally:
            if is_reusable:
                channels.release(channel)
            else:  # A channel that stayed open would keep receiving messages that nobody reads.
                await close_channel(channel)

    async def _empty_channel(self, channel: AbstractChannel) -> None:
        """Cancel the consumers, requeue their deliveries, and delete the exclusive queues."""
        async with self._consumer_lock, self._ack_lock:
            await self._cancel_consumers()
            self._unacked |= dict.fromkeys(self._arrived)  # One frame requeues them all, which keeps their order.
            await self._settle_messages(set(self._unacked), requeue=True)
        for queue in self._queues.values():
            if queue.exclusive:
                await channel.queue_delete(queue.name)

    # Consuming

    async def _start_consuming(self, channel: AbstractChannel) -> None:
        for declaration in self._queues.values():
            queue = await channel.get_queue(declaration.name, ensure=False)
            self._consuming.append(queue)
            try:
                await queue.consume(partial(self._on_message, channel), consumer_tag=queue.name)
            except ChannelNotFoundEntity as error:
                if declaration.passive and is_missing_queue_error(error):
                    self._report_lost([queue.name])
                raise

    async def _cancel_consumers(self) -> None:
        for queue in tuple(self._consuming):
            await queue.cancel(queue.name)
        self._consuming.clear()

    async def _on_message(self, channel: AbstractChannel, message: AbstractIncomingMessage) -> None:
        if channel is not self._channel or not self._consuming:
            # The library calls this in a task, which may start after the consumer was cancelled.
            with suppress(*AMQP_ERRORS):
                await message.nack(requeue=True)
            return
        self._delivery_count += 1
        if not self._arrived:
            self._arrived_bytes = 0
        is_flood = self._arrived_bytes > _MAX_UNTRUSTED_BYTES and self._queues[message.consumer_tag or ""].untrusted
        assert isinstance(message, IncomingMessage)
        message.body = b"" if is_flood else message.body[:_TRUNCATED_BODY_BYTES]
        self._arrived_bytes += len(message.body)
        self._arrived.append(message)
        self._changed.set()

    def _build_delivery(self, message: AbstractIncomingMessage) -> BrokerDelivery:
        self._unacked[message] = None
        self._arrived_bytes -= len(message.body)
        return BrokerDelivery(
            queue=message.consumer_tag or "",
            exchange=message.exchange or "",
            routing_key=message.routing_key or "",
            kind=message.type or "",
            body=message.body,
            message_id=message.message_id or "",
            redelivered=bool(message.redelivered),
            priority=message.priority or 0,
            reply_to=message.reply_to,
            correlation_id=message.correlation_id,
            headers={name: _to_text(value) for name, value in message.headers.items()},
            tag=message,
            user_id=message.user_id,
        )

    # Acknowledgements

    async def _settle_deliveries(self, deliveries: Iterable[BrokerDelivery], *, requeue: bool) -> None:
        tags = {delivery.tag for delivery in deliveries}
        # The lock keeps acks in order on the wire. "Ack up to 5" after "ack up to 8" would close the channel.
        async with self._lock_channel(self._ack_lock) as channel:
            if channel is not None:
                await self._settle_messages(tags, requeue=requeue)
        self._changed.set()

    async def _settle_messages(self, tags: set[object], *, requeue: bool) -> None:
        """Settle those messages that are the oldest unacknowledged ones with one frame, and the others one by one."""
        oldest = list(takewhile(tags.__contains__, self._unacked))
        if oldest:
            await _ack_or_nack(oldest[-1], multiple=len(oldest) > 1, requeue=requeue)
            for message in oldest:
                self._unacked.pop(message, None)
        for tag in tags:
            if isinstance(tag, IncomingMessage) and tag in self._unacked:
                await _ack_or_nack(tag, multiple=False, requeue=requeue)
                self._unacked.pop(tag, None)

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


async def _ack_or_nack(message: AbstractIncomingMessage, *, multiple: bool, requeue: bool) -> None:
    if requeue:
        await message.nack(multiple=multiple, requeue=True)
    else:
        await message.ack(multiple=multiple)


def _to_text(value: object) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)
