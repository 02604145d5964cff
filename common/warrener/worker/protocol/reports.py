"""Sends the reports of finished attempts to the schedulers.

The report of a claimed attempt is written to the spool, and is then resent until its receipt arrives. A local job
has records of its own until then, so its report is sent first, and is spooled only if the receipt is late.

Reports of direct calls are not spooled. A single report is sent immediately, and concurrent reports share a message.
While the maximum number of messages is in flight, the next batches grow. A dispatch message is acknowledged only when
the broker has confirmed the reports of all its calls, so after a crash only the messages with unreported calls are
redelivered.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import structlog

from warrener.core.backoff import compute_backoff_s
from warrener.core.concurrency import wait_for_event
from warrener.messages.base import split_into_batches
from warrener.messages.heartbeats import HeartbeatAttempt
from warrener.messages.reports import AttemptReport, LogChunk, ReportBatch
from warrener.model.ids import AttemptRef, InstanceId, get_run_shard
from warrener.runtime.crash_points import crash_point
from warrener.worker.executor import RecoverableExecutor, TaskExecutor
from warrener.worker.instance_context import WorkerInstanceContext
from warrener.worker.models import ActiveAttempt, DispatchDelivery, ack_finished_deliveries, to_held_attempt
from warrener.worker.persistence.spool import SpooledReport, WorkerStorage
from warrener.worker.protocol.log_sender import LogSender, count_chars

MAX_REPORTS_PER_BATCH = 200
MAX_BATCH_BYTES = 512 * 1024
MAX_BATCHES_IN_FLIGHT = 2
MAX_WAITING_BYTES = 16 * 1024 * 1024
"""While this many bytes of reports and logs are unconfirmed, the worker accepts no new dispatches.

The dispatches that it has already accepted still run.
"""


class DirectCallReportSender:
    """Sends the results of function calls that ran without a claim, in batches and without storing them on disk.

    `on_confirmed` is called for each attempt once the broker has confirmed its report.
    """

    def __init__(
        self, instance: WorkerInstanceContext, log_sender: LogSender, on_confirmed: Callable[[ActiveAttempt], None]
    ) -> None:
        self._instance = instance
        self._log_sender = log_sender
        self._on_confirmed = on_confirmed
        self._waiting: dict[int, list[ActiveAttempt]] = {}
        self._senders = 0
        self._starting = False
        self._bytes = 0
        self.has_capacity = asyncio.Event()
        """Set while few enough reports are unconfirmed to accept more dispatches."""
        self.has_capacity.set()
        self._idle = asyncio.Event()
        self._idle.set()

    def add(self, attempt: ActiveAttempt) -> None:
        """Queue a finished function call's result for sending to the scheduler that dispatched it."""
        report_shard = attempt.batches[0].report_shard if attempt.batches else get_run_shard(attempt.dispatch.run)
        self._waiting.setdefault(report_shard, []).append(attempt)
        self._add_pending_bytes(_get_report_bytes(attempt) + count_chars(attempt.log_chunks))
        self._idle.clear()
        self._start_sender()

    async def drain(self) -> None:
        """Wait until the broker has confirmed every report."""
        await self._idle.wait()

    def _add_pending_bytes(self, size: int) -> None:
        self._bytes += size
        if self._bytes < MAX_WAITING_BYTES:
            self.has_capacity.set()
        else:
            self.has_capacity.clear()

    def _start_sender(self) -> None:
        """Start a task that sends the queued reports, unless enough such tasks are running.

        The task begins in the next event loop iteration, so that it includes all reports from this one.
        """
        if self._waiting and not self._starting and self._senders < MAX_BATCHES_IN_FLIGHT:
            self._starting = True
            self._senders += 1
            self._instance.spawn(self._send_waiting())

    async def _send_waiting(self) -> None:
        self._starting = False
        try:
            while self._waiting:
                report_shard = next(iter(self._waiting))
                batch = self._take_next_batch(report_shard)
                self._start_sender()
                await self._send(report_shard, batch)
        finally:
            self._senders -= 1
            if not self._waiting and not self._senders:
                self._idle.set()

    def _take_next_batch(self, report_shard: int) -> list[ActiveAttempt]:
        waiting = self._waiting.pop(report_shard)
        batch = next(
            split_into_batches(waiting, _get_report_bytes, max_items=MAX_REPORTS_PER_BATCH, max_size=MAX_BATCH_BYTES)
        )
        if rest := waiting[len(batch) :]:
            self._waiting[report_shard] = rest  # Reinserting the shard moves it behind the other shards.
        return batch

    async def _send(self, report_shard: int, batch: list[ActiveAttempt]) -> None:
        body = ReportBatch(
            worker=self._instance.identity.name,
            instance_id=self._instance.identity.instance_id,
            reports=[_build_report(attempt) for attempt in batch],
        )
        tries = 0
        while not (
            await self._send_logs(report_shard, batch) and await self._instance.publisher.send(str(report_shard), body)
        ):
            tries += 1
            await asyncio.sleep(compute_backoff_s(tries, self._instance.rng, initial_s=0.5, max_s=10))
        crash_point("worker.direct-reported")
        deliveries: list[DispatchDelivery] = []
        for attempt in batch:
            deliveries += attempt.batches
            self._add_pending_bytes(-_get_report_bytes(attempt))
            self._on_confirmed(attempt)
        await ack_finished_deliveries(deliveries)

    async def _send_logs(self, report_shard: int, batch: list[ActiveAttempt]) -> bool:
        chunks = [chunk for attempt in batch for chunk in attempt.log_chunks]
        if chunks and not await self._log_sender.deliver(report_shard, chunks):
            return False
        self._add_pending_bytes(-count_chars(chunks))
        for attempt in batch:
            attempt.log_chunks = ()
        return True


