"""The loop of rounds: each has a tick, its commit, its messages, and the settling of its deliveries.

    pick ─▶ tick ─▶ commit ─▶ send ─▶ settle
                pick ─▶ tick ─▶ commit ─▶ send ─▶ settle

Two rounds overlap: while the database writes for one, the next one thinks, if deliveries wait. When a round fails, so
does the round that was built on it. Then the book is read anew, and the messages of both are handled one after another,
so that a bad message cannot hurt the others.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

import structlog

from warrener.broker.base import Delivery
from warrener.core.clock import Clock
from warrener.core.errors import Fenced, StoreRefused, StoreUnavailable, Unavailable, Undone, in_short
from warrener.core.ids import RunId
from warrener.db.base import Changes, Store, Transaction
from warrener.runtime.crash_points import crash_point
from warrener_services.scheduler.engine import Effects, Engine
from warrener_services.scheduler.handlers.deliveries import HINTS, apart
from warrener_services.scheduler.loop.input_buffer import Inlet, Pace
from warrener_services.scheduler.loop.publisher import Emitter

log = structlog.get_logger(__name__)

_OVERLAP = 2
_STRIKES = 3
_LOOKS = 3
"""How often a whole round is repeated when the database refuses its changes."""
_PATIENCE_S = 90.0
"""How long a round may take: longer than the time-outs of database and broker."""


@dataclass(frozen=True, slots=True)
class _Round:
    """A round: its deliveries, its beginning, and its task. `thought`: the tick is done, and the next one may begin."""

    arrived: list[Delivery]
    submissions: list[Delivery]
    thought: asyncio.Event
    task: asyncio.Task[None]
    begun_s: float

    @property
    def deliveries(self) -> list[Delivery]:
        return [*self.arrived, *self.submissions]


class Rounds:
    """The rounds of one session; `news` is set when an inlet has deliveries."""

    def __init__(
        self,
        engine: Engine,
        store: Store,
        clock: Clock,
        emitter: Emitter,
        *,
        reported: Inlet,
        submitted: Inlet,
        news: asyncio.Event,
        load: Callable[[], Awaitable[object]],
        grow: Callable[[RunId], object],
        ask: Callable[[], object],
        dispatch: Callable[[], object],
    ) -> None:
        """`load` reads the book anew; `grow` has a run planned that is too large for one tick.

        `ask` asks for more of the limits that tasks wait for, and `dispatch` calls the dispatcher.
        """
        self._engine, self._store, self._clock, self._emitter = engine, store, clock, emitter
        self._reported, self._submitted, self._news, self._load = reported, submitted, news, load
        self._grow, self._ask, self._dispatch = grow, ask, dispatch
        self._pace = Pace()
        self._under_way: deque[_Round] = deque()
        self._put_off: set[int] = set()  # submissions that a tick left for the next one, by their identity

    async def run(self, until: asyncio.Event) -> None:
        """Go round until told to end (and woken by `news`), then finish what is under way.

        Raises Unavailable or Fenced when only a new session helps.
        """
        try:
            while self._under_way or not until.is_set():
                with suppress(TimeoutError):
                    # The end of a round is news as well.
                    async with asyncio.timeout(_PATIENCE_S if self._under_way else self._until_look_s()):
                        await self._news.wait()
                self._news.clear()
                self._give_up_what_hangs()
                while self._under_way and self._under_way[0].task.done():
                    await self._finish(self._under_way.popleft())
                if len(self._under_way) < _OVERLAP:
                    await self._emitter.room(until)
                    if not until.is_set():
                        await self._begin()
        finally:
            for one in self._under_way:
                one.task.cancel()
            await asyncio.gather(*(one.task for one in self._under_way), return_exceptions=True)

    def _give_up_what_hangs(self) -> None:
        """Raise StoreUnavailable if a round does not end, for any reason: a new session begins from the store."""
        for one in self._under_way:
            if not one.task.done() and asyncio.get_running_loop().time() - one.begun_s > _PATIENCE_S:
                raise StoreUnavailable(f"a round has not come to its end in {_PATIENCE_S:.0f} s; it is given up")

    def _until_look_s(self) -> float:
        look_at = self._engine.book.look_at
        return 1.0 if look_at is None else max(0.0, (look_at - self._clock.now()).total_seconds())

    async def _begin(self) -> None:
        """Begin a round, if there is work; return when its tick is done."""
        now_s = asyncio.get_running_loop().time()
        if self._under_way and not self._is_worth_it(now_s):
            return  # the end of the present round is news
        submissions = self._submitted.pick(self._pace.submissions(now_s), self._pace.light_bytes(now_s))
        self._pace.took(submissions, now_s)
        arrived = self._reported.pick(self._pace.messages(now_s))
        if not arrived and not submissions and (self._under_way or self._until_look_s() > 0):
            return
        if self._reported or self._submitted:
            self._news.set()
        thought = asyncio.Event()
        task = asyncio.create_task(self._go(arrived, submissions, thought))
        task.add_done_callback(lambda _: self._ended(thought))
        self._under_way.append(_Round(arrived, submissions, thought, task, now_s))
        await thought.wait()

    def _is_worth_it(self, now_s: float) -> bool:
        waiting = len(self._reported) + len(self._submitted)
        return self._submitted.is_urgent or self._pace.overlaps(waiting, len(self._under_way[-1].deliveries), now_s)

    def _ended(self, thought: asyncio.Event) -> None:
        thought.set()
        self._news.set()

    async def _go(self, arrived: list[Delivery], submissions: list[Delivery], thought: asyncio.Event) -> None:
        begun_s = asyncio.get_running_loop().time()
        if any(one.task.done() and not _went_well(one.task) for one in self._under_way):
            raise Undone("the round before it failed after this one was begun")  # the book is ahead of the store
        await self._tick([*arrived, *submissions], thought)
        self._pace.learn(submissions=len(submissions), seconds=asyncio.get_running_loop().time() - begun_s)
        await self._settle(arrived, submissions)

    async def _settle(self, arrived: list[Delivery], submissions: list[Delivery]) -> None:
        if arrived or submissions:
            crash_point("scheduler.before-settle")
            await self._reported.settle(arrived)
            await self._submitted.settle(self._handled(submissions))
            crash_point("scheduler.after-settle")

    def _handled(self, submissions: list[Delivery]) -> list[Delivery]:
        """Return the submissions that were handled; postponed ones wait for another round."""
        again = [one for one in submissions if id(one) in self._put_off]
        if not again:
            return submissions
        handled = [one for one in submissions if id(one) not in self._put_off]
        self._put_off.difference_update(map(id, again))
        self._submitted.add(again)
        return handled

    async def _tick(
        self, deliveries: Sequence[Delivery], thought: asyncio.Event | None = None, *, look: bool = True
    ) -> None:
        sent, now = self._emitter.take_confirmed(), self._clock.now()
        crash_point("scheduler.before-commit")

        def work(tx: Transaction) -> tuple[Effects, Changes]:
            done = self._engine.tick(tx, deliveries, sent, now, look=look)
            if thought is not None and _on_a_loop():
                thought.set()  # a store with a thread of its own lets no rounds overlap
            return done

        try:
            effects = await self._store.apply(work)
        except BaseException:
            self._emitter.give_back(sent)
            raise
        crash_point("scheduler.after-commit")
        for point in effects.halfway:
            crash_point(point)
        self._put_off.update(map(id, effects.put_off))
        self._emitter.emit(effects.posted, effects.loose)
        for run in effects.large:
            self._grow(run)
        if effects.is_short:
            self._ask()
        if effects.has_memos:
            self._dispatch()

    # ── when something fails ─────────────────────────────────────────────────────────────────────────────────

    async def _finish(self, one: _Round) -> None:
        """Wait for the end of a round. If it failed, wait for the next one too, and handle both once more."""
        try:
            await one.task
        except (Unavailable, Fenced):
            raise
        except Exception as error:  # noqa: BLE001 - told, or raised, when its messages are handled once more
            behind = list(self._under_way)
            self._under_way.clear()
            await asyncio.gather(*(other.task for other in behind), return_exceptions=True)
            await self._handle_failed(error, one.deliveries)
            await self._settle(one.arrived, one.submissions)
            for other in behind:
                if other.task.exception() is not None:
                    await self._handle(other.deliveries)
                    await self._settle(other.arrived, other.submissions)

    async def _handle(self, deliveries: Sequence[Delivery]) -> None:
        try:
            await self._tick(deliveries)
        except (Unavailable, Fenced):
            raise
        except Exception as error:  # noqa: BLE001 - told there
            await self._handle_failed(error, deliveries)

    async def _handle_failed(self, error: Exception, deliveries: Sequence[Delivery]) -> None:
        """Leave aside the rows at which ticks fail, one after another; if no row is at fault, find the message."""
        # Another scheduler may have accepted a run of the same key at the same moment. Now the store has that run.
        looks = _LOOKS if isinstance(error, StoreRefused) else 0
        while await self._leaves_aside(error) or looks > 0:
            looks -= 1
            try:
                await self._tick(deliveries)
            except (Unavailable, Fenced):
                raise
            except Exception as another:  # noqa: BLE001 - told in the next turn, or below
                error = another
            else:
                return
        log.error("a tick failed; trying its messages one by one", messages=len(deliveries), exc_info=error)
        if not deliveries:
            raise StoreUnavailable(f"the scheduler's own round failed: {in_short(error)}") from error
        for delivery in deliveries:
            for part in apart(delivery):
                await self._handle_alone(part)

    async def _leaves_aside(self, error: Exception) -> bool:
        """Read the book anew after a failed tick; return whether a row was at fault, which is left aside now.

        Raises Fenced if the shards have another owner by now: then the book was out of date, and no row is to blame.
        """
        await self._store.transact(lambda tx: tx.shards.fence(self._engine.book.epochs))
        culprit = self._engine.blame(error)
        await self._load()
        if culprit is not None:
            log.error("cannot work with a row", row=str(culprit), exc_info=error)
        return culprit is not None

    async def _handle_alone(self, delivery: Delivery) -> None:
        """Try one message three times, then park it with its reason; a hint is dropped after one failure."""
        if delivery.kind in HINTS:
            if reason := await self._strike(delivery):
                self._engine.book.ignore("a hint that cannot be handled")
                log.debug("dropped a hint", kind=delivery.kind, reason=reason)
            return
        for _ in range(_STRIKES):
            reason = await self._strike(delivery)
            if not reason:
                return
            log.error("a message failed", kind=delivery.kind, message_id=delivery.message_id, reason=reason)
        now = self._clock.now()
        effects = await self._store.apply(lambda tx: self._engine.park(tx, delivery, reason, now))
        self._emitter.emit(effects.posted, effects.loose)

    async def _strike(self, delivery: Delivery) -> str:
        """Handle a message in a tick of its own; return the reason of a failure, or an empty text."""
        try:
            await self._tick([delivery], look=False)
        except (Unavailable, Fenced):
            raise
        except Exception as error:  # noqa: BLE001 - told by whoever asks
            if not self._engine.is_untouched:
                await self._load()
            return in_short(error)
        return ""


def _went_well(task: asyncio.Task[None]) -> bool:
    return not task.cancelled() and task.exception() is None


def _on_a_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
