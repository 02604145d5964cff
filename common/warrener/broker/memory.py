"""An in-process broker that implements `warrener.broker.base` without a server, threads, tasks or timers.

Consumers pull messages, and nothing is prefetched: a message leaves its queue only when `receive` returns it. Priority
order is therefore exact, and a paused consumer holds no messages. Expired messages are dropped when they reach the head
of their queue.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import cast
from weakref import WeakValueDictionary

from warrener.broker.base import MAX_PRIORITY, BrokerDelivery, Message, QueueDeclaration, QueueLostCallback
from warrener.broker.topology import EXCHANGES
from warrener.broker.validation import (
    build_missing_queue_error,
    build_queue_full_error,
    build_unroutable_error,
    check_publishable,
)
from warrener.core.closeable import AsyncCloseable
from warrener.core.errors import BrokerUnavailableError, InvalidRequestError, UnroutableError

DEFAULT_USER = "warrener"


class QueuedMessage:
    """A message that is queued, or delivered but not yet acknowledged."""

    __slots__ = ("expires_at", "message", "number", "redelivered", "user")

    def __init__(self, message: Message, number: int, user: str) -> None:
        self.message = message
        self.user = user
        self.number = number
        self.redelivered = False
        self.expires_at = _get_loop_time() + message.expires.total_seconds() if message.expires is not None else None


class MemoryQueue:
    """A priority queue, stored as one FIFO deque per priority."""

    def __init__(self, queue: QueueDeclaration, owner: object | None) -> None:
        self.name = queue.name
        self.owner = owner
        self.exclusive = queue.exclusive
        self.declared = queue
        self.consumers: deque[MemorySubscription] = deque()
        self._by_priority: list[deque[QueuedMessage]] = [deque() for _ in range(MAX_PRIORITY + 1)]
        self._nonempty_mask = 0  # Bit p is set if there are messages of priority p.
        self._length = 0
        self._bytes = 0
        self._unused_since = _get_loop_time() if queue.expires is not None else 0.0

    def __len__(self) -> int:
        return self._length

    def is_full_for(self, message: Message) -> bool:
        """Return whether adding the message would exceed the queue's maximum length or size."""
        max_length = self.declared.max_length
        max_bytes = self.declared.max_bytes
        too_long = max_length is not None and self._length >= max_length
        return too_long or (max_bytes is not None and self._bytes + len(message.body) > max_bytes)

    @property
    def expired(self) -> bool:
        if self.declared.expires is None or self.consumers:
            return False
        return _get_loop_time() - self._unused_since >= self.declared.expires.total_seconds()

    def touch(self) -> None:
        """Restart the period after which the queue expires if it has no consumers."""
        if self.declared.expires is not None:
            self._unused_since = _get_loop_time()

    def push(self, stored: QueuedMessage) -> None:
        """Add a message behind all others of the same priority."""
        self._by_priority[stored.message.priority].append(stored)
        self._on_added(stored.message)

    def requeue(self, stored: QueuedMessage) -> None:
        """Put a message back in its original position, ahead of later messages of the same priority."""
        stored.redelivered = True
        messages = self._by_priority[stored.message.priority]
        earlier = []
        while messages and messages[0].number < stored.number:
            earlier.append(messages.popleft())
        messages.appendleft(stored)
        messages.extendleft(reversed(earlier))
        self._on_added(stored.message)

    def pull(self) -> QueuedMessage | None:
        """Remove and return the oldest message of the highest priority."""
        while self._nonempty_mask:
            priority = self._nonempty_mask.bit_length() - 1
            messages = self._by_priority[priority]
            stored = messages.popleft()
            self._length -= 1
            self._bytes -= len(stored.message.body)
            if not messages:
                self._nonempty_mask &= ~(1 << priority)
            if stored.expires_at is None or stored.expires_at > _get_loop_time():
                return stored
        return None

    def wake(self) -> None:
        """Wake one waiting consumer, in round-robin order so that all consumers get a share of the messages."""
        for _ in range(len(self.consumers)):
            consumer = self.consumers[0]
            self.consumers.rotate(-1)
            if consumer.wake():
                return

    def _on_added(self, message: Message) -> None:
        self._nonempty_mask |= 1 << message.priority
        self._length += 1
        self._bytes += len(message.body)
        for consumer in self.consumers:
            consumer.mark_nonempty(self)
        self.wake()


