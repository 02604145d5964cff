"""A harness for testing workers, in which the test plays one scheduler for all shards on an in-process broker."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import heapq
from collections.abc import Awaitable, Callable, Coroutine
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any, Self

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from tests.support.event_loop import InlineExecutorLoop
from tests.support.spool import MemorySpool
from warrener.broker import topology
from warrener.broker.base import BrokerDelivery, Message
from warrener.broker.memory import MemoryBroker, MemoryQueue
from warrener.fs.site_layout import SiteLayout
from warrener.messages.base import AttemptScopedModel, MessageBody, decode, encode
from warrener.messages.dispatches import (
    ClaimGrant,
    ClaimRejection,
    Dispatch,
    DispatchBatch,
    LeaseExtension,
    ReportReceipt,
    SchedulerReplyToWorker,
    StopAttemptCommand,
)
from warrener.messages.heartbeats import Heartbeat, HeartbeatRequest, QueueRequest, QueuesDeclared
from warrener.messages.reports import AttemptOutcome, AttemptReport, ClaimBatch, LogBatch, ReportBatch
from warrener.messages.signing import SIGNATURE_HEADER, ClaimTokenKey, DispatchSigner
from warrener.model.ids import AttemptRef, RunId, new_instance_id, new_run_id, new_token
from warrener.model.task_kinds import TaskKind
from warrener.runtime.messaging import build_inbox_message
from warrener.worker.executor import AssignedAttempt
from warrener.worker.instance_context import WorkerConfig, WorkerDependencies
from warrener.worker.models import WorkerIdentity
from warrener.worker.persistence.spool import SpooledReport
from warrener.worker.service import WorkerService
from warrener_services.scheduler.loop.worker_requests import list_worker_queues

SHARD = 3
EPOCH = datetime(2026, 1, 1, tzinfo=UTC)
SITE = SiteLayout("s1", Path("/proc/nonexistent"))


class VirtualLoop(InlineExecutorLoop, asyncio.SelectorEventLoop):
    """An event loop that jumps to its next timer whenever it is idle, so that waiting takes no real time."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 0.0

    def time(self) -> float:
        return self.now_s

    def _run_once(self) -> None:
        while self._scheduled and self._scheduled[0]._cancelled:
            heapq.heappop(self._scheduled)._scheduled = False
            self._timer_cancelled_count -= 1
        if not self._ready and self._scheduled:
            self.now_s = max(self.now_s, self._scheduled[0]._when)
        super()._run_once()


