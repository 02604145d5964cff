"""A scheduler's engine on a rig: a store in memory, a clock moved by hand, and workers that are played by the test."""

from __future__ import annotations

import itertools
import sqlite3
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import cache
from random import Random
from typing import Any, Literal, TypeVar
from weakref import finalize

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from sqlalchemy import Connection, Dialect, create_engine
from sqlalchemy import Engine as SqlEngine
from sqlalchemy.pool import StaticPool

from warrener.broker.base import Delivery, Message
from warrener.core.cpu_limit import CpuClock, stopped_cpu_clock
from warrener.core.errors import Cause
from warrener.core.ids import AttemptRef, BootId, RunId, TaskRef, WorkerName
from warrener.core.json_utils import compact
from warrener.core.kinds import Kind
from warrener.core.task_states import IN_FLIGHT, State
from warrener.db.base import Changes, Transaction
from warrener.db.rows.host_restrictions import Drain
from warrener.db.rows.runs import RunFilter, RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.db.sqlite import Inline, begin_when_told
from warrener.db.store import SqlStore
from warrener.messages.base import AttemptPart, Body, decode, encode
from warrener.messages.control import Demand, Members, Wake
from warrener.messages.dispatches import Answers, Grant, Limit, NameTaken, Order, Orders, Receipt, Stop
from warrener.messages.events import Event, Events
from warrener.messages.heartbeats import Heartbeat, Held, RollCall
from warrener.messages.reports import Claim, Claims, Outcome, Report, Reports
from warrener.messages.signing import HEADER, ClaimKey, Keys, OrderSigner, SubmitKey
from warrener.messages.submissions import Accepted, CancelRuns, RunRequest, Submit
from warrener.messages.topology import reports
from warrener.scheduling.alerts import Alert
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row, make_run
from warrener_services.scheduler.config import Terms
from warrener_services.scheduler.dispatch.limits import draw, trade
from warrener_services.scheduler.engine import Effects, Engine
from warrener_services.scheduler.handlers import commands
from warrener_services.scheduler.lifecycle import chunked_writes

T = TypeVar("T")

START = datetime(2026, 3, 1, 12, tzinfo=UTC)
SHARDS = 4
LEASE = timedelta(seconds=30)
ORDER_TIMEOUT = timedelta(seconds=60)
DEAD_S = LEASE.total_seconds() + 6
"""A worker that is silent for so long has lost what it held."""


