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
from warrener.core.errors import (
    DependentWriteError,
    FencedError,
    StoreRejectedError,
    StoreUnavailableError,
    UnavailableError,
    describe_error,
)
from warrener.core.ids import RunId
from warrener.db.base import ChangeSet, Store, Transaction
from warrener.runtime.crash_points import crash_point
from warrener_services.scheduler.engine import SchedulerEngine, TickEffects
from warrener_services.scheduler.handlers.deliveries import HINT_KINDS, split_reports
from warrener_services.scheduler.loop.input_buffer import BatchSizer, InputBuffer
from warrener_services.scheduler.loop.publisher import OutboxPublisher

log = structlog.get_logger(__name__)

_MAX_CONCURRENT_ROUNDS = 2
_MAX_MESSAGE_TRIES = 3
_MAX_ROUND_RETRIES = 3
"""How often a whole round is repeated when the database refuses its changes."""
_ROUND_TIMEOUT_S = 90.0
"""How long a round may take: longer than the time-outs of database and broker."""


@dataclass(frozen=True, slots=True)
class _Round:
    """A round: its deliveries, its beginning, and its task. `thought`: the tick is done, and the next one may begin."""

    arrived: list[Delivery]
    submissions: list[Delivery]
    computed: asyncio.Event
    task: asyncio.Task[None]
    started_s: float

    @property
    def deliveries(self) -> list[Delivery]:
        return [*self.arrived, *self.submissions]


