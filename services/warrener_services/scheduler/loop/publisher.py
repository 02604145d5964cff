"""Publishes the messages of committed ticks to the broker, with many in flight at a time.

While the broker is unavailable or blocked, messages accumulate here. To bound them, the loop calls `wait_for_capacity`
before each tick. Unprocessed work stays in the database and the broker's queues in the meantime.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from random import Random
from typing import Any

import structlog

from warrener.broker.base import Broker, Message, QueueDeclaration, QueueLostCallback
from warrener.broker.topology import (
    EVENTS_EXCHANGE,
    find_destination_queue,
)
from warrener.core.backoff import Backoff
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import (
    BrokerUnavailableError,
    InvalidRequestError,
    MessageRejectedError,
    QueueFullError,
    UnroutableError,
)
from warrener.messages.submissions import SubmitReply
from warrener_services.scheduler.loop.crash_points import crash_point

log = structlog.get_logger(__name__)

MAX_UNSENT = 2_000
MAX_UNSENT_BYTES = 32 * 1024 * 1024
"""No new tick starts while this many messages or bytes are unsent. A single tick may exceed these limits."""

_MAX_IN_FLIGHT = 500
_POLL_INTERVAL_S = 1.0
_WARN_AFTER_S = 5.0
_CONFIRM_BATCH_SIZE = 200
_CONFIRM_FLUSH_S = 0.5


class OutboxPublisher:
    """Publishes messages, and collects the IDs of confirmed outbox messages so that a later tick can delete them."""

    def __init__(
        self,
        broker: Broker,
        tasks: asyncio.TaskGroup,
        on_queue_lost: QueueLostCallback = lambda _: None,
        rng: Random | None = None,
    ) -> None:
        """Create a publisher that calls `on_queue_lost` when a destination queue turns out not to exist."""
        self._broker = broker
        self._tasks = tasks
        self._on_queue_lost = on_queue_lost
        self._rng = rng
        self._slots = asyncio.Semaphore(_MAX_IN_FLIGHT)
        self._unsent = 0
        self._unsent_bytes = 0
        self._drained = asyncio.Event()
        self._confirmed: list[str] = []
        self._taken_s = 0.0

    def take_confirmed(self, *, force: bool = False) -> list[str]:
        """Return and forget the IDs of the outbox messages that the broker has confirmed, for a tick to delete.

        Unless `force` is set, nothing is returned while the IDs are few and recent, so that not every tick pays for a
        delete.
        """
        now_s = asyncio.get_running_loop().time()
        if not force and len(self._confirmed) < _CONFIRM_BATCH_SIZE and now_s - self._taken_s < _CONFIRM_FLUSH_S:
            return []
        self._taken_s = now_s
        confirmed, self._confirmed = self._confirmed, []
        return confirmed

    def restore_confirmed(self, confirmed: Sequence[str]) -> None:
        """Put back IDs from `take_confirmed` after the transaction that should have deleted them has failed."""
        self._confirmed.extend(confirmed)

    def publish(self, reliable: Iterable[Message], best_effort: Sequence[Message]) -> None:
        """Start publishing the messages, and return without waiting."""
        if best_effort:
            self._start_sending(best_effort, self._send_best_effort(best_effort))
        for message in reliable:
            self._start_sending([message], self._send_reliably(message))

    async def wait_for_capacity(self, stop: asyncio.Event) -> None:
        """Wait until there is capacity for another tick's messages, or until `stop` is set."""
        await self._wait(lambda: self._is_full, stop)

    async def wait_until_idle(self, stop: asyncio.Event) -> None:
        """Wait until all messages are sent, or until `stop` is set."""
        await self._wait(lambda: self._unsent > 0, stop)

    @property
    def _is_full(self) -> bool:
        return self._unsent >= MAX_UNSENT or self._unsent_bytes >= MAX_UNSENT_BYTES

    async def _wait(self, should_wait: Callable[[], bool], stop: asyncio.Event) -> None:
        """Wait while `should_wait` returns True, and log the reason if that takes long."""
        warn_at_s = asyncio.get_running_loop().time() + _WARN_AFTER_S
        has_warned = False
        while should_wait() and not stop.is_set():
            self._drained.clear()
            await wait_for_event(self._drained, _POLL_INTERVAL_S)
            if not has_warned and should_wait() and asyncio.get_running_loop().time() >= warn_at_s:
                has_warned = True
                reason = self._broker.get_error() or "the broker is slow"
                log.warning("waiting for broker to accept messages", unsent=self._unsent, reason=reason)
        if has_warned and not stop.is_set():
            log.info("broker is accepting messages again")

    def _start_sending(self, messages: Sequence[Message], sending: Coroutine[Any, Any, None]) -> None:
        self._unsent += len(messages)
        self._unsent_bytes += sum(len(message.body) for message in messages)
        self._tasks.create_task(sending)

    def _mark_sent(self, messages: Sequence[Message]) -> None:
        self._unsent -= len(messages)
        self._unsent_bytes -= sum(len(message.body) for message in messages)
        self._drained.set()

    async def _send_best_effort(self, messages: Sequence[Message]) -> None:
        if any(message.kind == SubmitReply.KIND for message in messages):
            crash_point("scheduler.accepted")
        async with self._slots:
            try:
                await self._broker.publish_best_effort(messages)
            except BrokerUnavailableError as error:
                log.debug("best-effort messages lost", messages=len(messages), reason=str(error))
        self._mark_sent(messages)

    async def _send_reliably(self, message: Message) -> None:
        """Retry publishing until the broker confirms the message, or until its recipient no longer exists."""
        backoff = Backoff(self._rng, initial_s=0.2, max_s=3)
        while not await self._try_publish(message):
            await backoff.wait()
        crash_point("scheduler.published")
        self._confirmed.append(message.message_id)
        self._mark_sent([message])

    async def _try_publish(self, message: Message) -> bool:
        try:
            async with self._slots:
                await self._broker.publish(message)
        except UnroutableError:
            queue = find_destination_queue(message.exchange, message.routing_key)
            if queue is not None:
                await self._redeclare_queue(queue)
            return queue is None
        except QueueFullError:
            # A pool has filled its own report queue. Waiting would stop all ticks, and its workers resend what matters.
            return True
        except MessageRejectedError:
            # One subscriber's queue must not stop all ticks, nor make the other subscribers get an event endlessly.
            return message.exchange == EVENTS_EXCHANGE
        except InvalidRequestError as error:
            log.error("broker rejected message", kind=message.kind, reason=str(error))
            return True
        except BrokerUnavailableError:
            return False
        return True

    async def _redeclare_queue(self, queue: QueueDeclaration) -> None:
        """Declare a queue and its binding again. Messages were lost only if the queue itself was missing."""
        try:
            if queue.name in await self._broker.declare([queue]):
                self._on_queue_lost(queue.name)
        except BrokerUnavailableError as error:
            log.warning("cannot declare a queue", queue=queue.name, reason=str(error))
