"""Answers the requests of workers for their queues, which need no tick.

A request that fails goes unanswered, and the worker repeats it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Sequence
from datetime import datetime

import structlog
from cachetools import TLRUCache, TTLCache

from warrener.broker.base import Broker, BrokerDelivery, QueueDeclaration
from warrener.broker.topology import get_dispatch_queue, get_inbox_queue
from warrener.core.clock import Clock
from warrener.core.errors import BrokerUnavailableError, ForgedMessageError, InvalidMessageError, UnavailableError
from warrener.messages.base import MessageBody, decode
from warrener.messages.heartbeats import QueueRequest, QueuesDeclared
from warrener.model.ids import new_token
from warrener.model.task_queues import get_kind_queues, get_worker_queue
from warrener.runtime.messaging import build_inbox_message
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.handlers.worker_authentication import check_worker_name

MAX_SHARED_QUEUES = 1_000
"""The number of queues that a pool may request in addition to two for each of `WARRENER_MAX_WORKERS` workers."""
_WARNING_INTERVAL_S = 60.0

log = structlog.get_logger(__name__)


class WorkerRequestHandler:
    """Handles authenticated requests from the pools' request queues."""

    def __init__(
        self,
        broker: Broker,
        clock: Clock,
        config: SchedulerConfig,
        on_queue_lost: Callable[[str, datetime], None],
    ) -> None:
        """Create the handler. `on_queue_lost` receives each dispatch queue that was missing, and when it was."""
        self._broker = broker
        self._clock = clock
        self._config = config
        self._on_queue_lost = on_queue_lost
        # For each pool, the requested queues that may still exist, with their lifetimes in seconds.
        self._requested: dict[str, TLRUCache[str, float]] = {}
        self._recent_warnings: TTLCache[str, None] = TTLCache(math.inf, _WARNING_INTERVAL_S, _get_loop_time)

    async def handle(self, deliveries: Sequence[BrokerDelivery], pool: str) -> None:
        """Answer a batch of one pool's requests."""
        for delivery in deliveries:
            try:
                request = decode(delivery.kind, delivery.body, QueueRequest)
                check_worker_name(request, pool)
                await self._declare_queues(request, pool)
            except (InvalidMessageError, ForgedMessageError, UnavailableError) as error:
                if pool not in self._recent_warnings:
                    self._recent_warnings[pool] = None
                    log.warning("cannot answer a worker's request", pool=pool, reason=str(error))

    async def _declare_queues(self, request: QueueRequest, pool: str) -> None:
        inbox, *queues = list_worker_queues(request, pool)
        self._reserve_queues([inbox, *queues], pool)
        before = self._clock.now()
        for name in await self._broker.declare([inbox, *queues]):
            if name != inbox.name:
                self._on_queue_lost(name, before)
        await self._reply(request.worker, QueuesDeclared(instance_id=request.instance_id))

    def _reserve_queues(self, queues: Sequence[QueueDeclaration], pool: str) -> None:
        """Count queues against a pool's limit, which keeps the pool from filling the broker with them."""
        if pool not in self._requested:
            self._requested[pool] = TLRUCache(math.inf, lambda _, lifetime_s, now_s: now_s + lifetime_s, _get_loop_time)
        requested = self._requested[pool]
        limit = 2 * self._config.max_workers + MAX_SHARED_QUEUES
        if len(requested) + sum(queue.name not in requested for queue in queues) > limit:
            raise BrokerUnavailableError(
                f"the pool has requested more than {limit:,} queues; revoke it if it is compromised, "
                "or else raise WARRENER_MAX_WORKERS and restart the schedulers"
            )
        for queue in queues:
            requested[queue.name] = math.inf if queue.expires is None else queue.expires.total_seconds()

    async def _reply(self, worker: str, body: MessageBody) -> None:
        message_id = new_token(self._config.rng)
        signer = self._config.keys.signer
        await self._broker.publish(build_inbox_message(f"worker.{worker}", body, message_id, signer=signer))


def list_worker_queues(request: QueueRequest, pool: str) -> list[QueueDeclaration]:
    """Return the inbox of the worker that sent a request, followed by its dispatch queues."""
    task_queues = (*get_kind_queues(request.task_kind, request.apps), get_worker_queue(request.worker))
    return [
        get_inbox_queue(request.worker, request.instance_id),
        *(get_dispatch_queue(task_queue, pool) for task_queue in task_queues),
    ]


def _get_loop_time() -> float:
    return asyncio.get_running_loop().time()