def deliver(queues: Sequence[MemoryQueue], message: Message, numbers: Iterator[int], user: str = DEFAULT_USER) -> None:
    """Add a message to each of the queues, dropping their oldest messages if they are full.

    Raises:
        QueueFullError: If a full queue rejects new messages. The others receive the message, as in RabbitMQ.
    """
    rejecting = None
    for queue in queues:
        if queue.declared.rejects_when_full and queue.is_full_for(message):
            rejecting = queue
            continue
        while queue.is_full_for(message) and queue.pull() is not None:
            pass
        queue.push(QueuedMessage(message, next(numbers), user))
    if rejecting is not None:
        raise build_queue_full_error(rejecting.declared)


class MemoryBrokerServer:
    """The queues and bindings of an in-process broker, shared by all connections to it."""

    def __init__(self) -> None:
        self.numbers = itertools.count(1)
        self._queues: dict[str, MemoryQueue] = {}
        # For each exchange, an ordered set of (routing key, queue name) pairs.
        self._bindings: dict[str, dict[tuple[str, str], None]] = {name: {} for name in EXCHANGES}
        self._routes: dict[tuple[str, str], tuple[MemoryQueue, ...]] = {}

    def __contains__(self, queue: str) -> bool:
        existing = self._queues.get(queue)
        return existing is not None and not existing.expired

    def declare(self, queue: QueueDeclaration, owner: object) -> MemoryQueue:
        """Create the queue if it is missing, check its arguments, and add its bindings.

        `owner` is the connection that declares the queue.
        """
        existing = self._queues.get(queue.name)
        if existing is not None and existing.expired:
            self.delete(existing)
            existing = None
        if queue.passive:
            if existing is None:
                raise build_missing_queue_error(queue.name)
            return existing
        if existing is None:
            existing = MemoryQueue(queue, owner if queue.exclusive else None)
            self._queues[queue.name] = existing
        _check_same_arguments(existing, queue, owner)
        existing.touch()
        for exchange, key in queue.bindings:
            self._bindings.setdefault(exchange, {})[key, queue.name] = None
        self._routes.clear()
        return existing

    def delete(self, queue: MemoryQueue) -> None:
        """Remove a queue, its bindings and its messages."""
        if self._queues.get(queue.name) is not queue:
            return
        del self._queues[queue.name]
        for bindings in self._bindings.values():
            for binding in [binding for binding in bindings if binding[1] == queue.name]:
                del bindings[binding]
        self._routes.clear()

    def list_exclusive_queues(self, owner: object) -> list[MemoryQueue]:
        return [queue for queue in self._queues.values() if queue.exclusive and queue.owner is owner]

    def route(self, exchange: str, key: str) -> tuple[MemoryQueue, ...]:
        """Return the distinct queues that match the exchange and routing key."""
        queues = self._routes.get((exchange, key))
        if queues is None:
            queues = tuple(self._queues[name] for name in dict.fromkeys(self._iter_matching_queues(exchange, key)))
            if queues:  # Unroutable keys are not cached, because their number is unbounded.
                self._routes[exchange, key] = queues
        for queue in queues:
            if queue.expired:
                self.delete(queue)
                return self.route(exchange, key)
        return queues

    def _iter_matching_queues(self, exchange: str, key: str) -> Iterator[str]:
        if exchange == "":
            yield from [key] if key in self._queues else []
            return
        kind = EXCHANGES.get(exchange, "direct")
        for pattern, queue in self._bindings.get(exchange, ()):
            if kind == "fanout" or pattern == key or (kind == "topic" and matches_topic(pattern, key)):
                yield queue


def matches_topic(pattern: str, key: str) -> bool:
    """Return whether an AMQP topic pattern matches a routing key.

    Keys consist of dot-separated segments. `*` matches exactly one segment, and `#` matches zero or more.
    """
    reached = {0}  # The possible numbers of key segments that the pattern has consumed so far.
    segments = key.split(".") if key else []
    for part in pattern.split(".") if pattern else []:
        if part == "#":
            reached = set(range(min(reached), len(segments) + 1))
        else:
            reached = {at + 1 for at in reached if at < len(segments) and part in ("*", segments[at])}
        if not reached:
            return False
    return len(segments) in reached


def _check_same_arguments(existing: MemoryQueue, queue: QueueDeclaration, owner: object) -> None:
    if existing.exclusive and queue.exclusive and existing.owner is not owner:
        raise BrokerUnavailableError(f"the queue {queue.name} belongs to another connection; close that one first")
    differences = [
        f"{name} is {getattr(existing.declared, name)}, wanted {getattr(queue, name)}"
        for name in ("exclusive", "expires", "max_length", "max_bytes", "rejects_when_full")
        if getattr(existing.declared, name) != getattr(queue, name)
    ]
    if differences:
        raise BrokerUnavailableError(
            f"the queue {queue.name} exists with different arguments: {'; '.join(differences)}; delete it, "
            "or upgrade the other services"
        )


