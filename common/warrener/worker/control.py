"""Messages to all workers: roll calls, questions for whole logs, looks, and names that are taken."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence

import structlog

from warrener.broker.base import Delivery
from warrener.core.errors import Cause, Forged, InvalidMessage, TaskFailed, in_short
from warrener.messages import topology
from warrener.messages.dispatches import NameTaken
from warrener.messages.heartbeats import RollCall
from warrener.messages.reports import AskWholeLog, WholeLog
from warrener.messages.sensors import LOOK_WITHIN_S, AskLooks, LookAt, Sighting, Sightings
from warrener.messages.signing import HEADER, OrderVerifier
from warrener.runtime.messaging import read
from warrener.worker.executor import KeepsLogs, Performer, TakesLooks
from warrener.worker.instance import Life
from warrener.worker.protocol.heartbeats import Heartbeats

MOST_SHOWING = 4
"""How many questions for whole logs are answered at a time."""
_MOST_LOOKING = 64

log = structlog.get_logger("warrener.worker")


class Control:
    """Answers roll calls and questions for one worker.

    `called` hears of each roll call: perhaps a scheduler has just started.
    """

    def __init__(
        self,
        life: Life,
        verifier: OrderVerifier,
        performer: Performer,
        heartbeats: Heartbeats,
        called: Callable[[], None],
    ) -> None:
        self._life, self._verifier, self._performer = life, verifier, performer
        self._heartbeats, self._called = heartbeats, called
        self._showing, self._looking = 0, 0
        self._answered = deque[str](maxlen=1_000)
        self.name_taken = ""
        """The reason why this worker must end: another one has its name."""

    async def heed(self, deliveries: Sequence[Delivery]) -> None:
        """Take messages to all workers."""
        for delivery in deliveries:
            if delivery.kind == AskWholeLog.KIND:
                self._show_log_later(delivery)
            elif delivery.kind == AskLooks.KIND:
                self._look_later(delivery)
            elif delivery.kind == NameTaken.KIND:
                self._on_name_taken(delivery)
            elif delivery.kind == RollCall.KIND:
                for call in read([delivery], RollCall):
                    self._on_roll_call(call)

    def _on_roll_call(self, call: RollCall) -> None:
        if not call.describe:
            self._heartbeats.answer_roll_call()
            self._called()
        elif self._life.who.name in call.describe:
            self._heartbeats.describe()

    def _on_name_taken(self, delivery: Delivery) -> None:
        """End if a scheduler says that another worker has our name: otherwise answers to one would reach the other."""
        for taken in read(self._signed(delivery), NameTaken):
            if taken.boot == self._life.who.boot:
                self.name_taken = (
                    f"WARRENER_WORKER: another worker is called {self._life.who.name}, on {taken.host}, and began"
                    " first: this one ends. Give it a name and a state folder of its own"
                )
                self._life.stopping.set()

    def _signed(self, delivery: Delivery) -> list[Delivery]:
        try:
            self._verifier.check(delivery.body, str(delivery.headers.get(HEADER, "")))
        except Forged as error:
            log.debug("ignored a message that no scheduler has signed", kind=delivery.kind, reason=str(error))
            return []
        return [delivery]

    def _look_later(self, delivery: Delivery) -> None:
        for asked in read(self._signed(delivery), AskLooks):
            is_new = asked.boot == self._life.who.boot and asked.token not in self._answered
            if is_new and self._looking < _MOST_LOOKING and isinstance(self._performer, TakesLooks):
                self._looking += 1
                self._answered.append(asked.token)
                self._life.spawn(self._look(self._performer, asked))

    async def _look(self, performer: TakesLooks, asked: AskLooks) -> None:
        try:
            seen = Sightings(sightings=await asyncio.gather(*(sighting_of(performer, one) for one in asked.looks)))
            topic = f"look.{self._life.who.name}.{asked.token}"
            await self._life.post.send(topology.CONTROL, topic, seen, durable=False, mandatory=False)
        except Exception:
            log.exception("sightings cannot be sent; the dispatcher asks again")
        finally:
            self._looking -= 1

    def _show_log_later(self, delivery: Delivery) -> None:
        if self._showing < MOST_SHOWING:  # a gateway without an answer asks again
            self._showing += 1
            self._life.spawn(self._show_log(delivery))

    async def _show_log(self, delivery: Delivery) -> None:
        """Answer a gateway that asks this worker for a page of a whole log; the log may have to be copied first."""
        try:
            for asked in read([delivery], AskWholeLog):
                if asked.worker == self._life.who.name and isinstance(self._performer, KeepsLogs):
                    page = await self._performer.whole_log(asked.ref, asked.start) or WholeLog(kept=False)
                    topic = f"whole.{asked.token}"
                    await self._life.post.send(topology.CONTROL, topic, page, durable=False, mandatory=False)
        except InvalidMessage as error:
            log.debug("a log that no message can carry", reason=str(error))
        except Exception as error:
            log.exception("the performer could not show a log", error=str(error))
        finally:
            self._showing -= 1


async def sighting_of(performer: TakesLooks, look: LookAt) -> Sighting:
    """Take a look in time; an error becomes its sighting."""
    try:
        async with asyncio.timeout(LOOK_WITHIN_S):
            return await performer.look(look)
    except TimeoutError:
        return Sighting(state="down", says=f"no answer within {LOOK_WITHIN_S:g} s")
    except TaskFailed as error:
        return Sighting(state="refused" if error.cause is Cause.REFUSED else "down", says=str(error))
    except Exception as error:  # noqa: BLE001 - an adapter is somebody's own code
        return Sighting(state="down", says=in_short(error))
