"""With a blocked broker or a full disk, a worker limits its buffers, logs the problem, and loses no report."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random
from typing import Any

import pytest
from structlog.testing import capture_logs

from tests.support.spool import list_spooled
from tests.support.worker_harness import SHARD, FakeScheduler, ScriptedExecutor, WorkerHarness
from warrener.broker.base import Message
from warrener.broker.memory import MemoryBroker
from warrener.core.clock import SystemClock
from warrener.core.errors import BrokerBlockedError
from warrener.fs.site_layout import SiteLayout
from warrener.messages.dispatches import WorkerSlotLimit
from warrener.messages.reports import AttemptOutcome, AttemptReport, LogBatch, LogChunk, ReportBatch
from warrener.model.ids import AttemptRef, InstanceId, WorkerName
from warrener.model.task_kinds import TaskKind
from warrener.worker.attempt_runner import discard_log
from warrener.worker.executor import AssignedAttempt
from warrener.worker.instance_context import WorkerDependencies, WorkerInstanceContext
from warrener.worker.models import ActiveAttempt, WorkerIdentity
from warrener.worker.persistence.spool import SpooledReport, WorkerStorage
from warrener.worker.protocol import log_sender as printed
from warrener.worker.protocol import reports as direct
from warrener.worker.protocol.log_sender import LogSender
from warrener.worker.protocol.reports import DirectCallReportSender
from warrener.worker.results import build_success

SITE = SiteLayout("s1", Path("/proc/nonexistent"))
IDENTITY = WorkerIdentity(WorkerName("w1"), InstanceId("b"), TaskKind.CALL, ("demo",), SITE, 4, "h", None)


class BlockedBroker(MemoryBroker):
    """A broker that rejects publishes, as during a memory alarm, until `over` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.unblocked = asyncio.Event()
        self.sent: list[Message] = []

    async def publish(self, message: Message) -> None:
        if not self.unblocked.is_set():
            raise BrokerBlockedError("the broker is blocked: memory alarm")
        self.sent.append(message)


def make_worker_instance(broker: Any) -> WorkerInstanceContext:
    return WorkerInstanceContext(
        IDENTITY, WorkerDependencies(broker, FakeScheduler().signer.get_verifier(), SystemClock(), Random(1))
    )


def work(n: int, *, claimed: bool = False) -> ActiveAttempt:
    dispatch = FakeScheduler().make_dispatch(n, kind=TaskKind.CALL, app="demo")
    assignment = AssignedAttempt(dispatch, SITE, "0" * 32, InstanceId("b"), None, discard_log)
    return ActiveAttempt(assignment, dispatch.ref, 0.0, claimed=claimed)


@pytest.mark.parametrize("printed", [False, True])
async def test_no_more_calls_are_accepted_while_too_many_reports_are_unsent(
    monkeypatch: pytest.MonkeyPatch, printed: bool
) -> None:
    monkeypatch.setattr(direct, "MAX_WAITING_BYTES", 100_000)
    broker, settled = BlockedBroker(), []
    async with asyncio.TaskGroup() as tasks:
        instance = make_worker_instance(broker)
        instance.attach_task_group(tasks)
        reports = DirectCallReportSender(instance, LogSender(instance), settled.append)
        for n in range(4):
            one = work(n)
            one.result = build_success("" if printed else "x" * 30_000, 0.1)
            if printed:
                ref = {"run": one.ref.run, "n": n, "attempt": 1, "token": "0" * 32, "stream": "stdout"}
                one.log_chunks = [LogChunk(**ref, offset=at, text="x" * 15_000) for at in (0, 15_000)]
            assert reports.has_capacity.is_set()
            reports.add(one)
        assert not reports.has_capacity.is_set()
        broker.unblocked.set()
        async with asyncio.timeout(20):
            await reports.drain()
        assert reports.has_capacity.is_set()
    assert len(settled) == 4
    assert sum(message.body.count(b'"outcome"') for message in broker.sent if message.kind == ReportBatch.KIND) == 4