class TickLoop:
    """The rounds of one session; `news` is set when an inlet has deliveries."""

    def __init__(
        self,
        engine: SchedulerEngine,
        store: Store,
        clock: Clock,
        publisher: OutboxPublisher,
        *,
        reported: InputBuffer,
        submitted: InputBuffer,
        wakeup: asyncio.Event,
        load: Callable[[], Awaitable[object]],
        plan_large_run: Callable[[RunId], object],
        request_rebalance: Callable[[], object],
        signal_events: Callable[[], object],
    ) -> None:
        """`load` reads the book anew; `grow` has a run planned that is too large for one tick.

        `ask` asks for more of the limits that tasks wait for, and `dispatch` calls the dispatcher.
        """
        self._engine, self._store, self._clock, self._publisher = engine, store, clock, publisher
        self._reports, self._submissions, self._wakeup, self._load = reported, submitted, wakeup, load
        self._plan_large_run, self._request_rebalance, self._signal_events = (
            plan_large_run,
            request_rebalance,
            signal_events,
        )
        self._batch_sizer = BatchSizer()
        self._in_progress: deque[_Round] = deque()
        self._postponed: set[int] = set()  # submissions that a tick left for the next one, by their identity

    async def run(self, stop: asyncio.Event) -> None:
        """Go round until told to end (and woken by `news`), then finish what is under way.

        Raises Unavailable or Fenced when only a new session helps.
        """
        try:
            while self._in_progress or not stop.is_set():
                with suppress(TimeoutError):
                    # The end of a round is news as well.
                    async with asyncio.timeout(_ROUND_TIMEOUT_S if self._in_progress else self._get_time_to_poll_s()):
                        await self._wakeup.wait()
                self._wakeup.clear()
                self._check_round_timeout()
                while self._in_progress and self._in_progress[0].task.done():
                    await self._finish(self._in_progress.popleft())
                if len(self._in_progress) < _MAX_CONCURRENT_ROUNDS:
                    await self._publisher.wait_for_capacity(stop)
                    if not stop.is_set():
                        await self._start_round()
        finally:
            for current in self._in_progress:
                current.task.cancel()
            await asyncio.gather(*(current.task for current in self._in_progress), return_exceptions=True)

    def _check_round_timeout(self) -> None:
        """Raise StoreUnavailable if a round does not end, for any reason: a new session begins from the store."""
        for current in self._in_progress:
            if not current.task.done() and asyncio.get_running_loop().time() - current.started_s > _ROUND_TIMEOUT_S:
                raise StoreUnavailableError(
                    f"a round has not come to its end in {_ROUND_TIMEOUT_S:.0f} s; it is given up"
                )

    def _get_time_to_poll_s(self) -> float:
        poll_at = self._engine.state.next_poll_at
        return 1.0 if poll_at is None else max(0.0, (poll_at - self._clock.now()).total_seconds())

    async def _start_round(self) -> None:
        """Begin a round, if there is work; return when its tick is done."""
        now_s = asyncio.get_running_loop().time()
        if self._in_progress and not self._should_overlap(now_s):
            return  # the end of the present round is news
        submissions = self._submissions.take_batch(
            self._batch_sizer.get_submission_limit(now_s), self._batch_sizer.get_extra_bytes(now_s)
        )
        self._batch_sizer.record_batch(submissions, now_s)
        arrived = self._reports.take_batch(self._batch_sizer.get_message_limit(now_s))
        if not arrived and not submissions and (self._in_progress or self._get_time_to_poll_s() > 0):
            return
        if self._reports or self._submissions:
            self._wakeup.set()
        computed = asyncio.Event()
        task = asyncio.create_task(self._run_round(arrived, submissions, computed))
        task.add_done_callback(lambda _: self._on_round_done(computed))
        self._in_progress.append(_Round(arrived, submissions, computed, task, now_s))
        await computed.wait()

    def _should_overlap(self, now_s: float) -> bool:
        waiting = len(self._reports) + len(self._submissions)
        return self._submissions.is_urgent or self._batch_sizer.can_overlap(
            waiting, len(self._in_progress[-1].deliveries), now_s
        )

    def _on_round_done(self, computed: asyncio.Event) -> None:
        computed.set()
        self._wakeup.set()

    async def _run_round(self, arrived: list[Delivery], submissions: list[Delivery], computed: asyncio.Event) -> None:
        started_s = asyncio.get_running_loop().time()
        if any(current.task.done() and not _has_succeeded(current.task) for current in self._in_progress):
            raise DependentWriteError(
                "the round before it failed after this one was begun"
            )  # the book is ahead of the store
        await self._tick([*arrived, *submissions], computed)
        self._batch_sizer.adapt(submissions=len(submissions), seconds=asyncio.get_running_loop().time() - started_s)
        await self._ack(arrived, submissions)

    async def _ack(self, arrived: list[Delivery], submissions: list[Delivery]) -> None:
        if arrived or submissions:
            crash_point("scheduler.before-settle")
            await self._reports.ack(arrived)
            await self._submissions.ack(self._filter_handled(submissions))
            crash_point("scheduler.after-settle")

    def _filter_handled(self, submissions: list[Delivery]) -> list[Delivery]:
        """Return the submissions that were handled; postponed ones wait for another round."""
        postponed = [delivery for delivery in submissions if id(delivery) in self._postponed]
        if not postponed:
            return submissions
        handled = [delivery for delivery in submissions if id(delivery) not in self._postponed]
        self._postponed.difference_update(map(id, postponed))
        self._submissions.add(postponed)
        return handled

    async def _tick(
        self, deliveries: Sequence[Delivery], computed: asyncio.Event | None = None, *, poll: bool = True
    ) -> None:
        sent, now = self._publisher.take_confirmed(), self._clock.now()
        crash_point("scheduler.before-commit")

        def work(tx: Transaction) -> tuple[TickEffects, ChangeSet]:
            done = self._engine.tick(tx, deliveries, sent, now, poll=poll)
            if computed is not None and _is_on_event_loop():
                computed.set()  # a store with a thread of its own lets no rounds overlap
            return done

        try:
            effects = await self._store.apply(work)
        except BaseException:
            self._publisher.restore_confirmed(sent)
            raise
        crash_point("scheduler.after-commit")
        for point in effects.crash_points:
            crash_point(point)
        self._postponed.update(map(id, effects.postponed))
        self._publisher.publish(effects.reliable_messages, effects.best_effort_messages)
        for run in effects.large_runs:
            self._plan_large_run(run)
        if effects.needs_rebalance:
            self._request_rebalance()
        if effects.has_inbox_items:
            self._signal_events()

    # ── when something fails ─────────────────────────────────────────────────────────────────────────────────

    async def _finish(self, current: _Round) -> None:
        """Wait for the end of a round. If it failed, wait for the next one too, and handle both once more."""
        try:
            await current.task
        except (UnavailableError, FencedError):
            raise
        except Exception as error:  # noqa: BLE001 - told, or raised, when its messages are handled once more
            later_rounds = list(self._in_progress)
            self._in_progress.clear()
            await asyncio.gather(*(other.task for other in later_rounds), return_exceptions=True)
            await self._handle_failed(error, current.deliveries)
            await self._ack(current.arrived, current.submissions)
            for other in later_rounds:
                if other.task.exception() is not None:
                    await self._handle(other.deliveries)
                    await self._ack(other.arrived, other.submissions)

    async def _handle(self, deliveries: Sequence[Delivery]) -> None:
        try:
            await self._tick(deliveries)
        except (UnavailableError, FencedError):
            raise
        except Exception as error:  # noqa: BLE001 - told there
            await self._handle_failed(error, deliveries)

    async def _handle_failed(self, error: Exception, deliveries: Sequence[Delivery]) -> None:
        """Leave aside the rows at which ticks fail, one after another; if no row is at fault, find the message."""
        # Another scheduler may have accepted a run of the same key at the same moment. Now the store has that run.
        retries = _MAX_ROUND_RETRIES if isinstance(error, StoreRejectedError) else 0
        while await self._quarantine_and_reload(error) or retries > 0:
            retries -= 1
            try:
                await self._tick(deliveries)
            except (UnavailableError, FencedError):
                raise
            except Exception as another:  # noqa: BLE001 - told in the next turn, or below
                error = another
            else:
                return
        log.error("a tick failed; trying its messages one by one", messages=len(deliveries), exc_info=error)
        if not deliveries:
            raise StoreUnavailableError(f"the scheduler's own round failed: {describe_error(error)}") from error
        for delivery in deliveries:
            for part in split_reports(delivery):
                await self._handle_alone(part)

    async def _quarantine_and_reload(self, error: Exception) -> bool:
        """Read the book anew after a failed tick; return whether a row was at fault, which is left aside now.

        Raises Fenced if the shards have another owner by now: then the book was out of date, and no row is to blame.
        """
        await self._store.transact(lambda tx: tx.shards.fence(self._engine.state.epochs))
        culprit = self._engine.quarantine_failed_row(error)
        await self._load()
        if culprit is not None:
            log.error("cannot work with a row", row=str(culprit), exc_info=error)
        return culprit is not None

    async def _handle_alone(self, delivery: Delivery) -> None:
        """Try one message three times, then park it with its reason; a hint is dropped after one failure."""
        if delivery.kind in HINT_KINDS:
            if reason := await self._try_message(delivery):
                self._engine.state.count_ignored("a hint that cannot be handled")
                log.debug("dropped a hint", kind=delivery.kind, reason=reason)
            return
        for _ in range(_MAX_MESSAGE_TRIES):
            reason = await self._try_message(delivery)
            if not reason:
                return
            log.error("a message failed", kind=delivery.kind, message_id=delivery.message_id, reason=reason)
        now = self._clock.now()
        effects = await self._store.apply(lambda tx: self._engine.dead_letter(tx, delivery, reason, now))
        self._publisher.publish(effects.reliable_messages, effects.best_effort_messages)

    async def _try_message(self, delivery: Delivery) -> str:
        """Handle a message in a tick of its own; return the reason of a failure, or an empty text."""
        try:
            await self._tick([delivery], poll=False)
        except (UnavailableError, FencedError):
            raise
        except Exception as error:  # noqa: BLE001 - told by whoever asks
            if not self._engine.is_untouched:
                await self._load()
            return describe_error(error)
        return ""


def _has_succeeded(task: asyncio.Task[None]) -> bool:
    return not task.cancelled() and task.exception() is None


def _is_on_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
