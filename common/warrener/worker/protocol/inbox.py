"""A worker's inbox, and the requests with which a worker has a scheduler declare its queues.

Workers may not declare or bind queues. A starting worker therefore repeats a `QueueRequest` until the confirmation
arrives in its new inbox, and only then sends heartbeats and takes work. It asks again when a queue is deleted. The
broker does not report a deleted binding, so the worker also asks when replies are overdue, and every few minutes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta

import structlog

from warrener.broker.base import BrokerDelivery, Message, QueueDeclaration
from warrener.broker.topology import get_inbox_queue, get_upstream_exchange
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import BrokerUnavailableError, UnroutableError
from warrener.messages.base import encode
from warrener.messages.heartbeats import QueueRequest, QueuesDeclared
from warrener.model.ids import new_token
from warrener.runtime.broker_watchdog import PROBE_KIND
from warrener.runtime.messaging import decode_deliveries
from warrener.worker.instance_context import WorkerInstanceContext

_PREFETCH = 100
_MIN_POLL_S = 0.005
_MAX_POLL_S = 1.0
_RESEND_S = 2.0
_REFRESH_S = 300.0
_OVERDUE_LEASE_FRACTION = 0.4
"""The silence after which one heartbeat has gone unanswered, but the next one can still renew the leases."""
_REQUEST_TTL = timedelta(seconds=10)

log = structlog.get_logger("warrener.worker")


class WorkerInbox:
    """Keeps the queues of a worker instance declared, and consumes its inbox.

    Attributes:
        is_open: Set once a scheduler has declared the queues for the first time.
        on_probe: Called whenever the publishing and the consuming connection have both proved to work.
    """

    def __init__(
        self,
        instance: WorkerInstanceContext,
        *,
        lease_s: float,
        holds_leases: Callable[[], bool],
        on_restored: Callable[[], None],
    ) -> None:
        """Create the inbox. `on_restored` is called when the inbox exists again after it was deleted."""
        self._instance = instance
        self._identity = instance.identity
        self._lease_s = lease_s
        self._holds_leases = holds_leases
        self._on_restored = on_restored
        self._exchange = get_upstream_exchange(self._identity.pool)
        self._queue = QueueDeclaration(
            get_inbox_queue(self._identity.name, self._identity.instance_id).name, passive=True
        )
        self.is_open = asyncio.Event()
        self.on_probe: Callable[[], None] = lambda: None
        self._is_due = asyncio.Event()
        self._was_requested = asyncio.Event()
        self._is_confirmed = asyncio.Event()
        self._is_missing = True
        self._last_message_s = 0.0

    async def run(self, handle: Callable[[BrokerDelivery], Awaitable[None]]) -> None:
        """Pass the messages from schedulers and gateways to `handle` until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_queues_declared())
            tasks.create_task(self._consume(handle))

    def request_queues(self) -> None:
        """Ask the schedulers to declare and bind this worker's queues again."""
        self._is_due.set()

    def get_error(self) -> str:
        """Return why the inbox does not exist, or an empty string if it does."""
        if not self._is_missing:
            return ""
        return self._instance.broker.get_error() or (
            "no scheduler has declared this worker's queues; check that a scheduler is running, and that "
            f"`warrener admin pools list` shows the broker user {self._instance.broker.user} "
            f"for the pool {self._identity.pool}"
        )

    async def send_probe(self) -> None:
        """Make a round trip on both connections. Raise `BrokerUnavailableError` if the broker does not answer.

        The probe reaches no queue, because a pool may not publish to its own inboxes. The subscription itself detects
        messages that are queued but not delivered.
        """
        broker = self._instance.broker
        message_id = new_token(self._instance.rng)
        await broker.publish(
            Message(self._exchange, "probe", PROBE_KIND, b"{}", message_id, durable=False, mandatory=False)
        )
        if await broker.declare([self._queue]):
            self._on_lost()
        else:
            self.on_probe()

    async def _publish(self, key: str, kind: str, body: bytes) -> None:
        await self._instance.broker.publish(
            Message(self._exchange, key, kind, body, new_token(self._instance.rng), durable=False, expires=_REQUEST_TTL)
        )

    async def _keep_queues_declared(self) -> None:
        now_s = asyncio.get_running_loop().time
        while True:
            await self._request_until_confirmed()
            refresh_s = now_s() + _REFRESH_S
            await asyncio.sleep(_MAX_POLL_S)
            while not await wait_for_event(self._is_due, self._get_check_delay_s()) and now_s() < refresh_s:
                if self._holds_leases() and now_s() - self._last_message_s > self._lease_s * _OVERDUE_LEASE_FRACTION:
                    break

    def _get_check_delay_s(self) -> float:
        """Return the time until the schedulers' reply to a heartbeat could be overdue."""
        delay_s = self._lease_s * _OVERDUE_LEASE_FRACTION
        if self._holds_leases():
            delay_s -= asyncio.get_running_loop().time() - self._last_message_s
        return max(_MAX_POLL_S, delay_s)

    async def _request_until_confirmed(self) -> None:
        identity = self._identity
        now_s = asyncio.get_running_loop().time
        request = QueueRequest(
            worker=identity.name,
            instance_id=identity.instance_id,
            task_kind=identity.kind,
            apps=list(identity.apps),
        )
        started_s = now_s()
        self._is_confirmed.clear()
        while not self._is_confirmed.is_set():
            self._is_due.clear()
            # Retry quickly at first, because the scheduler is often starting at the same time.
            pause_s = min(_MAX_POLL_S, max(_MIN_POLL_S, (now_s() - started_s) / 20))
            try:
                with suppress(UnroutableError):
                    await self._publish("requests", request.KIND, encode(request))
                    self._was_requested.set()
                    pause_s = _RESEND_S
            except BrokerUnavailableError as error:
                self._instance.publisher.log_outage(error)
                pause_s = _MAX_POLL_S
            await wait_for_event(self._is_confirmed, pause_s)

    async def _consume(self, handle: Callable[[BrokerDelivery], Awaitable[None]]) -> None:
        await self._was_requested.wait()
        pause_s = _MIN_POLL_S
        while True:
            try:
                subscription = await self._instance.broker.subscribe(
                    [self._queue], prefetch=_PREFETCH, on_queue_lost=lambda _: self._on_lost()
                )
                try:
                    while True:
                        deliveries = await subscription.receive(_PREFETCH)
                        for delivery in deliveries:
                            await self._route(delivery, handle)
                        await subscription.ack(deliveries)
                finally:
                    await subscription.close()
            except BrokerUnavailableError as error:
                log.debug("inbox unavailable, retrying", reason=str(error))
            await asyncio.sleep(pause_s)
            pause_s = min(_MAX_POLL_S, 2 * pause_s)

    def _on_lost(self) -> None:
        if self.is_open.is_set():
            self._is_missing = True
            self.request_queues()

    async def _route(self, delivery: BrokerDelivery, handle: Callable[[BrokerDelivery], Awaitable[None]]) -> None:
        self._last_message_s = asyncio.get_running_loop().time()
        if delivery.kind == QueuesDeclared.KIND:
            for confirmation in decode_deliveries([delivery], QueuesDeclared):
                if confirmation.instance_id == self._identity.instance_id:
                    self._on_confirmed()
        else:
            await handle(delivery)

    def _on_confirmed(self) -> None:
        if self._is_missing and self.is_open.is_set():
            self._on_restored()
        self._is_missing = False
        self._is_confirmed.set()
        self.is_open.set()
        self.on_probe()