def _get_loop_time() -> float:
    return asyncio.get_running_loop().time()


_YIELD_AFTER = 64
"""The number of calls that may complete without suspending before control is yielded to the event loop."""

_nodes: WeakValueDictionary[str, MemoryBrokerServer] = WeakValueDictionary()


class MemoryBroker(AsyncCloseable):
    """A connection to an in-process broker. If no node is given, the connection gets a new, private one."""

    def __init__(self, node: MemoryBrokerServer | None = None, user: str = DEFAULT_USER) -> None:
        self.user = user
        self.node = node or MemoryBrokerServer()
        self._subscriptions: dict[MemorySubscription, None] = {}
        self._closed = False
        self._calls_since_yield = 0

    @classmethod
    def connect(cls, url: str) -> MemoryBroker:
        """Connect to the in-process broker with this URL, which exists for as long as it has a connection."""
        node = _nodes.get(url)
        if node is None:
            node = _nodes[url] = MemoryBrokerServer()
        return cls(node)

    async def declare(self, queues: Iterable[QueueDeclaration]) -> Sequence[str]:
        self._check_open()
        declared = list(queues)
        missing = self._find_missing_queues(declared)
        for queue in declared:
            self.node.declare(queue, self)
        return missing

    async def publish(self, message: Message) -> None:
        self._check_open()
        check_publishable(message)
        await self._yield_periodically()
        queues = self.node.route(message.exchange, message.routing_key)
        if not queues and message.mandatory:
            raise build_unroutable_error(message)
        deliver(queues, message, self.node.numbers, self.user)

    async def publish_best_effort(self, messages: Sequence[Message]) -> None:
        for message in messages:
            with suppress(InvalidRequestError, UnroutableError):
                await self.publish(message)

    async def subscribe(
        self, queues: Sequence[QueueDeclaration], *, prefetch: int, on_queue_lost: QueueLostCallback | None = None
    ) -> MemorySubscription:
        """Declare the given queues and start consuming from them.

        `on_queue_lost` is called only during this call, because an in-process queue cannot be deleted while it has a
        consumer.
        """
        self._check_open()
        missing = self._find_missing_queues(queues)
        if on_queue_lost is not None:
            for name in missing:
                on_queue_lost(name)
        declared = [self.node.declare(queue, self) for queue in queues]
        subscription = MemorySubscription(self.node, declared, prefetch=prefetch, on_closed=self._remove_subscription)
        self._subscriptions[subscription] = None
        return subscription

    def get_error(self) -> str:
        return "this connection to the in-process broker was closed" if self._closed else ""

    def reconnect(self, reason: str) -> None:
        """Do nothing, because an in-process connection cannot fail silently."""

    async def close(self) -> None:
        self._closed = True
        while self._subscriptions:
            await self._subscriptions.popitem()[0].close()
        for queue in self.node.list_exclusive_queues(self):
            self.node.delete(queue)

    def _find_missing_queues(self, queues: Sequence[QueueDeclaration]) -> list[str]:
        return [queue.name for queue in queues if not queue.exclusive and queue.name not in self.node]

    def _remove_subscription(self, subscription: MemorySubscription) -> None:
        self._subscriptions.pop(subscription, None)

    def _check_open(self) -> None:
        if self._closed:
            raise BrokerUnavailableError(self.get_error())

    async def _yield_periodically(self) -> None:
        self._calls_since_yield += 1
        if self._calls_since_yield >= _YIELD_AFTER:
            self._calls_since_yield = 0
            await asyncio.sleep(0)
            self._check_open()


