"""`SchedulerService` with real and in-process brokers and databases, including outages and shard handovers."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from tests.support.scheduler_harness import FakeWorker, call, job
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.spool import MemorySpool
from tests.support.waiting import wait_until
from tests.support.worker_harness import ScriptedExecutor, run_forever
from warrener.broker import topology
from warrener.broker.base import Broker, Message, QueueDeclaration
from warrener.broker.memory import MemoryBroker, MemoryBrokerServer
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.core.clock import SystemClock
from warrener.core.errors import BrokerUnavailableError, StoreUnavailableError
from warrener.fs.site_layout import SiteLayout
from warrener.messages.base import AttemptScopedModel, MessageBody, decode, encode
from warrener.messages.dispatches import DispatchBatch
from warrener.messages.events import StateChangeEventBatch
from warrener.messages.heartbeats import QueuesDeclared
from warrener.messages.reports import ClaimBatch, LogBatch, LogChunk
from warrener.messages.signing import (
    SIGNATURE_HEADER,
    ClaimTokenKey,
    DispatchSigner,
    SchedulerKeys,
    SubmissionSigningKey,
)
from warrener.messages.submissions import RunSubmission, SubmitMessage, SubmitReply
from warrener.model.ids import InstanceId, RunId, RunIdempotencyKey, WorkerName, get_run_shard
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener.runtime.messaging import build_inbox_message
from warrener.worker.instance_context import WorkerConfig, WorkerDependencies
from warrener.worker.models import WorkerIdentity
from warrener.worker.service import WorkerService
from warrener_services.control_plane.db.base import Store
from warrener_services.control_plane.db.changes import BrokerMessageChanges, ChangeSet, RunCommandChanges
from warrener_services.control_plane.db.rows.run_commands import CommandAction, NewRunCommand
from warrener_services.control_plane.db.rows.runs import RunFilter
from warrener_services.control_plane.db.store import open_store
from warrener_services.scheduler import engine
from warrener_services.scheduler.config import SchedulerConfig
from warrener_services.scheduler.handlers import database_polling
from warrener_services.scheduler.lifecycle import expansion as parts
from warrener_services.scheduler.loop import publisher, retention, service
from warrener_services.scheduler.loop.planning_process import create_subprocess_runner
from warrener_services.scheduler.loop.retention import RetentionPolicy
from warrener_services.scheduler.loop.service import SchedulerService
from warrener_services.scheduler.state.run_times import MIN_RUN_TIME_S

SHARDS = 2
KEYS = SchedulerKeys(
    SubmissionSigningKey(b"s"), ClaimTokenKey(b"c"), DispatchSigner(Ed25519PrivateKey.from_private_bytes(b"k" * 32))
)
REAL = pytest.param("real", marks=[pytest.mark.rabbitmq, pytest.mark.postgresql])
WITHIN_S = 30


class Disconnectable:
    """Wraps a store or broker so that the given methods raise an error while `cut` is set."""

    def __init__(self, part: Any, error: type[Exception], *methods: str) -> None:
        self._part, self._error, self._methods = part, error, methods
        self.cut = False
        self.failed = asyncio.Event()

    def __getattr__(self, name: str) -> Any:
        if name not in self._methods:
            return getattr(self._part, name)

        async def method(*given: Any, **named: Any) -> Any:
            if self.cut:
                self.failed.set()
                raise self._error("the cable is cut")
            return await getattr(self._part, name)(*given, **named)

        return method


class SchedulerTestbed:
    """A broker, a database and one client, against which tests start schedulers."""

    def __init__(self, connect: Callable[[], Broker], store_url: str) -> None:
        self._connect, self._store_url = connect, store_url
        self.planning_process = create_subprocess_runner(store_url)
        self._made: list[Any] = []
        self._numbers = itertools.count(1)

    async def begin(self) -> None:
        self.store = self.open()
        await self.store.migrate(shards=SHARDS)
        self.broker = self.connect()
        self.client = await self.broker.subscribe([QueueDeclaration("replies.client", exclusive=True)], prefetch=100)
        self.events = await self.broker.subscribe([topology.get_event_queue("test", "runs")], prefetch=100)
        self.dispatches = await self.broker.subscribe([topology.get_dispatch_queue("call.demo")], prefetch=100)

    def open(self) -> Store:
        self._made.append(open_store(self._store_url))
        return self._made[-1]

    def connect(self) -> Broker:
        self._made.append(self._connect())
        return self._made[-1]

    async def end(self) -> None:
        for part in reversed(self._made):
            await part.close()

    @asynccontextmanager
    async def scheduler(self, name: str = "one", **parts: Any) -> AsyncIterator[asyncio.Task[None]]:
        config = SchedulerConfig(
            KEYS, SHARDS, timedelta(seconds=30), timedelta(seconds=60), Random(name), name=name,
            shard_lease=timedelta(seconds=1),
        )  # fmt: skip
        fields = {"store": self.open(), "broker": self.connect(), "config": config, "clock": SystemClock(), **parts}
        service = SchedulerService(**fields)
        task = asyncio.create_task(service.run())
        try:
            yield task
        finally:
            task.cancel()
            await asyncio.wait([task])
            if not task.cancelled():
                await task

    async def send(self, key: str, body: MessageBody, exchange: str = topology.REPORTS_EXCHANGE) -> None:
        raw = encode(body)
        message = Message(
            exchange, key, body.KIND, raw, f"t{next(self._numbers)}", reply_to="replies.client", correlation_id="c",
            mandatory=exchange == topology.REPORTS_EXCHANGE, headers={SIGNATURE_HEADER: KEYS.submit.sign(raw)},
        )  # fmt: skip
        await self.broker.publish(message)

    async def submit(self, key: str, tasks: Sequence[str] = "a") -> None:
        await self.broker.declare([topology.SUBMISSIONS_QUEUE])
        workflow = {"workflow": "w", "tasks": {name: call() for name in tasks}}
        await self.send("submissions", SubmitMessage(owner="me", workflow=workflow, runs=[RunSubmission(key=key)]))

    async def wait_until_accepted(self, *keys: str) -> dict[str, str]:
        """Wait until the submissions with these keys are accepted, and return the run IDs by key."""
        runs: dict[str, str] = {}
        async with asyncio.timeout(WITHIN_S):
            while not runs.keys() >= set(keys):
                deliveries = await self.client.receive(100)
                await self.client.ack(deliveries)
                for delivery in deliveries:
                    body = decode(delivery.kind, delivery.body, SubmitReply)
                    runs.update({result.key: str(result.run) for result in body.results})
        return runs

    async def count_runs(self, keys: Sequence[str]) -> int:
        """Return how many of the keys have a run."""
        return len(
            await self.store.read(lambda tx: tx.runs.get_by_keys([RunIdempotencyKey("me", key) for key in keys]))
        )

    async def wait_for_dispatch(self, run: str) -> Any:
        """Wait for a dispatch of the run, and return it."""
        async with asyncio.timeout(WITHIN_S):
            while True:
                deliveries = await self.dispatches.receive(100)
                await self.dispatches.ack(deliveries)
                for delivery in deliveries:
                    KEYS.signer.get_verifier().verify(delivery.body, delivery.headers[SIGNATURE_HEADER])
                    for dispatch in decode(delivery.kind, delivery.body, DispatchBatch).dispatches:
                        if dispatch.run == run:
                            return dispatch

    async def wait_until_finished(self, run: str) -> str:
        """Wait until the run finishes, and return its final state."""
        async with asyncio.timeout(WITHIN_S):
            while True:
                deliveries = await self.events.receive(100)
                await self.events.ack(deliveries)
                for delivery in deliveries:
                    for event in decode(delivery.kind, delivery.body, StateChangeEventBatch).events:
                        if event.run == run and event.state != RunState.RUNNING:
                            return event.state

    async def send_heartbeats(self, worker: FakeWorker) -> None:
        """Send heartbeats repeatedly, so that a scheduler that starts listening later receives one too.

        A real worker achieves this by answering the scheduler's heartbeat request.
        """
        while True:
            await self.send("heartbeat", worker.heartbeat(), topology.get_upstream_exchange())
            await asyncio.sleep(0.5)

    async def complete_run(self, key: str) -> None:
        """Submit a run, act as its worker, and wait until it succeeds."""
        await self.submit(key)
        run = (await self.wait_until_accepted(key))[key]
        worker = FakeWorker("call-a")
        beating = asyncio.create_task(self.send_heartbeats(worker))
        try:
            dispatch = await self.wait_for_dispatch(run)
        finally:
            beating.cancel()
            await asyncio.wait([beating])
        await self.send(str(get_run_shard(RunId(run))), worker.report(dispatch))
        assert await self.wait_until_finished(run) == RunState.SUCCEEDED


@pytest.fixture(params=["light", pytest.param(*REAL.values, marks=[*REAL.marks, pytest.mark.slow])])
async def testbed(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[SchedulerTestbed]:
    if request.param == "light":
        node = MemoryBrokerServer()
        world = SchedulerTestbed(lambda: MemoryBroker(node), f"sqlite:///{tmp_path / 'store.db'}")
    else:
        url = request.getfixturevalue("amqp_url")
        world = SchedulerTestbed(
            lambda: RabbitMQBroker.connect(url, name="test"), request.getfixturevalue("postgresql_url")
        )
    try:
        await world.begin()
        yield world
    finally:
        await world.end()


@pytest.mark.parametrize("testbed", ["light", REAL], indirect=True)
async def test_run_is_accepted_dispatched_and_completed(testbed: SchedulerTestbed) -> None:
    async with testbed.scheduler():
        await testbed.complete_run("a")
        await testbed.complete_run("b")
    assert [row.leader for row in await testbed.store.read(lambda tx: tx.shards.list_all())] == [None] * SHARDS


@pytest.mark.slow
async def test_dispatch_lost_with_in_process_broker_is_repeated_immediately(tmp_path: Path) -> None:
    """As in `warrener up`, the broker stops with the scheduler and restarts empty."""

    @asynccontextmanager
    async def instance() -> AsyncIterator[SchedulerTestbed]:
        world = SchedulerTestbed(partial(MemoryBroker, MemoryBrokerServer()), f"sqlite:///{tmp_path / 'store.db'}")
        try:
            await world.begin()
            async with world.scheduler():
                beating = asyncio.create_task(world.send_heartbeats(FakeWorker("call-a")))
                yield world
                beating.cancel()
        finally:
            await world.end()

    async with instance() as world:
        await world.submit("a")
        run = (await world.wait_until_accepted("a"))["a"]
        assert (await world.wait_for_dispatch(run)).attempt == 1
    async with instance() as world:
        tasks = partial(world.store.read, lambda tx: tx.tasks.list_by_run(RunId(run)))
        await wait_until(tasks, lambda rows: rows[0].attempt == 2, timeout_s=WITHIN_S)


@pytest.mark.parametrize("testbed", ["light"], indirect=True)
async def test_config_can_change_while_scheduler_runs(testbed: SchedulerTestbed) -> None:
    """With the initial dispatch timeout, the second dispatch would not arrive before the test times out."""
    async with testbed.scheduler(refresh_config=lambda config: replace(config, dispatch_timeout=timedelta(seconds=1))):
        await testbed.submit("k")
        run = (await testbed.wait_until_accepted("k"))["k"]
        beating = asyncio.create_task(testbed.send_heartbeats(FakeWorker("call-a")))
        first, second = await testbed.wait_for_dispatch(run), await testbed.wait_for_dispatch(run)
        assert first.attempt < second.attempt
        beating.cancel()


@pytest.mark.slow
async def test_large_run_is_planned_outside_scheduler_loop(
    testbed: SchedulerTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(parts, "LARGE_RUN_TASKS", 100)
    names = [f"t{n}" for n in range(4_500)]

    async def wait_for_run_state(state: RunState) -> None:
        loaded = lambda: testbed.store.read(lambda tx: tx.runs.load([run]))  # noqa: E731
        await wait_until(loaded, lambda runs: runs[run].state == state, timeout_s=WITHIN_S)

    async def send_command(what: CommandAction) -> None:
        command = NewRunCommand(run, what, await testbed.store.now())
        await testbed.store.transact(lambda tx: tx.write(ChangeSet(commands=RunCommandChanges(new=[command]))))

    async with testbed.scheduler(planning_runner=testbed.planning_process):
        await testbed.submit("large", names)
        run = RunId((await testbed.wait_until_accepted("large"))["large"])
        await testbed.complete_run("small")
        await wait_for_run_state(RunState.RUNNING)
        assert len(await testbed.store.read(lambda tx: tx.tasks.list_numbers(run))) == len(names)
        await send_command("cancel")
        await wait_for_run_state(RunState.CANCELLED)


@pytest.mark.parametrize("unavailable", ["store", "broker"])
async def test_scheduling_resumes_after_database_or_broker_outage(testbed: SchedulerTestbed, unavailable: str) -> None:
    store = Disconnectable(testbed.open(), StoreUnavailableError, "transact", "read")
    broker = Disconnectable(testbed.connect(), BrokerUnavailableError, "publish", "subscribe", "declare")
    async with testbed.scheduler(store=store, broker=broker):
        await testbed.complete_run("before")
        part = store if unavailable == "store" else broker
        part.cut = True
        await testbed.submit("meanwhile")
        await asyncio.wait_for(part.failed.wait(), WITHIN_S)
        part.cut = False
        if unavailable == "store":
            await testbed.wait_until_accepted("meanwhile")
        await testbed.complete_run("after")
    runs = await testbed.store.read(
        lambda tx: tx.runs.get_by_keys([RunIdempotencyKey("me", key) for key in ("before", "meanwhile", "after")])
    )
    assert len(runs) == 3


async def test_failing_message_is_dead_lettered_and_others_are_applied(
    testbed: SchedulerTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    failures = itertools.count(1)

    def fail(*_: Any) -> None:
        next(failures)
        raise ZeroDivisionError("what a message")

    monkeypatch.setitem(engine._MESSAGE_HANDLERS, ClaimBatch, fail)
    await testbed.submit("a")
    await testbed.broker.declare([topology.get_report_queue(0)])
    await testbed.send("0", FakeWorker("w").claim(AttemptScopedModel(run="0" * 16, n=0, attempt=1)))
    await testbed.submit("b")
    async with testbed.scheduler():
        runs = await testbed.wait_until_accepted("a", "b")
        await testbed.complete_run("c")
    (dead_letters,) = await testbed.store.read(lambda tx: tx.diagnostics.list_dead_letters(10))
    assert (dead_letters.kind, dead_letters.reason) == ("claims/1", "what a message")
    assert next(failures) >= 4
    assert len(await testbed.store.read(lambda tx: tx.runs.load(list(runs.values())))) == 2


async def test_new_scheduler_grants_pending_claims_of_unknown_worker_immediately(
    testbed: SchedulerTestbed, tmp_path: Path
) -> None:
    executor, count = ScriptedExecutor(TaskKind.JOB), 20
    executor.actions = dict.fromkeys(range(count), run_forever)
    identity = WorkerIdentity(
        WorkerName("job-a"), InstanceId("b1"), TaskKind.JOB, (), SiteLayout("local", tmp_path), count, "h"
    )
    dependencies = WorkerDependencies(
        testbed.connect(), KEYS.signer.get_verifier(), SystemClock(), Random(1), MemorySpool()
    )
    worker = WorkerService(executor, identity, dependencies, WorkerConfig(grace_s=0))
    await testbed.broker.declare([topology.SUBMISSIONS_QUEUE, topology.get_dispatch_queue("job")])
    workflow = {"workflow": "w", "tasks": {f"t{number}": job() for number in range(count)}}
    async with testbed.scheduler("one"):
        await testbed.send("submissions", SubmitMessage(owner="me", workflow=workflow, runs=[RunSubmission(key="a")]))
        run = RunId((await testbed.wait_until_accepted("a"))["a"])
        await testbed.send(
            "heartbeat", FakeWorker("job-a", TaskKind.JOB, slots=count).heartbeat(), topology.get_upstream_exchange()
        )
        await wait_until(
            lambda: testbed.store.read(lambda tx: tx.tasks.list_by_run(run)),
            lambda rows: {row.state for row in rows} == {TaskState.DISPATCHED}, timeout_s=WITHIN_S,
        )  # fmt: skip
        await wait_until(  # A scheduler that stops leaves the unsent dispatches to its successor.
            lambda: testbed.store.read(lambda tx: tx.messages.list_unsent(range(SHARDS), 100)),
            lambda unsent: not unsent, timeout_s=WITHIN_S,
        )  # fmt: skip
    # The worker gets its queues just before the scheduler stops.
    await testbed.broker.declare([topology.get_inbox_queue("job-a", "b1"), topology.get_dispatch_queue("worker.job-a")])
    await testbed.broker.publish(build_inbox_message("worker.job-a", QueuesDeclared(instance_id="b1"), "declared"))
    working = asyncio.create_task(worker.run())
    await wait_until(lambda: len(worker._claims._pending), lambda pending: pending >= count, timeout_s=WITHIN_S)
    async with testbed.scheduler("two"):
        async with asyncio.timeout(8):  # Before the worker would repeat its claims.
            await executor.wait_until(lambda: len(executor.started) == count)
        worker.stop()
        await working
    assert {ref.attempt for ref in executor.started} == {1}


@pytest.mark.slow
async def test_failing_log_batches_are_dropped_without_reloading_state_for_each(
    testbed: SchedulerTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    loads: list[None] = []
    load = engine.SchedulerEngine.load

    def fail(*_: Any) -> None:
        raise ZeroDivisionError("what a hint")

    def count(*given: Any) -> Any:
        loads.append(None)
        return load(*given)

    monkeypatch.setitem(engine._MESSAGE_HANDLERS, LogBatch, fail)
    monkeypatch.setattr(engine.SchedulerEngine, "load", count)
    chunk = LogChunk(run="0" * 16, n=0, attempt=1, token="0" * 32, stream="stdout", offset=0, text="")
    await testbed.broker.declare([topology.get_report_queue(0)])
    for _ in range(100):
        await testbed.send("0", LogBatch(worker="w", instance_id="b", chunks=[chunk]))
    async with testbed.scheduler():
        await testbed.complete_run("a")
    assert await testbed.store.read(lambda tx: tx.diagnostics.list_dead_letters(10)) == []
    assert len(loads) < 100


@pytest.mark.slow
async def test_finished_runs_are_deleted_by_retention_policy(
    testbed: SchedulerTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "_PURGE_INTERVAL_S", 0.05)
    keeping = RetentionPolicy(run_retention=timedelta(seconds=1))
    async with testbed.scheduler(get_retention=lambda _: keeping):
        await testbed.complete_run("a")
        await testbed.submit("open")
        open_run = (await testbed.wait_until_accepted("open"))["open"]
        await wait_for_runs(testbed, {open_run})
        await testbed.complete_run("a")  # The idempotency key can be used again.
        await wait_for_runs(testbed, {open_run})


class SkewedClock(SystemClock):
    """A host clock that is off by the given number of days."""

    def __init__(self, days: int) -> None:
        super().__init__()
        self._wall_start += timedelta(days=days)


@pytest.mark.parametrize("days", [-1, 1])
async def test_scheduler_with_skewed_clock_uses_database_time(testbed: SchedulerTestbed, days: int) -> None:
    async with testbed.scheduler(clock=SkewedClock(days)):
        await testbed.complete_run("a")
    (run,) = await testbed.store.read(lambda tx: tx.runs.list(RunFilter()))
    assert run.finished_at is not None
    assert abs(run.finished_at - datetime.now(UTC)) < timedelta(minutes=5)
    alerts = await testbed.store.read(lambda tx: tx.alerts.list_unprocessed(10))
    assert [row.alert.kind for row in alerts] == ["clock-skew"]


async def wait_for_runs(world: SchedulerTestbed, runs: set[str]) -> None:
    """Wait until the database contains exactly these runs."""
    await wait_until(
        lambda: world.store.read(lambda tx: tx.runs.list(RunFilter())),
        lambda found: {run.id for run in found} == runs, timeout_s=WITHIN_S,
    )  # fmt: skip


async def get_leaders(world: SchedulerTestbed) -> set[str | None]:
    return {row.leader for row in await world.store.read(lambda tx: tx.shards.list_all())}


async def wait_for_leader(world: SchedulerTestbed, name: str) -> None:
    await wait_for_leaders(world, {name})


async def wait_for_leaders(world: SchedulerTestbed, names: set[str]) -> None:
    await wait_until(lambda: get_leaders(world), lambda found: found == names, timeout_s=WITHIN_S)


@pytest.mark.parametrize("testbed", ["light", REAL], indirect=True)
async def test_second_scheduler_gets_its_share_and_takes_over_when_first_stops(testbed: SchedulerTestbed) -> None:
    async with testbed.scheduler("one"):
        await testbed.complete_run("a")
        second = testbed.scheduler("two")
        await second.__aenter__()
        try:
            await wait_for_leaders(testbed, {"one", "two"})
            for n in range(5):  # Enough runs to cover both shards.
                await testbed.complete_run(f"b{n}")
        except BaseException:
            await second.__aexit__(None, None, None)
            raise
    try:
        await wait_for_leader(testbed, "two")
        await testbed.complete_run("c")
    finally:
        await second.__aexit__(None, None, None)
    assert await testbed.store.read(lambda tx: tx.schedulers.list_all()) == []


@pytest.mark.slow
async def test_run_accepted_for_other_scheduler_is_dispatched_immediately(
    testbed: SchedulerTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("POLL_INTERVAL", "IDLE_POLL_INTERVAL"):
        monkeypatch.setattr(database_polling, name, timedelta(seconds=20))  # Too long for polling to find the run.
    async with testbed.scheduler("one"), testbed.scheduler("two"):
        await wait_for_leaders(testbed, {"one", "two"})
        for n in range(6):
            await asyncio.wait_for(testbed.complete_run(f"r{n}"), 10)


@pytest.mark.slow
async def test_shards_of_dead_scheduler_are_taken_over_after_lease_expires(testbed: SchedulerTestbed) -> None:
    store = Disconnectable(testbed.open(), StoreUnavailableError, "transact", "read")
    async with testbed.scheduler("one", store=store):
        await testbed.complete_run("a")
        store.cut = True  # The scheduler cannot release its shards either.
    assert await get_leaders(testbed) == {"one"}
    async with testbed.scheduler("two"):
        await wait_for_leader(testbed, "two")
        await testbed.complete_run("b")


@pytest.mark.slow
async def test_slowly_starting_scheduler_is_not_considered_dead(testbed: SchedulerTestbed) -> None:
    there = asyncio.Event()

    class Slow(Disconnectable):
        async def subscribe(self, *given: Any, **named: Any) -> Any:
            await there.wait()
            return await self._part.subscribe(*given, **named)

    async with testbed.scheduler(broker=Slow(testbed.connect(), BrokerUnavailableError)):
        await wait_for_leader(testbed, "one")
        async with testbed.scheduler("two"):
            heartbeats = lambda tx: {row.name: row.heartbeat for row in tx.schedulers.list_all()}.get("two", 0)  # noqa: E731
            await wait_until(
                lambda: testbed.store.read(heartbeats), lambda heartbeat: heartbeat > 12
            )  # Three lease periods.
            assert await get_leaders(testbed) == {"one"}
            there.set()
            await wait_for_leaders(testbed, {"one", "two"})


async def test_fenced_scheduler_reacquires_shards_with_new_epoch(testbed: SchedulerTestbed) -> None:
    async with testbed.scheduler("one"):
        await testbed.complete_run("a")
        rows = await testbed.store.read(lambda tx: tx.shards.list_all())
        await wait_until(  # Retry, because taking the shards fails if the leader renews them after they were read.
            lambda: testbed.store.transact(lambda tx: tx.shards.acquire(tx.shards.list_all(), "thief")),
            lambda taken: len(taken) == SHARDS,
        )
        await testbed.submit("b")
        await wait_for_leader(testbed, "one")  # The "thief" never renews its lease, so the lease expires.
        await testbed.wait_until_accepted("b")
        await testbed.complete_run("c")
        assert (
            min(row.epoch for row in await testbed.store.read(lambda tx: tx.shards.list_all()))
            > max(r.epoch for r in rows) + 1
        )


@pytest.mark.rabbitmq
@pytest.mark.postgresql
@pytest.mark.parametrize("testbed", [REAL], indirect=True)
async def test_database_crash_loses_no_submission(testbed: SchedulerTestbed, postgresql: PostgreSQLServer) -> None:
    async with testbed.scheduler():
        await testbed.complete_run("a")
        postgresql.kill()
        try:
            await testbed.submit("b")
        finally:
            postgresql.start()
        await testbed.wait_until_accepted("b")
        await testbed.complete_run("c")


async def test_run_time_statistics_are_saved_on_shutdown(testbed: SchedulerTestbed) -> None:
    async with testbed.scheduler():
        await testbed.complete_run("one")
        assert await testbed.store.read(lambda tx: tx.run_times.get_means("w", 10)) == {}
    assert await testbed.store.read(lambda tx: tx.run_times.get_means("w", 10)) == {"a": MIN_RUN_TIME_S}


async def test_large_outbox_is_sent_completely_in_batches(
    testbed: SchedulerTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (engine, service):
        monkeypatch.setattr(module, "OUTBOX_BATCH_SIZE", 10)
    left = [
        (
            number % SHARDS,
            Message(topology.EVENTS_EXCHANGE, "runs", StateChangeEventBatch.KIND, b'{"events": []}', f"left-{number}"),
        )
        for number in range(35)
    ]
    await testbed.store.transact(lambda tx: tx.write(ChangeSet(messages=BrokerMessageChanges(outgoing=left))))
    async with testbed.scheduler():
        sent: set[str] = set()
        async with asyncio.timeout(WITHIN_S):
            while len(sent) < len(left):
                deliveries = await testbed.events.receive(100)
                await testbed.events.ack(deliveries)
                sent |= {delivery.message_id for delivery in deliveries} & {message.message_id for _, message in left}
        await testbed.complete_run("a")


async def test_subscriber_whose_queue_rejects_events_holds_up_nobody(testbed: SchedulerTestbed) -> None:
    """A queue also rejects everything while its node of a cluster is down."""
    bindings = [(topology.EVENTS_EXCHANGE, "runs")]
    await testbed.broker.declare([QueueDeclaration("events.full", bindings, max_length=1, rejects_when_full=True)])
    async with testbed.scheduler():
        await testbed.complete_run("a")
        await wait_until(
            lambda: testbed.store.read(lambda tx: tx.messages.list_unsent(range(SHARDS), 100)),
            lambda unsent: not unsent, timeout_s=WITHIN_S,
        )  # fmt: skip


async def test_unavailable_broker_pauses_ticks_and_loses_nothing(
    testbed: SchedulerTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publisher, "MAX_UNSENT", 1)
    broker = Disconnectable(testbed.connect(), BrokerUnavailableError, "publish")
    async with testbed.scheduler(broker=broker):
        await testbed.complete_run("before")
        broker.cut = True
        await testbed.submit("during")
        async with asyncio.timeout(WITHIN_S):
            await broker.failed.wait()
        keys = [f"k{number}" for number in range(40)]
        for key in keys:
            await testbed.submit(key)
        await asyncio.sleep(0.5)  # Long enough for a tick, which must not happen.
        assert await testbed.count_runs(keys) == 0
        broker.cut = False
        await wait_until(lambda: testbed.count_runs(keys), lambda known: known == len(keys), timeout_s=WITHIN_S)
        await testbed.submit("after")
        await testbed.wait_until_accepted("after")
