"""A harness for the scheduler engine, with an in-memory store, a manual clock, and workers that the test controls."""

from __future__ import annotations

import asyncio
import itertools
import sqlite3
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import cache
from random import Random
from types import SimpleNamespace
from typing import Any, Literal, TypeVar
from unittest.mock import patch
from weakref import finalize

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from sqlalchemy import Connection
from sqlalchemy import Engine as SqlEngine
from sqlalchemy.pool import StaticPool

from tests.support.inline_sqlite import InlineSqliteBackend
from tests.support.statement_cache import create_engine
from tests.support.stored_plans import forget_definitions
from warrener.api.runs import RerunRequest, RunCommandResponse, SkipTaskRequest
from warrener.broker.base import BrokerDelivery, Message
from warrener.broker.topology import INBOX_EXCHANGE, get_report_queue
from warrener.core.cpu_limit import CpuClock, stopped_cpu_clock
from warrener.core.errors import FailureCause
from warrener.formats.json_utils import dump_json
from warrener.messages.base import AttemptScopedModel, MessageBody, decode, encode
from warrener.messages.control import MembershipUpdate, SchedulerDemand, SchedulerWakeupMessage
from warrener.messages.dispatches import (
    ClaimGrant,
    Dispatch,
    DispatchBatch,
    DuplicateWorkerNotice,
    ReportReceipt,
    SchedulerReplyToWorker,
    StopAttemptCommand,
    WorkerSlotLimit,
)
from warrener.messages.events import StateChangeEvent, StateChangeEventBatch
from warrener.messages.file_requests import (
    ChangeQuery,
    FilesRequest,
    InputQuery,
)
from warrener.messages.files import FILES_FIELD, TaskFiles
from warrener.messages.heartbeats import Heartbeat, HeartbeatAttempt, HeartbeatRequest
from warrener.messages.reports import AttemptClaim, AttemptOutcome, AttemptReport, ClaimBatch, ReportBatch
from warrener.messages.signing import (
    SIGNATURE_HEADER,
    ClaimTokenKey,
    DispatchSigner,
    SchedulerKeys,
    SubmissionSigningKey,
)
from warrener.messages.submissions import CancelRunsMessage, RunSubmission, SubmitMessage, SubmitReply
from warrener.model.alerts import Alert
from warrener.model.ids import AttemptRef, InstanceId, RunId, TaskRef, WorkerName
from warrener.model.pools import get_worker_pool, qualify_name
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import IN_FLIGHT_STATES, TaskFlag, TaskState
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.changes import ChangeSet, RunChanges
from warrener_services.control_plane.db.rows.map_tasks import MapItemCounts
from warrener_services.control_plane.db.rows.runs import RunFilter, RunRow
from warrener_services.control_plane.db.rows.suspensions import SuspensionRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.db.sqlite import configure_connections
from warrener_services.control_plane.db.store import SqlStore
from warrener_services.control_plane.runs.run_admission import build_definition_row, build_run_row
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.routes import run_commands as command_routes
from warrener_services.gateway.state.cluster_status import SchedulerDemandRegistry
from warrener_services.gateway.submissions import validation
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.engine import PostCommitActions, SchedulerEngine
from warrener_services.scheduler.lifecycle.expansion import NewRunPlanningJob
from warrener_services.scheduler.loop.limit_allocator import draw_tokens, rebalance_allocations
from warrener_services.scheduler.state.polling import BUSY_PERIOD, POLL_INTERVAL
from warrener_services.scheduler.tick.activity import TickActivity

T = TypeVar("T")

START = datetime(2026, 3, 1, 12, tzinfo=UTC)
SHARDS = 4
LEASE = timedelta(seconds=30)
DISPATCH_TIMEOUT = timedelta(seconds=60)
WORKER_DEAD_AFTER_S = LEASE.total_seconds() + 6
"""A worker that sends no heartbeat for this long loses its attempts."""
NO_FILES = TaskFiles(input_digest="0")
"""What a fake job has written and read."""


