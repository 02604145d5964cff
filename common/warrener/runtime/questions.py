"""Asking the programs that listen to `warrener.control`, and waiting for an answer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from warrener.broker import Broker, Delivery, Message
from warrener.messages.keys import HEADER, OrderSigner
from warrener.messages.logs import AskWholeLog
from warrener.messages.looks import AskLooks
from warrener.messages.run_ends import AskEnds
from warrener.messages.topology import CONTROL, control
from warrener.messages.wire import encode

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
