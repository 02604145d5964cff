"""A client that submits and follows runs over AMQP, as a program in any language could. See docs/reference/amqp.md."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from random import Random
from types import TracebackType
from typing import Any, Self

from scripts.orchestrator.waiting import wait_until
from warrener.broker.base import Broker, BrokerDelivery, Message, QueueDeclaration, QueueSubscription
from warrener.broker.topology import REPORTS_EXCHANGE, get_event_queue
from warrener.core.errors import BrokerUnavailableError, InvalidMessageError, QueueFullError
from warrener.messages.base import decode, encode
from warrener.messages.events import StateChangeEvent, StateChangeEventBatch
from warrener.messages.signing import SIGNATURE_HEADER, SubmissionSigningKey
from warrener.messages.submissions import CancelRunsMessage, RunSubmission, SubmissionResult, SubmitMessage, SubmitReply
from warrener.model.ids import RunId, new_token

REPLY_TIMEOUT_S = 5.0
"""How long to wait for a reply before sending the same requests again, which is safe because they are idempotent.

The timeout doubles each time, because repeated requests would only make a long queue longer.
"""
_MAX_REPLY_TIMEOUT_S = 60.0
_INITIAL_BACKOFF_S = 0.2
_MAX_BACKOFF_S = 10.0
_START_TIMEOUT_S = 120.0


class AmqpClient:
    """Submits runs for one owner and receives their events. Use it as an async context manager."""

    def __init__(self, broker: Broker, key: SubmissionSigningKey, owner: str, rng: Random) -> None:
        self._broker, self._key, self._owner, self._rng = broker, key, owner, rng
        self._client_id, self._owners = new_token(rng), {owner}
        self._pending: dict[str, asyncio.Future[SubmissionResult]] = {}
        """The futures for outstanding replies, by run key."""
        self._subscriptions: list[QueueSubscription] = []
        self._listening: asyncio.Task[None] | None = None
        self.events: asyncio.Queue[StateChangeEvent] = asyncio.Queue()
        self.refused = 0
        """How often the submission queue was full. The client backed off each time."""

    async def __aenter__(self) -> Self:
        async def subscribe(queue: QueueDeclaration, prefetch: int) -> QueueSubscription:
            return await self._broker.subscribe([queue], prefetch=prefetch)

        # A fault test may have stopped the broker, and no scheduler may have created the exchanges yet.
        wait = partial(wait_until, ignore=BrokerUnavailableError, timeout_s=_START_TIMEOUT_S, interval_s=1.0)
        replies = await wait(partial(subscribe, QueueDeclaration(f"replies.{self._client_id}", exclusive=True), 100))
        runs = await wait(partial(subscribe, get_event_queue(self._client_id, "runs"), 500))
        self._subscriptions = [replies, runs]
        self._listening = asyncio.create_task(self._listen(replies, runs))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._listening is not None:
            self._listening.cancel()
            with suppress(asyncio.CancelledError):
                await self._listening
        for subscription in self._subscriptions:
            await subscription.close()

    async def submit(
        self, workflow: dict[str, Any], requests: Sequence[RunSubmission], owner: str = ""
    ) -> list[SubmissionResult]:
        """Submit runs of a workflow, and return the results once the runs are committed, however long that takes.

        If the queue is full or the broker is blocked, the client retries with exponential backoff. It also resends
        submissions that the broker lost, so the messages do not have to be persistent.
        """
        self._owners.add(owner or self._owner)
        body = encode(SubmitMessage(owner=owner or self._owner, workflow=workflow, runs=list(requests)))
        loop, reply_s, pause_s = asyncio.get_running_loop(), REPLY_TIMEOUT_S, _INITIAL_BACKOFF_S
        results = [self._pending.setdefault(request.key, loop.create_future()) for request in requests]
        try:
            while True:
                try:
                    await self._send(SubmitMessage.KIND, body, _get_priority(requests), durable=False)
                except BrokerUnavailableError as error:
                    self.refused += isinstance(error, QueueFullError)
                    await asyncio.sleep(pause_s * self._rng.uniform(0.5, 1.5))
                    pause_s = min(2 * pause_s, _MAX_BACKOFF_S)
                    continue
                _, missing = await asyncio.wait(results, timeout=reply_s)
                if not missing:
                    return [result.result() for result in results]
                reply_s = min(2 * reply_s, _MAX_REPLY_TIMEOUT_S)
        finally:
            for request in requests:
                self._pending.pop(request.key, None)

    async def cancel(self, runs: Sequence[RunId]) -> None:
        """Request the cancellation of runs. Their events show when it has taken effect."""
        await self._send(CancelRunsMessage.KIND, encode(CancelRunsMessage(owner=self._owner, runs=list(runs))))

    async def _send(self, kind: str, body: bytes, priority: int = 4, *, durable: bool = True) -> None:
        await self._broker.publish(
            Message(
                exchange=REPORTS_EXCHANGE,
                routing_key="submissions",
                kind=kind,
                body=body,
                message_id=new_token(self._rng),
                priority=priority,
                durable=durable,
                reply_to=f"replies.{self._client_id}",
                headers={SIGNATURE_HEADER: self._key.sign(body)},
            )
        )

    async def _listen(self, replies: QueueSubscription, runs: QueueSubscription) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._consume(replies, self._on_reply))
            tasks.create_task(self._consume(runs, self._on_events))

    async def _consume(self, subscription: QueueSubscription, handle: Any) -> None:
        while True:
            deliveries = await subscription.receive(100)
            for delivery in deliveries:
                # Anyone with write access to the broker can send an invalid message.
                with suppress(InvalidMessageError):
                    handle(delivery)
            await subscription.ack(deliveries)

    def _on_reply(self, delivery: BrokerDelivery) -> None:
        for result in decode(delivery.kind, delivery.body, SubmitReply).results:
            waiting = self._pending.get(result.key)
            if waiting is not None and not waiting.done():
                waiting.set_result(result)

    def _on_events(self, delivery: BrokerDelivery) -> None:
        for event in decode(delivery.kind, delivery.body, StateChangeEventBatch).events:
            if event.owner in self._owners:
                self.events.put_nowait(event)


def _get_priority(requests: Sequence[RunSubmission]) -> int:
    """Return the message priority of a submission, which is the highest priority among its runs."""
    return max(4 if request.priority is None else request.priority for request in requests)
