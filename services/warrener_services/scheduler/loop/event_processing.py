"""The dispatcher runs beside the ticks of the scheduler that owns its shard; workers take its looks."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress

from warrener.broker.base import Broker, Message
from warrener.core.clock import Clock
from warrener.core.errors import BrokerUnavailable, InvalidMessage, StoreUnavailable
from warrener.core.ids import new_token
from warrener.core.run_states import site_name
from warrener.core.task_queues import Lane
from warrener.db.base import Store
from warrener.events.conditions.base import WantedLook
from warrener.events.processor import Dispatcher
from warrener.external.base import check_output
from warrener.messages.base import decode, encode
from warrener.messages.control import Wake
from warrener.messages.sensors import LOOK_WITHIN_S, MOST_LOOKS, AskLooks, Sighting, Sightings
from warrener.messages.topology import CONTROL, control_of_worker
from warrener.runtime.messaging import first_answer
from warrener.runtime.supervision import lasting
from warrener_services.scheduler.config import Terms
from warrener_services.scheduler.engine import Engine
from warrener_services.scheduler.state.workers.models import KnownWorker

_EVERY_S = 1.0
_REST_S = 0.002
_MOST_QUESTIONS, _MOST_OF_A_TARGET = 64, 4
"""How many questions are out at a time; a target that hangs leaves room for the others."""


class Dispatching:
    """Steps the dispatcher when it is called, when something is due, and once a second."""

    def __init__(self, engine: Engine, store: Store, broker: Broker, clock: Clock, terms: Terms) -> None:
        self._engine, self._broker, self._clock, self._terms = engine, broker, clock, terms
        self._dispatcher = Dispatcher(store, clock.now, terms.shards, terms.rng, terms.cpu_clock)
        self.called, self._woken = asyncio.Event(), asyncio.Event()
        self._asked: list[Mapping[str, WantedLook]] = []
        self._seen: dict[str, tuple[WantedLook, Sighting]] = {}

    async def run(self) -> None:
        """Dispatch until cancelled."""
        await lasting("dispatching", self._run)

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_waking())
            while True:
                self.called.clear()
                if (pause_s := await self._step(tasks)) > 0:
                    with suppress(TimeoutError):
                        async with asyncio.timeout(pause_s):
                            await self.called.wait()
                await asyncio.sleep(_REST_S)

    async def _step(self, tasks: asyncio.TaskGroup) -> float:
        """Step once; return the seconds until the next step."""
        due_at, (seen, self._seen) = None, (self._seen, {})
        with suppress(StoreUnavailable):  # the ticks tell of it
            if seen:
                await self._dispatcher.hear(seen)
            due_at = await self._dispatcher.step()
        if self._dispatcher.shards:
            self._woken.set()
        self._ask_workers(tasks)
        return _EVERY_S if due_at is None else min(_EVERY_S, (due_at - self._clock.now()).total_seconds())

    async def _keep_waking(self) -> None:
        """Tell the owners of shards that they have work, all in one message; they look once a second in any case."""
        while True:
            await self._woken.wait()
            self._woken.clear()
            shards = sorted(self._dispatcher.shards)
            self._dispatcher.shards.clear()
            body, name = encode(Wake(shards=shards, dispatch=True)), new_token(self._terms.rng)
            with suppress(BrokerUnavailable):
                await self._broker.publish(
                    Message(CONTROL, "wake", Wake.KIND, body, name, durable=False, mandatory=False)
                )

    def _ask_workers(self, tasks: asyncio.TaskGroup) -> None:
        wanted, fleet, now = self._dispatcher.lookout.wanted, self._engine.book.fleet, self._clock.now()
        alike = defaultdict[tuple[str, str | None, str | None], list[str]](list)
        for name in (name for some in (*self._asked, self._seen) for name in some):
            wanted.pop(name, None)
        for name, one in wanted.items():
            alike[one[1:]].append(name)
        for (lane, site, circuit), names in alike.items():
            able = [
                one
                for one in fleet.known_of(Lane(lane))
                if site in (None, site_name(one.site)) and fleet.is_heard(one.name, now)
            ]
            out = sum(next(iter(some.values())).circuit == circuit for some in self._asked)
            room = min(_MOST_OF_A_TARGET - out, _MOST_QUESTIONS - len(self._asked)) if able else len(names)
            for first in range(0, len(names), MOST_LOOKS)[: max(0, room)]:
                some = {name: wanted.pop(name) for name in names[first : first + MOST_LOOKS]}
                if able:  # else their waits ask again
                    self._asked.append(some)
                    tasks.create_task(self._ask(self._terms.rng.choice(able), some))

    async def _ask(self, worker: KnownWorker, wanted: Mapping[str, WantedLook]) -> None:
        terms = self._terms
        question = AskLooks(boot=worker.boot, token=new_token(terms.rng), looks=[one.look for one in wanted.values()])
        try:
            answer = await first_answer(
                self._broker,
                terms.name,
                f"look.{worker.name}",
                question,
                lambda one: decode(one.kind, one.body, Sightings),
                within_s=LOOK_WITHIN_S + 5,
                signer=terms.keys.signer,
                only_to=control_of_worker(worker.name, worker.boot).name,
            )
            seen = zip(wanted.items(), answer.sightings, strict=False)
            self._seen |= {name: (one, its) for (name, one), its in seen if _can_be_kept(its)}
        except (TimeoutError, BrokerUnavailable, InvalidMessage):
            pass  # their waits ask again
        finally:
            self._asked.remove(wanted)
            self.called.set()


def _can_be_kept(sighting: Sighting) -> bool:
    """Tell whether the output of a sighting is within the bounds that honest workers keep."""
    try:
        check_output(sighting.output)
    except ValueError:
        return False
    return True
