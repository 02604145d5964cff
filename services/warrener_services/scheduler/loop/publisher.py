"""The emitter publishes the messages of committed ticks, many in flight at a time.

While the broker is away or blocked, messages wait here, and each tick would add to them. So a tick waits for `room`
first. Meanwhile the store and the queues hold the undecided work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from random import Random
from typing import Any

import structlog

from warrener.broker.base import Broker, Message, QueueDeclaration, QueueLostCallback
from warrener.broker.topology import DISPATCH_EXCHANGE, REPORTS_EXCHANGE, get_dispatch_queue, get_report_queue
from warrener.core.backoff import Backoff
from warrener.core.errors import BrokerUnavailableError, InvalidRequestError, UnroutableError
from warrener.core.task_queues import is_worker_queue
from warrener.messages.submissions import SubmitReply
from warrener.runtime.crash_points import crash_point

log = structlog.get_logger(__name__)

MAX_UNSENT = 2_000
MAX_UNSENT_BYTES = 32 * 1024 * 1024
"""No further tick begins while more bytes or messages than this wait to be sent. One tick may exceed it."""

_MAX_IN_FLIGHT = 500
_POLL_INTERVAL_S = 1.0
_WARN_AFTER_S = 5.0
_CONFIRM_BATCH_SIZE = 200
_CONFIRM_FLUSH_S = 0.5


class OutboxPublisher:
    """Sends messages; `confirmed` collects the ids of posted messages that the broker has confirmed, for the outbox."""

    def __init__(
        self,
        broker: Broker,
        tasks: asyncio.TaskGroup,
        on_queue_lost: QueueLostCallback = lambda _: None,
        rng: Random | None = None,
    ) -> None:
        """`lost` hears of queues that should take a message and do not exist."""
        self._broker, self._tasks, self._on_queue_lost, self._rng = broker, tasks, on_queue_lost, rng
        self._slots = asyncio.Semaphore(_MAX_IN_FLIGHT)
        self._unsent = 0
        self._unsent_bytes = 0
        self._drained = asyncio.Event()
        self._confirmed: list[str] = []
        self._taken_s = 0.0

    def take_confirmed(self, *, force: bool = False) -> list[str]:
        """Return the confirmed ids; none while they are few and fresh, so that not every tick pays for them."""
        now_s = asyncio.get_running_loop().time()
        if not force and len(self._confirmed) < _CONFIRM_BATCH_SIZE and now_s - self._taken_s < _CONFIRM_FLUSH_S:
            return []
        self._taken_s = now_s
        confirmed, self._confirmed = self._confirmed, []
        return confirmed

    def restore_confirmed(self, confirmed: Sequence[str]) -> None:
        """Take back the ids that `take_confirmed` returned: they could not be committed."""
        self._confirmed.extend(confirmed)

    def publish(self, reliable: Iterable[Message], best_effort: Sequence[Message]) -> None:
        """Begin to publish; returns at once."""
        if best_effort:
            self._start_sending(best_effort, self._send_best_effort(best_effort))
        for message in reliable:
            self._start_sending([message], self._send_reliably(message))

    async def wait_for_capacity(self, stop: asyncio.Event) -> None:
        """Wait until another tick may add messages, or until told to end."""
        await self._wait(lambda: self._is_full, stop)

    async def wait_until_idle(self, stop: asyncio.Event) -> None:
        """Wait until no message waits to be sent, or until told to end."""
        await self._wait(lambda: self._unsent > 0, stop)

    @property
    def _is_full(self) -> bool:
        return self._unsent >= MAX_UNSENT or self._unsent_bytes >= MAX_UNSENT_BYTES

    async def _wait(self, should_wait: Callable[[], bool], stop: asyncio.Event) -> None:
        """Wait until fewer messages wait; log a long wait with its reason."""
        warn_at_s, has_warned = asyncio.get_running_loop().time() + _WARN_AFTER_S, False
        while should_wait() and not stop.is_set():
            self._drained.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(_POLL_INTERVAL_S):
                    await self._drained.wait()
            if not has_warned and should_wait() and asyncio.get_running_loop().time() >= warn_at_s:
                has_warned = True
                reason = self._broker.get_error() or "it is slow"
                log.warning("waiting for the broker to take messages", unsent=self._unsent, why=reason)
        if has_warned and not stop.is_set():
            log.info("the broker takes messages again")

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
                log.debug("messages got lost", messages=len(messages), reason=str(error))
        self._mark_sent(messages)

    async def _send_reliably(self, message: Message) -> None:
        """Publish until the broker has the message, or until its receiver is gone."""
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
            queue = _get_destination_queue(message)
            if queue is None:
                return True  # the worker is gone; the order's time-out places the task anew
            await self._redeclare_queue(queue)
            return False
        except InvalidRequestError as error:
            log.error("the broker cannot take a message", kind=message.kind, reason=str(error))
            return True
        except BrokerUnavailableError:
            return False
        return True

    async def _redeclare_queue(self, queue: QueueDeclaration) -> None:
        """Make a queue, or only its binding, anew. Its messages are lost only if the queue itself was gone."""
        try:
            if queue.name in await self._broker.declare([queue]):
                self._on_queue_lost(queue.name)
        except BrokerUnavailableError as error:
            log.warning("cannot declare a queue", queue=queue.name, reason=str(error))


def _get_destination_queue(message: Message) -> QueueDeclaration | None:
    """Return the queue that should have taken a message; None if it belongs to a worker that is gone."""
    if message.exchange == DISPATCH_EXCHANGE and not is_worker_queue(message.routing_key):
        return get_dispatch_queue(message.routing_key)
    if message.exchange == REPORTS_EXCHANGE and message.routing_key.isdecimal():
        return get_report_queue(int(message.routing_key))
    return None