class MemorySubscription:
    """A subscription to queues of a `MemoryBrokerServer`."""

    def __init__(
        self,
        node: MemoryBrokerServer,
        queues: Sequence[MemoryQueue],
        *,
        prefetch: int,
        on_closed: Callable[[MemorySubscription], object],
    ) -> None:
        """Start consuming from the queues. The `on_closed` callback is called when the subscription closes."""
        self._node = node
        self._on_closed = on_closed
        self._queues = queues
        self._prefetch = prefetch
        self._nonempty_queues: dict[MemoryQueue, None] = {queue: None for queue in queues if len(queue)}
        self._unacked: dict[int, tuple[MemoryQueue, QueuedMessage]] = {}
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._paused = False
        self._closed = False
        self._calls_since_yield = 0
        for queue in queues:
            queue.consumers.append(self)

    async def receive(self, limit: int) -> Sequence[BrokerDelivery]:
        await self._yield_periodically()
        while True:
            self._check_open()
            taken = self._pull(min(limit, self._free_prefetch))
            if taken:
                self._calls_since_yield += len(taken)
                return taken
            await self._wait()

    async def ack(self, deliveries: Iterable[BrokerDelivery]) -> None:
        for delivery in deliveries:
            self._unacked.pop(cast("int", delivery.tag), None)
        self._wake_if_nonempty()

    async def requeue(self, deliveries: Iterable[BrokerDelivery]) -> None:
        for delivery in deliveries:
            held = self._unacked.pop(cast("int", delivery.tag), None)
            if held is not None:
                queue, stored = held
                queue.requeue(stored)
        self._wake_if_nonempty()

    async def pause(self) -> None:
        self._paused = True
        self._wake_other_consumers()

    async def resume(self) -> None:
        self._paused = False
        self._wake_if_nonempty()

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._on_closed(self)
        for queue in self._queues:
            queue.consumers.remove(self)
            queue.touch()
        for queue, stored in self._unacked.values():
            queue.requeue(stored)
        self._unacked.clear()
        for queue in self._queues:
            if queue.exclusive:
                self._node.delete(queue)
        while self._waiting:
            _resolve_waiter(self._waiting.popleft())
        self._wake_other_consumers()

    def mark_nonempty(self, queue: MemoryQueue) -> None:
        """Record that a queue may contain a message, so that the next `receive` checks it."""
        self._nonempty_queues[queue] = None

    def wake(self) -> bool:
        """Wake one waiting `receive` call. Return whether there was one that can accept a message."""
        if self._paused or self._free_prefetch <= 0:
            return False
        while self._waiting:
            if _resolve_waiter(self._waiting.popleft()):
                return True
        return False

    @property
    def _free_prefetch(self) -> int:
        return self._prefetch - len(self._unacked)

    def _check_open(self) -> None:
        if self._closed:
            raise BrokerUnavailableError("this subscription was closed")

    def _pull(self, limit: int) -> list[BrokerDelivery]:
        taken: list[BrokerDelivery] = []
        if self._paused:
            return taken
        while len(taken) < limit and self._nonempty_queues:
            queue = next(iter(self._nonempty_queues))
            stored = queue.pull()
            if stored is None:
                del self._nonempty_queues[queue]
                continue
            number = next(self._node.numbers)
            self._unacked[number] = (queue, stored)
            taken.append(_build_delivery(queue, stored, number))
        self._rotate_queues()
        return taken

    def _rotate_queues(self) -> None:
        """Make the next `receive` start at another queue, and offer the remaining messages to other subscriptions."""
        if self._nonempty_queues:
            queue = next(iter(self._nonempty_queues))
            if len(queue):
                queue.wake()
            if len(self._nonempty_queues) > 1:
                del self._nonempty_queues[queue]
                self._nonempty_queues[queue] = None

    async def _wait(self) -> None:
        waiting: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append(waiting)
        try:
            await waiting
        except asyncio.CancelledError:
            if waiting.cancelled():
                if waiting in self._waiting:  # `wake` may already have removed the cancelled future.
                    self._waiting.remove(waiting)
            else:
                self._wake_other_consumers()  # This call was woken for a message, which another consumer must now get.
            raise
        self._calls_since_yield = 0

    def _wake_if_nonempty(self) -> None:
        if self._nonempty_queues:
            self.wake()

    def _wake_other_consumers(self) -> None:
        for queue in self._queues:
            if len(queue):
                queue.wake()

    async def _yield_periodically(self) -> None:
        if self._calls_since_yield >= _YIELD_AFTER:
            self._calls_since_yield = 0
            await asyncio.sleep(0)


def _resolve_waiter(waiting: asyncio.Future[None]) -> bool:
    if waiting.done():
        return False
    waiting.set_result(None)
    return True


def _build_delivery(queue: MemoryQueue, stored: QueuedMessage, number: int) -> BrokerDelivery:
    message = stored.message
    return BrokerDelivery(
        queue.name,
        message.exchange,
        message.routing_key,
        message.kind,
        message.body,
        message.message_id,
        stored.redelivered,
        message.priority,
        message.reply_to,
        message.correlation_id,
        message.headers,
        number,
        stored.user,
    )
