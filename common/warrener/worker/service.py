"""`WorkerService`, which receives dispatches, runs them and reports the results until it is stopped."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress

import structlog

from warrener.broker.base import BrokerDelivery
from warrener.core.concurrency import raise_if_cancelled, wait_for_event
from warrener.core.errors import InvalidMessageError, InvalidSettingsError
from warrener.membership.tags import WorkerGossipTag
from warrener.messages.base import decode
from warrener.messages.dispatches import SchedulerReplyToWorker
from warrener.model.ids import NO_ATTEMPT
from warrener.model.task_kinds import TaskKind
from warrener.runtime.metrics import Sample
from warrener.runtime.readiness import notify_ready
from warrener.worker.attempt_manager import STOP_ATTEMPTS_TIMEOUT_S, AttemptManager
from warrener.worker.control_messages import ControlMessageHandler
from warrener.worker.dispatch_consumer import DispatchConsumer
from warrener.worker.executor import DriverKeepingExecutor, TaskExecutor
from warrener.worker.host.site_inventory import get_run_location_id
from warrener.worker.host.slot_limiter import SlotLimiter
from warrener.worker.instance_context import WorkerConfig, WorkerDependencies, WorkerInstanceContext
from warrener.worker.metrics import build_worker_samples
from warrener.worker.models import WorkerIdentity
from warrener.worker.persistence.restart_history import WorkerRestartHistory
from warrener.worker.persistence.spool import WorkerStorage
from warrener.worker.protocol.claims import AttemptClaimSender
from warrener.worker.protocol.heartbeats import HeartbeatSender
from warrener.worker.protocol.inbox import WorkerInbox
from warrener.worker.protocol.leases import AttemptLeaseTracker
from warrener.worker.protocol.log_sender import LogSender
from warrener.worker.protocol.reports import SpooledReportSender
from warrener.worker.slots import SlotAllocator

_RECEIPT_TIMEOUT_S = 1.0
_FINAL_REPORT_TIMEOUT_S = 3.0
_LAST_HEARTBEAT_TIMEOUT_S = 1.0
_SCHEDULER_WAIT_S = 10.0

SHUTDOWN_RESERVE_S = STOP_ATTEMPTS_TIMEOUT_S + _FINAL_REPORT_TIMEOUT_S + _LAST_HEARTBEAT_TIMEOUT_S
"""The longest that a shutdown takes after the grace period, to stop the remaining attempts and to send the reports."""

log = structlog.get_logger("warrener.worker")


class WorkerService:
    """A worker for one kind of task. An object runs only once; a restart needs a new one with a new instance ID."""

    def __init__(
        self,
        executor: TaskExecutor,
        identity: WorkerIdentity,
        dependencies: WorkerDependencies,
        config: WorkerConfig | None = None,
    ) -> None:
        config = config or WorkerConfig()
        instance = self._instance = WorkerInstanceContext(identity, dependencies)
        storage = dependencies.spool or WorkerStorage(identity.site.get_spool_dir(identity.name))
        self.identity = identity
        self.ready = asyncio.Event()
        """Set once the worker is consuming dispatches."""
        self._config = config
        self.slots = SlotAllocator(identity.slots, dependencies.resource_pool)
        self._log_sender = LogSender(instance)
        self._history = WorkerRestartHistory(identity, storage)
        self._slot_limiter = SlotLimiter(
            self.slots,
            storage,
            instance.clock,
            thresholds=config.thresholds,
            sample_host=dependencies.sample_host,
            on_change=self._on_slots_changed,
        )
        self._spooled_reports = SpooledReportSender(instance, storage, executor, self._log_sender)
        self._claims = AttemptClaimSender(instance)
        self._leases = AttemptLeaseTracker(instance, executor, self._history)
        self._drivers = executor if isinstance(executor, DriverKeepingExecutor) else None
        self.heartbeats = HeartbeatSender(
            instance,
            dependencies,
            leases=self._leases,
            history=self._history,
            slots=self.slots,
            slot_limiter=self._slot_limiter,
            spooled_reports=self._spooled_reports,
            drivers=self._drivers,
            lease_s=config.lease_s,
        )
        self.inbox = WorkerInbox(
            instance,
            lease_s=config.lease_s,
            holds_leases=lambda: bool(self._leases.held),
            on_restored=self._on_inbox_restored,
        )
        self._attempts = AttemptManager(
            instance,
            executor,
            self.slots,
            claims=self._claims,
            leases=self._leases,
            spooled_reports=self._spooled_reports,
            log_sender=self._log_sender,
            attempt_table=self._history.attempt_table,
            on_claim_result=self._on_claim_result,
            find_heartbeat_time_s=self.heartbeats.find_send_time_s,
        )
        self._consumer = DispatchConsumer(instance, self.slots, self._attempts, self._on_queue_lost)
        self.heartbeats.is_consuming = self._consumer.is_consuming
        self._control = ControlMessageHandler(instance, executor, self.heartbeats, self._resend_all)

    def get_tag(self) -> WorkerGossipTag:
        """Return the worker's current gossip tag."""
        return WorkerGossipTag(self.identity.kind, self.slots.count, self.identity.site.name)

    async def collect_metrics(self) -> Iterable[Sample]:
        """Return the worker's Prometheus samples."""
        pending_reports = self._spooled_reports.pending_count
        return build_worker_samples(self.identity, self.slots, self._attempts.outcomes, pending_reports)

    def stop(self) -> None:
        """Request a clean shutdown. This has the same effect as cancelling `run`."""
        self._instance.stopping.set()

    def drain(self) -> None:
        """Stop accepting dispatches, and shut down cleanly after the last attempt, however long that takes."""
        if self.heartbeats.state == "up":
            self.heartbeats.state = "draining"
            self._instance.spawn(self._drain())

    async def _drain(self) -> None:
        log.info("worker draining, will exit after its last attempt", worker=self.identity.name)
        self.heartbeats.trigger()
        await self._consumer.stop()
        await self._attempts.wait_until_idle()
        await self._attempts.direct_reports.drain()
        await self._spooled_reports.drain()
        self.stop()

    def _on_slots_changed(self) -> None:
        """Notify the schedulers that the number of usable slots has changed, and start the dispatches that now fit."""
        self.heartbeats.trigger()
        self._attempts.start_pending()

    async def run(self) -> None:
        """Run until stopped or cancelled. A second cancellation aborts the shutdown, with the effect of a crash.

        Raises:
            InvalidSettingsError: If another worker has the same name.
        """
        async with asyncio.TaskGroup() as group:
            self._instance.attach_task_group(group)
            tasks = [group.create_task(self._start())]
            try:
                await self._instance.stopping.wait()
            except asyncio.CancelledError:
                # Shut down cleanly here too, so that the child tasks can send their final messages. This needs a
                # separate task, because early versions of Python 3.11 do not raise TimeoutError in a task that has been
                # cancelled.
                await asyncio.create_task(self._shut_down(tasks))
                raise
            await self._shut_down(tasks)
        if self._control.duplicate_name_error:
            raise InvalidSettingsError(self._control.duplicate_name_error)

    async def _start(self) -> None:
        identity = self.identity
        log.info(
            "worker starting",
            worker=identity.name,
            instance_id=identity.instance_id,
            kind=str(identity.kind),
            slots=identity.slots,
        )
        try:
            await self._history.load()
            await self._slot_limiter.load()
            await self._spooled_reports.load()
        except OSError as error:
            raise InvalidSettingsError(
                f"WARRENER_SITE_ROOT: cannot use the spool directory of {identity.name} in "
                f"{identity.site.root}: {error}"
            ) from error
        if identity.kind is not TaskKind.CALL:  # A function worker may not share the site's files.
            self.heartbeats.site_dir_id = await asyncio.to_thread(get_run_location_id, identity.site)
        # Recover before any step that needs the broker, so that the leases of recovered attempts are tracked and
        # enforced even during an outage.
        self.heartbeats.recovery_complete = await self._attempts.recover()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._spooled_reports.run_writer())
            tasks.create_task(self._leases.enforce_expiry())
            tasks.create_task(self._log_sender.run())
            tasks.create_task(self._slot_limiter.watch())
            tasks.create_task(self.inbox.run(self._handle_delivery))
            if not await wait_for_event(self.inbox.is_open, _SCHEDULER_WAIT_S):
                log.warning("not ready yet", worker=identity.name, reason=self.inbox.get_error())
                notify_ready()  # A supervisor must not restart the worker because the schedulers are down.
                await self.inbox.is_open.wait()
                log.info("worker ready", worker=identity.name)
            tasks.create_task(self.heartbeats.run())
            tasks.create_task(self._spooled_reports.run_sender())
            tasks.create_task(self._run_consumer())

    async def _run_consumer(self) -> None:
        """Consume dispatches until cancelled, and raise an error if the consumer ends for another reason.

        A task group ignores a child that cancels itself. The worker would then keep sending heartbeats without
        consuming any work.
        """
        with suppress(asyncio.CancelledError):
            await self._consumer.run(self._on_ready)
        raise_if_cancelled()
        raise RuntimeError("the dispatch consumer stopped unexpectedly")

    def _on_ready(self) -> None:
        self.ready.set()
        notify_ready()

    def _on_queue_lost(self, task_queue: str) -> None:
        self.heartbeats.report_lost_queue(task_queue)
        self.inbox.request_queues()

    def _on_claim_result(self, answered: bool) -> None:  # noqa: FBT001 - used as a callback
        self._consumer.on_claim_result(answered)
        if not answered:  # The inbox may have lost its bindings.
            self.inbox.request_queues()

    def _on_inbox_restored(self) -> None:
        self.heartbeats.trigger()
        self._resend_all()

    async def _shut_down(self, tasks: list[asyncio.Task[None]]) -> None:
        """Shut down in order: stop consuming, finish or hand back the attempts, report, and send a last heartbeat."""
        log.info("worker stopping", worker=self.identity.name)
        self.heartbeats.state = "draining"
        self.heartbeats.trigger()
        try:
            await self._consumer.stop()
            await self._attempts.close(self._config.grace_s, keep_jobs=self._config.keep_jobs)
            await self._send_final_reports()
            await self._send_last_heartbeat()
        finally:
            await self._instance.cancel_tasks(tasks)
            await self._consumer.close()
        log.info("worker stopped", worker=self.identity.name)

    async def _wait_for_receipts(self) -> None:
        """Wait briefly for the last receipts, because no later process may exist to remove those attempts' files."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_RECEIPT_TIMEOUT_S):
                await self._spooled_reports.wait_for_receipts()

    async def _send_final_reports(self) -> None:
        try:
            async with asyncio.timeout(_FINAL_REPORT_TIMEOUT_S):
                if not self._config.keep_jobs:
                    await self._wait_for_receipts()
                await self._attempts.direct_reports.drain()
                await self._spooled_reports.drain()
                await self._log_sender.flush()  # The logs of jobs that keep running without this worker.
        except TimeoutError:
            log.warning("timed out sending final reports, spooled reports will be sent at the next start")

    async def _send_last_heartbeat(self) -> None:
        """Tell the schedulers that this worker is leaving, which they would otherwise report as lost.

        The heartbeat does not wait for the disk, which may be busy removing the files of the last attempts.
        """
        self.heartbeats.state = "leaving"
        try:
            async with asyncio.timeout(_LAST_HEARTBEAT_TIMEOUT_S), asyncio.TaskGroup() as group:
                group.create_task(self._history.mark_graceful_exit())
                group.create_task(self.heartbeats.send_heartbeat())
        except TimeoutError:
            log.warning("timed out announcing the shutdown")

    async def _handle_delivery(self, delivery: BrokerDelivery) -> None:
        if delivery.kind.partition("/")[0] != SchedulerReplyToWorker.KIND.partition("/")[0]:
            self._control.handle(delivery)
            return
        try:
            reply = decode(delivery.kind, delivery.body, SchedulerReplyToWorker)
        except InvalidMessageError as error:
            # It must not become a dead letter, because it contains the pool's key.
            log.warning("ignored an invalid scheduler reply", error=str(error))
        else:
            await self._handle_reply(reply)

    async def _handle_reply(self, reply: SchedulerReplyToWorker) -> None:
        if reply.instance_id == self.identity.instance_id:
            self._claims.handle_reply(reply)
            for extension in reply.extensions:
                self.heartbeats.handle_extension(extension)
        if not self.heartbeats.is_authentic(reply):
            log.debug("ignored an unauthenticated scheduler reply")
            return
        if reply.secrets_key:
            self._attempts.secrets_key.set(reply.secrets_key)
        if reply.instance_id == self.identity.instance_id and reply.instance_token is not None:
            self._instance.spawn(self._history.save_token(NO_ATTEMPT, reply.instance_token))
        if reply.instance_id == self.identity.instance_id and reply.limit is not None:
            await self._slot_limiter.apply_limit(reply.limit)
        for receipt in reply.receipts:
            self._spooled_reports.handle_receipt(receipt.ref)
        for stop in reply.stops:
            self._attempts.handle_stop(stop)
        for run in reply.paused_runs:
            self._attempts.handle_pause(run)
        if self._drivers is not None and reply.instance_id == self.identity.instance_id:
            for turn in reply.dropped_drivers:
                self._drivers.drop_driver(turn.ref)

    def _resend_all(self) -> None:
        """Resend pending claims and reports, because a restarted scheduler has lost its unsent replies."""
        self._claims.resend_all()
        self._consumer.cancel_backoff()
        self._spooled_reports.resend_all()
