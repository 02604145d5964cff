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

from warrener.broker.base import Broker, Message, OnGone, Queue
from warrener.core.backoff import Pauses
from warrener.core.errors import BrokerUnavailable, Refused, Unroutable
from warrener.core.task_queues import is_of_worker
from warrener.messages.submissions import Accepted
from warrener.messages.topology import ORDERS, REPORTS, orders, reports
from warrener.runtime.crash_points import crash_point

log = structlog.get_logger(__name__)

MAX_UNSENT = 2_000
MAX_UNSENT_BYTES = 32 * 1024 * 1024
"""No further tick begins while more bytes or messages than this wait to be sent. One tick may exceed it."""

_IN_FLIGHT = 500
_LOOK_S = 1.0
_LONG_S = 5.0
_MANY = 200
_FRESH_S = 0.5


class Emitter:
    """Sends messages; `confirmed` collects the ids of posted messages that the broker has confirmed, for the outbox."""

    def __init__(
        self, broker: Broker, tasks: asyncio.TaskGroup, lost: OnGone = lambda _: None, rng: Random | None = None
    ) -> None:
        """`lost` hears of queues that should take a message and do not exist."""
        self._broker, self._tasks, self._lost, self._rng = broker, tasks, lost, rng
        self._slots = asyncio.Semaphore(_IN_FLIGHT)
        self._unsent = 0
        self._unsent_bytes = 0
        self._less = asyncio.Event()
        self._confirmed: list[str] = []
        self._taken_s = 0.0

    def take_confirmed(self, *, at_once: bool = False) -> list[str]:
        """Return the confirmed ids; none while they are few and fresh, so that not every tick pays for them."""
        now_s = asyncio.get_running_loop().time()
        if not at_once and len(self._confirmed) < _MANY and now_s - self._taken_s < _FRESH_S:
            return []
        self._taken_s = now_s
        confirmed, self._confirmed = self._confirmed, []
        return confirmed

    def give_back(self, confirmed: Sequence[str]) -> None:
        """Take back the ids that `take_confirmed` returned: they could not be committed."""
        self._confirmed.extend(confirmed)

    def emit(self, posted: Iterable[Message], loose: Sequence[Message]) -> None:
        """Begin to publish; returns at once."""
        if loose:
            self._begin(loose, self._once(loose))
        for message in posted:
            self._begin([message], self._surely(message))

    async def room(self, until: asyncio.Event) -> None:
        """Wait until another tick may add messages, or until told to end."""
        await self._wait(lambda: self._crowded, until)

    async def idle(self, until: asyncio.Event) -> None:
        """Wait until no message waits to be sent, or until told to end."""
        await self._wait(lambda: self._unsent > 0, until)

    @property
    def _crowded(self) -> bool:
        return self._unsent >= MAX_UNSENT or self._unsent_bytes >= MAX_UNSENT_BYTES

    async def _wait(self, too_much: Callable[[], bool], until: asyncio.Event) -> None:
        """Wait until fewer messages wait; log a long wait with its reason."""
        told_by_s, told = asyncio.get_running_loop().time() + _LONG_S, False
        while too_much() and not until.is_set():
            self._less.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(_LOOK_S):
                    await self._less.wait()
            if not told and too_much() and asyncio.get_running_loop().time() >= told_by_s:
                told = True
                why = self._broker.trouble() or "it is slow"
                log.warning("waiting for the broker to take messages", unsent=self._unsent, why=why)
        if told and not until.is_set():
            log.info("the broker takes messages again")

    def _begin(self, messages: Sequence[Message], sending: Coroutine[Any, Any, None]) -> None:
        self._unsent += len(messages)
        self._unsent_bytes += sum(len(message.body) for message in messages)
        self._tasks.create_task(sending)

    def _left(self, messages: Sequence[Message]) -> None:
        self._unsent -= len(messages)
        self._unsent_bytes -= sum(len(message.body) for message in messages)
        self._less.set()

    async def _once(self, messages: Sequence[Message]) -> None:
        if any(message.kind == Accepted.KIND for message in messages):
            crash_point("scheduler.accepted")
        async with self._slots:
            try:
                await self._broker.throw(messages)
            except BrokerUnavailable as error:
                log.debug("messages got lost", messages=len(messages), reason=str(error))
        self._left(messages)

    async def _surely(self, message: Message) -> None:
        """Publish until the broker has the message, or until its receiver is gone."""
        pauses = Pauses(self._rng, first_s=0.2, longest_s=3)
        while not await self._published(message):
            await pauses.rest()
        crash_point("scheduler.published")
        self._confirmed.append(message.message_id)
        self._left([message])

    async def _published(self, message: Message) -> bool:
        try:
            async with self._slots:
                await self._broker.publish(message)
        except Unroutable:
            queue = _queue_of(message)
            if queue is None:
                return True  # the worker is gone; the order's time-out places the task anew
            await self._mend(queue)
            return False
        except Refused as error:
            log.error("the broker cannot take a message", kind=message.kind, reason=str(error))
            return True
        except BrokerUnavailable:
            return False
        return True

    async def _mend(self, queue: Queue) -> None:
        """Make a queue, or only its binding, anew. Its messages are lost only if the queue itself was gone."""
        try:
            if queue.name in await self._broker.declare([queue]):
                self._lost(queue.name)
        except BrokerUnavailable as error:
            log.warning("cannot declare a queue", queue=queue.name, reason=str(error))


def _queue_of(message: Message) -> Queue | None:
    """Return the queue that should have taken a message; None if it belongs to a worker that is gone."""
    if message.exchange == ORDERS and not is_of_worker(message.routing_key):
        return orders(message.routing_key)
    if message.exchange == REPORTS and message.routing_key.isdecimal():
        return reports(int(message.routing_key))
    return None