async def test_unsent_logs_of_all_attempts_share_one_buffer_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(printed, "MAX_BUFFERED_CHARS", 10_000)
    monkeypatch.setattr(printed, "_REDUCED_TAIL_CHARS", 100)
    broker = BlockedBroker()
    printer = LogSender(make_worker_instance(broker))
    many = [work(n, claimed=True) for n in range(50)]
    for item in many:
        printer.attach(item)
        for _ in range(10):
            item.assignment.log("stdout", "x" * 500)
    broker.unblocked.set()
    for _ in range(3):
        await printer.flush()
    for item in many:
        assert await printer.deliver(SHARD, printer.finish(item))
    sent = b"".join(message.body for message in broker.sent if message.kind == LogBatch.KIND)
    assert 9_000 <= sent.count(b"x" * 10) * 10 <= 16_000
    assert sent.count(b"[4,900 bytes are missing here]") >= 45
    late = work(99, claimed=True)
    printer.attach(late)
    late.assignment.log("stdout", "y" * 500)  # The buffer has space again.
    await printer.flush()
    assert b"y" * 500 in broker.sent[-1].body


def entry(n: int, output: str) -> SpooledReport:
    dispatch = FakeScheduler().make_dispatch(n)
    report = AttemptReport(
        run=dispatch.run, n=n, attempt=1, token="0" * 32, outcome=AttemptOutcome.SUCCEEDED, output=output
    )
    return SpooledReport(worker="w1", instance_id="b", report=report)  # type: ignore[arg-type]


async def test_reports_are_sent_and_errors_logged_on_full_disk(small_disk: Path) -> None:
    spool = WorkerStorage(small_disk / "spool")
    await spool.load()
    ballast = small_disk / "ballast"
    with pytest.raises(OSError, match="No space left"):
        ballast.write_bytes(b"x" * 2_000_000)
    scheduler, executor = FakeScheduler(), ScriptedExecutor()
    await scheduler.listen()
    with capture_logs() as logs:
        async with asyncio.timeout(20), WorkerHarness(scheduler, executor, SITE, spool=spool):
            await scheduler.send_reply(limit=WorkerSlotLimit(slots=1, reason="a drain"))
            await scheduler.next_heartbeat(lambda heartbeat: heartbeat.limit == 1)
            for n in range(2):
                await scheduler.send_dispatches(scheduler.make_dispatch(n))
                await scheduler.grant(await scheduler.next_claims())
                report = await scheduler.next_report()
                await scheduler.send_receipts(report)
                await executor.wait_until(lambda ref=report.ref: ref in executor.cleaned_up)
            ballast.unlink()  # With space available again, the next report is spooled.
            await scheduler.send_dispatches(scheduler.make_dispatch(2))
            await scheduler.grant(await scheduler.next_claims())
            stored: AttemptRef = (await scheduler.next_report()).ref
            assert list_spooled(small_disk / "spool") == [stored]
    errors = {line["event"]: line["error"] for line in logs if "error" in line}
    for event in ("cannot write to the spool", "cannot save the slot limit", "cannot save the worker instance token"):
        assert any(one.startswith(event) and "No space left" in error for one, error in errors.items()), event
    assert not list((small_disk / "spool").glob(".*"))


async def test_spool_recovers_from_partial_write_on_full_disk(small_disk: Path) -> None:
    spool = WorkerStorage(small_disk / "spool")
    await spool.load()
    entries = [entry(n, "x" * 60_000) for n in range(20)]
    await spool.put(entries[:1])
    with pytest.raises(OSError, match="No space left"):
        await spool.put(entries[1:])
    assert not list((small_disk / "spool").glob(".*"))
    assert entries[0].ref in list_spooled(small_disk / "spool")
    await spool.delete([stored.ref for stored in entries])  # This frees the space that the journal itself has used up.
    await spool.put(entries[-1:])
    assert list_spooled(small_disk / "spool") == [entries[-1].ref]
