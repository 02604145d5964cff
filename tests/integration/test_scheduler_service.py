"""The scheduler as a program: what comes and goes around it, with brokers and databases."""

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
from structlog.testing import capture_logs

from tests.support.scheduler_harness import Hand, call, job
from tests.support.servers.postgresql import PostgreSQLServer
from tests.support.waiting import until
from tests.support.worker_harness import Scripted, for_ever
from warrener.broker.base import Broker, Message, Queue
from warrener.broker.memory import MemoryBroker, MemoryNode
from warrener.broker.rabbitmq.broker import RabbitMQ
from warrener.core.clock import SystemClock
from warrener.core.errors import BrokerUnavailable, StoreUnavailable
from warrener.core.ids import BootId, RunId, RunKey, WorkerName, shard_of
from warrener.core.kinds import Kind
from warrener.core.run_states import RunState
from warrener.core.task_states import State
from warrener.db.base import Changes, Store
from warrener.db.rows.commands import What, Wish
from warrener.db.rows.runs import RunFilter
from warrener.db.store import open_store
from warrener.fs.site import Site
from warrener.maintenance.archive import Archive, Archived
from warrener.messages import topology
from warrener.messages.base import AttemptPart, Body, decode, encode
from warrener.messages.dispatches import Orders
from warrener.messages.events import Events
from warrener.messages.reports import Claims, LogChunk, Logs
from warrener.messages.signing import HEADER, ClaimKey, Keys, OrderSigner, SubmitKey
from warrener.messages.submissions import Accepted, RunRequest, Submit
from warrener.worker.instance import Manners
from warrener.worker.instance import World as WorkersWorld
from warrener.worker.models import Identity
from warrener.worker.persistence.spool import MemorySpool
from warrener.worker.service import WorkerService
from warrener_services.scheduler import engine
from warrener_services.scheduler.config import Terms
from warrener_services.scheduler.handlers import commands, polling
from warrener_services.scheduler.lifecycle import expansion as parts
from warrener_services.scheduler.loop import publisher, retention, service
from warrener_services.scheduler.loop.planning_process import in_own_process
from warrener_services.scheduler.loop.retention import Keeping
from warrener_services.scheduler.loop.service import SchedulerService
from warrener_services.scheduler.state.run_times import SHORTEST_S

SHARDS = 2
KEYS = Keys(SubmitKey(b"s"), ClaimKey(b"c"), OrderSigner(Ed25519PrivateKey.from_private_bytes(b"k" * 32)))
REAL = pytest.param("real", marks=[pytest.mark.rabbitmq, pytest.mark.postgresql])
WITHIN_S = 30


class Cuttable:
    """A store or broker with a cable that a test can pull."""

    def __init__(self, part: Any, error: type[Exception], *methods: str) -> None:
        self._part, self._error, self._methods = part, error, methods
        self.cut = False
        self.felt = asyncio.Event()

    def __getattr__(self, name: str) -> Any:
        if name not in self._methods:
            return getattr(self._part, name)

        async def method(*given: Any, **named: Any) -> Any:
            if self.cut:
                self.felt.set()
                raise self._error("the cable is cut")
            return await getattr(self._part, name)(*given, **named)

        return method


