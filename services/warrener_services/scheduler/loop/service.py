"""The scheduler: owns shards, ticks, publishes.

A session is one ownership of shards: take them, read the book, tick until something breaks, or until shards should come
or go. Any failure (the store goes away, an epoch is lost, a bug) ends the session. Unsettled messages come back, and
the next session begins from the store. There is no other way to recover, so this one is always tested. When shards
move, the session ends in good order: the last tick is settled, and posted messages go out.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import timedelta

import structlog

from warrener.broker.base import Broker, Delivery, Message, Queue, Subscription
from warrener.core.backoff import Pauses
from warrener.core.clock import APART, Clock, SharedClock
from warrener.core.errors import BrokerUnavailable, Fenced, StoreUnavailable, Unavailable, in_short
from warrener.core.ids import new_token
from warrener.db.base import Changes, Store, Transaction
from warrener.db.rows.events import DISPATCH_SHARD
from warrener.messages.base import encode
from warrener.messages.control import Demand
from warrener.messages.dispatches import Orders
from warrener.messages.heartbeats import RollCall
from warrener.messages.topology import CLAIM_HEADER, CONTROL, PARKED_QUEUE, SUBMISSIONS, control, reports
from warrener.runtime.crash_points import crash_point
from warrener.runtime.messaging import listen, read
from warrener.runtime.supervision import cancellations, heed_cancellation
from warrener_services.scheduler.config import Terms
from warrener_services.scheduler.engine import UNSENT_AT_ONCE, Engine
from warrener_services.scheduler.loop.event_processing import Dispatching
from warrener_services.scheduler.loop.input_buffer import Inlet
from warrener_services.scheduler.loop.large_run_planner import LargeRuns
from warrener_services.scheduler.loop.limit_allocator import Portions
from warrener_services.scheduler.loop.planning_process import Apart, by
from warrener_services.scheduler.loop.publisher import Emitter
from warrener_services.scheduler.loop.retention import Keeping, OldRuns, tell_ends
from warrener_services.scheduler.loop.shard_leases import Ownership
from warrener_services.scheduler.loop.tick_loop import Rounds
from warrener_services.scheduler.tick.alerts import clocks_apart

log = structlog.get_logger(__name__)

PREFETCH = 400
SUBMISSIONS_PREFETCH = 128

INBOX_KEPT = timedelta(days=7)
CHARGES_KEPT = timedelta(days=7)
RUN_TIMES_KEPT = timedelta(days=180)
_KEEP_RUN_TIMES_EVERY_S = 10.0
_FORGET_EVERY_S = 60.0
_LAST_WORDS_S = 3.0
"""How long shards that move wait for the broker to confirm their posted messages."""


class SchedulerService:
    """One scheduler program."""

    def __init__(
        self,
        store: Store,
        broker: Broker,
        clock: Clock,
        terms: Terms,
        keeping: Callable[[Mapping[str, str]], Keeping] = lambda _: Keeping(),
        *,
        as_now: Callable[[Terms], Terms] = lambda terms: terms,
        apart: Apart | None = None,
    ) -> None:
        """`as_now` returns the terms as they hold now: some may change while it runs.

        `apart`: where large runs are thought through; by default within this process.
        """
        self._store, self._broker, self._terms, self._name = store, broker, terms, terms.name
        self._clock = SharedClock(clock, store.now)
        self._ownership = Ownership(store, terms.name, new_token(terms.rng), terms.shard_lease, self._clock.now)
        self._engine, self._as_now = Engine(terms), as_now
        self._engine.book.peers.name = terms.name
        self._told_of_clocks = False
        self._moving = asyncio.Event()  # of this session: set when shards should come or go
        self._news = asyncio.Event()
        self._retiring = OldRuns(store, self._clock, keeping)
        self._dispatching = Dispatching(self._engine, store, broker, self._clock, terms)
        self._apart = apart or by(store)

    async def run(self) -> None:
        """Schedule until cancelled; then give the shards up."""
        pauses, before = Pauses(self._terms.rng), cancellations()
        try:
            while True:
                broke = True
                try:
                    await self._session()
                    broke = False
                except* (Unavailable, Fenced) as group:
                    for error in _leaves(group):
                        log.warning("scheduling stopped; beginning again from the store", reason=in_short(error))
                # Not within `except*`: it would wrap a cancellation into a group.
                heed_cancellation(before)
                if broke:
                    await pauses.rest()
        finally:
            await self._let_go()

    async def _let_go(self) -> None:
        try:
            async with asyncio.timeout(5):
                await self._ownership.release()
                await self._save_run_times()
        except (StoreUnavailable, TimeoutError) as error:
            log.warning("could not give up the shards; others take them after the lease", reason=str(error))

    async def _session(self) -> None:
        epochs = await self._won_shards()
        crash_point("scheduler.taken")
        self._moving, self._news = asyncio.Event(), asyncio.Event()
        # The shards are kept from now on, however long loading takes: others take the shards of a silent owner.
        async with asyncio.TaskGroup() as tasks:
            keeping = tasks.create_task(self._keep(self._news))
            await self._work(epochs)
            keeping.cancel()

    async def _set_clock(self) -> timedelta:
        """Follow the database's clock, and forget moments by another clock; return by how much the clock was moved."""
        moved = await self._clock.follow()
        if moved:
            log.warning("the clock is not the database's; following that", behind_s=round(moved.total_seconds()))
            self._engine.begin_anew()
        return moved

    async def _tell_of_clocks(self, moved: timedelta) -> None:
        """Tell the admins of the clocks once in this life, and each time when moments were corrected."""
        ahead, first = self._ownership.ahead, not self._told_of_clocks
        if ahead:
            log.warning("corrected moments that lay in the future", ahead_s=round(ahead.total_seconds()))
        if ahead or first:
            alert, now = clocks_apart(self._name, moved, ahead), self._clock.now()
            await self._store.apply(lambda _: (None, Changes(alerts=[(alert, now)])))
        self._told_of_clocks = True

    async def _work(self, epochs: Mapping[int, int]) -> None:
        """Open the queues of reports and submissions, and go round until shards move."""
        news = self._news
        own = control(f"{self._name}.{new_token(self._terms.rng)}", "heartbeat", "member", "wake")
        queues = [PARKED_QUEUE, own, *(reports(shard) for shard in sorted(epochs))]
        async with AsyncExitStack() as stack:
            reported = await self._subscribed(queues, prefetch=PREFETCH)
            stack.push_async_callback(reported.close)
            submitted = await self._subscribed([SUBMISSIONS], prefetch=SUBMISSIONS_PREFETCH)
            stack.push_async_callback(submitted.close)
            tasks = await stack.enter_async_context(asyncio.TaskGroup())
            inlets = Inlet(reported, news), Inlet(submitted, news)
            growing = LargeRuns(self._engine, self._apart, self._clock, news.set)
            portions = Portions(self._engine, self._store, epochs, news.set)
            works = (
                self._forget(), self._keep_run_times(), self._retiring.run(epochs), self._listen(),
                self._tell_ends(), growing.run(), portions.run(), portions.draw(self._clock),
                *(inlet.run() for inlet in inlets), *([self._dispatching.run()] if DISPATCH_SHARD in epochs else ()),
            )  # fmt: skip
            beside = [tasks.create_task(work) for work in works]
            await self._schedule(*inlets, growing, portions, news)
            for task in beside:
                task.cancel()

    async def _schedule(
        self, reported: Inlet, submitted: Inlet, growing: LargeRuns, portions: Portions, news: asyncio.Event
    ) -> None:
        """Go round until shards move; then let posted messages go out, so that no scheduler repeats them."""
        try:
            async with asyncio.timeout(None) as patience, asyncio.TaskGroup() as tasks:
                emitter = Emitter(self._broker, tasks, self._lose, self._terms.rng)
                left = await self._load()
                crash_point("scheduler.loaded")
                unsent = await self._send_left(left, emitter)
                emitter.emit([_to_be_claimed(message) for message in unsent], [self._roll_call()])
                log.info("scheduling", shards=len(self._ownership.epochs), unsent=len(unsent))
                rounds = Rounds(
                    self._engine, self._store, self._clock, emitter,
                    reported=reported, submitted=submitted, news=news, load=self._load,
                    grow=growing.ask, ask=portions.ask, dispatch=self._dispatching.called.set,
                )  # fmt: skip
                await rounds.run(self._moving)
                patience.reschedule(asyncio.get_running_loop().time() + _LAST_WORDS_S)
        except TimeoutError:
            log.warning("the broker confirms too slowly; the rest stays in the outbox, and is sent again")
        crash_point("scheduler.leaving")
        sent = emitter.take_confirmed(at_once=True)
        await self._store.apply(lambda _: (None, Changes(sent=sent)))
        log.info("shards move; going on with those that are ours then")

    async def _won_shards(self) -> dict[int, int]:
        """Wait until this scheduler owns shards."""
        said = False
        while not (epochs := await self._take()):
            if not said:
                log.info("standing by: no shard is free that this scheduler should have")
                said = True
            await asyncio.sleep(self._ownership.pause_s)
        return epochs

    async def _take(self) -> dict[int, int]:
        moved = await self._set_clock()
        epochs = await self._ownership.take()
        self._engine.book.peers.others = self._ownership.others
        if epochs:
            await self._tell_of_clocks(moved)
        return epochs

    async def _subscribed(self, queues: Sequence[Queue], *, prefetch: int) -> Subscription:
        """Wait until the broker is there, as long as no shard should move."""
        pauses, said = Pauses(self._terms.rng), False
        while True:
            try:
                return await self._broker.subscribe(queues, prefetch=prefetch, lost=self._lose)
            except BrokerUnavailable as error:
                if not said:
                    log.warning("waiting for the broker", reason=str(error))
                    said = True
                if self._moving.is_set():
                    raise  # other schedulers can have the shards meanwhile
                await pauses.rest()

    def _lose(self, queue: str) -> None:
        """Note that a queue is gone: deleted, or lost with its whole broker."""
        self._engine.lose(queue, self._clock.now())
        self._news.set()

    async def _load(self) -> list[Message]:
        epochs, now = dict(self._ownership.epochs), self._clock.now()

        def load(tx: Transaction) -> list[Message]:
            tx.shards.fence(epochs)
            return self._engine.load(tx, epochs, now)

        return await self._store.transact(load)

    async def _send_left(self, unsent: Sequence[Message], emitter: Emitter) -> Sequence[Message]:
        """Send the messages that an earlier life left in the outbox, a part at a time, and return the last part."""
        while len(unsent) == UNSENT_AT_ONCE:
            emitter.emit([_to_be_claimed(message) for message in unsent], [])
            await emitter.idle(self._moving)
            if self._moving.is_set():
                return []  # the other schedulers send the rest
            unsent = await self._next_unsent(emitter.take_confirmed(at_once=True))
        return unsent

    async def _next_unsent(self, sent: Sequence[str]) -> Sequence[Message]:
        epochs = dict(self._ownership.epochs)

        def work(tx: Transaction) -> Sequence[Message]:
            tx.write(Changes(sent=sent))
            return tx.mail.unsent(epochs, UNSENT_AT_ONCE)

        return await self._store.transact(work)

    def _roll_call(self) -> Message:
        return Message(
            exchange=CONTROL, routing_key="rollcall", kind=RollCall.KIND, body=encode(RollCall()),
            message_id=new_token(self._terms.rng), durable=False, mandatory=False,
        )  # fmt: skip

    # ── beside the loop ──────────────────────────────────────────────────────────────────────────────────────

    async def _keep(self, news: asyncio.Event) -> None:
        while True:
            self._engine.live_by(self._as_now(self._terms))
            await asyncio.sleep(self._ownership.pause_s)
            if await self._ownership.keep() or abs(await self._clock.behind()) >= APART:
                self._moving.set()
                news.set()
            self._engine.book.peers.others = self._ownership.others

    async def _listen(self) -> None:
        queue = control(f"{self._name}.{new_token(self._terms.rng)}", "demand")
        peers = self._engine.book.peers

        async def heed(deliveries: Sequence[Delivery]) -> None:
            for word in read(deliveries, Demand):
                peers.hear(word, self._clock.now())

        await listen(self._broker, [queue], heed, rng=self._terms.rng)

    async def _tell_ends(self) -> None:
        queue = control(f"{self._name}.{new_token(self._terms.rng)}", "ends")
        await tell_ends(self._broker, queue, self._store, self._clock, self._terms)

    async def _forget(self) -> None:
        while True:
            await asyncio.sleep(_FORGET_EVERY_S)
            await self._store.transact(self._forget_some)

    def _forget_some(self, tx: Transaction) -> None:
        now = self._clock.now()
        tx.mail.forget(now - INBOX_KEPT, 5_000)
        tx.run_times.forget(now - RUN_TIMES_KEPT, 5_000)
        tx.limits.forget(now, now - CHARGES_KEPT)

    async def _keep_run_times(self) -> None:
        while True:
            await asyncio.sleep(_KEEP_RUN_TIMES_EVERY_S)
            await self._save_run_times()

    async def _save_run_times(self) -> None:
        if self._engine.book.history.has_moved:
            await self._store.transact(lambda tx: self._engine.keep_run_times(tx, self._clock.now()))


def _to_be_claimed(message: Message) -> Message:
    """Mark an order that may have been sent already: a worker must claim it."""
    if message.kind != Orders.KIND:
        return message
    return replace(message, headers={**message.headers, CLAIM_HEADER: "1"})


def _leaves(group: BaseExceptionGroup) -> Iterator[BaseException]:
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            yield from _leaves(error)
        else:
            yield error