def at_once(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that waits for nothing."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("this coroutine waits")


_DIALECTS: dict[str, Dialect] = {}
_STATEMENTS: dict[Any, Any] = {}
"""Compiled once for all databases of this process: that takes longer than most tests."""


def memory_engine() -> SqlEngine:
    """Make an empty SQLite database in memory."""
    engine = create_engine(
        "sqlite://", poolclass=StaticPool, connect_args={"check_same_thread": False}, hide_parameters=True
    )
    begin_when_told(engine)
    engine.dialect = _DIALECTS.setdefault("sqlite", engine.dialect)
    return engine.execution_options(compiled_cache=_STATEMENTS)


@contextmanager
def memory_store(shards: int | None = None) -> Iterator[SqlStore]:
    """Lend a store over an empty SQLite database in memory; with `shards`, it has its tables."""
    engine = memory_engine() if shards is None else migrated_engine(shards)
    try:
        yield SqlStore(Inline(engine))
    finally:
        engine.dispose()


@cache
def _migrated(shards: int) -> bytes:
    """Migrate once: it takes longer than most tests."""
    engine = memory_engine()
    at_once(SqlStore(Inline(engine)).migrate(shards=shards))
    try:
        with engine.connect() as connection:
            return _sqlite3(connection).serialize()
    finally:
        engine.dispose()


def migrated_engine(shards: int) -> SqlEngine:
    """Make an SQLite database in memory that has its tables."""
    engine = memory_engine()
    with engine.connect() as connection:
        driver = _sqlite3(connection)
        connection.rollback()
        driver.deserialize(_migrated(shards))
    return engine


def _sqlite3(connection: Connection) -> sqlite3.Connection:
    driver = connection.connection.driver_connection
    assert isinstance(driver, sqlite3.Connection)
    return driver


_QUEUES = {
    Submit.KIND: "submissions", CancelRuns.KIND: "submissions", Heartbeat.KIND: "control.rig",
    Members.KIND: "control.rig", Wake.KIND: "control.rig",
}  # fmt: skip


class Hand:
    """A worker, played by the test. What it was told is in `grants`, `refusals`, `receipts` and `stops`."""

    def __init__(
        self,
        name: str,
        kind: Kind = Kind.CALL,
        *,
        app: str = "demo",
        slots: int = 4,
        site: str = "local",
        boot: str = "b1",
    ) -> None:
        self.name, self.kind, self.slots, self.site, self.boot = WorkerName(name), kind, slots, site, BootId(boot)
        self.host = name
        self.apps = [app] if kind is Kind.CALL else []
        self.grants: list[Grant] = []
        self.refusals: list[tuple[AttemptRef, str]] = []
        self.receipts: list[Receipt] = []
        self.stops: list[Stop] = []
        self.extended: list[AttemptRef] = []
        self.limits: list[Limit] = []
        self.proof: str | None = None
        self._numbers = itertools.count(1)

    @property
    def limited_to(self) -> list[int | None]:
        """How many slots it was told to fill, time after time; None: all."""
        return [limit.slots for limit in self.limits]

    def hear(self, answers: Answers) -> None:
        self.receipts += answers.receipts
        self.stops += answers.stops
        if answers.boot == self.boot:
            self.proof = answers.proof or self.proof
            self.limits += [answers.limit] if answers.limit else []
            self.grants += answers.grants
            self.refusals += [(refusal.ref, refusal.reason) for refusal in answers.refusals]
            self.extended += [part.ref for extension in answers.extensions for part in extension.attempts]

    def beat(self, *held: Grant, state: str = "up", **more: Any) -> Heartbeat:
        beat = Heartbeat(
            worker=self.name, boot=self.boot, seq=next(self._numbers), task_kind=self.kind, apps=self.apps,
            site=self.site, host=self.host, member=self.name, slots=self.slots, free=self.slots, state=state,
            attempts=[Held(run=one.run, n=one.n, attempt=one.attempt, token=one.token) for one in held],
        )  # fmt: skip
        return beat.model_copy(update=more)

    def claim(self, *orders: AttemptPart) -> Claims:
        claims = [Claim(run=order.run, n=order.n, attempt=order.attempt) for order in orders]
        return Claims(worker=self.name, boot=self.boot, site=self.site, seq=next(self._numbers), claims=claims)

    def report(self, one: Order | Grant, outcome: Outcome = Outcome.SUCCEEDED, **more: Any) -> Reports:
        report = {"run": one.run, "n": one.n, "attempt": one.attempt, "token": one.token, "outcome": outcome, **more}
        return Reports(worker=self.name, boot=self.boot, reports=[Report(**report)])


def jobber(name: str, *, slots: int = 1, boot: str = "b1") -> Hand:
    """Make a worker of jobs."""
    return Hand(name, Kind.JOB, slots=slots, boot=boot)


class Rig:
    """An engine and what goes in and comes out of it. `orders`, `events` and `routes` collect what was published."""

    def __init__(self, *, seed: int = 1, shards: int = SHARDS, cpu_clock: CpuClock = stopped_cpu_clock) -> None:
        rng = Random(seed)
        keys = Keys(
            SubmitKey(b"submit"), ClaimKey(b"claims"),
            OrderSigner(Ed25519PrivateKey.from_private_bytes(rng.randbytes(32))),
        )  # fmt: skip
        self.terms = Terms(keys, shards, LEASE, ORDER_TIMEOUT, rng, cpu_clock=cpu_clock)
        self.now = START
        self._database = migrated_engine(shards)
        finalize(self, self._database.dispose)  # however the test ends
        self.store = SqlStore(Inline(self._database))
        self.engine = Engine(self.terms)
        self.engine.book.peers.name = "scheduler-a"
        self.hands: dict[str, Hand] = {}
        self.orders: list[Order] = []
        self.routes: list[tuple[str, list[str], bool]] = []
        self.events: list[Event] = []
        self.hints: list[Wake | Demand] = []
        self.ended: list[BootId] = []
        """The lives that were told to end, because their name is another's."""
        self._called: list[Hand] = []
        self.homes: list[int | None] = []
        self.alerts: list[Alert] = []
        self.effects = Effects()
        self._sent: list[str] = []
        self._replies: dict[str, Accepted] = {}
        self._numbers = itertools.count(1)
        self.own()

    # ── the owner ────────────────────────────────────────────────────────────────────────────────────────────

    def own(self, only: Collection[int] = range(1024)) -> None:
        """Take shards, as a new scheduler or after a crash, and read the book."""

        def take(tx: Transaction) -> Mapping[int, int]:
            return tx.shards.take([row for row in tx.shards.all() if row.shard in only], "rig")

        self.epochs = self.do(take)
        unsent = self.do(lambda tx: self.engine.load(tx, self.epochs, self.now))
        self._sent = [message.message_id for message in unsent]
        for message in unsent:
            self._publish(message)

    def crash(self) -> None:
        """Lose everything that was in memory."""
        self.engine = Engine(self.terms)
        self.engine.book.peers.name = "scheduler-a"
        self.own()

    def lose_queues(self) -> None:
        """Hear that the broker is empty, as whoever subscribes first does; a moment later, as always."""
        self.now += timedelta(milliseconds=1)
        for shard in self.epochs:
            self.engine.lose(reports(shard).name, self.now)

    def do(self, work: Callable[[Transaction], T]) -> T:
        return at_once(self.store.transact(work))

    def deliver(self, *bodies: Body | Delivery) -> Effects:
        """Tick with these messages."""
        deliveries = [body if isinstance(body, Delivery) else self.delivery(body) for body in bodies]
        sent, self._sent = self._sent, []
        effects = self.effects = at_once(self.store.apply(lambda tx: self._tick(tx, deliveries, sent)))
        for message in (*effects.posted, *effects.loose):
            self._publish(message)
        for run in effects.large:
            self.grow(run)
        self._sent = [message.message_id for message in effects.posted]
        if self._called:
            called, self._called = self._called, []
            self.deliver(*(hand.beat() for hand in called))
        if effects.put_off:
            self.deliver(*effects.put_off)
        if effects.is_short:
            self.trade()
        limits = self.engine.book.limits
        if limits.to_draw(self.now) and limits.fill(self.do(lambda tx: draw(tx, limits, self.now))):
            self.deliver()
        return effects

    def trade(self) -> None:
        """Ask for more of the limits that tasks wait for, as the program beside the ticks does."""
        limits, name = self.engine.book.limits, self.engine.book.peers.name
        asked = limits.asked()
        found = self.do(lambda tx: trade(tx, name, self.epochs, asked))
        if limits.cap({one: cap for one, (cap, _) in found.items()}):
            self.deliver()

    def _tick(self, tx: Transaction, deliveries: list[Delivery], sent: list[str]) -> tuple[Effects, Changes]:
        effects, changes = self.engine.tick(tx, deliveries, sent, self.now)
        self.alerts += [alert for alert, _ in changes.alerts]
        return effects, changes

    def grow(self, run: RunId) -> None:
        """Plan a large run, as the program beside the ticks does."""
        growth = self.engine.book.growths[run]
        growth.parts.extend(self.do(self.engine.source(run, growth, self.now).read))
        self.engine.book.look_by(self.now)

    def wait(self, **length: float) -> None:
        """Let time pass, and the engine look around."""
        self.now += timedelta(**length)
        self.deliver()

    def delivery(self, body: Body | bytes, *, kind: str = "", queue: str = "", **more: Any) -> Delivery:
        """Return a message as it comes by `queue`; by default the one that it belongs to."""
        raw = body if isinstance(body, bytes) else encode(body)
        queue = queue or _QUEUES.get(kind or body.KIND, "reports.0")
        headers = {HEADER: self.terms.keys.submit.sign(raw)}
        fields = {
            "queue": queue, "exchange": "", "routing_key": "", "kind": kind or body.KIND, "body": raw,
            "message_id": f"m{next(self._numbers)}", "redelivered": False, "priority": 0, "reply_to": None,
            "correlation_id": None, "headers": headers, "tag": None,
        }  # fmt: skip
        return Delivery(**{**fields, **more})

    def _publish(self, message: Message) -> None:
        body = decode(
            message.kind, message.body, Orders, Answers, Events, Accepted, Claims, Reports, Wake, Demand, RollCall,
            NameTaken,
        )  # fmt: skip
        match body:
            case Orders():
                self.terms.keys.signer.verifier().check(message.body, message.headers[HEADER])
                self.orders += body.orders
                self.homes.append(body.home)
                self.routes.append((message.routing_key, [order.task_name for order in body.orders], body.claim))
            case Answers():
                hand = self.hands.get(message.routing_key.removeprefix("answers."))
                if hand is not None:
                    hand.hear(body)
            case RollCall():
                # Of others than those that claim and were never heard, the test says itself who is alive.
                known = self.engine.book.fleet.get
                self._called += [self.hands[name] for name in body.describe if name in self.hands and not known(name)]
            case NameTaken():
                self.terms.keys.signer.verifier().check(message.body, message.headers[HEADER])
                self.ended.append(body.boot)
            case Wake() | Demand():
                self.hints.append(body)
                if isinstance(body, Demand):
                    self.engine.book.peers.hear(body, self.now)
            case Events():
                self.events += body.events
            case Accepted():
                self._replies[message.correlation_id or ""] = body

    # ── those outside ────────────────────────────────────────────────────────────────────────────────────────

    def hire(self, *hands: Hand) -> None:
        """Let workers say that they are there."""
        self.hands.update({hand.name: hand for hand in hands})
        self.deliver(*(hand.beat() for hand in hands))

    def ask(self, tasks: Mapping[str, Any], *requests: RunRequest) -> Submit:
        workflow = {"workflow": "w", "tasks": dict(tasks)}
        return Submit(owner="me", workflow=workflow, runs=list(requests) or [RunRequest(key=f"k{next(self._numbers)}")])

    def submit(self, tasks: Mapping[str, Any], *requests: RunRequest) -> RunId:
        """Submit runs and return the first one's id."""
        delivery = self.delivery(
            self.ask(tasks, *requests), reply_to="replies.client", correlation_id=f"c{next(self._numbers)}"
        )
        self.deliver(delivery)
        accepted = self._replies.pop(delivery.correlation_id)
        run = accepted.results[0].run
        assert run is not None, accepted.results[0].problems
        return run

    def reply(self, submit: Submit) -> Accepted:
        delivery = self.delivery(submit, reply_to="replies.client", correlation_id="c")
        self.deliver(delivery)
        return self._replies.pop("c")

    def take_order(self, name: str | None = None) -> Order:
        """Return the newest order (of this task)."""
        return next(order for order in reversed(self.orders) if name in (None, order.task_name))

    def grant(self, hand: Hand, order: Order) -> Grant:
        """Let a worker claim an order, and return its grant."""
        self.deliver(hand.claim(order))
        grant = hand.grants[-1]
        assert grant.ref == order.ref
        return grant

    def start(self, hand: Hand, **fields: Any) -> tuple[RunId, Grant]:
        """Submit a job, and let a worker begin it."""
        run = self.submit({"a": job(**fields)})
        return run, self.grant(hand, self.take_order("a"))

    def outlive(self, hand: Hand) -> None:
        """Let every worker but one be silent until it has lost what it held."""
        for _ in range(4):
            self.wait(seconds=DEAD_S / 4)
            self.deliver(hand.beat())

    def drain(self, what: Literal["worker", "host", "target"], name: str, reason: str = "") -> None:
        self.do(lambda tx: tx.restraints.drain(Drain(what, name, "anna", reason, self.now)))

    # ── what the store has ───────────────────────────────────────────────────────────────────────────────────

    def task(self, run: RunId, n: int = 0) -> TaskRow:
        return self.do(lambda tx: tx.tasks.load([TaskRef(run, n)]))[TaskRef(run, n)]

    def states(self, run: RunId) -> dict[str, State]:
        return {row.name: row.state for row in self.do(lambda tx: tx.tasks.of_run(run))}

    def run(self, run: RunId) -> RunRow:
        return self.do(lambda tx: tx.runs.load([run]))[run]

    def told(self, run: RunId) -> list[str]:
        """Return the states of a run that events have told."""
        return [event.state for event in self.events if event.run == run and event.n is None]

    def strays(self, run: RunId, n: int = 0) -> list[str]:
        return [stray.reason for stray in self.do(lambda tx: tx.evidence.strays(TaskRef(run, n)))]

    def all_runs(self) -> list[RunId]:
        return self.do(_all_runs)

    def check(self) -> None:
        """Compare the book with the store, and runs with their tasks."""
        self.do(self._check)

    def _check(self, tx: Transaction) -> None:
        book = self.engine.book
        runs = tx.runs.load(_all_runs(tx))
        rows = [row for run in runs for row in tx.tasks.of_run(run)]
        _check_in_flight(book, [row for row in rows if row.state in IN_FLIGHT])
        _check_ready(book, {row.ref: row for row in rows if row.state is State.READY})
        for run in runs.values():
            _check_run(run, [row for row in rows if row.run == run.id])


def _all_runs(tx: Transaction) -> list[RunId]:
    return [run.id for run in tx.runs.list(RunFilter(limit=100_000))]


def _check_in_flight(book: Any, rows: list[TaskRow]) -> None:
    assert {row.ref for row in rows} == book.in_flight.keys()
    lanes: dict[str, int] = {}
    used: dict[str, int] = {}
    for row in rows:
        mine = book.in_flight[row.ref]
        for field in ("state", "attempt", "tries", "worker", "boot", "due_at", "started_at"):
            assert getattr(mine, field) == getattr(row, field), (row.ref, field)
        reached = row.state is not State.UNREACHABLE
        lanes[row.lane] = lanes.get(row.lane, 0) + row.weight * reached
        if row.worker is not None and reached:
            used[row.worker] = used.get(row.worker, 0) + row.weight
        assert (row.boot is None) or row.worker is not None
        assert row.state not in (State.RUNNING, State.UNREACHABLE) or row.boot is not None
    filled = {lane: slots for lane, slots in lanes.items() if slots}
    assert {lane: one.in_flight for lane, one in book.lanes.items() if one.in_flight} == filled
    assert {worker: slots for worker, slots in book.used.items() if slots} == used
    assert book.leases.keys() <= book.in_flight.keys()


def _check_ready(book: Any, rows: dict[TaskRef, TaskRow]) -> None:
    assert book.ready.keys() <= rows.keys()
    for ref, mine in book.ready.items():
        assert (mine.state, mine.level, mine.ready_at) == (State.READY, rows[ref].level, rows[ref].ready_at)
        assert mine.queued_at == rows[ref].queued_at
    for ref, row in rows.items():
        window = book.lines.get(row.line).window
        assert (ref in window) == (ref in book.ready)
        assert ref in window or window._spilled


def _check_run(run: RunRow, rows: list[TaskRow]) -> None:
    if run.tasks == 0:
        assert not rows
        return
    counted = {state: sum(row.state is state for row in rows) for state in State}
    final = ("succeeded", "failed", "cancelled")
    missing = run.tasks - len(rows)
    assert missing >= 0 if run.state == "accepted" else not missing  # it grows
    assert run.unfinished == missing + sum(row.finished_at is None for row in rows)
    assert run.failed == sum(row.has_failed and not row.excused for row in rows)
    assert run.cancelled == counted[State.CANCELLED]
    assert run.rerun_pending or ((run.previous_state or run.state) in final) == (run.unfinished == 0)
    assert (run.state in final) == (run.finished_at is not None)


def call(function: str = "demo.f", **fields: Any) -> dict[str, Any]:
    """Write a task that calls a function; `args` go to the function."""
    args = fields.pop("args", {})
    once = {"once": True} if fields.pop("once", False) else {}
    return {"call": {"function": function, "args": args, **once}, **fields}


def job(**fields: Any) -> dict[str, Any]:
    """Write a task that runs a command."""
    return {"job": {"argv": ["true"]}, **fields}


def accept(
    rig: Rig, tasks: dict[str, Any], key: str = "rest", *, owner: str = "me", paused: bool = False, **top: Any
) -> RunId:
    """Accept a run as the gateway does: a row in the store, nothing else."""
    definition = Definition.accepted(compact({"workflow": "w", "tasks": tasks, **top}))
    run = make_run(owner, definition, RunRequest(key=key), now=rig.now, shards=rig.terms.shards, rng=rig.terms.rng)
    run.paused_at = rig.now if paused else None

    def insert(tx: Transaction) -> None:
        tx.write(Changes(definitions=[definition_row(definition, rig.now)]))
        tx.write(Changes(new_runs=[run]))

    rig.do(insert)
    return run.id


def begin(rig: Rig, tasks: dict[str, Any], **top: Any) -> RunId:
    """Submit a run of a workflow by message."""
    workflow = {"workflow": "w", "tasks": tasks, **top}
    accepted = rig.reply(Submit(owner="me", workflow=workflow, runs=[RunRequest(key="k")])).results[0]
    assert accepted.run is not None, accepted.problems
    return accepted.run


def finish(rig: Rig, hand: Hand, name: str, *, code: int = 0, output: Any = None) -> None:
    """Let a worker end a quick call, with success or with an exit code."""
    order = rig.take_order(name)
    if code:
        rig.deliver(hand.report(order, Outcome.FAILED, cause=Cause.EXIT, exit_code=code, message="no"))
    else:
        rig.deliver(hand.report(order, output=output))


@contextmanager
def in_parts(monkeypatch: pytest.MonkeyPatch, most: int = 0) -> Iterator[None]:
    """Let runs with more tasks than `most` that have ended go on as large ones do, in parts of one task."""
    with monkeypatch.context() as patch:
        patch.setattr(commands, "LARGE_TASKS", most)
        patch.setattr(chunked_writes, "PART_TASKS", 1)
        yield