class World:
    """A broker and a database, schedulers between them, and one client."""

    def __init__(self, connect: Callable[[], Broker], store_url: str) -> None:
        self._connect, self._store_url = connect, store_url
        self.apart = in_own_process(store_url)
        self._made: list[Any] = []
        self._numbers = itertools.count(1)

    async def begin(self) -> None:
        self.store = self.open()
        await self.store.migrate(shards=SHARDS)
        self.broker = self.connect()
        self.client = await self.broker.subscribe([Queue("replies.client", exclusive=True)], prefetch=100)
        self.events = await self.broker.subscribe([topology.events("test", "runs")], prefetch=100)
        self.orders = await self.broker.subscribe([topology.orders("call.demo")], prefetch=100)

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
        terms = Terms(
            KEYS, SHARDS, timedelta(seconds=30), timedelta(seconds=60), Random(name), name=name,
            shard_lease=timedelta(seconds=1),
        )  # fmt: skip
        fields = {"store": self.open(), "broker": self.connect(), "terms": terms, "clock": SystemClock(), **parts}
        service = SchedulerService(**fields)
        task = asyncio.create_task(service.run())
        try:
            yield task
        finally:
            task.cancel()
            await asyncio.wait([task])
            if not task.cancelled():
                await task

    async def send(self, key: str, body: Body, exchange: str = topology.REPORTS) -> None:
        raw = encode(body)
        message = Message(
            exchange, key, body.KIND, raw, f"t{next(self._numbers)}", reply_to="replies.client", correlation_id="c",
            mandatory=exchange == topology.REPORTS, headers={HEADER: KEYS.submit.sign(raw)},
        )  # fmt: skip
        await self.broker.publish(message)

    async def submit(self, key: str, tasks: Sequence[str] = "a") -> None:
        await self.broker.declare([topology.SUBMISSIONS])
        workflow = {"workflow": "w", "tasks": {name: call() for name in tasks}}
        await self.send("submissions", Submit(owner="me", workflow=workflow, runs=[RunRequest(key=key)]))

    async def accepted(self, *keys: str) -> dict[str, str]:
        """Wait until these were accepted."""
        runs: dict[str, str] = {}
        async with asyncio.timeout(WITHIN_S):
            while not runs.keys() >= set(keys):
                deliveries = await self.client.take(100)
                await self.client.settle(deliveries)
                for delivery in deliveries:
                    body = decode(delivery.kind, delivery.body, Accepted)
                    runs.update({result.key: str(result.run) for result in body.results})
        return runs

    async def known(self, keys: Sequence[str]) -> int:
        """Count the keys that have a run."""
        return len(await self.store.read(lambda tx: tx.runs.known([RunKey("me", key) for key in keys])))

    async def ordered(self, run: str) -> Any:
        """Wait for the order of a run, and return it."""
        async with asyncio.timeout(WITHIN_S):
            while True:
                deliveries = await self.orders.take(100)
                await self.orders.settle(deliveries)
                for delivery in deliveries:
                    KEYS.signer.verifier().check(delivery.body, delivery.headers[HEADER])
                    for order in decode(delivery.kind, delivery.body, Orders).orders:
                        if order.run == run:
                            return order

    async def ended(self, run: str) -> str:
        """Wait until a run is final."""
        async with asyncio.timeout(WITHIN_S):
            while True:
                deliveries = await self.events.take(100)
                await self.events.settle(deliveries)
                for delivery in deliveries:
                    for event in decode(delivery.kind, delivery.body, Events).events:
                        if event.run == run and event.state != RunState.RUNNING:
                            return event.state

    async def beats(self, hand: Hand) -> None:
        """Be heard also by a scheduler that listens only now, as a worker is when it hears the roll call."""
        while True:
            await self.send("heartbeat", hand.beat(), topology.CONTROL)
            await asyncio.sleep(0.5)

    async def work(self, key: str) -> None:
        """Submit a run and do its work."""
        await self.submit(key)
        run = (await self.accepted(key))[key]
        hand = Hand("call-a")
        beating = asyncio.create_task(self.beats(hand))
        try:
            order = await self.ordered(run)
        finally:
            beating.cancel()
            await asyncio.wait([beating])
        await self.send(str(shard_of(RunId(run))), hand.report(order))
        assert await self.ended(run) == RunState.SUCCEEDED


