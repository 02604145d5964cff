"""A loop for each pool: look, decide, act if it is our turn, and log the action with its reason.

The turn for a pool: of several elastic programs with a rule for the same pool, one acts.

Each tries to have an exclusive queue of the pool's name, which the broker gives to one connection at a time, and
removes with it. A program notices the loss of its connection late. So it sends its reports on the pool to itself
through that queue, and acts only while they come back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from random import Random

import structlog

from warrener.broker.base import Broker, Delivery, Message
from warrener.config.settings import Settings
from warrener.core.backoff import backoff_s
from warrener.core.clock import Clock
from warrener.core.errors import BrokerUnavailable
from warrener.core.ids import new_token
from warrener.messages.base import Body, encode
from warrener.messages.control import Demand, Elastic
from warrener.messages.heartbeats import Heartbeat, RollCall
from warrener.messages.topology import CONTROL, control
from warrener.runtime.messaging import listen, read, send_alert
from warrener.runtime.supervision import lasting
from warrener.scheduling.alerts import Alert, AlertKind
from warrener_services.autoscaler.config import Pool, Rules
from warrener_services.autoscaler.drivers.base import Crew, Driver, DriverFailed
from warrener_services.autoscaler.metrics import FleetSeen
from warrener_services.autoscaler.policy import Decision, PoolMemory, acted, decide

HEARD_S = 5.0
"""How long a report that came back counts."""

log = structlog.get_logger(__name__)


class PoolTurn:
    """The turn for one pool. `who` must be new for every process."""

    def __init__(self, turn: str, who: str, broker: Broker, now_s: Callable[[], float], rng: Random) -> None:
        self._turn, self._who, self._broker, self._now_s, self._rng = turn, who, broker, now_s, rng
        self._heard_s = float("-inf")
        self._said = ""
        self.open = asyncio.Event()
        """Set while reports make sense: the queue is ours, or was a moment ago."""

    @property
    def ours(self) -> bool:
        """Tell whether this program may act now."""
        return self._now_s() - self._heard_s < HEARD_S

    async def hold(self) -> None:
        """Try to have the turn, for ever."""
        queue = control(f"elastic.{self._turn}", "elastic")

        async def begun() -> None:
            self.open.set()

        def away(error: BrokerUnavailable) -> None:
            self.open.clear()
            self._tell(f"it is another program's turn, or the broker is away: {error}")

        await listen(self._broker, [queue], self._hear, rng=self._rng, begun=begun, away=away)

    async def _hear(self, deliveries: Sequence[Delivery]) -> None:
        for word in read(deliveries, Elastic):
            if (word.who, word.turn) == (self._who, self._turn):
                if not self.ours:
                    self._tell("it is this program's turn")
                self._heard_s = self._now_s()

    def _tell(self, what: str) -> None:
        if what != self._said:
            self._said = what
            log.info("whose turn a pool is", turn=self._turn, what=what)


_PREFETCH = 500
_TALK_EVERY_S, _TALK_WITHIN_S = 1.0, 5.0
_FIRST_REST_S, _LONGEST_REST_S = 5.0, 60.0
"""How long a pool rests after trouble."""
_WELL_AFTER_S = 30.0
"""How long a pool must be free of trouble: workers that die at their start look well in between, too."""


class ElasticService:
    """Keeps the pools of some rules as large as their work requires. `who` must be new for every process."""

    def __init__(
        self,
        rules: Rules,
        drivers: Mapping[str, Driver],
        *,
        broker: Broker,
        clock: Clock,
        settings: Settings,
        who: str,
        rng: Random,
    ) -> None:
        self._rules, self._broker, self._clock, self._who, self._rng = rules, broker, clock, who, rng
        self._picture = FleetSeen(self._now_s())
        self._news = {name: asyncio.Event() for name in rules.pools}
        self._pools = [
            _KeptPool(name, pool, drivers[name], settings, clock=clock, picture=self._picture, rng=rng,
                    turn=PoolTurn(drivers[name].exclusive_to, who, broker, self._now_s, rng))
            for name, pool in rules.pools.items()
        ]  # fmt: skip

    def _now_s(self) -> float:
        return self._clock.boot_s()

    async def run(self) -> None:
        """Run until cancelled; started workers go on."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(lasting("hearing schedulers and workers", self._hear))
            for kept in self._pools:
                tasks.create_task(lasting(f"the turn of {kept.name}", kept.turn.hold))
                tasks.create_task(lasting(f"talking of {kept.name}", partial(self._talk, kept)))
                tasks.create_task(lasting(f"keeping {kept.name}", partial(self._keep, kept)))

    async def _keep(self, kept: _KeptPool) -> None:
        news = self._news[kept.name]
        while True:
            news.clear()
            await kept.look(self._now_s())
            try:
                async with asyncio.timeout(self._rules.every.total_seconds()):
                    await news.wait()
            except TimeoutError:
                pass

    async def _talk(self, kept: _KeptPool) -> None:
        """Report the state of a pool every second, however slowly it is checked: the turn needs it."""
        while True:
            await self._say(kept)
            await asyncio.sleep(_TALK_EVERY_S)

    async def _say(self, kept: _KeptPool) -> None:
        """Send the report about a pool through the queue that only one program has, and alert admins to trouble."""
        if not kept.turn.open.is_set():
            return
        word = kept.word(self._who)
        try:
            async with asyncio.timeout(_TALK_WITHIN_S):
                await self._broker.publish(_hint("elastic", word.KIND, encode(word), self._rng))
                if kept.turn.ours and (alert := kept.alert()) is not None:
                    await send_alert(self._broker, alert, self._clock.now(), self._rng)
                    kept.alerted(alert)
        except (BrokerUnavailable, TimeoutError) as error:
            log.debug("could not send the report on a pool", pool=kept.name, reason=str(error))

    async def _hear(self) -> None:
        """Hear schedulers and workers, for ever."""

        async def heed(deliveries: Sequence[Delivery]) -> None:
            for body in read(deliveries, Heartbeat, Demand):
                self._take(body)

        async def begun() -> None:
            await self._broker.publish(_hint("rollcall", RollCall.KIND, encode(RollCall()), self._rng))

        queue = control(f"elastic.{self._who}", "demand", "heartbeat")
        await listen(self._broker, [queue], heed, rng=self._rng, prefetch=_PREFETCH, begun=begun)

    def _take(self, body: Body) -> None:
        if isinstance(body, Heartbeat):
            self._picture.hear_beat(body, self._now_s())
        if not isinstance(body, Demand):
            return
        self._picture.hear_demand(body, self._now_s())
        for kept in self._pools:
            if any(
                body.lanes[lane].queued or body.lanes[lane].ready for lane in kept.pool.serves if lane in body.lanes
            ):
                self._news[kept.name].set()


