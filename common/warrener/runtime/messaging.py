"""Messaging patterns that services build on the broker.

* `consume_forever` consumes queues and resubscribes after broker outages.
* `request_reply` sends a request to a worker and waits for its reply.
* `send_alert` raises an alert from a service without database access. The broker holds the alert until an alert
  processor stores it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from random import Random
from typing import TypeVar

import structlog

from warrener.broker.base import Broker, BrokerDelivery, Message, QueueDeclaration
from warrener.broker.topology import (
    ALERTS_QUEUE,
    CONTROL_EXCHANGE,
    INBOX_EXCHANGE,
    REPORTS_EXCHANGE,
)
from warrener.core.backoff import Backoff
from warrener.core.errors import BrokerUnavailableError, InvalidMessageError, UnroutableError
from warrener.messages.base import MessageBody, decode, encode
from warrener.messages.events import AlertMessage
from warrener.messages.signing import SIGNATURE_HEADER, DispatchSigner
from warrener.model.alerts import Alert
from warrener.model.ids import new_token
from warrener.model.pools import DEFAULT_POOL, parse_pool_user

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


def build_inbox_message(
    key: str, body: MessageBody, message_id: str, *, signer: DispatchSigner | None = None, ttl_s: float = 60.0
) -> Message:
    """Build a message for the inboxes of workers. It is dropped if no inbox has the routing key, or after `ttl_s`."""
    raw = encode(body)
    return Message(
        INBOX_EXCHANGE, key, body.KIND, raw, message_id, durable=False, mandatory=False,
        expires=timedelta(seconds=ttl_s), headers={} if signer is None else {SIGNATURE_HEADER: signer.sign(raw)},
    )  # fmt: skip


def build_hint_message(topic: str, body: MessageBody, message_id: str) -> Message:
    """Build a message for a control topic. Losing it must be harmless."""
    return Message(CONTROL_EXCHANGE, topic, body.KIND, encode(body), message_id, durable=False, mandatory=False)


def get_login_pool(user: str) -> str:
    """Return the pool of a worker that connects as this broker user. Whether the user is accepted is not checked."""
    return parse_pool_user(user) or DEFAULT_POOL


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
