"""The in-process broker behind a simulated network.

Messages are lost, duplicated, delayed and reordered, and connections break. The guarantees of `warrener.broker.base`
still hold: a confirmed durable message is in its queues or on its way there, an unacknowledged delivery is requeued
when its connection closes, and a lost connection is restored automatically.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from contextvars import Context
from random import Random

from tests.simulation.attacker import BrokerAttacker
from tests.simulation.faults import FaultRates
from tests.simulation.loop import CURRENT_PROCESS, SimProcess
from tests.simulation.trace import Trace
from tests.support.scheduler_harness import run_sync
from warrener.broker.base import BrokerDelivery, Message, QueueDeclaration, QueueLostCallback
from warrener.broker.memory import DEFAULT_USER, MemoryBroker, MemoryBrokerServer, MemorySubscription, deliver
from warrener.broker.validation import build_unroutable_error, check_publishable
from warrener.core.errors import BrokerUnavailableError, InvalidRequestError, QueueFullError, UnroutableError
from warrener.model.pools import format_pool_user

NO_PROCESS_CONTEXT = Context()
"""The context for timers that belong to no simulated process."""


class SimBrokerServer:
    """The broker and its network. It outlives all simulated processes."""

    def __init__(self, loop: asyncio.AbstractEventLoop, rng: Random, faults: FaultRates, trace: Trace) -> None:
        self.loop, self.rng, self.faults, self.trace = loop, rng, faults, trace
        self.node = MemoryBrokerServer()
        self.up = True
        self.connections: list[SimBroker] = []
        self.attacker = BrokerAttacker(rng)

    def connect(self, process: SimProcess, user: str = DEFAULT_USER) -> SimBroker:
        connection = SimBroker(self, process, user)
        self.connections.append(connection)
        return connection

    def push(self, message: Message, user: str = DEFAULT_USER) -> None:
        """Deliver a message to its queues immediately."""
        deliver(self.node.route(message.exchange, message.routing_key), message, self.node.numbers, user)

    def inject_forged_message(self) -> None:
        """Deliver one message from the attacker."""
        message = self.attacker.forge_message()
        if message is not None and self.up:
            self.trace.add("attacker", "publish", message.kind, message.routing_key, len(message.body))
            pool = message.exchange.partition("warrener.up.")[2]  # The attacker has the login of every pool.
            self._push_unless_full(message, format_pool_user(pool, 1) if pool else DEFAULT_USER)

    def push_later(self, message: Message, delay_s: float, user: str = DEFAULT_USER) -> None:
        if message.durable or self.up:
            self.loop.call_later(delay_s, self._push_unless_full, message, user, context=NO_PROCESS_CONTEXT)

    def _push_unless_full(self, message: Message, user: str = DEFAULT_USER) -> None:
        with suppress(QueueFullError):  # The publisher is no longer waiting for the result.
            self.push(message, user)

    def crash(self) -> None:
        """Crash the broker. Transient messages are lost, connections break, and new connections are refused."""
        self.trace.add("broker", "outage")
        self.up = False
        for connection in self.connections:
            connection.cut(None)
        for queue in list(self.node._queues.values()):
            durable = [stored for stored in iter(queue.pull, None) if stored.message.durable]
            for stored in durable:
                queue.push(stored)

    def restart(self) -> None:
        self.trace.add("broker", "restart")
        self.up = True
        for connection in self.connections:
            connection.heal(self.rng.uniform(0, 3))

    def delete_some_queue(self) -> None:
        names = sorted(name for name, queue in self.node._queues.items() if not queue.exclusive)
        if names:
            self.delete(self.rng.choice(names))

    def delete(self, name: str) -> None:
        queue = self.node._queues[name]
        self.trace.add("broker", "delete", name, len(queue))
        self.node.delete(queue)
        for connection in self.connections:
            if connection.notify_queue_deleted(name):
                connection.cut(self.rng.uniform(0, 2))

    def disconnect_later(self, connection: SimBroker, after_s: float) -> None:
        """Drop the connection of a dead client after `after_s`, when the broker notices that the client is gone."""
        self.connections.remove(connection)
        self.loop.call_later(after_s, connection.drop, context=NO_PROCESS_CONTEXT)

    def count_durable_messages(self) -> dict[str, int]:
        """Return the number of messages in each non-empty queue that outlives its consumers."""
        queues = sorted(self.node._queues.items())
        return {
            name: len(queue)
            for name, queue in queues
            if len(queue) and not queue.exclusive and (queue.consumers or not name.startswith("inbox."))
        }


class SimBroker:
    """The broker connection of one simulated process."""

    def __init__(self, server: SimBrokerServer, process: SimProcess, user: str) -> None:
        self._server, self._process, self.user = server, process, user
        self._rng = server.rng
        self._connection: MemoryBroker | None = MemoryBroker(server.node) if server.up else None
        self._context = Context()
        """The context for the process's own reconnection logic, which must not run while the process is frozen."""
        self._context.run(CURRENT_PROCESS.set, process)
        self._subscriptions: list[SimSubscription] = []
        self._closed = False
        self._cuts = 0

    # ── Network faults ───────────────────────────────────────────────────────────────────────────────────────

    def cut(self, back_after_s: float | None) -> None:
        """Break the connection, which requeues unacknowledged deliveries. Reconnect after `back_after_s` if set."""
        if self._connection is None:
            return
        self._server.trace.add(self._process, "cut")
        self.drop()
        if back_after_s is not None:
            self.heal(back_after_s)

    def drop(self) -> None:
        connection, self._connection = self._connection, None
        self._cuts += 1
        if connection is not None:
            run_sync(connection.close())

    def heal(self, after_s: float) -> None:
        self._server.loop.call_later(after_s, self._heal, context=self._context)

    def _heal(self) -> None:
        if self._connection is not None or self._closed or not self._server.up:
            return
        self._connection = MemoryBroker(self._server.node)
        for subscription in self._subscriptions:
            self._renew(subscription, self._connection)

    def _renew(self, subscription: SimSubscription, connection: MemoryBroker) -> None:
        if connection is self._connection and subscription in self._subscriptions:
            try:
                subscription.renew(connection)
            except BrokerUnavailableError:  # A queue is missing until a scheduler declares it.
                self._server.loop.call_later(1, self._renew, subscription, connection, context=self._context)

    def notify_queue_deleted(self, queue: str) -> bool:
        """Notify this connection's consumers of a queue that it was deleted, and return whether there are any."""
        consumers = [
            subscription
            for subscription in self._subscriptions
            if any(queue == known.name for known in subscription.queues)
        ]
        for subscription in consumers:
            if subscription.on_queue_lost is not None:
                self._server.loop.call_soon(subscription.on_queue_lost, queue, context=self._context)
        return bool(consumers)

    # ── The Broker interface ─────────────────────────────────────────────────────────────────────────────────

    async def declare(self, queues: Iterable[QueueDeclaration]) -> Sequence[str]:
        return await (await self._open()).declare(queues)

    async def publish(self, message: Message) -> None:
        check_publishable(message)
        rng, faults = self._rng, self._server.faults
        await self._open()
        draw = rng.random()
        if draw < faults.publish_lost:
            self._server.trace.add(self._process, "lost", message.kind, message.routing_key)
            await asyncio.sleep(rng.choice((0.0, 0.5, 5.0)))
            raise BrokerUnavailableError("the simulated network lost a message")
        cuts = self._cuts
        self._route(message)
        await asyncio.sleep(rng.choice((0.0, 0.0, 0.001, 0.01)))
        if draw < faults.publish_lost + faults.confirm_lost:
            await asyncio.sleep(rng.choice((0.0, 0.5, 5.0)))
            raise BrokerUnavailableError("the simulated network lost a confirm")
        if cuts != self._cuts:
            raise BrokerUnavailableError("the simulated connection broke before the confirm")

    async def publish_best_effort(self, messages: Sequence[Message]) -> None:
        ends = await asyncio.gather(*map(self.publish, messages), return_exceptions=True)
        for error in ends:
            if error is not None and not isinstance(error, InvalidRequestError | UnroutableError):
                raise error

    def _route(self, message: Message) -> None:
        rng, faults = self._rng, self._server.faults
        if not self._server.node.route(message.exchange, message.routing_key):
            if message.mandatory:
                raise build_unroutable_error(message)
            return
        self._server.attacker.capture(message)
        copies = 2 if rng.random() < faults.duplicated else 1
        for _ in range(copies):
            if rng.random() < faults.delayed:
                self._server.push_later(message, rng.choice((0.01, 0.2, 2.0, 8.0, 25.0)) * rng.random(), self.user)
            else:
                self._server.push(message, self.user)
        self._server.trace.add(self._process, "publish", message.kind, message.routing_key, message.message_id, copies)

    async def subscribe(
        self, queues: Sequence[QueueDeclaration], *, prefetch: int, on_queue_lost: QueueLostCallback | None = None
    ) -> SimSubscription:
        connection = await self._open()
        subscription = SimSubscription(self, self._server, list(queues), prefetch, on_queue_lost)
        subscription.renew(connection)
        self._subscriptions.append(subscription)
        return subscription

    def get_error(self) -> str:
        if self._closed:
            return "this simulated connection was closed"
        return "" if self._connection is not None else "the simulated broker cannot be reached"

    def reconnect(self, reason: str) -> None:
        self.drop()
        self.heal(0.1)

    async def close(self) -> None:
        self._closed = True
        for subscription in list(self._subscriptions):
            await subscription.close()
        self.drop()

    def forget(self, subscription: SimSubscription) -> None:
        if subscription in self._subscriptions:
            self._subscriptions.remove(subscription)

    async def _open(self) -> MemoryBroker:
        await asyncio.sleep(self._rng.choice((0.0, 0.0, 0.001, 0.02)))
        if self._connection is None and not self._closed:
            await asyncio.sleep(self._rng.choice((0.0, 0.3, 2.0)))
        if self._connection is None:
            raise BrokerUnavailableError(self.get_error())
        return self._connection


