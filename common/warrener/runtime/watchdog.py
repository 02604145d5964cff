"""The watchdog: a program sends itself a small message through the real exchange, and waits for it to come back.

Connections can look healthy and carry nothing. So every ten seconds a probe takes the way of all messages: out by the
connection that publishes, through the exchange, in by the connection that consumes. While the broker is known to be
away or blocked, the watchdog judges nothing: the link reconnects by itself, and a restart would not help.

The parts beside every program: the watchdog over its broker, and the health endpoint.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from random import Random, SystemRandom
from typing import TYPE_CHECKING

import structlog

from warrener.broker.base import Broker, Delivery, Message
from warrener.config.settings import Settings
from warrener.core.errors import BrokerUnavailable
from warrener.core.ids import new_token
from warrener.membership.base import Gossip
from warrener.messages.topology import CONTROL, control
from warrener.runtime.health import Check, Health, health_socket, serve_health
from warrener.runtime.messaging import listen
from warrener.runtime.service import end_after

if TYPE_CHECKING:  # workers have no store, and start sooner without its modules
    from warrener.db.base import Store


log = structlog.get_logger(__name__)

KIND = "probe/1"


@dataclass(frozen=True, slots=True)
class Patience:
    """How often a probe is sent, how long it may stay away, and how many new connections in a row may fail to help."""

    every_s: float = 10.0
    lost_after_s: float = 30.0
    strikes: int = 3


class Watchdog:
    """Watches over one program's connections to the broker; `who` names the program in the names of queues."""

    def __init__(self, broker: Broker, who: str, rng: Random, patience: Patience | None = None) -> None:
        self._broker, self._who, self._rng = broker, who, rng
        self._patience = patience or Patience()
        token = new_token(rng)
        self._topic = f"probe.{token}"
        self._queue = control(f"{who}.{token}", self._topic)
        self._heard_s: float | None = None
        self._since_s = 0.0  # nothing before this counts as silence
        self._strikes = 0
        self._why = ""  # the last error since the last probe was heard

    def age_s(self) -> float | None:
        """Return how long ago a probe came back; None before the first one."""
        return None if self._heard_s is None else max(0.0, _now_s() - self._heard_s)

    def trouble(self) -> str:
        """Name the trouble on the way through the broker; empty if a probe came back lately."""
        age_s = self.age_s()
        if age_s is None:
            return "no probe has come through the broker yet"
        if age_s > self._patience.lost_after_s:
            return f"no probe has come through the broker for {age_s:.0f} s"
        return ""

    async def run(self) -> None:
        """Watch until cancelled; raises BrokerUnavailable when the program should end and start anew."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._hear())
            tasks.create_task(self._watch(tasks))

    async def _hear(self) -> None:
        async def heed(_: Sequence[Delivery]) -> None:
            self._heard_s, self._strikes, self._why = _now_s(), 0, ""

        def away(error: BrokerUnavailable) -> None:
            self._why = str(error)

        # The first probe, or the first after an outage, need not wait for its time.
        await listen(self._broker, [self._queue], heed, rng=self._rng, prefetch=10, begun=self._probe, away=away)

    async def _watch(self, tasks: asyncio.TaskGroup) -> None:
        self._since_s = looked_s = _now_s()
        while True:
            await asyncio.sleep(self._patience.every_s)
            tasks.create_task(self._probe())  # the broker's own time-outs end it
            now_s = _now_s()
            if self._broker.trouble() or now_s - looked_s > 2 * self._patience.every_s:
                self._since_s = now_s  # the broker is away, or this program itself stood still
            looked_s = now_s
            self._judge(now_s)

    async def _probe(self) -> None:
        try:
            await self._broker.publish(
                Message(CONTROL, self._topic, KIND, b"{}", new_token(self._rng), durable=False, priority=9)
            )  # fmt: skip
        except BrokerUnavailable as error:
            self._why = str(error)

    def _judge(self, now_s: float) -> None:
        silent_s = now_s - max(self._since_s, self._heard_s or 0.0)
        if silent_s < self._patience.lost_after_s:
            return
        self._strikes += 1
        why = self._why or "its connections look healthy"
        if self._strikes >= self._patience.strikes:
            raise BrokerUnavailable(
                f"{self._who} hears nothing through the broker ({why}), and {self._strikes - 1} new connections did not"
                " help; it ends, to be started anew by its supervisor"
            )
        log.warning(
            "nothing comes through the broker; connecting anew", program=self._who, seconds=round(silent_s), why=why
        )
        self._since_s = now_s
        self._broker.renew(f"no probe came back for {silent_s:.0f} s")


def _now_s() -> float:
    return asyncio.get_running_loop().time()


@asynccontextmanager
async def watched(
    settings: Settings,
    program: str,
    name: str,
    *,
    broker: Broker,
    store: Store | None = None,
    gossip: Gossip | None = None,
    lives_of_gossip: bool = False,
    extra_checks: Mapping[str, Check] | None = None,
) -> AsyncIterator[None]:
    """Watch over a program while the context lasts.

    `name` begins the names of the program's own queues. Raises InvalidSettings for WARRENER_HEALTH, and
    BrokerUnavailable, with the program cancelled, when the program should be started anew.
    """
    dog = None if settings.broker.startswith("memory:") else Watchdog(broker, name, SystemRandom())
    checks = {**_checks(broker, dog, store, gossip), **(extra_checks or {})}
    optional = frozenset() if lives_of_gossip else frozenset({"gossip"})
    with health_socket(settings, name) as sock:
        health = Health(program, name, checks, optional=optional, probe_age_s=dog.age_s if dog else lambda: None)
        try:
            async with asyncio.TaskGroup() as tasks:
                beside = []
                if sock is not None:
                    beside.append(tasks.create_task(serve_health(health, sock)))
                if dog is not None:
                    beside.append(tasks.create_task(_watch(dog, program, settings)))
                try:
                    yield
                finally:
                    for task in beside:
                        task.cancel()
        except BaseExceptionGroup as group:
            if len(group.exceptions) == 1:
                raise group.exceptions[0] from None  # an error without the group, as if nothing ran beside it
            raise


async def _watch(dog: Watchdog, program: str, settings: Settings) -> None:
    """Watch; when the program has to end, give it the same time as after a signal."""
    try:
        await dog.run()
    except BaseExceptionGroup as group:
        end_after(settings.stop_timeout, program)
        raise group.exceptions[0] from None


def _checks(broker: Broker, dog: Watchdog | None, store: Store | None, gossip: Gossip | None) -> Mapping[str, Check]:
    checks: dict[str, Check] = {}

    async def broker_trouble() -> str:
        return broker.trouble() or (dog.trouble() if dog else "")

    checks["broker"] = broker_trouble
    if store is not None:
        looked_at = store

        async def store_trouble() -> str:
            await looked_at.read(lambda tx: tx.evidence.parked(1))
            return ""

        checks["store"] = store_trouble
    if gossip is not None:
        heard = gossip

        async def gossip_trouble() -> str:
            await heard.members()
            return ""

        checks["gossip"] = gossip_trouble
    return checks
