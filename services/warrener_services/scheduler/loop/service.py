"""The scheduler service, which acquires shards, runs ticks and publishes their messages.

The service runs a series of *sessions*. A session acquires shards, loads their state, and runs ticks until an error
occurs or the shards need rebalancing.

Any failure, such as a database outage, a lost epoch or a bug, ends the session. The broker redelivers the
unacknowledged messages, and the next session starts from the database. This is the only recovery path, so it is
exercised constantly. A rebalance ends the session gracefully: the last tick's messages are acknowledged, and the outbox
is flushed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import datetime, timedelta

import structlog

from warrener.broker.base import Broker, BrokerDelivery, Message, QueueDeclaration, QueueSubscription
from warrener.broker.topology import (
    CLAIM_HEADER,
    DEAD_LETTER_QUEUE,
    SUBMISSIONS_QUEUE,
    get_control_queue,
)
from warrener.core.backoff import Backoff
from warrener.core.clock import MAX_CLOCK_SKEW, Clock, DatabaseSyncedClock
from warrener.core.concurrency import cancel_and_wait, count_cancellations, raise_if_cancelled
from warrener.core.errors import (
    BrokerUnavailableError,
    FencedError,
    StoreUnavailableError,
    UnavailableError,
    describe_error,
    flatten_exceptions,
)
from warrener.messages.control import SchedulerDemand
from warrener.messages.dispatches import DispatchBatch
from warrener.messages.heartbeats import HeartbeatRequest
from warrener.model.ids import new_token
from warrener.runtime.messaging import build_hint_message, consume_forever, decode_deliveries
from warrener.runtime.metrics import Sample
from warrener.runtime.readiness import notify_ready
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import BrokerMessageChanges, ChangeSet
from warrener_services.control_plane.db.rows.events import EVENT_PROCESSOR_SHARD
from warrener_services.control_plane.db.rows.workers import WORKER_TABLE_SHARD
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.engine import OUTBOX_BATCH_SIZE, SchedulerEngine
from warrener_services.scheduler.loop.crash_points import crash_point
from warrener_services.scheduler.loop.error_guard import ErrorGuard
from warrener_services.scheduler.loop.event_processing import EventProcessorLoop
from warrener_services.scheduler.loop.input_buffer import FairMessageBuffer, IncomingMessageBuffer
from warrener_services.scheduler.loop.large_run_planner import LargeRunPlanner
from warrener_services.scheduler.loop.limit_allocator import LimitAllocator
from warrener_services.scheduler.loop.metrics import SchedulerMetrics
from warrener_services.scheduler.loop.planning_process import PlanningRunner, create_inline_runner
from warrener_services.scheduler.loop.pool_consumer import PoolConsumer
from warrener_services.scheduler.loop.publisher import OutboxPublisher
from warrener_services.scheduler.loop.retention import RetentionCleaner, RetentionPolicy
from warrener_services.scheduler.loop.shard_leases import ShardLeaseManager
from warrener_services.scheduler.loop.tick_loop import TickLoop
from warrener_services.scheduler.loop.worker_requests import WorkerRequestHandler
from warrener_services.scheduler.loop.worker_table_writer import WorkerTableWriter
from warrener_services.scheduler.tick.activity import TickActivity
from warrener_services.scheduler.tick.alerts import build_clock_skew_alert

log = structlog.get_logger(__name__)

_LISTEN_PAUSE_S = 1.0

PREFETCH = 400
SUBMISSIONS_PREFETCH = 128

INBOX_RETENTION = timedelta(days=7)
SHARE_USAGE_RETENTION = timedelta(days=7)
RUN_TIME_RETENTION = timedelta(days=180)
_SAVE_RUN_TIMES_INTERVAL_S = 10.0
_PURGE_INTERVAL_S = 60.0
_ONLY_SCHEDULER_RENEWAL_S = 12.0
"""How often a scheduler without competitors renews its leases, which the gateway reads as a sign of life."""
_FLUSH_TIMEOUT_S = 3.0
"""How long a rebalance waits for the broker to confirm the remaining outbox messages."""


class SchedulerService:
    """The top-level component of a scheduler process, which owns the engine and all background jobs."""

    def __init__(
        self,
        store: Store,
        broker: Broker,
        clock: Clock,
        config: SchedulerConfig,
        get_retention: Callable[[Mapping[str, str]], RetentionPolicy] = lambda _: RetentionPolicy(),
        *,
        refresh_config: Callable[[SchedulerConfig], SchedulerConfig] = lambda config: config,
        planning_runner: PlanningRunner | None = None,
        export_spans: Callable[[TickActivity], None] | None = None,
    ) -> None:
        """Create the service.

        Args:
            store: The database.
            broker: The message broker.
            clock: The local clock, which the service synchronizes with the database's clock.
            config: The initial configuration.
            get_retention: Builds the retention policy from the configuration values in the database.
            refresh_config: Returns the configuration with the current values of settings that can change at run time.
            planning_runner: Runs the planning of large runs. By default, they are planned in this process.
            export_spans: Receives the activity of each committed tick, if tracing is on.
        """
        self._store = store
        self._broker = broker
        self._config = config
        self._name = config.name
        self._clock = DatabaseSyncedClock(clock, store.now)
        self._leases = ShardLeaseManager(store, config.name, new_token(config.rng), config.shard_lease, self._clock.now)
        self._engine = SchedulerEngine(config)
        self._refresh_config = refresh_config
        self._engine.state.peers.name = config.name
        self._guard = ErrorGuard(store, self._clock)
        self._has_reported_clock = False
        self._rebalancing = asyncio.Event()  # Set when the shards need rebalancing. Replaced in each session.
        self._wakeup = asyncio.Event()
        self._commit_listeners: list[asyncio.Event] = []  # Set after each tick. Replaced in each session.
        self._retention = RetentionCleaner(store, self._clock, get_retention)
        self._event_processing = EventProcessorLoop(self._engine, store, broker, self._clock, config)
        self._requests = WorkerRequestHandler(broker, self._clock, config, self._on_queue_lost)
        self._planning_runner = planning_runner or create_inline_runner(store)
        self.metrics = SchedulerMetrics()
        self._export_spans = export_spans

    def get_epochs(self) -> Mapping[int, int]:
        """Return the epochs of the shards that this scheduler leads."""
        return self._leases.epochs

    async def collect_metrics(self) -> Iterable[Sample]:
        """Return the Prometheus samples that describe this scheduler's own work."""
        return self.metrics.iter_samples(shards_led=len(self._leases.epochs))

    async def run(self) -> None:
        """Run sessions until cancelled, and then release the shards."""
        backoff = Backoff(self._config.rng)
        before = count_cancellations()
        try:
            while True:
                has_failed = True
                try:
                    await self._run_session()
                    has_failed = False
                except* (UnavailableError, FencedError) as group:
                    for error in flatten_exceptions(group):
                        log.warning(
                            "scheduling interrupted, reloading state from the database", reason=describe_error(error)
                        )
                # This must be outside `except*`, which would wrap the cancellation in an exception group.
                raise_if_cancelled(before)
                if has_failed:
                    await backoff.wait()
        finally:
            await self._release_shards()

    async def _release_shards(self) -> None:
        try:
            async with asyncio.timeout(5):
                await self._leases.release()
                await self._save_run_times()
        except (StoreUnavailableError, TimeoutError) as error:
            log.warning("cannot release shards, other schedulers take over when the leases expire", reason=str(error))

    async def _run_session(self) -> None:
        epochs = await self._wait_for_shards()
        crash_point("scheduler.shards-acquired")
        self._rebalancing = asyncio.Event()
        self._wakeup = asyncio.Event()
        # Renew the leases from now on, however long loading takes. Otherwise other schedulers would take the shards.
        async with asyncio.TaskGroup() as tasks:
            renewal = tasks.create_task(self._renew_leases(self._wakeup))
            await self._serve_shards(epochs)
            renewal.cancel()

    async def _sync_clock(self) -> timedelta:
        """Synchronize with the database's clock, and return the adjustment. An adjustment resets the engine's state."""
        adjustment = await self._clock.sync()
        if adjustment:
            log.warning(
                "local clock differs from database clock, using database time",
                behind_s=round(adjustment.total_seconds()),
            )
            self._engine.reset()
        return adjustment

    async def _report_clock_skew(self, adjustment: timedelta) -> None:
        """Raise or resolve the clock skew alert, once after startup and whenever stored timestamps were corrected."""
        skew = self._leases.previous_leader_skew
        first = not self._has_reported_clock
        if skew:
            log.warning("corrected timestamps that were in the future", ahead_s=round(skew.total_seconds()))
        if skew or first:
            alert = build_clock_skew_alert(self._name, adjustment, skew)
            now = self._clock.now()
            await self._store.apply(lambda _: (None, ChangeSet(alerts=[(alert, now)])))
        self._has_reported_clock = True

    async def _serve_shards(self, epochs: Mapping[int, int]) -> None:
        """Subscribe to the broker queues, start the background jobs, and run ticks until shards must be rebalanced."""
        wakeup = self._wakeup
        self._commit_listeners = []
        consumer = f"{self._name}.{new_token(self._config.rng)}"
        control_queue = get_control_queue(consumer, "member", "wake", *(f"wake.{shard}" for shard in sorted(epochs)))
        async with AsyncExitStack() as stack:
            control = await self._subscribe_with_retry([DEAD_LETTER_QUEUE, control_queue], prefetch=PREFETCH)
            stack.push_async_callback(control.close)
            submissions = await self._subscribe_with_retry([SUBMISSIONS_QUEUE], prefetch=SUBMISSIONS_PREFETCH)
            stack.push_async_callback(submissions.close)
            tasks = await stack.enter_async_context(asyncio.TaskGroup())
            buffers = IncomingMessageBuffer(control, wakeup), IncomingMessageBuffer(submissions, wakeup)
            pools = PoolConsumer(
                self._broker,
                FairMessageBuffer(buffers[0]),
                self._requests,
                await self._store.read(lambda tx: tx.pools.load()),
                name=consumer,
                shards=sorted(epochs),
                rng=self._config.rng,
                wakeup=wakeup,
                on_queue_lost=self._on_queue_lost,
            )
            planner = LargeRunPlanner(self._engine, self._planning_runner, self._clock, wakeup.set)
            allocator = LimitAllocator(self._engine, self._store, epochs, wakeup.set)
            coroutines = (
                self._purge_periodically(),
                self._save_run_times_periodically(),
                self._retention.run(epochs),
                self._listen_for_demand(),
                *([self._listen_for_runs(wakeup)] if self._store.has_notices else ()),
                pools.run(self._listen_for_commits()),
                planner.run(),
                allocator.run(),
                allocator.run_token_refill(self._clock, self._listen_for_commits()),
                *(buffer.run() for buffer in buffers),
                *([self._event_processing.run()] if EVENT_PROCESSOR_SHARD in epochs else ()),
            )
            background = [tasks.create_task(work) for work in coroutines]
            if WORKER_TABLE_SHARD in epochs:
                writer = WorkerTableWriter(self._engine, self._store, self._clock, epochs[WORKER_TABLE_SHARD])
                background.append(tasks.create_task(writer.run(self._listen_for_commits())))
            await pools.has_started.wait()
            await self._run_ticks(pools, buffers[1], planner, allocator, wakeup)
            # The leases are still being renewed, so a task that lost its cancellation would block these shards forever.
            await cancel_and_wait(*background)

    async def _listen_for_runs(self, wakeup: asyncio.Event) -> None:
        """Start a tick whenever the commit of a lone run says so. Without this, its gateway's wakeup comes later."""

        def handle(shard: int) -> None:
            if self._engine.state.owns(shard):
                self._engine.state.run_notice_at = self._clock.now()
                wakeup.set()

        while True:
            try:
                await self._store.listen(handle)
            except StoreUnavailableError as error:
                log.debug("cannot listen for new runs", reason=str(error))
            await asyncio.sleep(_LISTEN_PAUSE_S)

    async def _run_ticks(
        self,
        pools: PoolConsumer,
        submissions: IncomingMessageBuffer,
        planner: LargeRunPlanner,
        allocator: LimitAllocator,
        wakeup: asyncio.Event,
    ) -> None:
        """Run ticks until shards must be rebalanced, then flush the outbox so that no message is sent twice."""
        try:
            async with asyncio.timeout(None) as deadline, asyncio.TaskGroup() as tasks:
                publisher = OutboxPublisher(self._broker, tasks, self._on_queue_lost, self._config.rng)
                leftover = await self._load()
                pools.get_pools = lambda: self._engine.state.fleet.pools
                crash_point("scheduler.loaded")
                unsent = await self._flush_outbox(leftover, publisher)
                # Ask all workers for a heartbeat, so that tasks can be dispatched at once.
                request = build_hint_message("heartbeat-request", HeartbeatRequest(), new_token(self._config.rng))
                publisher.publish([_require_claim(message) for message in unsent], [request])
                log.info("scheduling", shards=len(self._leases.epochs), unsent=len(unsent))
                notify_ready()
                tick_loop = TickLoop(
                    self._engine,
                    self._store,
                    self._clock,
                    publisher,
                    guard=self._guard,
                    reports=pools.messages,
                    submissions=submissions,
                    wakeup=wakeup,
                    load=self._load,
                    plan_large_run=planner.request,
                    request_rebalance=allocator.request_rebalance,
                    signal_events=self._event_processing.signal.set,
                    on_commit=self._on_commit,
                    metrics=self.metrics,
                    export_spans=self._export_spans,
                )
                await tick_loop.run(self._rebalancing)
                deadline.reschedule(asyncio.get_running_loop().time() + _FLUSH_TIMEOUT_S)
        except TimeoutError:
            log.warning("timed out waiting for broker confirmations, outbox messages will be resent")
        crash_point("scheduler.releasing-shards")
        sent = publisher.take_confirmed(force=True)
        await self._store.apply(lambda _: (None, ChangeSet(messages=BrokerMessageChanges(sent_ids=sent))))
        log.info("rebalancing shards")

    async def _wait_for_shards(self) -> dict[int, int]:
        """Wait until this scheduler leads at least one shard, and return the epochs of its shards."""
        has_logged = False
        while not (epochs := await self._acquire_shards()):
            if not has_logged:
                log.info("standing by: no shard is available for this scheduler")
                has_logged = True
            await asyncio.sleep(self._leases.renew_interval_s)
        return epochs

    async def _acquire_shards(self) -> dict[int, int]:
        adjustment = await self._sync_clock()
        epochs = await self._leases.acquire()
        self._engine.state.peers.others = self._leases.others
        if epochs:
            await self._report_clock_skew(adjustment)
        return epochs

    async def _subscribe_with_retry(self, queues: Sequence[QueueDeclaration], *, prefetch: int) -> QueueSubscription:
        """Subscribe to the queues, retrying while the broker is unavailable, unless the shards need rebalancing."""
        backoff = Backoff(self._config.rng)
        has_logged = False
        while True:
            try:
                return await self._broker.subscribe(queues, prefetch=prefetch, on_queue_lost=self._on_queue_lost)
            except BrokerUnavailableError as error:
                if not has_logged:
                    log.warning("waiting for the broker", reason=str(error))
                    has_logged = True
                if self._rebalancing.is_set():
                    raise  # End the session, so that other schedulers can take their shards.
                await backoff.wait()

    def _listen_for_commits(self) -> asyncio.Event:
        """Return a new event that is set after each tick of the current session."""
        event = asyncio.Event()
        self._commit_listeners.append(event)
        return event

    def _on_commit(self) -> None:
        self._engine.reconfigure(self._refresh_config(self._config))
        for event in self._commit_listeners:
            event.set()

    def _on_queue_lost(self, queue: str, before: datetime | None = None) -> None:
        """Record that a broker queue was deleted, or was lost with the broker's data."""
        self._engine.record_lost_queue(queue, before or self._clock.now())
        self._wakeup.set()

    async def _load(self) -> list[Message]:
        epochs = dict(self._leases.epochs)
        now = self._clock.now()

        def load(tx: Transaction) -> list[Message]:
            tx.shards.fence(epochs)
            return self._engine.load(tx, epochs, now)

        return await self._guard.transact(load, epochs)

    async def _flush_outbox(self, unsent: Sequence[Message], publisher: OutboxPublisher) -> Sequence[Message]:
        """Send the outbox messages that were left unsent before the state was loaded, except for the last batch.

        Returns:
            The last batch, which the caller must send.
        """
        while len(unsent) == OUTBOX_BATCH_SIZE:
            publisher.publish([_require_claim(message) for message in unsent], [])
            await publisher.wait_until_idle(self._rebalancing)
            if self._rebalancing.is_set():
                return []  # The next leaders of the shards send the rest.
            unsent = await self._read_next_unsent(publisher.take_confirmed(force=True))
        return unsent

    async def _read_next_unsent(self, sent: Sequence[str]) -> Sequence[Message]:
        epochs = dict(self._leases.epochs)

        def work(tx: Transaction) -> Sequence[Message]:
            tx.write(ChangeSet(messages=BrokerMessageChanges(sent_ids=sent)))
            return tx.messages.list_unsent(epochs, OUTBOX_BATCH_SIZE)

        return await self._store.transact(work)

    # ── Background jobs ──────────────────────────────────────────────────────────────────────────────────────

    async def _renew_leases(self, wakeup: asyncio.Event) -> None:
        self._engine.reconfigure(self._refresh_config(self._config))
        interval_s = _ONLY_SCHEDULER_RENEWAL_S if self._config.is_only_scheduler else self._leases.renew_interval_s
        while True:
            await asyncio.sleep(interval_s)
            if await self._leases.renew() or abs(await self._clock.measure_lag()) >= MAX_CLOCK_SKEW:
                self._rebalancing.set()
                wakeup.set()
            self._engine.state.peers.others = self._leases.others

    async def _listen_for_demand(self) -> None:
        queue = get_control_queue(f"{self._name}.{new_token(self._config.rng)}", "demand")
        peers = self._engine.state.peers

        async def handle(deliveries: Sequence[BrokerDelivery]) -> None:
            for demand in decode_deliveries(deliveries, SchedulerDemand):
                peers.record_demand(demand, self._clock.now())

        await consume_forever(self._broker, [queue], handle, rng=self._config.rng)

    async def _purge_periodically(self) -> None:
        while True:
            await asyncio.sleep(_PURGE_INTERVAL_S)
            await self._store.transact(self._purge_batch)

    def _purge_batch(self, tx: Transaction) -> None:
        now = self._clock.now()
        tx.messages.purge_inbox(now - INBOX_RETENTION, 5_000)
        tx.run_times.purge(now - RUN_TIME_RETENTION, 5_000)
        tx.limits.purge(now, now - SHARE_USAGE_RETENTION)

    async def _save_run_times_periodically(self) -> None:
        while True:
            await asyncio.sleep(_SAVE_RUN_TIMES_INTERVAL_S)
            await self._save_run_times()

    async def _save_run_times(self) -> None:
        if self._engine.state.history.has_unsaved:
            await self._store.transact(lambda tx: self._engine.save_run_times(tx, self._clock.now()))


def _require_claim(message: Message) -> Message:
    """Mark a dispatch that may be a duplicate, so that the worker must claim it before starting."""
    if message.kind != DispatchBatch.KIND:
        return message
    return replace(message, headers={**message.headers, CLAIM_HEADER: "1"})