class SimSubscription:
    """A subscription that survives reconnections."""

    def __init__(
        self,
        broker: SimBroker,
        server: SimBrokerServer,
        queues: list[QueueDeclaration],
        prefetch: int,
        lost: QueueLostCallback | None,
    ) -> None:
        self._broker, self._server = broker, server
        self.queues, self._prefetch, self.on_queue_lost = queues, prefetch, lost
        self._inner: MemorySubscription | None = None
        self._replaced = asyncio.Event()
        """Set when the inner subscription has been replaced, or when this subscription is closed."""
        self._paused = False
        self._closed = False

    def renew(self, connection: MemoryBroker) -> None:
        self._inner = run_sync(
            connection.subscribe(self.queues, prefetch=self._prefetch, on_queue_lost=self.on_queue_lost)
        )
        if self._paused:
            run_sync(self._inner.pause())
        replaced, self._replaced = self._replaced, asyncio.Event()
        replaced.set()

    async def receive(self, limit: int) -> Sequence[BrokerDelivery]:
        while not self._closed:
            assert self._inner is not None
            replaced = self._replaced
            try:
                return await self._inner.receive(limit)
            except BrokerUnavailableError:  # The inner subscription has lost its connection.
                await replaced.wait()
        raise BrokerUnavailableError("this simulated subscription was closed")

    async def ack(self, deliveries: Iterable[BrokerDelivery]) -> None:
        some = list(deliveries)
        if not some:
            return
        if self._server.rng.random() < self._server.faults.disconnect_on_ack:
            self._broker.cut(self._server.rng.uniform(0, 4))
        inner = self._inner
        await asyncio.sleep(self._server.rng.choice((0.0, 0.0, 0.001)))
        if inner is not None and not self._closed:
            await inner.ack(some)

    async def requeue(self, deliveries: Iterable[BrokerDelivery]) -> None:
        if self._inner is not None:
            await self._inner.requeue(deliveries)

    async def pause(self) -> None:
        self._paused = True
        if self._inner is not None:
            await self._inner.pause()

    async def resume(self) -> None:
        self._paused = False
        if self._inner is not None:
            await self._inner.resume()

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._replaced.set()
        self._broker.forget(self)
        if self._inner is not None:
            await self._inner.close()