def run_sync(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("this coroutine waits")


def memory_engine() -> SqlEngine:
    """Create an empty in-memory SQLite database."""
    engine = create_engine(
        "sqlite://",
        poolclass=StaticPool,
        connect_args={"check_same_thread": False, "cached_statements": 256},
        hide_parameters=True,
    )
    configure_connections(engine)
    return engine


@contextmanager
def memory_store(shards: int | None = None) -> Iterator[SqlStore]:
    """Yield a store on a new in-memory SQLite database, which is already migrated if `shards` is given."""
    engine = memory_engine() if shards is None else migrated_engine(shards)
    try:
        yield SqlStore(InlineSqliteBackend(engine))
    finally:
        engine.dispose()


@cache
def _get_migrated_image(shards: int) -> bytes:
    """Return a serialized, migrated database. It is cached because migrating takes longer than most tests."""
    engine = memory_engine()
    run_sync(SqlStore(InlineSqliteBackend(engine)).migrate(shards=shards))
    try:
        with engine.connect() as connection:
            return _sqlite3(connection).serialize()
    finally:
        engine.dispose()


def migrated_engine(shards: int) -> SqlEngine:
    """Create an in-memory SQLite database that is already migrated."""
    engine = memory_engine()
    with engine.connect() as connection:
        driver = _sqlite3(connection)
        connection.rollback()
        driver.deserialize(_get_migrated_image(shards))
    return engine


def _sqlite3(connection: Connection) -> sqlite3.Connection:
    driver = connection.connection.driver_connection
    assert isinstance(driver, sqlite3.Connection)
    return driver


_QUEUES = {
    SubmitMessage.KIND: "submissions", CancelRunsMessage.KIND: "submissions", Heartbeat.KIND: "heartbeats.rig",
    MembershipUpdate.KIND: "control.rig", SchedulerWakeupMessage.KIND: "control.rig",
}  # fmt: skip


class FakeWorker:
    """A worker that the test controls. `grants`, `refusals`, `receipts` and `stops` record the replies to it."""

    def __init__(
        self,
        name: str,
        kind: TaskKind = TaskKind.CALL,
        *,
        app: str = "demo",
        slots: int = 4,
        site: str = "local",
        instance_id: str = "b1",
    ) -> None:
        self.name, self.kind, self.slots, self.site, self.instance_id = (
            WorkerName(name),
            kind,
            slots,
            site,
            InstanceId(instance_id),
        )
        self.host = name
        self.apps = [app] if kind is TaskKind.CALL else []
        self.grants: list[ClaimGrant] = []
        self.refusals: list[tuple[AttemptRef, str]] = []
        self.receipts: list[ReportReceipt] = []
        self.stops: list[StopAttemptCommand] = []
        self.dropped_drivers: list[AttemptRef] = []
        self.extended: list[AttemptRef] = []
        self.limits: list[WorkerSlotLimit] = []
        self.proof: str | None = None
        self._numbers = itertools.count(1)

    @property
    def slot_limits(self) -> list[int | None]:
        """The slot limits that the worker received, in order. `None` means that it may use all slots."""
        return [limit.slots for limit in self.limits]

    def receive(self, reply: SchedulerReplyToWorker) -> None:
        self.receipts += reply.receipts
        self.stops += reply.stops
        if reply.instance_id == self.instance_id:
            self.proof = reply.instance_token or self.proof
            self.limits += [reply.limit] if reply.limit else []
            self.grants += reply.grants
            self.dropped_drivers += [turn.ref for turn in reply.dropped_drivers]
            self.refusals += [(refusal.ref, refusal.reason) for refusal in reply.rejections]
            self.extended += [part.ref for extension in reply.extensions for part in extension.attempts]

    def heartbeat(self, *held: ClaimGrant, state: str = "up", **more: Any) -> Heartbeat:
        message = Heartbeat(
            worker=self.name,
            instance_id=self.instance_id,
            seq=next(self._numbers),
            task_kind=self.kind,
            apps=self.apps,
            site=self.site,
            host=self.host,
            member=self.name,
            slots=self.slots,
            free=self.slots,
            state=state,
            attempts=[
                HeartbeatAttempt(run=attempt.run, n=attempt.n, attempt=attempt.attempt, token=attempt.token)
                for attempt in held
            ],
        )
        return message.model_copy(update=more)

    def claim(self, *dispatches: AttemptScopedModel) -> ClaimBatch:
        claims = [AttemptClaim(run=dispatch.run, n=dispatch.n, attempt=dispatch.attempt) for dispatch in dispatches]
        return ClaimBatch(
            worker=self.name, instance_id=self.instance_id, site=self.site, seq=next(self._numbers), claims=claims
        )

    def release(self, grant: ClaimGrant) -> ClaimBatch:
        message = self.claim(grant)
        release = message.claims[0].model_copy(update={"releases": grant.dispatched_at})
        return message.model_copy(update={"claims": [release]})

    def report(
        self, attempt: Dispatch | ClaimGrant, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED, **more: Any
    ) -> ReportBatch:
        report = {
            "run": attempt.run,
            "n": attempt.n,
            "attempt": attempt.attempt,
            "token": attempt.token,
            "outcome": outcome,
            "files": NO_FILES if self.kind is TaskKind.JOB else None,
            **more,
        }
        return ReportBatch(worker=self.name, instance_id=self.instance_id, reports=[AttemptReport(**report)])


def answer_file_request(dispatch: Dispatch) -> Any:
    """Return the output of a helper task, for a worker whose jobs have no inputs."""
    request = FilesRequest.model_validate(dispatch.body[FILES_FIELD])
    return "f" * 64 if request.merge else [*map(_answer_query, request.queries)]


def _answer_query(query: InputQuery) -> dict[str, Any]:
    if isinstance(query, ChangeQuery):
        return {"n": query.n, "change": ""}
    return {"n": query.n, "digest": NO_FILES.input_digest}


def make_job_worker(name: str, *, slots: int = 1, instance_id: str = "b1") -> FakeWorker:
    """Create a fake job worker."""
    return FakeWorker(name, TaskKind.JOB, slots=slots, instance_id=instance_id)


class SchedulerHarness:
    """A scheduler engine with its inputs and outputs. `dispatches`, `events` and `routes` record what it published.

    The workers answer requests for work on files by themselves, as if no job had any inputs. Those are not recorded.
    """

    answers_file_requests = True
    name = "rig"
    """The name under which it leads shards."""

    def __init__(self, *, seed: int = 1, shards: int = SHARDS, cpu_clock: CpuClock = stopped_cpu_clock) -> None:
        rng = Random(seed)
        keys = SchedulerKeys(
            SubmissionSigningKey(b"submit"), ClaimTokenKey(b"claims"),
            DispatchSigner(Ed25519PrivateKey.from_private_bytes(rng.randbytes(32))),
        )  # fmt: skip
        self.config = SchedulerConfig(keys, shards, LEASE, DISPATCH_TIMEOUT, rng, cpu_clock=cpu_clock)
        self.now = START
        self._database = migrated_engine(shards)
        finalize(self, self._database.dispose)  # Close the database however the test ends.
        self.store = SqlStore(InlineSqliteBackend(self._database))
        self.engine = SchedulerEngine(self.config)
        self.engine.state.peers.name = "scheduler-a"
        self.workers: dict[str, FakeWorker] = {}
        self.dispatches: list[Dispatch] = []
        self.routes: list[tuple[str, list[str], bool]] = []
        self.events: list[StateChangeEvent] = []
        self.hints: list[SchedulerWakeupMessage | SchedulerDemand] = []
        self.demands = SchedulerDemandRegistry()
        """What a gateway has received from the scheduler."""
        self.evicted_instances: list[InstanceId] = []
        """The worker instances that were told to exit because another instance has the same name."""
        self._heartbeat_requested: list[FakeWorker] = []
        self._file_requests: list[tuple[str, Dispatch]] = []
        self._helper_grants: dict[AttemptRef, ClaimGrant | None] = {}
        self.homes: list[int | None] = []
        self.alerts: list[Alert] = []
        self.effects = PostCommitActions()
        self.activities: list[TickActivity] = []
        """The activity of each committed tick."""
        self._sent: list[str] = []
        self._replies: dict[str, SubmitReply] = {}
        self._numbers = itertools.count(1)
        self.acquire_shards()

    # ── Driving the scheduler ────────────────────────────────────────────────────────────────────────────────

    def acquire_shards(self, only: Collection[int] = range(1024)) -> None:
        """Acquire shards and load the scheduler state, as a scheduler does when it starts."""

        def take(tx: Transaction) -> Mapping[int, int]:
            return tx.shards.acquire([row for row in tx.shards.list_all() if row.shard in only], self.name)

        self.epochs = self.transact_quietly(take)
        unsent = self.transact_quietly(lambda tx: self.engine.load(tx, self.epochs, self.now))
        self._sent = [message.message_id for message in unsent]
        for message in unsent:
            self._publish(message)

    def crash(self) -> None:
        """Discard all in-memory state and reload it from the store."""
        forget_definitions()
        self.engine = SchedulerEngine(self.config)
        self.engine.state.peers.name = "scheduler-a"
        self.acquire_shards()

    def lose_queues(self) -> None:
        """Advance the clock by a millisecond, and notify the engine that the broker has lost its report queues.

        In production, the first subscriber discovers the loss, always a moment after it happened.
        """
        self.now += timedelta(milliseconds=1)
        for shard in self.epochs:
            self.engine.record_lost_queue(get_report_queue(shard).name, self.now)

    def transact(self, work: Callable[[Transaction], T]) -> T:
        """Run a transaction as the gateway does, which then tells the schedulers to look for changes."""
        self.announce_write()
        return self.transact_quietly(work)

    def transact_quietly(self, work: Callable[[Transaction], T]) -> T:
        return run_sync(self.store.transact(work))

    def announce_write(self) -> None:
        """Have the effect of a wakeup message without shards, but do not run a tick."""
        state = self.engine.state
        state.busy_until = self.now + BUSY_PERIOD
        state.schedule_poll(self.now + POLL_INTERVAL)

    def deliver(self, *bodies: MessageBody | BrokerDelivery) -> PostCommitActions:
        """Run a tick with these messages."""
        deliveries = [body if isinstance(body, BrokerDelivery) else self.make_delivery(body) for body in bodies]
        sent, self._sent = self._sent, []
        effects = self.effects = run_sync(self.store.apply(lambda tx: self._tick(tx, deliveries, sent)))
        self.activities += [effects.activity] if effects.activity else []
        for message in (*effects.reliable_messages, *effects.best_effort_messages):
            self._publish(message)
        for run in effects.large_runs:
            self.expand_run(run)
        self._sent = [message.message_id for message in effects.reliable_messages]
        if self._heartbeat_requested:
            requested_workers, self._heartbeat_requested = self._heartbeat_requested, []
            self.deliver(*(worker.heartbeat() for worker in requested_workers))
        while self._file_requests:
            self._answer_file_request(*self._file_requests.pop(0))
        if effects.postponed:
            self.deliver(*effects.postponed)
        if effects.needs_rebalance:
            self.rebalance_limits()
        limits = self.engine.state.limits
        if limits.get_wanted_tokens(self.now) and limits.add_tokens(
            self.transact_quietly(lambda tx: draw_tokens(tx, limits, self.now))
        ):
            self.deliver()
        return effects

    def _answer_file_request(self, routing_key: str, dispatch: Dispatch) -> None:
        eligible = (worker for worker in self.workers.values() if worker.kind == dispatch.task_kind)
        worker = self.workers.get(routing_key.removeprefix("worker.")) or next(eligible)
        self._helper_grants[dispatch.ref] = None
        self.deliver(worker.claim(dispatch))
        if grant := self._helper_grants.pop(dispatch.ref):
            self.deliver(worker.report(grant, output=answer_file_request(dispatch)))

    def rebalance_limits(self) -> None:
        """Request larger allocations of the limits that tasks wait for, as the scheduler loop does between ticks."""
        limits, name = self.engine.state.limits, self.engine.state.peers.name
        demand = limits.build_requests()
        found = self.transact_quietly(lambda tx: rebalance_allocations(tx, name, self.epochs, demand))
        if limits.set_caps({one: cap for one, (cap, _) in found.items()}):
            self.deliver()

    def _tick(
        self, tx: Transaction, deliveries: list[BrokerDelivery], sent: list[str]
    ) -> tuple[PostCommitActions, ChangeSet]:
        effects, changes = self.engine.tick(tx, deliveries, sent, self.now)
        self.alerts += [alert for alert, _ in changes.alerts]
        return effects, changes

    def expand_run(self, run: RunId) -> None:
        """Plan a large run, as the scheduler loop does outside of the ticks."""
        expansion = self.engine.state.runs.expansions[run]
        expansion.chunks.extend(self.transact_quietly(NewRunPlanningJob(run, self.now).plan))
        self.engine.state.schedule_poll(self.now)

    def advance(self, **duration: float) -> None:
        """Advance the clock and run a tick."""
        self.now += timedelta(**duration)
        self.deliver()

    def make_delivery(
        self, body: MessageBody | bytes, *, kind: str = "", queue: str = "", **more: Any
    ) -> BrokerDelivery:
        """Wrap a message in a delivery from `queue`, which defaults to the queue for the message's kind."""
        raw = body if isinstance(body, bytes) else encode(body)
        pool = get_worker_pool(getattr(body, "worker", ""))
        queue = queue or qualify_name(pool, _QUEUES.get(kind or body.KIND, "reports.0"))
        headers = {SIGNATURE_HEADER: self.config.keys.submit.sign(raw)}
        fields = {
            "queue": queue, "exchange": "", "routing_key": "", "kind": kind or body.KIND, "body": raw,
            "message_id": f"m{next(self._numbers)}", "redelivered": False, "priority": 0, "reply_to": None,
            "correlation_id": None, "headers": headers, "tag": None,
        }  # fmt: skip
        return BrokerDelivery(**{**fields, **more})

    def _publish(self, message: Message) -> None:
        body = decode(
            message.kind,
            message.body,
            DispatchBatch,
            SchedulerReplyToWorker,
            StateChangeEventBatch,
            SubmitReply,
            ClaimBatch,
            ReportBatch,
            SchedulerWakeupMessage,
            SchedulerDemand,
            HeartbeatRequest,
            DuplicateWorkerNotice,
        )
        match body:
            case DispatchBatch():
                self.config.keys.signer.get_verifier().verify(message.body, message.headers[SIGNATURE_HEADER])
                if self.answers_file_requests and FILES_FIELD in body.dispatches[0].body:
                    self._file_requests.append((message.routing_key, body.dispatches[0]))
                    return
                self.dispatches += body.dispatches
                self.homes.append(body.report_shard)
                self.routes.append(
                    (message.routing_key, [dispatch.task_name for dispatch in body.dispatches], body.claim)
                )
            case SchedulerReplyToWorker():
                worker = self.workers.get(message.routing_key.removeprefix("worker."))
                self._helper_grants |= {grant.ref: grant for grant in body.grants if grant.ref in self._helper_grants}
                others = [grant for grant in body.grants if grant.ref not in self._helper_grants]
                if worker is not None:
                    worker.receive(body.model_copy(update={"grants": others}))
            case HeartbeatRequest():
                # Only workers that the scheduler has never seen answer automatically. For the others, the test decides
                # who is alive.
                known = self.engine.state.fleet.get
                self._heartbeat_requested += [
                    self.workers[name] for name in body.describe if name in self.workers and not known(name)
                ]
            case DuplicateWorkerNotice():
                self.config.keys.signer.get_verifier().verify(message.body, message.headers[SIGNATURE_HEADER])
                self.evicted_instances.append(body.instance_id)
            case SchedulerWakeupMessage() | SchedulerDemand() if message.exchange != INBOX_EXCHANGE:
                self.hints.append(body)
                if isinstance(body, SchedulerDemand):
                    self.engine.state.peers.record_demand(body, self.now)
                    self.demands.record_report(body.model_copy(update={"scheduler": self.name}), self.now)
            case StateChangeEventBatch():
                self.events += body.events
            case SubmitReply():
                self._replies[message.correlation_id or ""] = body

    # ── Workers and clients ──────────────────────────────────────────────────────────────────────────────────

    def add_workers(self, *workers: FakeWorker) -> None:
        """Register workers by delivering their first heartbeats."""
        self.workers.update({worker.name: worker for worker in workers})
        self.deliver(*(worker.heartbeat() for worker in workers))

    def make_submission(self, tasks: Mapping[str, Any], *requests: RunSubmission) -> SubmitMessage:
        workflow = {"workflow": "w", "tasks": dict(tasks)}
        return SubmitMessage(
            owner="me", workflow=workflow, runs=list(requests) or [RunSubmission(key=f"k{next(self._numbers)}")]
        )

    def submit(self, tasks: Mapping[str, Any], *requests: RunSubmission) -> RunId:
        """Submit runs and return the ID of the first one."""
        delivery = self.make_delivery(
            self.make_submission(tasks, *requests), reply_to="replies.client", correlation_id=f"c{next(self._numbers)}"
        )
        self.deliver(delivery)
        accepted = self._replies.pop(delivery.correlation_id)
        run = accepted.results[0].run
        assert run is not None, accepted.results[0].problems
        return run

    def submit_and_get_reply(self, submit: SubmitMessage) -> SubmitReply:
        delivery = self.make_delivery(submit, reply_to="replies.client", correlation_id="c")
        self.deliver(delivery)
        return self._replies.pop("c")

    @property
    def gateway(self) -> GatewayContext:
        """A gateway on the same store."""
        self.announce_write()
        clock = SimpleNamespace(now=lambda: self.now)
        return GatewayContext(
            self.store,
            None,
            clock,
            Random(next(self._numbers)),
            "gateway",
            shards=self.config.shards,
            cpu_clock=self.config.cpu_clock,
            demands=self.demands,
        )

    def rerun(self, run: RunId, *tasks: str, only: bool = False, **request: Any) -> RunId:
        """Continue a finished run as `warrener rerun` does, and return the linked run after it has been expanded.

        `tasks` are those of `--from` or, with `only`, of `--only`. `request` can have an edited `workflow` or `params`.
        """
        linked = self.request_rerun(run, *tasks, only=only, **request)
        self.notice_new_runs()
        return linked

    def request_rerun(self, run: RunId, *tasks: str, only: bool = False, **request: Any) -> RunId:
        """Make the gateway accept a linked run as for `rerun`, but run no tick."""
        body = RerunRequest(tasks=[*tasks], skip_downstream=only, **request)
        return self._call_route(lambda gateway: command_routes.rerun(run, body, gateway))

    def skip_failed(self, run: RunId, task: str, **request: Any) -> RunId:
        """Continue a finished run as `warrener tasks skip` does. `request` can have `succeeded` and an `output`."""
        body = SkipTaskRequest(task=task, **request)
        linked = self._call_route(lambda gateway: command_routes.skip(run, body, gateway))
        self.notice_new_runs()
        return linked

    def notice_new_runs(self) -> None:
        """Wake the scheduler as a gateway does, and tick until it is idle. The clock does not move."""
        for _ in range(200):
            self.deliver(SchedulerWakeupMessage(shards=[*self.epochs]))
            if self.engine.state.next_poll_at > self.now:
                return
        raise AssertionError("the scheduler never becomes idle")

    def _call_route(self, route: Callable[[GatewayContext], Awaitable[RunCommandResponse]]) -> RunId:
        gateway = self.gateway

        async def send() -> RunId:
            writer = asyncio.create_task(gateway.submission_writer.run())
            try:
                return RunId((await route(gateway)).id)
            finally:
                writer.cancel()

        with patch.object(validation, "_rng", self.config.rng):  # The run's ID and shard then depend on the seed.
            return asyncio.run(send())

    def last_dispatch(self, name: str | None = None) -> Dispatch:
        """Return the most recent dispatch, of the task called `name` if that is given."""
        return next(dispatch for dispatch in reversed(self.dispatches) if name in (None, dispatch.task_name))

    def grant(self, worker: FakeWorker, dispatch: Dispatch) -> ClaimGrant:
        """Make a worker claim a dispatch, and return the grant."""
        self.deliver(worker.claim(dispatch))
        grant = worker.grants[-1]
        assert grant.ref == dispatch.ref
        return grant

    def start_job(self, worker: FakeWorker, **fields: Any) -> tuple[RunId, ClaimGrant]:
        """Submit a job and make the worker claim it."""
        run = self.submit({"a": job(**fields)})
        return run, self.grant(worker, self.last_dispatch("a"))

    def expire_other_workers(self, worker: FakeWorker) -> None:
        """Advance the clock while only `worker` sends heartbeats, until all other workers have lost their attempts."""
        for _ in range(4):
            self.advance(seconds=WORKER_DEAD_AFTER_S / 4)
            self.deliver(worker.heartbeat())

    def drain(self, what: Literal["worker", "host", "target"], name: str, reason: str = "") -> None:
        self.transact(lambda tx: tx.suspensions.set(SuspensionRow(what, name, "anna", reason, self.now)))

    # ── Inspecting the store ─────────────────────────────────────────────────────────────────────────────────

    def get_task(self, run: RunId, n: int = 0) -> TaskRow:
        return self.transact_quietly(lambda tx: tx.tasks.load([TaskRef(run, n)]))[TaskRef(run, n)]

    def get_states(self, run: RunId) -> dict[str, TaskState]:
        return {row.name: row.state for row in self.transact_quietly(lambda tx: tx.tasks.list_by_run(run))}

    def get_run(self, run: RunId) -> RunRow:
        return self.transact_quietly(lambda tx: tx.runs.load([run]))[run]

    def list_published_states(self, run: RunId) -> list[str]:
        """Return the states that the published events reported for a run."""
        return [event.state for event in self.events if event.run == run and event.n is None]

    def list_stale_reasons(self, run: RunId, n: int = 0) -> list[str]:
        return [
            stale_report.reason
            for stale_report in self.transact_quietly(lambda tx: tx.diagnostics.list_stale_reports(TaskRef(run, n)))
        ]

    def list_runs(self) -> list[RunId]:
        return self.transact_quietly(_list_run_ids)

    def check_invariants(self) -> None:
        """Check that the scheduler state matches the store, and that each run is consistent with its tasks."""
        self.transact_quietly(self._check)

    def _check(self, tx: Transaction) -> None:
        state = self.engine.state
        runs = tx.runs.load(_list_run_ids(tx))
        rows = [row for run in runs for row in tx.tasks.list_by_run(run)]
        _check_in_flight(state, [row for row in rows if row.state in IN_FLIGHT_STATES])
        _check_ready(state, {row.ref: row for row in rows if row.state is TaskState.READY})
        for run in runs.values():
            run_rows = [row for row in rows if row.run == run.id]
            _check_run(run, run_rows)
            _check_item_counts(tx, run, run_rows)


def _list_run_ids(tx: Transaction) -> list[RunId]:
    return [run.id for run in tx.runs.list(RunFilter(limit=100_000))]


def _check_in_flight(state: Any, rows: list[TaskRow]) -> None:
    assert {row.ref for row in rows} == state.attempts.in_flight.keys()
    task_queues: dict[str, int] = {}
    used: dict[str, int] = {}
    for row in rows:
        cached = state.attempts.in_flight[row.ref]
        for field in ("state", "attempt", "tries", "pool", "worker", "instance_id", "due_at", "started_at"):
            assert getattr(cached, field) == getattr(row, field), (row.ref, field)
        reached = row.state is not TaskState.UNREACHABLE
        task_queues[row.pool_queue] = task_queues.get(row.pool_queue, 0) + row.slots * reached
        if row.worker is not None and reached:
            used[row.worker] = used.get(row.worker, 0) + row.slots
        assert (row.instance_id is None) or row.worker is not None
        assert row.state not in (TaskState.RUNNING, TaskState.UNREACHABLE) or row.instance_id is not None
    filled = {task_queue: slots for task_queue, slots in task_queues.items() if slots}
    assert {
        task_queue: item.in_flight for task_queue, item in state.attempts.queue_loads.items() if item.in_flight
    } == filled
    assert {worker: slots for worker, slots in state.attempts.used_slots.items() if slots} == used
    assert state.attempts.leases.keys() <= state.attempts.in_flight.keys()


def _check_ready(state: Any, rows: dict[TaskRef, TaskRow]) -> None:
    assert state.ready_queues.rows.keys() <= rows.keys()
    for ref, cached in state.ready_queues.rows.items():
        assert (cached.state, cached.level, cached.ready_at) == (TaskState.READY, rows[ref].level, rows[ref].ready_at)
        assert cached.queued_at == rows[ref].queued_at
    for ref, row in rows.items():
        window = state.ready_queues.get(row.scheduling_key).window
        assert (ref in window) == (ref in state.ready_queues.rows)
        assert ref in window or window._spilled


def _check_run(run: RunRow, rows: list[TaskRow]) -> None:
    if run.tasks == 0:
        assert not rows
        return
    counted = {state: sum(row.state is state for row in rows) for state in TaskState}
    final = ("succeeded", "failed", "cancelled")
    missing = run.tasks - len(rows)
    assert missing >= 0 if run.state == "accepted" else not missing  # An accepted run may still be expanding.
    assert run.unfinished == missing + sum(row.finished_at is None for row in rows)
    assert run.failed == sum(row.has_failed and not row.excused for row in rows)
    assert run.cancelled == counted[TaskState.CANCELLED]
    assert (run.state in final) == (run.unfinished == 0)
    assert (run.state in final) == (run.finished_at is not None)


def _check_item_counts(tx: Transaction, run: RunRow, rows: list[TaskRow]) -> None:
    map_rows = tx.maps.list_with_items(run.id)
    counts = tx.maps.count_items(map_rows)
    for map_row in map_rows:
        items = [row for row in rows if map_row.is_waiting_for(row.n)]
        states = Counter[str](row.visible_state for row in items)
        cached = sum(TaskFlag.CACHE_HIT in row.flags for row in items)
        assert counts[map_row.ref] == MapItemCounts(map_row.size, states, cached)


def call(function: str = "demo.f", **fields: Any) -> dict[str, Any]:
    """Build the definition of a call task. `args` holds the function's arguments."""
    args = fields.pop("args", {})
    once = {"once": True} if fields.pop("once", False) else {}
    return {"call": {"function": function, "args": args, **once}, **fields}


def job(**fields: Any) -> dict[str, Any]:
    """Build the definition of a job task."""
    return {"argv": ["true"], **fields}


def insert_run(
    harness: SchedulerHarness,
    tasks: dict[str, Any],
    key: str = "rest",
    *,
    owner: str = "me",
    paused: bool = False,
    **top: Any,
) -> RunId:
    """Accept a run as the gateway does, by inserting its row without sending a message."""
    definition = WorkflowDefinition.load_stored(dump_json({"workflow": "w", "tasks": tasks, **top}))
    run = build_run_row(
        owner, definition, RunSubmission(key=key), now=harness.now, shards=harness.config.shards, rng=harness.config.rng
    )
    run.paused_at = harness.now if paused else None

    def insert(tx: Transaction) -> None:
        tx.write(ChangeSet(runs=RunChanges(definitions=[build_definition_row(definition)])))
        tx.write(ChangeSet(runs=RunChanges(new=[run])))

    harness.transact(insert)
    return run.id


def submit_run(
    harness: SchedulerHarness, tasks: dict[str, Any], request: dict[str, Any] | None = None, **top: Any
) -> RunId:
    """Submit a run of a workflow by message, and return its ID. `request` has further fields of the submission."""
    workflow = {"workflow": "w", "tasks": tasks, **top}
    accepted = harness.submit_and_get_reply(
        SubmitMessage(owner="me", workflow=workflow, runs=[RunSubmission(**{"key": "k", **(request or {})})])
    ).results[0]
    assert accepted.run is not None, accepted.problems
    return accepted.run


def finish_call(harness: SchedulerHarness, worker: FakeWorker, name: str, *, code: int = 0, output: Any = None) -> None:
    """Make a worker report a direct call as succeeded, or as failed if `code` is not zero."""
    dispatch = harness.last_dispatch(name)
    if code:
        harness.deliver(
            worker.report(dispatch, AttemptOutcome.FAILED, cause=FailureCause.EXIT, exit_code=code, message="no")
        )
    else:
        harness.deliver(worker.report(dispatch, output=output))