def run_in_virtual_time(main: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run a coroutine function on a `VirtualLoop`."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(main())


def virtual_time(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Decorate an async test so that it runs on a `VirtualLoop`."""

    @functools.wraps(test)
    def run(**parameters: object) -> None:
        run_in_virtual_time(functools.partial(test, **parameters))

    return run


class LoopClock:
    """A clock that follows the running loop. Set `ahead_s` to simulate time during which the host was suspended."""

    ahead_s = 0.0

    def now(self) -> datetime:
        return EPOCH + timedelta(seconds=self.uptime_s())

    def uptime_s(self) -> float:
        return asyncio.get_running_loop().time() + self.ahead_s


class ScriptedExecutor:
    """A task executor that the test controls. For task `n`, it awaits `actions[n]`."""

    enforces_lease = True

    def __init__(self, kind: TaskKind = TaskKind.JOB) -> None:
        self.kind = kind
        self.actions: dict[int, Callable[[AssignedAttempt], Awaitable[Any]]] = {}
        self.started: list[AttemptRef] = []
        self.stopped: list[tuple[AttemptRef, str | None]] = []
        self.extensions: list[float] = []
        self.cleaned_up: list[AttemptRef] = []
        self.recoverable: list[AssignedAttempt] = []
        self.changed = asyncio.Condition()

    async def execute(self, assignment: AssignedAttempt) -> Any:
        self.started.append(assignment.ref)
        await self._notify()
        try:
            action = self.actions.get(assignment.dispatch.n)
            return await action(assignment) if action else {"n": assignment.dispatch.n}
        except asyncio.CancelledError:
            self.stopped.append((assignment.ref, assignment.stop_reason))
            raise

    async def extend_lease(self, assignment: AssignedAttempt) -> None:
        assert assignment.lease_until_s is not None
        self.extensions.append(assignment.lease_until_s)
        await self._notify()

    async def recover(self) -> list[AssignedAttempt]:
        return self.recoverable

    async def clean_up(self, ref: AttemptRef) -> None:
        self.cleaned_up.append(ref)
        await self._notify()

    async def _notify(self) -> None:
        async with self.changed:
            self.changed.notify_all()

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        async with self.changed:
            await self.changed.wait_for(condition)


async def run_forever(_assignment: AssignedAttempt) -> None:
    await asyncio.Event().wait()


class FakeScheduler:
    """Sends dispatches, receives claims, reports, logs and heartbeats, and replies when the test tells it to."""

    def __init__(self, broker: MemoryBroker | None = None, seed: int = 1) -> None:
        self.broker = broker or MemoryBroker()
        self.rng = Random(seed)
        self.signer = DispatchSigner(Ed25519PrivateKey.from_private_bytes(bytes(32)))
        self.key = ClaimTokenKey(b"test")
        self.run: RunId = new_run_id(EPOCH, SHARD, self.rng)
        self._last_seq: int | None = None
        self.received: dict[type[MessageBody], asyncio.Queue[Any]] = {
            kind: asyncio.Queue() for kind in (ClaimBatch, ReportBatch, LogBatch, Heartbeat, QueueRequest)
        }
        self.instance_id = self.previous = ""
        self.worker = "w1"

    async def listen(self) -> None:
        await self.broker.declare([topology.get_rejected_queue()])
        reports = await self.broker.subscribe([topology.get_report_queue(SHARD)], prefetch=1000)
        control = await self.broker.subscribe(
            [topology.get_heartbeat_queue("owner"), topology.get_request_queue()], prefetch=1000
        )
        self._tasks = [asyncio.create_task(self._receive(flow)) for flow in (reports, control)]

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)

    async def _receive(self, subscription: Any) -> None:
        while True:
            deliveries: list[BrokerDelivery] = await subscription.receive(100)
            for delivery in deliveries:
                body = decode(delivery.kind, delivery.body, *self.received)
                if isinstance(body, QueueRequest):
                    await self.broker.declare(list_worker_queues(body, "default"))
                    declared = QueuesDeclared(instance_id=body.instance_id)
                    await self.broker.publish(build_inbox_message(f"worker.{body.worker}", declared, "declared"))
                if isinstance(body, Heartbeat):
                    self._last_seq = body.seq
                    self.instance_id = body.instance_id
                self.received[type(body)].put_nowait(body)
            await subscription.ack(deliveries)

    # ── Messages from the worker ─────────────────────────────────────────────────────────────────────────────────

    async def next_claims(self) -> ClaimBatch:
        return await self.received[ClaimBatch].get()

    async def next_reports(self) -> ReportBatch:
        return await self.received[ReportBatch].get()

    async def next_report(self) -> AttemptReport:
        [report] = (await self.next_reports()).reports
        return report

    async def next_logs(self) -> LogBatch:
        return await self.received[LogBatch].get()

    async def next_heartbeat(self, condition: Callable[[Heartbeat], bool] = lambda _beat: True) -> Heartbeat:
        while True:
            heartbeat = await self.received[Heartbeat].get()
            if condition(heartbeat):
                return heartbeat

    def has_no_message(self, kind: type[MessageBody]) -> bool:
        return self.received[kind].empty()

    def get_queue(self, name: str) -> MemoryQueue:
        return self.broker.node._queues[name]

    # ── Messages to the worker ───────────────────────────────────────────────────────────────────────────────────

    def make_dispatch(
        self, n: int = 0, *, kind: TaskKind = TaskKind.JOB, attempt: int = 1, app: str = "", **fields: Any
    ) -> Dispatch:
        ref = AttemptRef(self.run, n, attempt)
        token = self.key.direct_token(ref, app) if app else None
        return Dispatch(
            run=self.run, n=n, attempt=attempt, task_name=f"t{n}", workflow="w", task_kind=kind,
            body=fields.pop("body", {}), token=token, **fields,
        )  # fmt: skip

    async def send_dispatches(
        self, *dispatches: Dispatch, task_queue: str = "job", claim: bool = True, issued_at: datetime | None = None,
        signature: str | None = None, headers: dict[str, str] | None = None, **envelope: Any,
    ) -> None:  # fmt: skip
        issued_at = issued_at or LoopClock().now()
        envelope = {"to": task_queue, "expires_at": issued_at + timedelta(days=1), **envelope}
        body = encode(DispatchBatch(issued_at=issued_at, dispatches=list(dispatches), claim=claim, **envelope))
        signed = {SIGNATURE_HEADER: self.signer.sign(body) if signature is None else signature, **(headers or {})}
        await self._publish(topology.DISPATCH_EXCHANGE, task_queue, DispatchBatch.KIND, body, signed)

    async def send_reply(self, instance_id: str | None = None, **parts: Any) -> None:
        body = SchedulerReplyToWorker(
            instance_id=instance_id or self.instance_id, **{"last_heartbeat_seq": self._last_seq, **parts}
        )
        await self._publish(
            topology.INBOX_EXCHANGE, f"worker.{self.worker}", SchedulerReplyToWorker.KIND, encode(body), {}
        )

    async def grant(self, claims: ClaimBatch, **more: Any) -> None:
        await self.send_reply(grants=[self.make_grant(claim, claims.seq) for claim in claims.claims], **more)

    def make_grant(self, claim: AttemptScopedModel, seq: int) -> ClaimGrant:
        return ClaimGrant(**_get_ref_fields(claim), token=self.make_token(claim), seq=seq, dispatched_at=EPOCH)

    def make_token(self, part: AttemptScopedModel, instance_id: str | None = None) -> str:
        return self.key.token(part.ref, self.worker, instance_id or self.instance_id)  # type: ignore[arg-type]

    async def refuse(self, claims: ClaimBatch, reason: str = "another worker holds it", *, back: bool = False) -> None:
        refusals = [
            ClaimRejection(**_get_ref_fields(claim), reason=reason, seq=claims.seq, requeue=back)
            for claim in claims.claims
        ]
        await self.send_reply(rejections=refusals)

    async def send_receipts(self, *reports: AttemptReport, instance_id: str | None = None) -> None:
        await self.send_reply(
            instance_id=instance_id,
            receipts=[ReportReceipt(**_get_ref_fields(report), applied=True) for report in reports],
        )

    async def stop(self, part: AttemptScopedModel, reason: str) -> None:
        await self.send_reply(stops=[StopAttemptCommand(**_get_ref_fields(part), reason=reason)])  # type: ignore[arg-type]

    async def extend(self, heartbeat: Heartbeat) -> None:
        attempts = [AttemptScopedModel(**_get_ref_fields(held)) for held in heartbeat.attempts]
        await self.send_reply(extensions=[LeaseExtension(seq=heartbeat.seq, attempts=attempts)])

    async def request_heartbeats(self) -> None:
        await self._publish(
            topology.CONTROL_EXCHANGE, "heartbeat-request", HeartbeatRequest.KIND, encode(HeartbeatRequest()), {}
        )

    async def _publish(self, exchange: str, key: str, kind: str, body: bytes, headers: dict[str, str]) -> None:
        mandatory = exchange != topology.CONTROL_EXCHANGE
        await self.broker.publish(
            Message(exchange, key, kind, body, new_token(self.rng), mandatory=mandatory, headers=headers)
        )


def _get_ref_fields(part: AttemptScopedModel) -> dict[str, Any]:
    return {"run": part.run, "n": part.n, "attempt": part.attempt}


class WorkerHarness:
    """An async context manager that runs one worker instance against a `FakeScheduler`, and stops it gracefully."""

    def __init__(self, scheduler: FakeScheduler, executor: Any, site: SiteLayout, **options: Any) -> None:
        self.scheduler = scheduler
        self.clock = options.pop("clock", None) or LoopClock()
        self.spool = MemorySpool() if (spool := options.pop("spool", None)) is None else spool
        self.broker = MemoryBroker(scheduler.broker.node)
        apps = ("app",) if executor.kind is TaskKind.CALL else ()
        rng, slots, member = options.pop("rng", scheduler.rng), options.pop("slots", 2), options.pop("member", None)
        instance_id = new_instance_id(self.clock.now(), rng)
        identity = WorkerIdentity(
            scheduler.worker, instance_id, executor.kind, options.pop("apps", apps), site, slots, "h1", member,
            detached_jobs=options.pop("detached_jobs", False),
        )  # fmt: skip
        dependency_options = {
            name: options.pop(name) for name in ("load", "attributes", "sample_host") if name in options
        }
        dependencies = WorkerDependencies(
            self.broker, scheduler.signer.get_verifier(), self.clock, rng, self.spool, **dependency_options
        )
        self.service = WorkerService(executor, identity, dependencies, WorkerConfig(**{"grace_s": 5.0, **options}))

    async def __aenter__(self) -> Self:
        self.task = asyncio.create_task(self.service.run())
        await self.service.ready.wait()
        await self.scheduler.next_heartbeat(
            lambda heartbeat: heartbeat.instance_id == self.service.identity.instance_id
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        self.service.stop()
        await self.task
        await self.broker.close()

    def disconnect(self) -> None:
        """Cut the worker off from the broker and from its spool, so that nothing it does afterwards has any effect."""
        closing = self.broker.close()
        with contextlib.suppress(StopIteration):
            closing.send(None)
        self.service._spooled_reports._spool = MemorySpool()

    async def kill(self) -> None:
        """Stop the worker abruptly, as a crash would."""
        self.disconnect()
        self.task.cancel()
        await asyncio.sleep(0)
        self.task.cancel()
        await asyncio.wait([self.task])
        with contextlib.suppress(asyncio.CancelledError):
            self.task.exception()


def make_spooled_report(n: int = 0, output: str = "x") -> SpooledReport:
    """Return a spool entry with a report for task `n`."""
    dispatch = FakeScheduler().make_dispatch(n)
    report = AttemptReport(
        run=dispatch.run, n=n, attempt=1, token="0" * 32, outcome=AttemptOutcome.SUCCEEDED, output=output, seconds=1.5
    )
    return SpooledReport(worker="w1", instance_id="b", report=report)  # type: ignore[arg-type]


async def start_fake_scheduler() -> FakeScheduler:
    scheduler = FakeScheduler()
    await scheduler.listen()
    return scheduler


def now_s() -> float:
    return asyncio.get_running_loop().time()


async def dispatch_and_grant(scheduler: FakeScheduler, n: int = 0, **fields: Any) -> ClaimBatch:
    await scheduler.send_dispatches(scheduler.make_dispatch(n, **fields))
    claims = await scheduler.next_claims()
    await scheduler.grant(claims)
    return claims
