"""The post: bodies become messages, and an outage is logged once, not at every try."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from datetime import timedelta
from random import Random
from typing import TypeVar

import structlog

from warrener.broker import MAX_BODY_BYTES, Broker, Delivery, Message
from warrener.errors import BrokerUnavailable, Unroutable
from warrener.ids import new_token
from warrener.messages.topology import PARKED
from warrener.messages.wire import Body, encode
from warrener.patience import backoff_s
from warrener.runtime.crash import crash_point

_MAX_REASON = 1000

T = TypeVar("T")
log = structlog.get_logger("warrener.worker")


class Post:
    """Sends the messages of a worker. They go nowhere while another one may have its name."""

    def __init__(self, broker: Broker, rng: Random, may_speak: Callable[[], bool] = lambda: True) -> None:
        self._broker, self._may_speak = broker, may_speak
        self._rng = rng
        self._away = False
        self._nowhere: set[str] = set()

    async def send(
        self,
        exchange: str,
        key: str,
        body: Body,
        *,
        durable: bool = True,
        mandatory: bool = True,
        expires: timedelta | None = None,
    ) -> bool:
        """Publish a body; return whether the broker has it. An outage is logged at its beginning and its end."""
        return await self._publish(
            Message(
                exchange, key, body.KIND, encode(body), new_token(self._rng),
                durable=durable, mandatory=mandatory, expires=expires,
            )
        )  # fmt: skip

    async def park(self, delivery: Delivery, reason: str) -> None:
        """Park a copy of an unusable message, where people find it; try until the broker has it."""
        headers: Mapping[str, str] = {
            **delivery.headers,
            "reason": " ".join(reason.split())[:_MAX_REASON],
            "origin_exchange": delivery.exchange,
            "origin_routing_key": delivery.routing_key,
            "origin_kind": delivery.kind,
        }
        log.warning("parked a message", queue=delivery.queue, kind=delivery.kind, reason=reason)
        tries = 0
        while not await self._publish(
            Message(PARKED, "", delivery.kind, delivery.body[:MAX_BODY_BYTES], new_token(self._rng), headers=headers)
        ):
            tries += 1
            await asyncio.sleep(backoff_s(tries, self._rng, first_s=1, longest_s=30))
        crash_point("worker.parked")

    async def persist(self, what: Callable[[], Awaitable[T]]) -> T:
        """Repeat a step that needs the broker until it succeeds.

        A success does not prove that the broker is there, because a subscription may begin without one. So only
        messages that were sent tell of its return.
        """
        tries = 0
        while True:
            try:
                result = await what()
            except BrokerUnavailable as error:
                tries += 1
                self.say_away(error)
                await asyncio.sleep(backoff_s(tries, self._rng, first_s=0.5, longest_s=10))
            else:
                return result

    async def _publish(self, message: Message) -> bool:
        if not self._may_speak():
            return False
        try:
            await self._broker.publish(message)
        except Unroutable as error:
            if message.routing_key not in self._nowhere:
                self._nowhere.add(message.routing_key)
                log.warning("nobody listens", exchange=message.exchange, key=message.routing_key, error=str(error))
            return False
        except BrokerUnavailable as error:
            self.say_away(error)
            return False
        self._nowhere.discard(message.routing_key)
        self._say_back()
        return True

    def say_away(self, error: BrokerUnavailable) -> None:
        """Log once that the broker is away."""
        if not self._away:
            log.warning("the broker does not answer; going on, and trying again", error=str(error))
        self._away = True

    def _say_back(self) -> None:
        if self._away:
            log.info("the broker answers again")
        self._away = False
