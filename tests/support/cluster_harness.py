"""A yard: schedulers on rigs that share one store, and workers that take orders and sleep, in simulated time."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from datetime import timedelta
from random import Random
from typing import Any

from tests.support.scheduler_harness import Hand, Rig
from warrener.broker.base import Message
from warrener.core.errors import Cause, Fenced
from warrener.core.ids import RunId, shard_of
from warrener.core.json_utils import compact
from warrener.core.kinds import Kind
from warrener.db.base import Changes, Transaction
from warrener.db.rows.commands import Wish
from warrener.db.rows.configuration import FileVersion
from warrener.db.rows.limits import LimitRow
from warrener.messages.base import Body
from warrener.messages.control import Demand
from warrener.messages.dispatches import Grant, Order
from warrener.messages.heartbeats import Attributes
from warrener.messages.reports import Outcome, Reports
from warrener.messages.submissions import Acceptance, RunRequest, Submit
from warrener.scheduling.limits import StartRate
from warrener.workflow.scheduling_policy import read_scheduling
from warrener_services.scheduler.dispatch.limits import inherit


def nap(
    seconds: float, *, fails: bool = False, resources: Mapping[str, Any] | None = None, **fields: Any
) -> dict[str, Any]:
    """Write a job that takes so long."""
    asks = {} if resources is None else {"resources": resources}
    return {"job": {"argv": ["fail" if fails else "sleep", str(seconds)], **asks}, **fields}


def naps(number: int, seconds: float, **fields: Any) -> dict[str, Any]:
    return {f"t{n}": nap(seconds, **fields) for n in range(number)}


@dataclass
class Start:
    """An attempt that a worker has begun."""

    order: Order
    grant: Grant
    worker: str
    at_s: float
    ends_s: float


class Peer(Rig):
    """One of several schedulers."""

    def __init__(self, yard: Yard, name: str, first: Rig | None) -> None:
        self.yard, self.name, self._first = yard, name, first
        super().__init__(seed=yard.rng.getrandbits(32))

    def own(self, only: Collection[int] = ()) -> None:
        """Take more shards, and read the book."""
        self.store = (self._first or self).store
        peers = self.engine.book.peers
        peers.name, peers.others = self.name, {*self.yard.names} - {self.name}

        def take(tx: Transaction) -> dict[int, int]:
            new = [row for row in tx.shards.all() if row.shard in only and row.owner != self.name]
            inherit(tx, self.name, tx.shards.take(new, self.name) if new else ())
            return {row.shard: row.epoch for row in tx.shards.all() if row.owner == self.name}

        self.epochs = self.do(take)
        self.do(lambda tx: self.engine.load(tx, self.epochs, self.now))

    def _publish(self, message: Message) -> None:
        super()._publish(message)
        self.yard.queued += [(message.routing_key, order) for order in self.orders]
        self.orders.clear()
        for hint in self.hints:
            for other in self.yard.rigs if isinstance(hint, Demand) else ():
                other.engine.book.peers.hear(hint, self.now)
        self.hints.clear()


class Yard:
    """Schedulers, their workers, and every start."""

    def __init__(self, schedulers: int = 1, *, seed: int = 1, step_s: float = 1.0, **file: Any) -> None:
        self.rng, self.step_s, self.now_s = Random(seed), step_s, 0.0
        self.names = [f"scheduler-{n}" for n in range(schedulers)]
        self.rigs: list[Peer] = []
        self.hands: dict[str, Hand] = {}
        self.said: dict[str, dict[str, Any]] = {}
        self.slowness: dict[str, float] = {}
        self.queued: list[tuple[str, Order]] = []
        self.running: list[Start] = []
        self.starts: list[Start] = []
        self._beaten_s = 0.0
        for n, name in enumerate(self.names):
            self.rigs.append(Peer(self, name, self.rigs[0] if n else None))
            self.rigs[n].hands = self.hands
            self.rigs[n].own(range(n, 4, schedulers))
        self.rig = self.rigs[0]
        if file:
            self.apply(**file)

    def apply(self, **file: Any) -> None:
        """Apply a scheduling file, as the gateway does."""
        version = self.rig.do(lambda tx: tx.scheduling.version()) + 1
        self.rig.do(lambda tx: tx.scheduling.add(FileVersion(version, compact(file), "anna", self.rig.now)))
        for name, most in read_scheduling(file).quota_bounds.items():
            self.limit(name, most)
        self.work(1)

    def limit(self, name: str, most: int = 1_000_000, rate: StartRate | None = None) -> None:
        self.rig.do(lambda tx: tx.limits.set(LimitRow(name, most, "anna", "", self.rig.now, rate)))

    def hire(
        self, name: str, slots: int = 4, *, site: str = "local", has: Mapping[str, Any] | None = None, **said: Any
    ) -> None:
        """Start a worker of jobs with attributes, and with further fields of its heartbeats."""
        self.hands[name] = Hand(name, Kind.JOB, slots=slots, site=site)
        attributes = Attributes(**{"cores": 8, "memory_mib": 16_384, **(has or {})})
        self.said[name] = {"attributes": attributes, "digest": attributes.digest, **said}
        self.beat()

    def kill(self, name: str) -> None:
        del self.hands[name]
        self.running = [one for one in self.running if one.worker != name]

    def beat(self) -> None:
        self._beaten_s = self.now_s
        beats = [
            hand.beat(*(one.grant for one in self.running if one.worker == name), **self.said[name])
            for name, hand in self.hands.items()
        ]
        for rig in self.rigs:
            self.deliver(rig, *beats)

    def ask(
        self, tasks: Mapping[str, Any], owner: str = "me", top: Mapping[str, Any] | None = None, **asked: Any
    ) -> Acceptance:
        request = RunRequest(**{"key": str(self.rng.getrandbits(64)), **asked})
        message = Submit(owner=owner, workflow={"workflow": "w", "tasks": tasks, **(top or {})}, runs=[request])
        for rig in self.rigs:
            rig.now += timedelta(milliseconds=1)
        try:
            return self.rig.reply(message).results[0]
        except Fenced:
            self.rig.own()
            return self.rig.reply(message).results[0]

    def submit(
        self, tasks: Mapping[str, Any], owner: str = "me", top: Mapping[str, Any] | None = None, **asked: Any
    ) -> RunId:
        answer = self.ask(tasks, owner, top, **asked)
        assert answer.run is not None, answer.problems
        return answer.run

    def wish(self, run: RunId, what: Any, **detail: Any) -> None:
        wanted = [Wish(run, what, self.rig.now, detail=compact(detail) if detail else None)]
        self.rig.do(lambda tx: tx.write(Changes(wanted=wanted)))

    def of(self, run: RunId) -> list[Start]:
        return [one for one in self.starts if one.order.run == run]

    def work(self, seconds: float, until: Callable[[], object] = bool) -> None:
        """Let time pass, or less once something is true."""
        ends_s = self.now_s + seconds
        while self.now_s < ends_s and not until():
            self.now_s += self.step_s
            for rig in self.rigs:
                rig.now += timedelta(seconds=self.step_s)
            self._end()
            if self.now_s - self._beaten_s >= 5:
                self.beat()
            self._begin()

    def deliver(self, rig: Peer, *bodies: Body) -> None:
        """Let a scheduler tick, and trade; one that has lost shards finds that out, and begins again."""
        try:
            rig.deliver(*bodies)
            if len(self.rigs) > 1 and rig.engine.book.limits.caps:
                rig.trade()
        except (Fenced, AssertionError):
            before = rig.epochs
            rig.own()
            if rig.epochs == before:
                raise
            rig.deliver(*bodies)

    def _end(self) -> None:
        stopped = {stop.ref for hand in self.hands.values() for stop in hand.stops}
        over = [one for one in self.running if one.ends_s <= self.now_s or one.order.ref in stopped]
        self.running = [one for one in self.running if all(one is not other for other in over)]
        for rig in self.rigs:
            self.deliver(rig, *(self._report(one) for one in over if shard_of(one.order.run) in rig.epochs))

    def _report(self, one: Start) -> Reports:
        fails = one.order.body["argv"][0] == "fail" or one.ends_s > self.now_s
        one.ends_s = self.now_s
        how = {"outcome": Outcome.FAILED, "cause": Cause.EXIT, "exit_code": 1} if fails else {}
        return self.hands[one.worker].report(one.grant, seconds=self.now_s - one.at_s, **how)

    def _begin(self) -> None:
        """Let workers claim the orders that they have room for, the most urgent first."""
        free = {name: hand.slots for name, hand in self.hands.items()}
        for one in self.running:
            free[one.worker] -= one.order.weight
        waiting, self.queued, taken = sorted(self.queued, key=lambda one: -one[1].priority), [], []
        for queue, order in waiting:
            able = [name for name in free if queue in (f"worker.{name}", "dedicated" in self.said[name] or "job")]
            if able := [name for name in able if free[name] >= order.weight]:
                taken.append((self.hands[self.rng.choice(able)], order))
                free[taken[-1][0].name] -= order.weight
            else:
                self.queued.append((queue, order))
        for rig in self.rigs:
            if claims := [hand.claim(order) for hand, order in taken if shard_of(order.run) in rig.epochs]:
                self.deliver(rig, *claims)
        grants = {grant.ref: grant for hand in self.hands.values() for grant in hand.grants}
        for hand, order in taken:
            hand.grants.clear()
            if order.ref in grants:
                seconds = float(order.body["argv"][1]) * self.slowness.get(hand.name, 1)
                self.starts.append(Start(order, grants[order.ref], hand.name, self.now_s, self.now_s + seconds))
                self.running.append(self.starts[-1])
