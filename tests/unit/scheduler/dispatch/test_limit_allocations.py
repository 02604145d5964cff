"""Several schedulers share a limit, and never exceed it together, whatever becomes of them."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

import pytest

from tests.support.databases import NOW, RUN, task_row
from tests.support.sampling import case_count, some
from tests.support.scheduler_harness import at_once, memory_store
from warrener.core.errors import Fenced
from warrener.core.ids import RunId
from warrener.core.task_queues import Lane, limits_in
from warrener.core.task_states import State
from warrener.db.base import Changes, Store, Transaction
from warrener.db.rows.limits import LimitRow
from warrener.db.rows.tasks import TaskChange, TaskRow
from warrener.scheduling.limits import Portion, uses_of
from warrener_services.scheduler.dispatch.limits import declare, inherit, trade
from warrener_services.scheduler.state.limits import OwnPortions

MOST = 5
SHARDS = 4


@dataclass
class Scheduler:
    """One of several; `asked` is a trade under way, with the limits as they were when it began."""

    name: str
    limits: OwnPortions = field(default_factory=OwnPortions)
    epochs: Mapping[int, int] = field(default_factory=dict)
    rows: list[TaskRow] = field(default_factory=list)
    asked: tuple[OwnPortions, dict[str, tuple[Portion, int]]] | None = None


class Deployment:
    """Schedulers that take shards from one another, order, freeze, and go on with what they knew."""

    def __init__(self, store: Store, chance: Random) -> None:
        self._store, self._chance = store, chance
        self._schedulers = [Scheduler(name) for name in ("a", "b", "c")]
        self._numbers = iter(range(10**6))
        self.seen: Counter[str] = Counter()

    def step(self) -> None:
        often, seldom = (self._order, self._order, self._end, self._ask, self._trade), (self._take, self._release)
        act = self._chance.choice(seldom if self._chance.random() < 0.08 else often)
        with suppress(Fenced):
            act(self._chance.choice(self._schedulers))
            self.seen[act.__name__] += 1

    def settle(self) -> int:
        """Let every shard have an owner, and all go on with what they want; return how much may be used together."""
        self._take(self._schedulers[0], everything=True)
        for _ in range(4):
            for one in self._schedulers:
                self._load(one)
                one.asked = None
                one.limits.wants.clear()
                if one.epochs:
                    row = task_row(RUN, lane="tape@job")
                    one.limits.want(row, row.line, 3, ("limit", "tape"), NOW)
                self._trade(one)
        return sum(one.limits.caps.get("tape", 0) for one in self._schedulers if one.epochs)

    def in_flight(self) -> int:
        standing = at_once(self._store.read(lambda tx: tx.limits.in_flight(range(SHARDS))))
        return sum(use.weight * one.tasks for one in standing for use in uses_of(limits_in(one.line)))

    def _take(self, one: Scheduler, *, everything: bool = False) -> None:
        """Take shards, as from an owner that seems silent, and read what their tasks are."""

        def take(tx: Transaction) -> None:
            rows = [row for row in tx.shards.all() if row.owner != one.name]
            rows = rows if everything else [row for row in rows if self._chance.random() < 0.5]
            inherit(tx, one.name, tx.shards.take(rows, one.name) if rows else {})

        at_once(self._store.transact(take))
        if self._chance.random() < 0.8:
            self._load(one)

    def _release(self, one: Scheduler) -> None:
        some = {shard: epoch for shard, epoch in one.epochs.items() if self._chance.random() < 0.5}
        one.epochs = {}
        at_once(self._store.transact(lambda tx: tx.shards.release(some)))

    def _load(self, one: Scheduler) -> None:
        def load(tx: Transaction) -> None:
            epochs = {row.shard: row.epoch for row in tx.shards.all() if row.owner == one.name}
            tx.shards.fence(epochs)
            one.limits, one.epochs = OwnPortions(), epochs
            one.rows = list(tx.tasks.in_flight(epochs)) if epochs else []
            for row in one.rows:
                one.limits.count(row.limits, 1)
            declare(tx, one.name, epochs, one.limits)

        at_once(self._store.transact(load))

    def _order(self, one: Scheduler) -> None:
        word = self._chance.choice(("tape", "tape*2"))
        run = RunId(f"{next(self._numbers):016}")
        shard = self._chance.choice(list(one.epochs) or [0])
        row = task_row(run, 0, shard=shard, lane=Lane(f"{word}@job"), state=State.RUNNING)
        if not one.epochs or one.limits.lacking(row, row.line, NOW):
            one.limits.want(row, row.line, 1, ("limit", "tape"), NOW)
            return
        one.rows.append(row)
        one.limits.count(row.limits, 1)
        self._write(one, Changes(epochs=one.epochs, new_tasks=[row]))

    def _end(self, one: Scheduler) -> None:
        if not one.rows:
            return
        row = one.rows.pop(self._chance.randrange(len(one.rows)))
        row.state, row.finished_at = State.SUCCEEDED, NOW
        one.limits.count(row.limits, -1)
        epochs = {row.shard: one.epochs.get(row.shard, -1)}
        self._write(one, Changes(epochs=epochs, tasks=[TaskChange(row, State.RUNNING, row.attempt)]))

    def _write(self, one: Scheduler, changes: Changes) -> None:
        try:
            at_once(self._store.transact(lambda tx: tx.write(changes)))
        except Fenced:
            self._load(one)

    def _ask(self, one: Scheduler) -> None:
        if one.asked is None:
            one.asked = one.limits, one.limits.asked()

    def _trade(self, one: Scheduler) -> None:
        self._ask(one)
        assert one.asked is not None
        (limits, asked), one.asked = one.asked, None
        is_stale = limits is not one.limits
        found = at_once(self._store.transact(lambda tx: trade(tx, one.name, one.epochs, asked, lambda: is_stale)))
        if not is_stale:
            limits.caps = {name: cap for name, (cap, _) in found.items()}
            limits.wants.clear()


@pytest.mark.parametrize(
    "seed", sorted({411, 691, 9980, *some(range(int(os.environ.get("TEST_LIMITS", "1000"))), case_count(25))})
)
def test_schedulers_never_exceed_a_limit_together(seed: int) -> None:
    with memory_store(SHARDS) as store:
        at_once(store.transact(lambda tx: tx.limits.set(LimitRow("tape", MOST, "anna", "", NOW))))
        deployment = Deployment(store, Random(seed))
        for _ in range(150):
            deployment.step()
            assert deployment.in_flight() <= MOST, deployment.seen
        assert deployment.settle() == MOST, "a part of the limit is lost"
