"""Messaging patterns that services build on the broker.

* `consume_forever` consumes queues and resubscribes after broker outages.
* `request_reply` sends a request on the `warrener.control` exchange and waits for the reply.
* `send_alert` raises an alert from a service without database access. The broker holds the alert until an alert
  processor stores it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from datetime import datetime
from random import Random
from typing import TypeVar

import structlog

from warrener.broker.base import Broker, BrokerDelivery, Message, QueueDeclaration
from warrener.broker.topology import ALERTS_QUEUE, CONTROL_EXCHANGE, REPORTS_EXCHANGE, get_control_queue
from warrener.core.backoff import Backoff
from warrener.core.errors import BrokerUnavailableError, InvalidMessageError, UnroutableError
from warrener.core.ids import new_token
from warrener.messages.base import MessageBody, decode, encode
from warrener.messages.cache import CacheProbeRequest
from warrener.messages.control import RunCompletionRequest
from warrener.messages.events import AlertMessage
from warrener.messages.reports import FullLogRequest
from warrener.messages.run_files import RunFileRequest
from warrener.messages.sensors import SensorCheckRequest
from warrener.messages.signing import SIGNATURE_HEADER, DispatchSigner
from warrener.scheduling.alerts import Alert

B = TypeVar("B", bound=MessageBody)

log = structlog.get_logger(__name__)


async def _noop() -> None:
    """Do nothing. This is the default for `on_subscribed`."""


async def consume_forever(
    broker: Broker,
    queues: Sequence[QueueDeclaration],
    handle_batch: Callable[[Sequence[BrokerDelivery]], Awaitable[None]],
    *,
    rng: Random,
    prefetch: int = 100,
    on_subscribed: Callable[[], Awaitable[None]] = _noop,
    on_unavailable: Callable[[BrokerUnavailableError], None] | None = None,
) -> None:
    """Consume from the queues until cancelled, and resubscribe with backoff after each broker outage.

    Args:
        broker: The broker to consume from.
        queues: The queues to consume from.
        handle_batch: Processes a batch of deliveries, which is acknowledged when this function returns. If it raises
            `BrokerUnavailableError`, the batch is redelivered.
        rng: The source of the backoff jitter.
        prefetch: The maximum number of unacknowledged deliveries, which is also the maximum batch size.
        on_subscribed: Called each time a subscription is established. It may raise `BrokerUnavailableError`.
        on_unavailable: Called each time the subscription is lost or cannot be established.
    """
    backoff = Backoff(rng)
    while True:
        try:
            subscription = await broker.subscribe(queues, prefetch=prefetch)
            try:
                await on_subscribed()
                while True:
                    deliveries = await subscription.receive(prefetch)
                    await handle_batch(deliveries)
                    await subscription.ack(deliveries)
            finally:
                await subscription.close()
        except BrokerUnavailableError as error:
            log.debug("subscription unavailable, retrying", queues=[queue.name for queue in queues], reason=str(error))
            if on_unavailable is not None:
                on_unavailable(error)
        await backoff.wait()


def decode_deliveries(deliveries: Iterable[BrokerDelivery], *kinds: type[B]) -> Iterator[B]:
    """Decode deliveries of the given types. Invalid ones are logged and skipped, because anyone can send them."""
    for delivery in deliveries:
        try:
            yield decode(delivery.kind, delivery.body, *kinds)
        except InvalidMessageError as error:
            log.debug("ignored an unreadable message", queue=delivery.queue, kind=delivery.kind, reason=str(error))


T = TypeVar("T")


async def request_reply(
    broker: Broker,
    requester: str,
    topic: str,
    request: RunCompletionRequest | FullLogRequest | RunFileRequest | CacheProbeRequest | SensorCheckRequest,
    parse_reply: Callable[[BrokerDelivery], T | None],
    *,
    timeout_s: float,
    signer: DispatchSigner | None = None,
    direct_queue: str | None = None,
) -> T:
    """Publish a request and return the first valid reply.

    Replies are published to `<topic>.<request token>`, and arrive in a temporary queue that exists only during this
    call.

    Args:
        broker: The broker to use.
        requester: The name of the calling service, which becomes part of the reply queue's name.
        topic: The control topic to which the request is published.
        request: The request to send.
        parse_reply: Converts a delivery to the result, or returns `None` to ignore it. Its exceptions propagate.
        timeout_s: How long to wait for a reply.
        signer: The key with which to sign the request, if any.
        direct_queue: A queue to which the request is sent directly instead. Any process can bind to a topic, but none
            can bind to the default exchange. Only this queue's consumer then learns the token, so no other process can
            reply first.

    Raises:
        TimeoutError: If no reply arrives within `timeout_s`.
        BrokerUnavailableError: If the broker is unavailable.
    """
    queue = get_control_queue(f"{requester}.{request.token}", f"{topic}.{request.token}")
    body = encode(request)
    headers = {} if signer is None else {SIGNATURE_HEADER: signer.sign(body)}
    exchange, key = (CONTROL_EXCHANGE, topic) if direct_queue is None else ("", direct_queue)
    async with asyncio.timeout(timeout_s):
        replies = await broker.subscribe([queue], prefetch=1)
        try:
            await broker.publish(
                Message(
                    exchange, key, request.KIND, body, request.token, durable=False, mandatory=False, headers=headers
                )
            )
            while True:
                for delivery in await replies.receive(1):
                    if (reply := parse_reply(delivery)) is not None:
                        return reply
        finally:
            await replies.close()


def build_alert_message(alert: Alert, at: datetime, *, message_id: str) -> Message:
    """Build the message that carries an alert to the alert processor. Resending the same ID has no effect."""
    return Message(
        REPORTS_EXCHANGE, "alerts", AlertMessage.KIND, encode(AlertMessage.from_alert(alert, at)), message_id
    )


async def send_alert(broker: Broker, alert: Alert, at: datetime, rng: Random) -> None:
    """Send an alert, and return when the broker has confirmed it.

    Raises:
        BrokerUnavailableError: If the broker did not confirm the alert. The caller should resend or log it.
    """
    message = build_alert_message(alert, at, message_id=new_token(rng))
    try:
        await broker.publish(message)
    # No alert processor has declared the queue yet. If this service may not declare it either, the caller gets the
    # error.
    except UnroutableError:
        await broker.declare([ALERTS_QUEUE])
        await broker.publish(message)
