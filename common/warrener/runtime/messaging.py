"""Listening to queues of the broker, for ever and across its outages.

Asking the programs that listen to `warrener.control`, and waiting for an answer.

Raising alerts from a program without a store: as a message, which the broker keeps until a desk takes it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from datetime import datetime
from random import Random
from typing import TypeVar

import structlog

from warrener.broker.base import Broker, Delivery, Message, QueueDeclaration
from warrener.broker.topology import ALERTS_QUEUE, CONTROL_EXCHANGE, REPORTS_EXCHANGE, get_control_queue
from warrener.core.backoff import Backoff
from warrener.core.errors import BrokerUnavailableError, InvalidMessageError, UnroutableError
from warrener.core.ids import new_token
from warrener.messages.base import MessageBody, decode, encode
from warrener.messages.control import RunCompletionRequest
from warrener.messages.events import AlertMessage
from warrener.messages.reports import FullLogRequest
from warrener.messages.sensors import SensorCheckRequest
from warrener.messages.signing import SIGNATURE_HEADER, DispatchSigner
from warrener.scheduling.alerts import Alert

B = TypeVar("B", bound=MessageBody)

log = structlog.get_logger(__name__)


async def _noop() -> None:
    """Do nothing."""


async def consume_forever(
    broker: Broker,
    queues: Sequence[QueueDeclaration],
    handle_batch: Callable[[Sequence[Delivery]], Awaitable[None]],
    *,
    rng: Random,
    prefetch: int = 100,
    on_subscribed: Callable[[], Awaitable[None]] = _noop,
    on_unavailable: Callable[[BrokerUnavailableError], None] | None = None,
) -> None:
    """Hand on the deliveries of these queues, until cancelled; each batch is settled once `heed` has returned.

    `begun` is called whenever the queues are ours (anew), `away` when they are not any more. Both may raise
    BrokerUnavailable, and so may `heed`: then its batch comes again.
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
            log.debug("hearing nothing", queues=[queue.name for queue in queues], reason=str(error))
            if on_unavailable is not None:
                on_unavailable(error)
        await backoff.wait()


def decode_deliveries(deliveries: Iterable[Delivery], *kinds: type[B]) -> Iterator[B]:
    """Read deliveries of these kinds. Unreadable ones are logged and left out: any program may have sent them."""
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
    request: RunCompletionRequest | FullLogRequest | SensorCheckRequest,
    parse_reply: Callable[[Delivery], T | None],
    *,
    timeout_s: float,
    signer: DispatchSigner | None = None,
    direct_queue: str | None = None,
) -> T:
    """Publish a question under a topic; return the first answer for which `read` does not return None.

    Answers come under `<topic>.<token of the question>`, to a queue that is named after the asker and ends with this
    call. Raises TimeoutError without an answer `within_s`, BrokerUnavailable, and the errors of `read`.

    Every program can bind any topic. With `only_to`, the question goes straight into that queue by the default
    exchange, which nobody can bind. Only its reader learns the token then, so only that reader can answer first.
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
    """Write an alert as the message that takes it to the desk. The same id again changes nothing."""
    return Message(
        REPORTS_EXCHANGE, "alerts", AlertMessage.KIND, encode(AlertMessage.from_alert(alert, at)), message_id
    )


async def send_alert(broker: Broker, alert: Alert, at: datetime, rng: Random) -> None:
    """Send an alert; return when the broker has it. Raises BrokerUnavailable: send the alert again, or log it."""
    message = build_alert_message(alert, at, message_id=new_token(rng))
    try:
        await broker.publish(message)
    except UnroutableError:  # no desk was ever there; a program without the right to declare gets this error
        await broker.declare([ALERTS_QUEUE])
        await broker.publish(message)