@pytest.fixture(params=["light", REAL])
async def world(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[World]:
    if request.param == "light":
        node = MemoryNode()
        world = World(lambda: MemoryBroker(node), f"sqlite:///{tmp_path / 'store.db'}")
    else:
        url = request.getfixturevalue("amqp_url")
        world = World(lambda: RabbitMQ.connect(url, name="test"), request.getfixturevalue("postgresql_url"))
    try:
        await world.begin()
        yield world
    finally:
        await world.end()


async def test_a_run_goes_its_way(world: World) -> None:
    async with world.scheduler():
        await world.work("a")
        await world.work("b")
    assert [row.owner for row in await world.store.read(lambda tx: tx.shards.all())] == [None] * SHARDS


async def test_what_was_ordered_through_a_broker_that_is_no_more_is_ordered_anew_at_once(tmp_path: Path) -> None:
    """As in `warrener up`: the broker ends with the scheduler, and begins with it, empty."""

    @asynccontextmanager
    async def life() -> AsyncIterator[World]:
        world = World(partial(MemoryBroker, MemoryNode()), f"sqlite:///{tmp_path / 'store.db'}")
        try:
            await world.begin()
            async with world.scheduler():
                beating = asyncio.create_task(world.beats(Hand("call-a")))
                yield world
                beating.cancel()
        finally:
            await world.end()

    async with life() as world:
        await world.submit("a")
        run = (await world.accepted("a"))["a"]
        assert (await world.ordered(run)).attempt == 1
    async with life() as world:
        tasks = partial(world.store.read, lambda tx: tx.tasks.of_run(RunId(run)))
        await until(tasks, lambda rows: rows[0].attempt == 2, within_s=WITHIN_S)


@pytest.mark.parametrize("world", ["light"], indirect=True)
async def test_its_terms_can_change_while_it_runs(world: World) -> None:
    """With those that it began with, nobody would see the second order."""
    async with world.scheduler(as_now=lambda terms: replace(terms, order_timeout=timedelta(seconds=1))):
        await world.submit("k")
        run = (await world.accepted("k"))["k"]
        beating = asyncio.create_task(world.beats(Hand("call-a")))
        first, second = await world.ordered(run), await world.ordered(run)
        assert first.attempt < second.attempt
        beating.cancel()


async def test_a_large_run_is_planned_beside_the_loop(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (parts, commands):
        monkeypatch.setattr(module, "LARGE_TASKS", 100)
    names = [f"t{n}" for n in range(4_500)]

    async def comes_to(state: RunState) -> None:
        loaded = lambda: world.store.read(lambda tx: tx.runs.load([run]))  # noqa: E731
        await until(loaded, lambda runs: runs[run].state == state, within_s=WITHIN_S)

    async def want(what: What) -> None:
        wish = Wish(run, what, await world.store.now())
        await world.store.transact(lambda tx: tx.write(Changes(wanted=[wish])))

    async with world.scheduler(apart=world.apart):
        await world.submit("large", names)
        run = RunId((await world.accepted("large"))["large"])
        await world.work("small")
        await comes_to(RunState.RUNNING)
        assert len(await world.store.read(lambda tx: tx.tasks.numbers(run))) == len(names)
        await want("cancel")
        await comes_to(RunState.CANCELLED)
        await want("retry")
        await comes_to(RunState.RUNNING)
        counts = partial(world.store.read, lambda tx: tx.tasks.counts_of_run(run))
        await until(counts, lambda found: found.keys() <= {"ready", "ordered"}, within_s=WITHIN_S)


@pytest.mark.parametrize("away", ["store", "broker"])
async def test_scheduling_goes_on_when_what_was_away_is_back(world: World, away: str) -> None:
    store = Cuttable(world.open(), StoreUnavailable, "transact", "read")
    broker = Cuttable(world.connect(), BrokerUnavailable, "publish", "subscribe", "declare")
    async with world.scheduler(store=store, broker=broker):
        await world.work("before")
        part = store if away == "store" else broker
        part.cut = True
        await world.submit("meanwhile")
        await asyncio.wait_for(part.felt.wait(), WITHIN_S)
        part.cut = False
        if away == "store":
            await world.accepted("meanwhile")
        await world.work("after")
    runs = await world.store.read(
        lambda tx: tx.runs.known([RunKey("me", key) for key in ("before", "meanwhile", "after")])
    )
    assert len(runs) == 3


async def test_a_bad_message_is_parked_and_its_neighbours_are_applied(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    strikes = itertools.count(1)

    def fail(*_: Any) -> None:
        next(strikes)
        raise ZeroDivisionError("what a message")

    monkeypatch.setitem(engine._SIMPLE, Claims, fail)
    await world.submit("a")
    await world.broker.declare([topology.reports(0)])
    await world.send("0", Hand("w").claim(AttemptPart(run="0" * 16, n=0, attempt=1)))
    await world.submit("b")
    async with world.scheduler():
        runs = await world.accepted("a", "b")
        await world.work("c")
    (parked,) = await world.store.read(lambda tx: tx.evidence.parked(10))
    assert (parked.kind, parked.reason) == ("claims/1", "what a message")
    assert next(strikes) >= 4
    assert len(await world.store.read(lambda tx: tx.runs.load(list(runs.values())))) == 2


async def test_a_scheduler_that_knows_nobody_yet_grants_what_workers_have_in_hand_at_once(
    world: World, tmp_path: Path
) -> None:
    performer, count = Scripted(Kind.JOB), 20
    performer.acts = dict.fromkeys(range(count), for_ever)
    who = Identity(WorkerName("job-a"), BootId("b1"), Kind.JOB, (), Site("local", tmp_path), count, "h")
    around = WorkersWorld(world.connect(), KEYS.signer.verifier(), SystemClock(), Random(1), MemorySpool())
    worker = WorkerService(performer, who, around, Manners(grace_s=0))
    await world.broker.declare([topology.SUBMISSIONS, topology.orders("job")])
    workflow = {"workflow": "w", "tasks": {f"t{number}": job() for number in range(count)}}
    async with world.scheduler("one"):
        await world.send("submissions", Submit(owner="me", workflow=workflow, runs=[RunRequest(key="a")]))
        run = RunId((await world.accepted("a"))["a"])
        await world.send("heartbeat", Hand("job-a", Kind.JOB, slots=count).beat(), topology.CONTROL)
        await until(
            lambda: world.store.read(lambda tx: tx.tasks.of_run(run)),
            lambda rows: {row.state for row in rows} == {State.ORDERED}, within_s=WITHIN_S,
        )  # fmt: skip
    working = asyncio.create_task(worker.run())
    await until(lambda: len(worker._asking._open) >= count, within_s=WITHIN_S)
    async with world.scheduler("two"):
        async with asyncio.timeout(8):  # before anybody claims a second time
            await performer.until(lambda: len(performer.begun) == count)
        worker.stop()
        await working
    assert {ref.attempt for ref in performer.begun} == {1}


async def test_a_hint_that_fails_is_dropped_at_once_and_the_book_is_not_read_for_each(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    loads: list[None] = []
    load = engine.Engine.load

    def fail(*_: Any) -> None:
        raise ZeroDivisionError("what a hint")

    def count(*given: Any) -> Any:
        loads.append(None)
        return load(*given)

    monkeypatch.setitem(engine._SIMPLE, Logs, fail)
    monkeypatch.setattr(engine.Engine, "load", count)
    chunk = LogChunk(run="0" * 16, n=0, attempt=1, token="0" * 32, stream="stdout", offset=0, text="")
    await world.broker.declare([topology.reports(0)])
    for _ in range(100):
        await world.send("0", Logs(worker="w", boot="b", chunks=[chunk]))
    async with world.scheduler():
        await world.work("a")
    assert await world.store.read(lambda tx: tx.evidence.parked(10)) == []
    assert len(loads) < 100


@pytest.mark.parametrize("archiving", [True, False])
async def test_finished_runs_leave_by_the_policy(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, archiving: bool
) -> None:
    monkeypatch.setattr(retention, "_EVERY_S", 0.05)
    folder = tmp_path / "archive"
    keeping = Keeping(runs=timedelta(seconds=1), archive=Archive(folder, "one") if archiving else None)
    async with world.scheduler(keeping=lambda _: keeping):
        await world.work("a")
        await world.submit("open")
        open_run = (await world.accepted("open"))["open"]
        await wait_for_runs(world, {open_run})
        await world.work("a")  # its key is free again
        await wait_for_runs(world, {open_run})
    archived = {run for run, _ in Archived(folder).runs()}
    assert len(archived) == (2 if archiving else 0)
    for run in archived:
        assert [row["table"] for row in Archived(folder).rows(run)] == ["tasks", "runs", "workflows"]


async def test_what_cannot_be_archived_stays(world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "_EVERY_S", 0.05)
    (tmp_path / "file").write_text("")
    keeping = Keeping(runs=timedelta(microseconds=1), archive=Archive(tmp_path / "file" / "archive", "one"))
    with capture_logs() as said:
        async with world.scheduler(keeping=lambda _: keeping):
            await world.work("a")
            await until(lambda: any(line["event"].startswith("cannot archive") for line in said), within_s=WITHIN_S)
            await world.work("b")  # scheduling goes on
    assert len(await world.store.read(lambda tx: tx.runs.list(RunFilter()))) == 2


class Off(SystemClock):
    """The clock of a host that is a day off."""

    def __init__(self, days: int) -> None:
        super().__init__()
        self._wall += timedelta(days=days)


@pytest.mark.parametrize("days", [-1, 1])
async def test_a_scheduler_whose_host_has_a_wrong_clock_goes_by_the_database(world: World, days: int) -> None:
    async with world.scheduler(clock=Off(days)):
        await world.work("a")
    (run,) = await world.store.read(lambda tx: tx.runs.list(RunFilter()))
    assert run.finished_at is not None
    assert abs(run.finished_at - datetime.now(UTC)) < timedelta(minutes=5)
    told = await world.store.read(lambda tx: tx.alerts.unsorted(10))
    assert [row.alert.kind for row in told] == ["clock-trouble"]


async def wait_for_runs(world: World, runs: set[str]) -> None:
    """Wait until the store has these runs and no others."""
    await until(
        lambda: world.store.read(lambda tx: tx.runs.list(RunFilter())),
        lambda found: {run.id for run in found} == runs, within_s=WITHIN_S,
    )  # fmt: skip


async def owners(world: World) -> set[str | None]:
    return {row.owner for row in await world.store.read(lambda tx: tx.shards.all())}


async def wait_for_owner(world: World, name: str) -> None:
    await wait_for_owners(world, {name})


async def wait_for_owners(world: World, names: set[str]) -> None:
    await until(lambda: owners(world), lambda found: found == names, within_s=WITHIN_S)


async def test_a_second_scheduler_gets_its_share_and_takes_over_the_rest(world: World) -> None:
    async with world.scheduler("one"):
        await world.work("a")
        second = world.scheduler("two")
        await second.__aenter__()
        try:
            await wait_for_owners(world, {"one", "two"})
            for n in range(5):  # of both shards
                await world.work(f"b{n}")
        except BaseException:
            await second.__aexit__(None, None, None)
            raise
    try:
        await wait_for_owner(world, "two")
        await world.work("c")
    finally:
        await second.__aexit__(None, None, None)
    assert await world.store.read(lambda tx: tx.schedulers.all()) == []


async def test_what_one_accepts_for_another_is_ordered_at_once(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(polling, "LOOK_EVERY", timedelta(seconds=20))  # nobody finds it by looking
    async with world.scheduler("one"), world.scheduler("two"):
        await wait_for_owners(world, {"one", "two"})
        for n in range(6):
            await asyncio.wait_for(world.work(f"r{n}"), 10)


async def test_the_shards_of_a_dead_scheduler_are_taken_after_the_lease(world: World) -> None:
    store = Cuttable(world.open(), StoreUnavailable, "transact", "read")
    async with world.scheduler("one", store=store):
        await world.work("a")
        store.cut = True  # it cannot give its shards up either
    assert await owners(world) == {"one"}
    async with world.scheduler("two"):
        await wait_for_owner(world, "two")
        await world.work("b")


async def test_a_scheduler_that_is_slow_to_begin_is_not_taken_for_dead(world: World) -> None:
    there = asyncio.Event()

    class Slow(Cuttable):
        async def subscribe(self, *given: Any, **named: Any) -> Any:
            await there.wait()
            return await self._part.subscribe(*given, **named)

    async with world.scheduler(broker=Slow(world.connect(), BrokerUnavailable)):
        await wait_for_owner(world, "one")
        async with world.scheduler("two"):
            beats = lambda tx: {row.name: row.beat for row in tx.schedulers.all()}.get("two", 0)  # noqa: E731
            await until(lambda: world.store.read(beats), lambda beat: beat > 12)  # three leases
            assert await owners(world) == {"one"}
            there.set()
            await wait_for_owners(world, {"one", "two"})


async def test_a_fenced_scheduler_begins_again_and_writes_nothing_meanwhile(world: World) -> None:
    async with world.scheduler("one"):
        await world.work("a")
        rows = await world.store.read(lambda tx: tx.shards.all())
        await until(  # a beat of their owner between reading and taking foils the theft
            lambda: world.store.transact(lambda tx: tx.shards.take(tx.shards.all(), "thief")),
            lambda taken: len(taken) == SHARDS,
        )
        await world.submit("b")
        await wait_for_owner(world, "one")  # the thief never beats: its lease runs out
        await world.accepted("b")
        await world.work("c")
        assert (
            min(row.epoch for row in await world.store.read(lambda tx: tx.shards.all()))
            > max(r.epoch for r in rows) + 1
        )


@pytest.mark.rabbitmq
@pytest.mark.postgresql
@pytest.mark.parametrize("world", [REAL], indirect=True)
async def test_a_killed_database_loses_nothing_accepted(world: World, postgresql: PostgreSQLServer) -> None:
    async with world.scheduler():
        await world.work("a")
        postgresql.kill()
        try:
            await world.submit("b")
        finally:
            postgresql.start()
        await world.accepted("b")
        await world.work("c")


async def test_what_was_learned_of_run_times_is_kept_when_a_scheduler_stops(world: World) -> None:
    async with world.scheduler():
        await world.work("one")
        assert await world.store.read(lambda tx: tx.run_times.of("w", 10)) == {}
    assert await world.store.read(lambda tx: tx.run_times.of("w", 10)) == {"a": SHORTEST_S}


async def test_a_large_outbox_is_sent_a_part_at_a_time_and_whole(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (engine, service):
        monkeypatch.setattr(module, "UNSENT_AT_ONCE", 10)
    left = [
        (number % SHARDS, Message(topology.EVENTS, "runs", Events.KIND, b'{"events": []}', f"left-{number}"))
        for number in range(35)
    ]
    await world.store.transact(lambda tx: tx.write(Changes(posted=left)))
    async with world.scheduler():
        sent: set[str] = set()
        async with asyncio.timeout(WITHIN_S):
            while len(sent) < len(left):
                deliveries = await world.events.take(100)
                await world.events.settle(deliveries)
                sent |= {delivery.message_id for delivery in deliveries} & {message.message_id for _, message in left}
        await world.work("a")


async def test_a_broker_that_takes_nothing_for_a_while_stops_the_ticks_and_loses_nothing(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publisher, "MAX_UNSENT", 1)
    broker = Cuttable(world.connect(), BrokerUnavailable, "publish")
    async with world.scheduler(broker=broker):
        await world.work("before")
        broker.cut = True
        await world.submit("during")
        async with asyncio.timeout(WITHIN_S):
            await broker.felt.wait()
        keys = [f"k{number}" for number in range(40)]
        for key in keys:
            await world.submit(key)
        await asyncio.sleep(0.5)  # time enough to tick, which it must not
        assert await world.known(keys) == 0
        broker.cut = False
        await until(lambda: world.known(keys), lambda known: known == len(keys), within_s=WITHIN_S)
        await world.submit("after")
        await world.accepted("after")
