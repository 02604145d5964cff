"""The broker carries messages, and never is the truth.

The promises of an implementation:

* `publish` returns when the broker has the message safely (RabbitMQ: confirmed, after the queues took it). It raises
  `Unroutable` when no queue takes a mandatory message, `QueueFullError` when its queue refuses more, and `BrokerUnavailableError`
  when there is no confirm in time; the message may have arrived all the same, so every receiver is idempotent.
* A broker that is short of memory or disk blocks publishers: `publish` waits for a while, then raises `BrokerBlockedError`
  with the broker's reason. Waiting messages are not sent meanwhile, so none pile up in the connection. Taking and
  settling go on.
* Many publishes may be in flight at a time; each waits for its own confirm only.
* An unsettled delivery comes back, marked `redelivered`, when its subscription closes or its connection is lost.
  Settling it after the loss of its connection does nothing.
* A lost connection heals by itself, and subscriptions go on over the new one. `take` just waits longer.
* Queues are priority queues (0-9, higher first), durable; messages of equal priority keep their order.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Protocol

from warrener.core.closeable import AsyncCloseable

MAX_BODY_BYTES = 1024 * 1024
"""The largest body of a message: references travel, not data."""

MAX_PRIORITY = 9

QueueLostCallback = Callable[[str], None]
"""Hears the name of a durable queue that is gone, or was made anew, with the loss of its messages."""


@dataclass(frozen=True, slots=True)
class Message:
    """A message to publish. `message_id` is new for every publish; `kind` is the versioned kind of the body."""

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
class Delivery:
    """A message as a subscription hands it out. `tag` is the implementation's own handle."""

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


@dataclass(frozen=True, slots=True)
class QueueDeclaration:
    """A queue and the routing keys that lead to it.

    `exclusive`: the queue lives and dies with its subscriber's connection, is not durable, and is declared anew after a
    reconnection. `expires`: the queue goes away after this long without a consumer. `max_length`, `max_bytes` (of
    bodies): a full queue drops its oldest messages, so that a slow reader stops no publisher. With `refuses`, a full
    queue refuses new messages instead, and keeps the accepted ones.
    """

    name: str
    bindings: Sequence[tuple[str, str]] = ()  # (exchange, routing key or pattern)
    exclusive: bool = False
    expires: timedelta | None = None
    max_length: int | None = None
    max_bytes: int | None = None
    rejects_when_full: bool = False


class Subscription(Protocol):
    """A flow of deliveries from one or more queues, over one channel."""

    async def receive(self, limit: int) -> Sequence[Delivery]:
        """Wait for a delivery; return all waiting ones, up to `limit`, in the order of arrival.

        Raises BrokerUnavailable only when the subscription was closed.
        """
        ...

    async def ack(self, deliveries: Iterable[Delivery]) -> None:
        """Acknowledge these deliveries: they are done, and must not come back."""
        ...

    async def requeue(self, deliveries: Iterable[Delivery]) -> None:
        """Return these deliveries to the front of their queues, for the next consumer."""
        ...

    async def pause(self) -> None:
        """Stop pulling; pulled deliveries that were not taken go back to their queue."""
        ...

    async def resume(self) -> None:
        """Pull again."""
        ...

    async def close(self) -> None:
        """Stop for good; all unsettled deliveries go back to their queue. Closing twice does nothing."""
        ...


class Broker(AsyncCloseable, Protocol):
    """A connection to a broker. An implementation's `connect` makes it, without waiting."""

    async def declare(self, queues: Iterable[QueueDeclaration]) -> Sequence[str]:
        """Make sure that the exchanges of `warrener.broker.topology` and these queues exist; repeating is harmless.

        Returns the names of the durable queues that were missing. Raises BrokerUnavailable; a queue that exists with
        other arguments raises it too, with the difference.
        """
        ...

    async def publish(self, message: Message) -> None:
        """Publish and wait for the confirm.

        Raises Unroutable, QueueFull, BrokerBlocked, BrokerUnavailable, or Refused when the body exceeds MAX_BODY_BYTES.
        """
        ...

    async def publish_best_effort(self, messages: Sequence[Message]) -> None:
        """Publish messages that may get lost, all at once, and wait until the broker has taken the last one.

        A message without a queue is lost. Raises BrokerUnavailable if all of them may be lost.
        """
        ...

    async def subscribe(
        self, queues: Sequence[QueueDeclaration], *, prefetch: int, on_queue_lost: QueueLostCallback | None = None
    ) -> Subscription:
        """Declare these queues and consume them; at most `prefetch` deliveries are handed out and not settled.

        A server may send that many from each of several queues. Those that are not handed out wait here, out of the
        reach of other consumers. `lost` is called for every durable queue that is missing when it should be consumed,
        also the first time, and for every one that is deleted meanwhile.
        """
        ...

    async def is_ready(self) -> bool:
        """Tell whether the broker is usable right now."""
        ...

    def get_error(self) -> str:
        """Say why the broker cannot be used right now; empty if no trouble is known."""
        ...

    def reconnect(self, reason: str) -> None:
        """Replace the connections, because they do not work although they look healthy.

        Unsettled deliveries come back, and subscriptions go on over the new connections. Returns at once.
        """
        ...

    async def close(self) -> None:
        """Close all subscriptions and the connections. Closing twice does nothing."""
        ...
