"""Consumes the upstream queues of all active worker pools. No other part of a scheduler reads from them.

Each pool has its own tasks, subscriptions and buffer, so a pool that floods the broker only lengthens its own queues.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from random import Random

import structlog

from warrener.broker.base import Broker, BrokerDelivery, QueueLostCallback, QueueSubscription
from warrener.broker.topology import get_heartbeat_queue, get_rejected_queue, get_report_queue, get_request_queue
from warrener.core.backoff import Backoff
from warrener.core.concurrency import cancel_and_wait
from warrener.core.errors import BrokerUnavailableError
from warrener.runtime.messaging import consume_forever
from warrener_services.control_plane.db.rows.pools import PoolDirectory
from warrener_services.scheduler.handlers.worker_authentication import is_sent_by_pool
from warrener_services.scheduler.loop.input_buffer import FairMessageBuffer, IncomingMessageBuffer
from warrener_services.scheduler.loop.worker_requests import WorkerRequestHandler

_PREFETCH = 400
_REQUEST_PREFETCH = 8
_WARNING_INTERVAL_S = 60.0
_DROP_PAUSE_S = 0.001
"""The pause for each dropped message, which limits the CPU time that a flood of them can take."""
_REQUEST_PAUSE_S = 0.05
"""The pause after a full batch of requests, for the same reason."""

log = structlog.get_logger(__name__)


class PoolConsumer:
    """Authenticates the messages of worker pools, and passes them to the ticks or to the request handler.

    Attributes:
        messages: The messages that wait for a tick.
        get_pools: Returns the current pools. The service replaces it once the scheduler's state is loaded.
        has_started: Set once subscribing has been tried for each pool, so that no requested heartbeat is missed.
    """

    def __init__(
        self,
        broker: Broker,
        messages: FairMessageBuffer,
        requests: WorkerRequestHandler,
        pools: PoolDirectory,
        *,
        name: str,
        shards: Sequence[int],
        rng: Random,
        wakeup: asyncio.Event,
        on_queue_lost: QueueLostCallback,
    ) -> None:
        """Create the consumer for one session. `name` must be unique, and `wakeup` is set when messages arrive."""
        self._broker = broker
        self._requests = requests
        self._name = name
        self._shards = shards
        self._rng = rng
        self._wakeup = wakeup
        self._on_queue_lost = on_queue_lost
        self.messages = messages
        self.get_pools: Callable[[], PoolDirectory] = lambda: pools
        self.has_started = asyncio.Event()
        self._starting = set(pools.active)
        self._next_warning_s: dict[str, float] = {}
        if not self._starting:
            self.has_started.set()

    async def run(self, committed: asyncio.Event) -> None:
        """Consume until cancelled, and follow the pools that are added or revoked.

        `committed` is set after each tick, which may have reloaded the pools, and is cleared here.
        """
        consumers: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            try:
                while True:
                    active = self.get_pools().active
                    for pool in active:
                        if pool not in consumers or consumers[pool].done():
                            consumers[pool] = tasks.create_task(self._consume(pool))
                    for pool, task in consumers.items():
                        if pool not in active and not task.done():
                            await cancel_and_wait(task)
                    await committed.wait()
                    committed.clear()
            finally:
                # The task group cancels only once, and a call to the broker can lose that cancellation.
                await cancel_and_wait(*consumers.values())

    async def _consume(self, pool: str) -> None:
        subscription = await self._subscribe(pool)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._receive(pool, subscription))
                queues = [get_request_queue(pool)]
                handle = partial(self._handle_requests, pool)
                await consume_forever(self._broker, queues, handle, rng=self._rng, prefetch=_REQUEST_PREFETCH)
        finally:
            self.messages.buffers.pop(pool, None)
            await subscription.close()

    async def _subscribe(self, pool: str) -> QueueSubscription:
        queues = [get_rejected_queue(pool), get_heartbeat_queue(self._name, pool)]
        queues += [get_report_queue(shard, pool) for shard in self._shards]
        backoff = Backoff(self._rng)
        while True:
            try:
                return await self._broker.subscribe(queues, prefetch=_PREFETCH, on_queue_lost=self._on_queue_lost)
            except BrokerUnavailableError as error:
                self._warn("cannot consume the messages of a worker pool, retrying", pool, reason=str(error))
            finally:
                self._starting.discard(pool)
                if not self._starting:
                    self.has_started.set()
            await backoff.wait()

    async def _receive(self, pool: str, subscription: QueueSubscription) -> None:
        buffer = self.messages.buffers[pool] = IncomingMessageBuffer(subscription, self._wakeup)
        while True:
            accepted, dropped = self._authenticate(pool, await subscription.receive(_PREFETCH))
            if accepted:
                buffer.add(accepted)
                self._wakeup.set()
            if dropped:
                await asyncio.sleep(_DROP_PAUSE_S * len(dropped))
                await subscription.ack(dropped)

    async def _handle_requests(self, pool: str, deliveries: Sequence[BrokerDelivery]) -> None:
        accepted, _ = self._authenticate(pool, deliveries)
        await self._requests.handle(accepted, pool)
        if len(deliveries) == _REQUEST_PREFETCH:
            await asyncio.sleep(_REQUEST_PAUSE_S)

    def _authenticate(
        self, pool: str, deliveries: Sequence[BrokerDelivery]
    ) -> tuple[list[BrokerDelivery], list[BrokerDelivery]]:
        """Return the deliveries that the pool has sent, and the others."""
        accepted: list[BrokerDelivery] = []
        dropped: list[BrokerDelivery] = []
        pools = self.get_pools()
        own_user = self._broker.user
        for delivery in deliveries:
            (accepted if is_sent_by_pool(delivery, pool, pools, own_user) else dropped).append(delivery)
        if dropped:
            text = "dropping messages from a broker user that the pool does not accept; see `warrener admin pools list`"
            self._warn(text, pool, user=dropped[0].user_id or "(no user_id)")
        return accepted, dropped

    def _warn(self, text: str, pool: str, **fields: str) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._next_warning_s.get(pool, now_s):
            self._next_warning_s[pool] = now_s + _WARNING_INTERVAL_S
            log.warning(text, pool=pool, **fields)
