"""The message broker interface.

The broker only delivers messages; the database is the source of truth. Every implementation guarantees the following:

* `publish` returns once the broker has accepted the message (in RabbitMQ, after the publisher confirm). If the confirm
  times out, the message may still have arrived, so every consumer must be idempotent.
* A broker that is low on memory or disk space blocks publishers. `publish` then waits for a limited time and raises
  `BrokerBlockedError`. Nothing is sent during the wait, so messages do not pile up in the connection.
  Consuming and acknowledging keep working.
* Many publishes can be in flight concurrently. Each one waits only for its own confirm.
* An unacknowledged message is delivered again, marked `redelivered`, when its subscription closes or its connection is
  lost. Acknowledging or requeueing a delivery from a lost connection has no effect.
* A lost connection is restored automatically, and subscriptions continue on the new one. `receive` just waits longer.
* Queues are durable priority queues (0-9, highest first). Messages of equal priority keep their order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Protocol

from warrener.core.closeable import AsyncCloseable

MAX_BODY_BYTES = 1024 * 1024
"""The maximum size of a message body. Messages carry references to data, not the data itself."""

MAX_PRIORITY = 9

QueueLostCallback = Callable[[str], None]
"""Called with the name of a durable queue that was deleted or had to be recreated, and has therefore lost its messages.
"""


@dataclass(frozen=True, slots=True)
class Message:
    """A message to publish.

    `message_id` must be unique for each publish. `kind` is the versioned type of the body.
    """

    exchange: str
    routing_key: str
    kind: str
    body: bytes
    message_id: str
    priority: int = 0
    durable: bool = True
    mandatory: bool = True
    expires: timedelta | None = None
    reply_to: str | None = None
    correlation_id: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class BrokerDelivery:
    """A message received from a subscription.

    `tag` is an opaque handle that the broker implementation uses to acknowledge the delivery. `user_id` is the broker
    user that published the message, which the broker has validated. It is `None` if the publisher did not state one.
    """

    queue: str
    exchange: str
    routing_key: str
    kind: str
    body: bytes
    message_id: str
    redelivered: bool
    priority: int
    reply_to: str | None
    correlation_id: str | None
    headers: Mapping[str, str]
    tag: object
    user_id: str | None = None


@dataclass(frozen=True, slots=True)
class QueueDeclaration:
    """The definition of a queue and its bindings.

    Attributes:
        name: The name of the queue.
        bindings: Pairs of an exchange and a routing key or pattern.
        exclusive: Whether the queue belongs to its subscriber's connection. Such a queue is not durable, is deleted
            with the connection, and is declared again after a reconnection.
        replicated: Whether an exclusive queue is replicated if the other queues are. It is then emptied instead of
            deleted at a reconnection, and does not keep other connections out.
        expires: How long the queue may be without a consumer before it is deleted.
        max_length: The maximum number of messages in the queue.
        max_bytes: The maximum total size of the message bodies in the queue.
        rejects_when_full: Whether a full queue rejects new messages and keeps those it has accepted. By default it
            drops its oldest messages, so that a slow consumer cannot block publishers.
        untrusted: Whether a worker pool can fill the queue. Its discarded messages then never reach the dead-letter
            queue, which all pools share, and a consumer that is far behind receives empty bodies to bound its memory.
        passive: Whether another service declares the queue. It is then never declared, so reading it is the only
            permission that is needed.
    """

    name: str
    bindings: Sequence[tuple[str, str]] = ()
    exclusive: bool = False
    expires: timedelta | None = None
    max_length: int | None = None
    max_bytes: int | None = None
    rejects_when_full: bool = False
    untrusted: bool = False
    passive: bool = False
    replicated: bool = False


class QueueSubscription(Protocol):
    """A stream of deliveries from one or more queues, consumed over a single channel."""

    async def receive(self, limit: int) -> Sequence[BrokerDelivery]:
        """Wait until at least one delivery is available, then return up to `limit` deliveries in arrival order.

        Raises:
            BrokerUnavailableError: If the subscription is closed. A lost connection does not raise.
        """
        ...

    async def ack(self, deliveries: Iterable[BrokerDelivery]) -> None:
        """Acknowledge the deliveries, so that the broker does not deliver them again."""
        ...

    async def requeue(self, deliveries: Iterable[BrokerDelivery]) -> None:
        """Return the deliveries to the front of their queues for the next consumer."""
        ...

    async def pause(self) -> None:
        """Stop consuming, and requeue the prefetched messages that `receive` has not returned yet."""
        ...

    async def resume(self) -> None:
        """Resume consuming after `pause`."""
        ...

    async def close(self) -> None:
        """Close the subscription and requeue all unacknowledged deliveries. Closing it again has no effect."""
        ...


class Broker(AsyncCloseable, Protocol):
    """A connection to a message broker.

    Create one with the `connect` method of an implementation, which returns without waiting for the server.
    """

    @property
    def user(self) -> str:
        """The broker user of this connection, which every published message states as its `user_id`."""
        ...

    async def declare(self, queues: Iterable[QueueDeclaration]) -> Sequence[str]:
        """Declare the given queues and the exchanges in `warrener.broker.topology`. This is idempotent.

        Passive queues are only looked for, and exchanges that the user may not configure are left to the schedulers.

        Returns:
            The names of the durable queues that did not exist before.

        Raises:
            BrokerUnavailableError: If the broker is unavailable, or if a queue already exists with different arguments.
                In that case, the error describes the difference.
        """
        ...

    async def publish(self, message: Message) -> None:
        """Publish a message and wait until the broker confirms it.

        Raises:
            UnroutableError: If the message is mandatory and matches no queue.
            QueueFullError: If the destination queue is full and rejects new messages.
            BrokerBlockedError: If the broker is low on memory or disk space.
            BrokerUnavailableError: If no confirm arrives in time. The message may still have been delivered.
            InvalidRequestError: If the message is invalid, for example because its body exceeds `MAX_BODY_BYTES`.
        """
        ...

    async def publish_best_effort(self, messages: Sequence[Message]) -> None:
        """Publish a batch of messages that may be lost, and wait until the broker has confirmed them.

        A message that matches no queue is dropped.

        Raises:
            BrokerUnavailableError: If the whole batch may have been lost.
        """
        ...

    async def subscribe(
        self, queues: Sequence[QueueDeclaration], *, prefetch: int, on_queue_lost: QueueLostCallback | None = None
    ) -> QueueSubscription:
        """Declare the given queues and start consuming from them.

        Args:
            queues: The queues to consume from.
            prefetch: The maximum number of deliveries that `receive` has returned and that are still unacknowledged.
                The server may send this many from each queue. The excess is buffered in this process, where other
                consumers cannot get it.
            on_queue_lost: Called for each durable queue that is missing when consuming starts (including the first
                time), and for each one that is deleted later. A consumer that the broker cancels for another reason,
                such as its consumer timeout, is restored without this call.

        Raises:
            BrokerUnavailableError: If a passive queue does not exist. If one is deleted later, the subscription pauses
                until the queue has been declared again.
        """
        ...

    def get_error(self) -> str:
        """Return the reason why the broker is currently unusable, or an empty string if no problem is known."""
        ...

    def reconnect(self, reason: str) -> None:
        """Replace connections that look healthy but do not work. This method does not wait for the new connections.

        Unacknowledged messages are redelivered, and subscriptions continue on the new connections.
        """
        ...

    async def close(self) -> None:
        """Close all subscriptions and connections. Closing the broker again has no effect."""
        ...
