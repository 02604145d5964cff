"""Receives dispatches from the broker, taking only as many as the worker can start soon.

The subscription is paused while no slot is free, so that prefetched dispatches go to another worker instead of waiting
here. It is also paused while no scheduler answers claims. A dispatch without a valid signature from this installation's
schedulers, or one that is addressed to another pool or queue, is dead-lettered and never runs. An expired dispatch runs
only if a scheduler grants a claim for it. It is not simply dropped, because the worker's clock may be wrong.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import structlog

from warrener.broker import topology
from warrener.broker.base import BrokerDelivery, QueueDeclaration, QueueSubscription
from warrener.broker.topology import CLAIM_HEADER
from warrener.core.backoff import compute_backoff_s
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import BrokerUnavailableError, ForgedMessageError, InvalidMessageError
from warrener.messages.base import decode
from warrener.messages.dispatches import DIRECT_DISPATCH_TTL, DispatchBatch
from warrener.messages.signing import SIGNATURE_HEADER
from warrener.model.ids import get_run_shard
from warrener.model.pools import qualify_name
from warrener.model.task_kinds import TaskKind
from warrener.runtime.crash_points import crash_point
from warrener.worker.attempt_manager import AttemptManager
from warrener.worker.instance_context import WorkerInstanceContext
from warrener.worker.models import DispatchDelivery
from warrener.worker.slots import SlotAllocator

_CALL_FETCH_LIMIT = 64
_PAUSE_TIMEOUT_S = 2.0
_CLAIMED_SLOT_WAIT_S = 0.05
_BATCH_SLOT_WAIT_S = 0.5
_MAX_SLOT_WAIT_S = 1.5
_MULTI_SLOT_WAIT_S = 5.0
_INITIAL_BACKOFF_S = 5.0
_MAX_BACKOFF_S = 12.0
"""The longest pause after unanswered claims. With jitter it stays below 15 s, so schedulers still count the slots."""

log = structlog.get_logger("warrener.worker")


class DispatchConsumer:
    """Consumes a worker's task queues, and passes verified dispatches to its slot pool."""

    def __init__(
        self,
        instance: WorkerInstanceContext,
        slots: SlotAllocator,
        attempts: AttemptManager,
        on_queue_lost: Callable[[str], None],
    ) -> None:
        """Create the consumer. `on_queue_lost` is called with the name of a task queue that has been deleted."""
        self._instance = instance
        self._slots = slots
        self._attempts = attempts
        self._queue_lost_callback = on_queue_lost
        self._identity = instance.identity
        self._started_at = instance.clock.now()
        pool = self._identity.pool
        task_queues = self._identity.task_queues
        self._task_queues = {topology.get_dispatch_queue(name, pool).name: name for name in task_queues}
        self._addresses = {qualify_name(pool, name) for name in task_queues}
        self._pause_reasons: set[str] = set()
        self._unpaused = asyncio.Event()
        self._unpaused.set()
        self._lock = asyncio.Lock()
        self._subscription: QueueSubscription | None = None
        self._pause_duration_s = 0.0
        self._unanswered_count = 0
        self._backing_off = False
        self._wakeup = asyncio.Event()

    async def run(self, subscribed: Callable[[], None]) -> None:
        """Consume dispatches until cancelled, and resubscribe if the subscription is lost."""
        queues = [QueueDeclaration(name, passive=True) for name in self._task_queues]
        broker = self._instance.broker
        publisher = self._instance.publisher
        while True:
            subscription = await publisher.retry_until_available(
                lambda: broker.subscribe(queues, prefetch=self._get_prefetch(), on_queue_lost=self._on_lost)
            )
            self._subscription = subscription
            if self._pause_reasons:
                await subscription.pause()
            subscribed()
            try:
                await self._consume(subscription)
            except BrokerUnavailableError:
                await asyncio.sleep(compute_backoff_s(1, self._instance.rng, initial_s=1, max_s=1))

    async def stop(self) -> None:
        """Stop receiving dispatches. Those already received can still be acknowledged."""
        try:
            async with asyncio.timeout(_PAUSE_TIMEOUT_S):
                await self._pause("stopping")
        except TimeoutError:
            log.warning("timed out pausing the consumer, new dispatches will be requeued")

    async def close(self) -> None:
        """Close the subscription, which requeues all unacknowledged dispatches."""
        if self._subscription is not None:
            await self._subscription.close()

    def is_consuming(self) -> bool:
        """Return whether a dispatch would be taken as soon as a slot is free."""
        return self._pause_reasons <= {"full"}

    def on_claim_result(self, answered: bool) -> None:  # noqa: FBT001 - used as a callback
        """Record whether a scheduler answered a request to run an attempt. If none did, pause taking new dispatches."""
        if answered:
            self._unanswered_count = 0
        elif not self._backing_off:
            self._backing_off = True
            self._wakeup.clear()
            self._add_pause_reason("silence")
            self._instance.spawn(self._back_off())

    def cancel_backoff(self) -> None:
        """Resume taking dispatches early, if that was paused because no scheduler answered.

        This is called on a heartbeat request, which suggests that a scheduler has started.
        """
        self._wakeup.set()

    def _on_lost(self, queue: str) -> None:
        self._queue_lost_callback(self._task_queues[queue])

    def _get_prefetch(self) -> int:
        if self._identity.kind is TaskKind.CALL:
            return min(self._slots.count + 32, 500)
        return min(self._slots.count, 100)

    async def _consume(self, subscription: QueueSubscription) -> None:
        while True:
            await self._unpaused.wait()
            await self._wait_for_capacity()
            await self._attempts.direct_reports.has_capacity.wait()
            limit = _CALL_FETCH_LIMIT if self._identity.kind is TaskKind.CALL else max(1, self._slots.available)
            deliveries = await subscription.receive(limit)
            if self._pause_reasons:
                await subscription.requeue(deliveries)  # These arrived just before the pause.
                continue
            for delivery in deliveries:
                self._accept(delivery, subscription)
            self._attempts.start_pending()

    def _accept(self, delivery: BrokerDelivery, subscription: QueueSubscription) -> None:
        try:
            message = self._verify_and_decode(delivery)
        except (ForgedMessageError, InvalidMessageError) as error:
            self._instance.spawn(self._send_to_dead_letter(delivery, subscription, str(error)))
            return
        crash_point("worker.dispatch-received")
        report_shard = (
            get_run_shard(message.dispatches[0].run) if message.report_shard is None else message.report_shard
        )
        direct = self._is_direct(delivery, message)
        batch = DispatchDelivery(delivery, subscription, report_shard, direct, remaining=len(message.dispatches))
        batch.size = len(message.dispatches)
        if not delivery.redelivered:
            batch.grants = {dispatch.ref: dispatch.grant for dispatch in message.dispatches if dispatch.grant}
        self._slots.enqueue(batch, message.dispatches)

    def _verify_and_decode(self, delivery: BrokerDelivery) -> DispatchBatch:
        self._instance.verifier.verify(delivery.body, str(delivery.headers.get(SIGNATURE_HEADER, "")))
        message = decode(delivery.kind, delivery.body, DispatchBatch)
        for dispatch in message.dispatches:
            if dispatch.task_kind is not self._identity.kind:
                raise InvalidMessageError(
                    f"a dispatch of kind {dispatch.task_kind} was sent to {self._identity.name}, "
                    f"a worker of kind {self._identity.kind}"
                )
        if message.to not in self._addresses:
            raise InvalidMessageError(f"a dispatch for the queue {message.to!r} was sent to {self._identity.name}")
        # The schedulers know that this worker's jobs are detached, and do not start a second copy.
        if self._identity.detached_jobs:
            held = {"on_lost": "hold"}
            dispatches = [
                dispatch.model_copy(update=held) if dispatch.on_lost == "retry" else dispatch
                for dispatch in message.dispatches
            ]
            return message.model_copy(update={"dispatches": dispatches})
        return message

    def _is_direct(self, delivery: BrokerDelivery, message: DispatchBatch) -> bool:
        if message.claim or delivery.redelivered or delivery.headers.get(CLAIM_HEADER) == "1":
            return False
        if message.issued_at < self._started_at:  # This worker may have missed its cancellation.
            return False
        now = self._instance.clock.now()
        is_expired = message.expires_at is None or now >= message.expires_at
        return not is_expired and abs(now - message.issued_at) < DIRECT_DISPATCH_TTL

    async def _send_to_dead_letter(
        self, delivery: BrokerDelivery, subscription: QueueSubscription, reason: str
    ) -> None:
        await self._instance.publisher.send_to_dead_letter(delivery, reason)
        await subscription.ack([delivery])

    # ── Pausing ──

    async def _wait_for_capacity(self) -> None:
        if self._slots.has_capacity.is_set():
            return
        is_in_batch = self._attempts.has_lists or any(item.batch.started for item in self._slots.list_waiting())
        timeout_s = _BATCH_SLOT_WAIT_S if is_in_batch or self._identity.kind is TaskKind.CALL else _CLAIMED_SLOT_WAIT_S
        # On a slow network, a slot often becomes free in less time than it takes to pause and to resume.
        timeout_s = max(timeout_s, min(2 * self._pause_duration_s, _MAX_SLOT_WAIT_S))
        if not await wait_for_event(self._slots.has_capacity, timeout_s):
            need = self._slots.next_required
            started_s = self._instance.clock.uptime_s()
            await self._pause("full")
            self._pause_duration_s = self._instance.clock.uptime_s() - started_s
            await self._wait_for_slots(need)
            await self._resume("full")

    async def _wait_for_slots(self, need: int) -> None:
        """Wait up to 5 s until `need` slots are free, and then as long as necessary until at least one is.

        This follows the requeuing of a dispatch that needs these slots. It is at the head of its queue, so it would
        otherwise come straight back. The wait is limited, because another worker may take it and the next dispatch may
        need fewer slots.
        """
        self._slots.expect(need)
        await wait_for_event(self._slots.has_capacity, _MULTI_SLOT_WAIT_S)
        self._slots.expect(1)
        await self._slots.has_capacity.wait()

    async def _back_off(self) -> None:
        self._unanswered_count += 1
        if self._unanswered_count == 1:
            log.warning("no scheduler is responding to claims, pausing the consumer")
        await self._pause("silence")
        delay_s = compute_backoff_s(
            self._unanswered_count, self._instance.rng, initial_s=_INITIAL_BACKOFF_S, max_s=_MAX_BACKOFF_S
        )
        await wait_for_event(self._wakeup, delay_s)
        self._backing_off = False
        await self._resume("silence")

    async def _pause(self, reason: str) -> None:
        self._add_pause_reason(reason)
        async with self._lock:
            if self._subscription is not None:
                await self._subscription.pause()
            await self._attempts.requeue_waiting()

    async def _resume(self, reason: str) -> None:
        async with self._lock:
            self._pause_reasons.discard(reason)
            if self._pause_reasons:
                return
            if self._subscription is not None:
                await self._subscription.resume()
            self._unpaused.set()

    def _add_pause_reason(self, reason: str) -> None:
        self._pause_reasons.add(reason)
        self._unpaused.clear()
