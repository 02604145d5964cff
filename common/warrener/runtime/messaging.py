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

from warrener.broker.base import Broker, Delivery, Message, Queue
from warrener.core.backoff import Pauses
from warrener.core.errors import BrokerUnavailable, InvalidMessage, Unroutable
from warrener.core.ids import new_token
from warrener.messages.base import Body, decode, encode
from warrener.messages.control import AskEnds
from warrener.messages.events import AlertNote
from warrener.messages.reports import AskWholeLog
from warrener.messages.sensors import AskLooks
from warrener.messages.signing import HEADER, OrderSigner
from warrener.messages.topology import ALERTS, CONTROL, REPORTS, control
from warrener.scheduling.alerts import Alert

B = TypeVar("B", bound=Body)

log = structlog.get_logger(__name__)


async def _nothing() -> None:
    """Do nothing."""


async def listen(
    broker: Broker,
    queues: Sequence[Queue],
    heed: Callable[[Sequence[Delivery]], Awaitable[None]],
    *,
    rng: Random,
    prefetch: int = 100,
    begun: Callable[[], Awaitable[None]] = _nothing,
    away: Callable[[BrokerUnavailable], None] | None = None,
) -> None:
    """Hand on the deliveries of these queues, until cancelled; each batch is settled once `heed` has returned.

    `begun` is called whenever the queues are ours (anew), `away` when they are not any more. Both may raise
    BrokerUnavailable, and so may `heed`: then its batch comes again.
    """
    pauses = Pauses(rng)
    while True:
        try:
            subscription = await broker.subscribe(queues, prefetch=prefetch)
            try:
                await begun()
                while True:
                    deliveries = await subscription.take(prefetch)
                    await heed(deliveries)
                    await subscription.settle(deliveries)
            finally:
                await subscription.close()
        except BrokerUnavailable as error:
            log.debug("hearing nothing", queues=[queue.name for queue in queues], reason=str(error))
            if away is not None:
                away(error)
        await pauses.rest()


def read(deliveries: Iterable[Delivery], *kinds: type[B]) -> Iterator[B]:
    """Read deliveries of these kinds. Unreadable ones are logged and left out: any program may have sent them."""
    for delivery in deliveries:
        try:
            yield decode(delivery.kind, delivery.body, *kinds)
        except InvalidMessage as error:
            log.debug("ignored an unreadable message", queue=delivery.queue, kind=delivery.kind, reason=str(error))


T = TypeVar("T")


async def first_answer(
    broker: Broker,
    asker: str,
    topic: str,
    question: AskEnds | AskWholeLog | AskLooks,
    read: Callable[[Delivery], T | None],
    *,
    within_s: float,
    signer: OrderSigner | None = None,
    only_to: str | None = None,
) -> T:
    """Publish a question under a topic; return the first answer for which `read` does not return None.

    Answers come under `<topic>.<token of the question>`, to a queue that is named after the asker and ends with this
    call. Raises TimeoutError without an answer `within_s`, BrokerUnavailable, and the errors of `read`.

    Every program can bind any topic. With `only_to`, the question goes straight into that queue by the default
    exchange, which nobody can bind. Only its reader learns the token then, so only that reader can answer first.
    """
    queue = control(f"{asker}.{question.token}", f"{topic}.{question.token}")
    body = encode(question)
    headers = {} if signer is None else {HEADER: signer.sign(body)}
    exchange, key = (CONTROL, topic) if only_to is None else ("", only_to)
    async with asyncio.timeout(within_s):
        answers = await broker.subscribe([queue], prefetch=1)
        try:
            await broker.publish(
                Message(
                    exchange, key, question.KIND, body, question.token, durable=False, mandatory=False, headers=headers
                )
            )
            while True:
                for delivery in await answers.take(1):
                    if (answer := read(delivery)) is not None:
                        return answer
        finally:
            await answers.close()


def alert_message(alert: Alert, at: datetime, *, message_id: str) -> Message:
    """Write an alert as the message that takes it to the desk. The same id again changes nothing."""
    return Message(REPORTS, "alerts", AlertNote.KIND, encode(AlertNote.of(alert, at)), message_id)


async def send_alert(broker: Broker, alert: Alert, at: datetime, rng: Random) -> None:
    """Send an alert; return when the broker has it. Raises BrokerUnavailable: send the alert again, or log it."""
    message = alert_message(alert, at, message_id=new_token(rng))
    try:
        await broker.publish(message)
    except Unroutable:  # no desk was ever there; a program without the right to declare gets this error
        await broker.declare([ALERTS])
        await broker.publish(message)
