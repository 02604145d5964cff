"""Message validation and publishing errors shared by all broker implementations."""

from __future__ import annotations

from warrener.broker.base import MAX_BODY_BYTES, MAX_PRIORITY, Message, QueueDeclaration
from warrener.broker.topology import EXCHANGES, UPSTREAM_EXCHANGE_PREFIX
from warrener.core.errors import (
    BrokerUnavailableError,
    InvalidRequestError,
    MessageRejectedError,
    QueueFullError,
    UnroutableError,
)

_MAX_KEY_BYTES = 255  # The AMQP limit for routing keys.


def check_publishable(message: Message) -> None:
    """Raise `InvalidRequestError` if the message's size, exchange, routing key or priority is invalid."""
    if len(message.body) > MAX_BODY_BYTES:
        raise InvalidRequestError(
            f"the {message.kind} message is too large to publish: {len(message.body)} bytes (limit: "
            f"{MAX_BODY_BYTES}); stage the data and send a reference"
        )
    if (
        message.exchange
        and message.exchange not in EXCHANGES
        and not message.exchange.startswith(UPSTREAM_EXCHANGE_PREFIX)
    ):
        raise InvalidRequestError(f"there is no exchange {message.exchange!r}; expected one of {', '.join(EXCHANGES)}")
    if len(message.routing_key.encode()) > _MAX_KEY_BYTES:
        raise InvalidRequestError(f"the routing key {message.routing_key[:40]!r}… has more than {_MAX_KEY_BYTES} bytes")
    if not 0 <= message.priority <= MAX_PRIORITY:
        raise InvalidRequestError(
            f"the {message.kind} message has priority {message.priority}; expected 0 to {MAX_PRIORITY}"
        )


def is_publishable(message: Message) -> bool:
    """Return whether the message passes `check_publishable`."""
    try:
        check_publishable(message)
    except InvalidRequestError:
        return False
    return True


def build_unroutable_error(message: Message) -> UnroutableError:
    """Build the error for a mandatory message that matches no queue."""
    where = message.exchange or "the default exchange"
    return UnroutableError(
        f"no queue is bound to receive a {message.kind} message from {where} with the key {message.routing_key!r}"
    )


def build_nack_error(message: Message, queue: QueueDeclaration | None) -> BrokerUnavailableError:
    """Build the error for a message that the broker rejected with a negative publisher confirm (nack).

    The broker gives no reason. If the message was routed to `queue`, which rejects messages when it is full, that is
    the most likely cause.
    """
    if queue is not None and queue.rejects_when_full:
        return build_queue_full_error(queue)
    where = message.exchange or "the default exchange"
    return MessageRejectedError(
        f"the broker rejected a {message.kind} message for {where}, key {message.routing_key!r}; see the broker's log"
    )


def build_queue_full_error(queue: QueueDeclaration) -> QueueFullError:
    """Build the error for a message that a full queue has rejected."""
    limits = [f"{queue.max_length:,} messages"] if queue.max_length is not None else []
    if queue.max_bytes is not None:
        limits.append(f"{queue.max_bytes:,} bytes")
    return QueueFullError(
        f"the queue {queue.name} is full (limit: {' or '.join(limits)}) because its consumers are behind; "
        "the message was not stored, retry in a few seconds at a lower rate"
    )


def build_missing_queue_error(queue: str) -> BrokerUnavailableError:
    """Build the error for a subscription to a passive queue that does not exist."""
    return BrokerUnavailableError(f"the queue {queue} does not exist; waiting for a scheduler to declare it")