def _get_report_bytes(attempt: ActiveAttempt) -> int:
    assert attempt.result is not None
    return attempt.result.size_bytes


def _build_report(attempt: ActiveAttempt) -> AttemptReport:
    assert attempt.result is not None
    return attempt.result.to_report(attempt.ref, attempt.assignment.token)


_MAX_UNSPOOLED_S = 0.5
_CLEANUP_HOLD_S = 0.2
"""The files of a small job that was shorter than this stay this long, so that several are removed together."""
_INITIAL_BACKOFF_S = 2.0
_MAX_BACKOFF_S = 60.0
_MAX_CONCURRENT_CLEANUPS = 16
"""The maximum number of attempts that are cleaned up concurrently. Each waits for a disk or a remote host."""

log = structlog.get_logger("warrener.worker")


@dataclass(slots=True, eq=False)
class _PendingReport:
    spooled: SpooledReport
    size_bytes: int
    tries: int = 0
    due_s: float = 0.0
    """When to send the report next, on the event loop's clock."""
    log_chunks: Sequence[LogChunk] = ()
    """The log chunks that must be sent before the report."""
    is_sent_first: bool = False
    may_keep_files: bool = False
    is_spooled: bool = True
    """Whether the spool may have it."""


class SpooledReportSender:
    """Stores the results of attempts on disk, and resends each one until a scheduler acknowledges it.

    The acknowledgement (receipt) counts even if it is addressed to an earlier process of this worker.
    """

    def __init__(
        self, instance: WorkerInstanceContext, spool: WorkerStorage, executor: TaskExecutor, log_sender: LogSender
    ) -> None:
        self._instance = instance
        self._spool = spool
        self._log_sender = log_sender
        self._file_keeper = executor if isinstance(executor, RecoverableExecutor) else None
        self._entries: dict[AttemptRef, _PendingReport] = {}
        self._unwritten: list[_PendingReport] = []
        self._due_count = 0
        """How many of the unwritten reports wait no longer for others."""
        self._hold: asyncio.TimerHandle | None = None
        self._late_at: asyncio.TimerHandle | None = None
        self._are_receipts_late = False
        self._acknowledged: list[_PendingReport] = []
        self._cleaning_up: set[AttemptRef] = set()
        """The attempts whose files are being removed."""
        self._cleanup_semaphore = asyncio.Semaphore(_MAX_CONCURRENT_CLEANUPS)
        self._write_needed = asyncio.Event()
        self._send_needed = asyncio.Event()
        self._progress_made = asyncio.Event()

    def __contains__(self, ref: AttemptRef) -> bool:
        return ref in self._entries

    @property
    def pending_count(self) -> int:
        """The number of reports that no scheduler has acknowledged yet."""
        return len(self._entries)

    def iter_held_attempts(self) -> Iterator[HeartbeatAttempt]:
        """Yield a heartbeat entry for each finished attempt whose report no scheduler has acknowledged yet."""
        for ref, entry in self._entries.items():
            yield to_held_attempt(ref, entry.spooled.report.token, entry.spooled.instance_id, self._instance.identity)

    async def load(self) -> None:
        """Load the reports that an earlier instance left in the spool. They are resent immediately."""
        for spooled in await self._spool.load():
            size = len(spooled.report.model_dump_json(exclude_defaults=True))
            self._entries[spooled.ref] = _PendingReport(spooled, size, log_chunks=spooled.log_chunks)
        if self._entries:
            log.info("sending spooled reports again", count=len(self._entries))
        self._send_needed.set()

    def add(
        self,
        report: AttemptReport,
        instance_id: InstanceId,
        size_bytes: int,
        log_chunks: Sequence[LogChunk],
        *,
        hold_s: float = 0.0,
        is_recoverable: bool = False,
        has_large_inputs: bool = False,
    ) -> None:
        """Queue an attempt's report to be stored on disk and then sent, preceded by its log chunks.

        `instance_id` identifies the worker process to which the attempt was granted. The report waits up to `hold_s`
        for the next ones, so that they share a sync, a message and the scheduler's commit. For the other options, see
        `AssignedAttempt`.
        """
        spooled = SpooledReport(
            worker=self._instance.identity.name, instance_id=instance_id, report=report, log_chunks=log_chunks
        )
        entry = _PendingReport(spooled, size_bytes, log_chunks=log_chunks)
        entry.may_keep_files = report.seconds <= _CLEANUP_HOLD_S and not has_large_inputs
        entry.is_sent_first = is_recoverable
        entry.is_spooled = not entry.is_sent_first
        self._entries[report.ref] = entry
        self._unwritten.append(entry)
        self._progress_made.clear()
        if not hold_s:
            self._end_hold()
        elif self._hold is None:
            self._hold = asyncio.get_running_loop().call_later(hold_s, self._end_hold)

    def _end_hold(self) -> None:
        if self._hold is not None:
            self._hold.cancel()
            self._hold = None
        later = [entry for entry in self._unwritten if not entry.is_sent_first]
        if len(later) < len(self._unwritten):
            self._unwritten = later
            self._send_needed.set()
            self._late_at = self._late_at or asyncio.get_running_loop().call_later(_MAX_UNSPOOLED_S, self._spool_sent)
        self._due_count = len(self._unwritten)
        if self._due_count:
            self._write_needed.set()

    def _spool_sent(self) -> None:
        """Have the reports spooled that were sent first, and still have no receipt."""
        if self._late_at is not None:
            self._late_at.cancel()
            self._late_at = None
        self._are_receipts_late = True
        self._write_needed.set()

    def handle_receipt(self, ref: AttemptRef) -> None:
        """Stop resending a report that a scheduler has acknowledged, and schedule its deletion from disk.

        The acknowledgement means that the report has been committed or will never be applied.
        """
        if (entry := self._entries.pop(ref, None)) is not None:
            crash_point("worker.receipt-received")
            self._acknowledged.append(entry)
            if entry.is_spooled or not entry.may_keep_files:
                self._write_needed.set()
            elif len(self._acknowledged) == 1:
                asyncio.get_running_loop().call_later(_CLEANUP_HOLD_S, self._write_needed.set)

    def resend_all(self) -> None:
        """Resend all reports now, because a scheduler has just started and may have missed them."""
        now_s = asyncio.get_running_loop().time()
        for entry in self._entries.values():
            entry.due_s = min(entry.due_s, now_s)
        self._send_needed.set()

    async def drain(self) -> None:
        """Wait until every report has either been spooled and sent once, or been acknowledged.

        This also waits until the files of the acknowledged attempts have been removed.
        """
        self._end_hold()
        self._spool_sent()
        while (
            self._unwritten
            or self._are_receipts_late
            or self._acknowledged
            or self._cleaning_up
            or any(entry.tries == 0 for entry in self._entries.values())
        ):
            self._progress_made.clear()
            await self._progress_made.wait()

    async def wait_for_receipts(self) -> None:
        """Wait until a scheduler has acknowledged every report."""
        while self._entries:
            self._progress_made.clear()
            await self._progress_made.wait()

    # ── Spooling ──

    async def run_writer(self) -> None:
        """Write new reports to disk and delete acknowledged ones, until cancelled.

        Concurrent reports share their syncs.
        """
        async with asyncio.TaskGroup() as cleanups:
            while True:
                self._progress_made.set()
                await self._write_needed.wait()
                self._write_needed.clear()
                await self._write_new()
                await self._write_late()
                deleted = await self._delete_acknowledged()
                for ref in deleted if self._file_keeper is not None else ():
                    self._cleaning_up.add(ref)
                    cleanups.create_task(self._clean_up(ref))

    async def _write_new(self) -> None:
        fresh = self._unwritten[: self._due_count]
        if not fresh:
            return
        await self._put(fresh)
        del self._unwritten[: len(fresh)]
        self._due_count -= len(fresh)
        for entry in fresh:
            entry.due_s = asyncio.get_running_loop().time()
        self._send_needed.set()

    async def _write_late(self) -> None:
        while self._are_receipts_late:
            if late := [entry for entry in self._entries.values() if not entry.is_spooled]:
                await self._put(late)
            else:
                self._are_receipts_late = False

    async def _put(self, entries: Sequence[_PendingReport]) -> None:
        for entry in entries:
            entry.is_spooled = True
        try:
            await self._spool.put([entry.spooled for entry in entries])
        except OSError as error:
            # Send the reports from memory anyway. They are lost only if the worker crashes before the receipt.
            log.error(
                "cannot write to the spool, sending reports without saving them", count=len(entries), error=str(error)
            )
        crash_point("worker.spooled")

    async def _delete_acknowledged(self) -> Sequence[AttemptRef]:
        entries, self._acknowledged = self._acknowledged, []
        done = [entry.spooled.ref for entry in entries]
        if not (spooled := [entry.spooled.ref for entry in entries if entry.is_spooled]):
            return done
        try:
            await self._spool.delete(spooled)
        except OSError as error:
            log.error("cannot remove from the spool; these reports will be sent again", error=str(error))
        crash_point("worker.unspooled")
        return done

    async def _clean_up(self, ref: AttemptRef) -> None:
        """Remove an attempt's files. There may be millions, so this runs separately from the other reports."""
        async with self._cleanup_semaphore:
            await self.remove_files(ref)
        self._cleaning_up.discard(ref)
        self._progress_made.set()

    async def remove_files(self, ref: AttemptRef) -> None:
        """Remove an attempt's files through its executor, if that executor keeps any."""
        try:
            if self._file_keeper is not None:
                await self._file_keeper.clean_up(ref)
        except Exception as error:
            log.exception("executor failed to clean up an attempt", attempt=str(ref), error=str(error))

    # ── Sending ──

    async def run_sender(self) -> None:
        """Send the reports that are due, until cancelled."""
        while True:
            self._send_needed.clear()
            now_s = asyncio.get_running_loop().time()
            written = self._list_written()
            due = [entry for entry in written if entry.due_s <= now_s]
            for batch in _group_reports(due):
                await self._send_batch(batch)
            self._progress_made.set()
            if not due:
                await wait_for_event(self._send_needed, min((entry.due_s - now_s for entry in written), default=None))

    def _list_written(self) -> list[_PendingReport]:
        unwritten = set(map(id, self._unwritten))
        return [entry for entry in self._entries.values() if id(entry) not in unwritten]

    async def _send_batch(self, batch: Sequence[_PendingReport]) -> None:
        reports = [entry.spooled.report for entry in batch]
        first = batch[0].spooled
        shard = get_run_shard(first.report.run)
        arrived = await self._send_logs(shard, batch) and await self._instance.publisher.send(
            str(shard),
            ReportBatch(worker=first.worker, instance_id=first.instance_id, reports=reports),
        )
        now_s = asyncio.get_running_loop().time()
        for entry in batch:
            entry.tries += 1
            entry.due_s = now_s + compute_backoff_s(
                entry.tries, self._instance.rng, initial_s=_INITIAL_BACKOFF_S, max_s=_MAX_BACKOFF_S
            )
        if arrived:
            crash_point("worker.reported")

    async def _send_logs(self, shard: int, batch: Sequence[_PendingReport]) -> bool:
        chunks = [chunk for entry in batch for chunk in entry.log_chunks]
        if chunks and not await self._log_sender.deliver(shard, chunks):
            return False
        for entry in batch:
            entry.log_chunks = ()
        return True


def _group_reports(due: Sequence[_PendingReport]) -> Iterator[list[_PendingReport]]:
    """Group reports by shard and worker instance, and split them into batches of limited size."""
    groups: dict[tuple[int, InstanceId], list[_PendingReport]] = {}
    for entry in due:
        groups.setdefault((get_run_shard(entry.spooled.report.run), entry.spooled.instance_id), []).append(entry)
    for group in groups.values():
        yield from split_into_batches(
            group, lambda entry: entry.size_bytes, max_items=MAX_REPORTS_PER_BATCH, max_size=MAX_BATCH_BYTES
        )