class _KeptPool:
    """One pool: its known state, and its last action."""

    def __init__(
        self,
        name: str,
        pool: Pool,
        driver: Driver,
        settings: Settings,
        *,
        clock: Clock,
        picture: FleetSeen,
        turn: PoolTurn,
        rng: Random,
    ) -> None:
        self.name, self.pool, self.turn = name, pool, turn
        self._driver, self._clock, self._picture, self._rng = driver, clock, picture, rng
        self._host, self._site = settings.host, pool.site or settings.site
        self._rule = pool.rule(settings.slots)
        self._past: PoolMemory | None = None
        self._crew = Crew()
        self._decision = Decision(0, 0, "it has not looked yet")
        self._action = ""
        self._action_at: datetime | None = None
        self._trouble = ""
        self._told_trouble = False
        self._rests_until_s = float("-inf")
        self._failures = 0

    async def look(self, now_s: float) -> None:
        """Look, decide, and act if it is our turn; rest after trouble."""
        if now_s < self._rests_until_s:
            return
        try:
            self._crew = await self._driver.look()
            seen = self._picture.seen(self.pool.serves, self._site, self._crew, now_s)
            past = self._past or PoolMemory(now_s)
            self._decision, self._past = decide(self._rule, seen, self._crew.count, past, now_s)
            if self._decision.count != self._crew.count and self.turn.ours:
                await self._act(self._past, now_s)
        except Exception as error:
            if not isinstance(error, DriverFailed):
                log.error("the pool cannot be looked at", pool=self.name, exc_info=error)
            self._failures += 1
            rest_s = backoff_s(self._failures, self._rng, first_s=_FIRST_REST_S, longest_s=_LONGEST_REST_S)
            self._rests_until_s = now_s + rest_s
            self._complain(str(error))
        else:
            if now_s - self._rests_until_s >= _WELL_AFTER_S:
                self._failures = 0
                self._complain("")

    async def _act(self, past: PoolMemory, now_s: float) -> None:
        before, count, why = self._crew.count, self._decision.count, self._decision.why
        log.info("the pool changes", pool=self.name, before=before, after=count, why=why)
        await self._driver.scale(count, self._picture.load(self._crew))
        self._past = acted(past, before, count, now_s)
        self._action, self._action_at = f"{before} → {count}: {why}", self._clock.now()
        self._crew = await self._driver.look()

    def _complain(self, trouble: str) -> None:
        if trouble and trouble != self._trouble:
            log.error("the pool cannot be kept; trying again", pool=self.name, reason=trouble)
        elif self._trouble and not trouble:
            log.info("the pool can be kept again", pool=self.name)
        self._trouble = trouble

    def alert(self) -> Alert | None:
        """Return the alerts that admins have not got yet."""
        if bool(self._trouble) == self._told_trouble:
            return None
        text = self._trouble or f"the workers of the pool {self.name} can be started and stopped again"
        return Alert(
            AlertKind.WORKERS_TROUBLE, f"{self.name} on {self._host}", text, site=self._site, look="warrener elastic",
            over=not self._trouble,
        )  # fmt: skip

    def alerted(self, alert: Alert) -> None:
        self._told_trouble = not alert.over

    def word(self, who: str) -> Elastic:
        """Return the report of the pool."""
        return Elastic(
            who=who, host=self._host, pool=self.name, turn=self._driver.exclusive_to, acting=self.turn.ours,
            lanes=list(self.pool.serves), site=self._site, minimum=self._rule.minimum, maximum=self._rule.maximum,
            wanted=self._decision.count, running=self._crew.count, leaving=len(self._crew.leaving),
            why=self._decision.why, action=self._action, action_at=self._action_at, trouble=self._trouble,
        )  # fmt: skip


def _hint(topic: str, kind: str, body: bytes, rng: Random) -> Message:
    return Message(CONTROL, topic, kind, body, new_token(rng), durable=False, mandatory=False)
