"""The main loop. Each *round* runs one tick, commits it, publishes its messages and acknowledges its input.

    take batch ─▶ tick ─▶ commit ─▶ publish ─▶ ack
                 take batch ─▶ tick ─▶ commit ─▶ publish ─▶ ack

Two rounds can overlap: if messages are waiting, the next tick is computed while the database commits the previous one.
When a round fails, the round that was computed on top of it fails too. The state is then reloaded, and the messages of
both rounds are handled again. `ErrorGuard` fails a run that keeps causing errors. If no run is at fault, the messages
are handled one at a time, so that a bad message cannot affect the others.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta

import structlog

from warrener.broker.base import BrokerDelivery
from warrener.core.clock import Clock
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import (
    DependentWriteError,
    FencedError,
    StoreRejectedError,
    StoreUnavailableError,
    UnavailableError,
    describe_error,
)
from warrener.model.ids import RunId
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.scheduler.engine import PostCommitActions, SchedulerEngine
from warrener_services.scheduler.handlers.message_decoding import HINT_KINDS, split_reports
from warrener_services.scheduler.loop.crash_points import crash_point
from warrener_services.scheduler.loop.error_guard import ErrorGuard
from warrener_services.scheduler.loop.input_buffer import FairMessageBuffer, IncomingMessageBuffer, MessageBatchSizer
from warrener_services.scheduler.loop.metrics import SchedulerMetrics
from warrener_services.scheduler.loop.publisher import OutboxPublisher
from warrener_services.scheduler.tick.activity import TickActivity

log = structlog.get_logger(__name__)

_MAX_CONCURRENT_ROUNDS = 2
_MAX_MESSAGE_TRIES = 3
_MAX_ROUND_RETRIES = 3
"""How often a whole round is retried when the database rejects its changes."""
_STALL_AFTER = timedelta(seconds=4)
"""A tick that is later than this counts as an outage, such as a frozen database or a host that was asleep."""
_ROUND_TIMEOUT_S = 90.0
"""The maximum duration of a round. It is longer than the database and broker timeouts."""


@dataclass(frozen=True, slots=True)
class _InFlightTick:
    """A tick that is being computed or committed, with its messages.

    `computed` is set when the tick has been computed, after which the next one may start.
    """

    arrived: list[BrokerDelivery]
    submissions: list[BrokerDelivery]
    computed: asyncio.Event
    task: asyncio.Task[None]
    started_s: float

    @property
    def deliveries(self) -> list[BrokerDelivery]:
        return [*self.arrived, *self.submissions]


class TickLoop:
    """The scheduler's main loop, which runs a tick for each batch of messages, commits it and publishes its output.

    Each such iteration is a *round*. `wakeup` is set when an input buffer has messages or other work is due.
    """

    def __init__(
        self,
        engine: SchedulerEngine,
        store: Store,
        clock: Clock,
        publisher: OutboxPublisher,
        *,
        guard: ErrorGuard,
        reports: FairMessageBuffer,
        submissions: IncomingMessageBuffer,
        wakeup: asyncio.Event,
        load: Callable[[], Awaitable[object]],
        plan_large_run: Callable[[RunId], object],
        request_rebalance: Callable[[], object],
        signal_events: Callable[[], object],
        on_commit: Callable[[], object],
        metrics: SchedulerMetrics,
        export_spans: Callable[[TickActivity], None] | None = None,
    ) -> None:
        """Create the loop.

        The callbacks connect it to the rest of the service. `load` reloads the scheduler's state, and `plan_large_run`
        queues a run that is too large for one tick. `request_rebalance` requests larger limit allocations, and
        `signal_events` wakes the event processor. `on_commit` is called after each committed tick, and `export_spans`
        receives its activity.
        """
        self._engine = engine
        self._store = store
        self._clock = clock
        self._publisher = publisher
        self._reports = reports
        self._submissions = submissions
        self._wakeup = wakeup
        self._load = load
        self._guard = guard
        self._plan_large_run = plan_large_run
        self._request_rebalance = request_rebalance
        self._signal_events = signal_events
        self._on_commit = on_commit
        self._metrics = metrics
        self._export_spans = export_spans
        self._last_tick_at = clock.now()
        self._batch_sizer = MessageBatchSizer()
        self._in_progress: deque[_InFlightTick] = deque()
        self._unwritten: dict[Exception, ChangeSet] = {}  # The changes of failed ticks, by the errors of their writes.
        self._postponed: set[int] = set()  # The `id()` of each submission that a tick has postponed.

    async def run(self, stop: asyncio.Event) -> None:
        """Run rounds until `stop` is set, and then finish the rounds in progress. Set `wakeup` together with `stop`.

        Raises:
            UnavailableError: If the database or the broker is unavailable. The caller must start a new session.
            FencedError: If this scheduler has lost a shard. The caller must start a new session.
        """
        try:
            while self._in_progress or not stop.is_set():
                # The wakeup event is also set when a round finishes.
                timeout_s = _ROUND_TIMEOUT_S if self._in_progress else self._get_time_to_tick_s()
                await wait_for_event(self._wakeup, timeout_s)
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
        """Raise `StoreUnavailableError` if a tick or its commit is stuck, so that the scheduler reloads its state."""
        for current in self._in_progress:
            if not current.task.done() and asyncio.get_running_loop().time() - current.started_s > _ROUND_TIMEOUT_S:
                raise StoreUnavailableError(f"a tick did not finish within {_ROUND_TIMEOUT_S:.0f} s and was abandoned")

    def _get_time_to_tick_s(self) -> float:
        tick_at = self._engine.state.next_tick_at
        return 1.0 if tick_at is None else max(0.0, (tick_at - self._clock.now()).total_seconds())

    async def _start_round(self) -> None:
        """Start a tick if there is work, and return once it has been computed, while its commit may continue."""
        now_s = asyncio.get_running_loop().time()
        if self._in_progress and not self._should_overlap(now_s):
            return  # The loop wakes again when the current round finishes.
        submissions = self._submissions.take_batch(
            self._batch_sizer.get_submission_limit(now_s), self._batch_sizer.get_extra_bytes(now_s)
        )
        self._batch_sizer.record_batch(submissions, now_s)
        arrived = self._reports.take_batch(self._batch_sizer.get_message_limit(now_s))
        if not arrived and not submissions and (self._in_progress or self._get_time_to_tick_s() > 0):
            return
        if self._reports or self._submissions:
            self._wakeup.set()
        computed = asyncio.Event()
        task = asyncio.create_task(self._run_round(arrived, submissions, computed))
        task.add_done_callback(lambda _: self._on_round_done(computed))
        self._in_progress.append(_InFlightTick(arrived, submissions, computed, task, now_s))
        await computed.wait()

    def _should_overlap(self, now_s: float) -> bool:
        waiting = len(self._reports) + len(self._submissions)
        return self._submissions.is_urgent or self._batch_sizer.can_overlap(
            waiting, len(self._in_progress[-1].deliveries), now_s
        )

    def _on_round_done(self, computed: asyncio.Event) -> None:
        computed.set()
        self._wakeup.set()

    async def _run_round(
        self, arrived: list[BrokerDelivery], submissions: list[BrokerDelivery], computed: asyncio.Event
    ) -> None:
        started_s = asyncio.get_running_loop().time()
        if any(current.task.done() and not _has_succeeded(current.task) for current in self._in_progress):
            # The in-memory state has changes that were never committed.
            raise DependentWriteError("the previous tick failed after this one had started")
        await self._tick([*arrived, *submissions], computed)
        self._batch_sizer.adapt(submissions=len(submissions), seconds=asyncio.get_running_loop().time() - started_s)
        await self._ack(arrived, submissions)

    async def _ack(self, arrived: list[BrokerDelivery], submissions: list[BrokerDelivery]) -> None:
        if arrived or submissions:
            crash_point("scheduler.before-ack")
            await self._reports.ack(arrived)
            await self._submissions.ack(self._filter_handled(submissions))
            crash_point("scheduler.after-ack")

    def _filter_handled(self, submissions: list[BrokerDelivery]) -> list[BrokerDelivery]:
        """Return the submissions that were handled, and put the postponed ones back in the buffer."""
        postponed = [delivery for delivery in submissions if id(delivery) in self._postponed]
        if not postponed:
            return submissions
        handled = [delivery for delivery in submissions if id(delivery) not in self._postponed]
        self._postponed.difference_update(map(id, postponed))
        self._submissions.add(postponed)
        return handled

    async def _tick(
        self, deliveries: Sequence[BrokerDelivery], computed: asyncio.Event | None = None, *, poll: bool = True
    ) -> None:
        sent = self._publisher.take_confirmed()
        now = self._clock.now()
        due_at = max(self._last_tick_at, self._engine.state.next_tick_at or now)
        if now - due_at > _STALL_AFTER:  # The workers' heartbeats could not be handled in that time.
            self._engine.state.peers.reconnected_at = now
        self._last_tick_at = now
        crash_point("scheduler.before-commit")

        changes: ChangeSet | None = None

        def work(tx: Transaction) -> tuple[PostCommitActions, ChangeSet]:
            nonlocal changes
            actions, changes = self._engine.tick(tx, deliveries, sent, now, poll=poll)
            if computed is not None and _is_on_event_loop():
                computed.set()  # If the store runs ticks in its own thread, rounds never overlap.
            return actions, changes

        started_s = asyncio.get_running_loop().time()
        try:
            effects = await self._store.apply(work)
        except BaseException as error:
            self._publisher.restore_confirmed(sent)
            if isinstance(error, Exception):
                self._metrics.record_failure()
                if changes is not None:
                    self._unwritten[error] = changes
            raise
        crash_point("scheduler.after-commit")
        self._run_post_commit_actions(effects, started_s)

    def _run_post_commit_actions(self, effects: PostCommitActions, started_s: float) -> None:
        for point in effects.crash_points:
            crash_point(point)
        self._postponed.update(map(id, effects.postponed))
        self._publisher.publish(effects.reliable_messages, effects.best_effort_messages)
        for run in effects.large_runs:
            self._plan_large_run(run)
        if effects.needs_rebalance:
            self._request_rebalance()
        if effects.wakes_event_processor:
            self._signal_events()
        self._on_commit()
        if effects.activity is not None:
            self._metrics.record_commit(effects.activity, asyncio.get_running_loop().time() - started_s)
            if self._export_spans is not None:
                self._export_spans(effects.activity)

    # ── Error handling ───────────────────────────────────────────────────────────────────────────────────────

    async def _finish(self, current: _InFlightTick) -> None:
        """Wait until a tick is committed and its messages are acknowledged.

        If it failed, also wait for the tick that was computed on top of it, and handle the messages of both again.
        """
        try:
            await current.task
        except (UnavailableError, FencedError):
            raise
        except Exception as error:  # noqa: BLE001 - logged or raised by _handle_failed
            later_rounds = list(self._in_progress)
            self._in_progress.clear()
            await asyncio.gather(*(other.task for other in later_rounds), return_exceptions=True)
            await self._handle_failed(error, current.deliveries)
            await self._ack(current.arrived, current.submissions)
            for other in later_rounds:
                if other.task.exception() is not None:
                    await self._handle(other.deliveries)
                    await self._ack(other.arrived, other.submissions)

    async def _try_tick(self, deliveries: Sequence[BrokerDelivery], *, poll: bool = True) -> Exception | None:
        """Run a tick, and return its error, if any. An outage or the loss of a shard is raised instead."""
        try:
            await self._tick(deliveries, poll=poll)
        except (UnavailableError, FencedError):
            raise
        except Exception as error:  # noqa: BLE001 - logged or raised by the caller
            return error
        return None

    async def _handle(self, deliveries: Sequence[BrokerDelivery]) -> None:
        if (error := await self._try_tick(deliveries)) is not None:
            await self._handle_failed(error, deliveries)

    async def _handle_failed(self, error: Exception, deliveries: Sequence[BrokerDelivery]) -> None:
        """Recover from a failed tick by repeating it until the runs at fault have failed, or by isolating a message."""
        # Another scheduler may have accepted a run with the same key concurrently. A retry finds that run.
        retries = _MAX_ROUND_RETRIES if isinstance(error, StoreRejectedError) else 0
        while await self._blame_and_reload(error) or retries > 0:
            retries -= 1
            if (another := await self._try_tick(deliveries)) is None:
                return
            error = another
        log.error("tick failed, retrying its messages individually", messages=len(deliveries), exc_info=error)
        if not deliveries:
            raise StoreUnavailableError(f"a tick without any messages failed: {describe_error(error)}") from error
        for delivery in deliveries:
            for part in split_reports(delivery):
                await self._handle_individually(part)

    async def _blame_and_reload(self, error: Exception, *, is_untouched: bool = False) -> bool:
        """Reload the state after a failed tick, and return whether a run or a schedule has caused the failure.

        If none has, and the tick has left the state untouched, it is not reloaded.
        """
        changes = self._unwritten.get(error)
        self._unwritten.clear()
        is_blamed = await self._guard.record(error, self._engine.state.epochs, changes)
        if is_blamed or not is_untouched:
            await self._load()
        return is_blamed

    async def _handle_individually(self, delivery: BrokerDelivery) -> None:
        """Try to handle one message up to three times, and then dead-letter it.

        A message that is safe to lose, such as a heartbeat, is instead dropped after its first failure.
        """
        if delivery.kind in HINT_KINDS:
            if reason := await self._try_message(delivery):
                self._engine.state.count_ignored("control message that failed")
                log.debug("dropped control message", kind=delivery.kind, reason=reason)
            return
        for _ in range(_MAX_MESSAGE_TRIES):
            reason = await self._try_message(delivery)
            if not reason:
                return
            log.error("message handling failed", kind=delivery.kind, message_id=delivery.message_id, reason=reason)
        now = self._clock.now()
        effects = await self._store.apply(lambda tx: self._engine.dead_letter(tx, delivery, reason, now))
        self._publisher.publish(effects.reliable_messages, effects.best_effort_messages)

    async def _try_message(self, delivery: BrokerDelivery) -> str:
        """Handle a message in its own tick, and return the error message, or an empty string on success."""
        while (error := await self._try_tick([delivery], poll=False)) is not None:
            if not await self._blame_and_reload(error, is_untouched=self._engine.is_untouched):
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
