"""Tests that schedulers sharing a limit never exceed it in total, even when they stall or lose shards."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

import pytest

from tests.support.databases import NOW, RUN, make_task_row
from tests.support.sampling import case_count, sample
from tests.support.scheduler_harness import memory_store, run_sync
from warrener.core.errors import FencedError
from warrener.model.ids import RunId
from warrener.model.task_queues import TaskQueue
from warrener.model.task_states import TaskState
from warrener.scheduling.limits import LimitUse, SchedulerLimitShare
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener_services.control_plane.db.base import Store, Transaction
from warrener_services.control_plane.db.changes import ChangeSet, TaskChanges
from warrener_services.control_plane.db.rows.limits import LimitRow
from warrener_services.control_plane.db.rows.tasks import ConditionalTaskUpdate, TaskRow
from warrener_services.scheduler.loop.limit_allocator import inherit_allocations, rebalance_allocations
from warrener_services.scheduler.state.limits import SchedulerLimitShares

LIMIT_SIZE = 5
SHARDS = 4


@dataclass
class Scheduler:
    """One simulated scheduler.

    `pending_request` is a rebalancing request in progress, with the allocations object that it was built from.
    """

    name: str
    limits: SchedulerLimitShares = field(default_factory=SchedulerLimitShares)
    epochs: Mapping[int, int] = field(default_factory=dict)
    rows: list[TaskRow] = field(default_factory=list)
    pending_request: tuple[SchedulerLimitShares, dict[str, tuple[SchedulerLimitShare, int]]] | None = None


class SharedLimitModel:
    """Simulates schedulers that take shards from each other, dispatch tasks, stall, and resume with stale state."""

    def __init__(self, store: Store, rng: Random) -> None:
        self._store, self._rng = store, rng
        self._schedulers = [Scheduler(name) for name in ("a", "b", "c")]
        self._numbers = iter(range(10**6))
        self.action_counts: Counter[str] = Counter()

    def step(self) -> None:
        often, seldom = (
            (self._dispatch, self._dispatch, self._finish_task, self._request_allocation, self._rebalance),
            (self._acquire_shards, self._release),
        )
        action = self._rng.choice(seldom if self._rng.random() < 0.08 else often)
        with suppress(FencedError):
            action(self._rng.choice(self._schedulers))
            self.action_counts[action.__name__] += 1

    def settle(self) -> int:
        """Give every shard a leader, rebalance under steady demand, and return the sum of the allocations."""
        self._acquire_shards(self._schedulers[0], everything=True)
        for _ in range(4):
            for one in self._schedulers:
                self._load(one)
                one.pending_request = None
                one.limits.demands.clear()
                if one.epochs:
                    row = make_task_row(RUN, scheduling_key=SchedulingKey(TaskQueue("job"), (LimitUse("tape", 1),)))
                    one.limits.record_demand(row, row.scheduling_key, 3, ("limit", "tape"), NOW)
                self._rebalance(one)
        return sum(scheduler.limits.caps.get("tape", 0) for scheduler in self._schedulers if scheduler.epochs)

    def in_flight(self) -> int:
        counts = run_sync(self._store.read(lambda tx: tx.limits.count_in_flight(range(SHARDS))))
        return sum(use.units * count.tasks for count in counts for use in count.key.limits)

    def _acquire_shards(self, one: Scheduler, *, everything: bool = False) -> None:
        """Take over shards as if their leader had stopped responding, and usually load their tasks."""

        def take(tx: Transaction) -> None:
            rows = [row for row in tx.shards.list_all() if row.leader != one.name]
            rows = rows if everything else [row for row in rows if self._rng.random() < 0.5]
            inherit_allocations(tx, one.name, tx.shards.acquire(rows, one.name) if rows else {})

        run_sync(self._store.transact(take))
        if self._rng.random() < 0.8:
            self._load(one)

    def _release(self, one: Scheduler) -> None:
        some = {shard: epoch for shard, epoch in one.epochs.items() if self._rng.random() < 0.5}
        one.epochs = {}
        run_sync(self._store.transact(lambda tx: tx.shards.release(some)))

    def _load(self, one: Scheduler) -> None:
        def load(tx: Transaction) -> None:
            epochs = {row.shard: row.epoch for row in tx.shards.list_all() if row.leader == one.name}
            tx.shards.fence(epochs)
            one.limits, one.epochs = SchedulerLimitShares(), epochs
            one.rows = list(tx.tasks.list_in_flight(epochs)) if epochs else []
            one.limits.load(tx, one.name, epochs, one.rows)

        run_sync(self._store.transact(load))

    def _dispatch(self, one: Scheduler) -> None:
        use = LimitUse("tape", self._rng.choice((1, 2)))
        run = RunId(f"{next(self._numbers):016}")
        shard = self._rng.choice(list(one.epochs) or [0])
        row = make_task_row(
            run, 0, shard=shard, scheduling_key=SchedulingKey(TaskQueue("job"), (use,)), state=TaskState.RUNNING
        )
        if not one.epochs or one.limits.find_blocking_condition(row, row.scheduling_key, NOW):
            one.limits.record_demand(row, row.scheduling_key, 1, ("limit", "tape"), NOW)
            return
        one.rows.append(row)
        one.limits.count(row.limits, 1)
        self._write(one, ChangeSet(epochs=one.epochs, tasks=TaskChanges(new=[row])))

    def _finish_task(self, one: Scheduler) -> None:
        if not one.rows:
            return
        row = one.rows.pop(self._rng.randrange(len(one.rows)))
        row.state, row.finished_at = TaskState.SUCCEEDED, NOW
        one.limits.count(row.limits, -1)
        epochs = {row.shard: one.epochs.get(row.shard, -1)}
        self._write(
            one,
            ChangeSet(
                epochs=epochs, tasks=TaskChanges(updated=[ConditionalTaskUpdate(row, TaskState.RUNNING, row.attempt)])
            ),
        )

    def _write(self, one: Scheduler, changes: ChangeSet) -> None:
        try:
            run_sync(self._store.transact(lambda tx: tx.write(changes)))
        except FencedError:
            self._load(one)

    def _request_allocation(self, one: Scheduler) -> None:
        if one.pending_request is None:
            one.pending_request = one.limits, one.limits.build_requests()

    def _rebalance(self, one: Scheduler) -> None:
        self._request_allocation(one)
        assert one.pending_request is not None
        (limits, request), one.pending_request = one.pending_request, None
        is_stale = limits is not one.limits
        found = run_sync(
            self._store.transact(lambda tx: rebalance_allocations(tx, one.name, one.epochs, request, lambda: is_stale))
        )
        if not is_stale:
            limits.caps = {name: cap for name, (cap, _) in found.items()}
            limits.demands.clear()


@pytest.mark.sampled
@pytest.mark.expensive
@pytest.mark.parametrize(
    "seed", sorted({411, 691, 9980, *sample(range(int(os.environ.get("TEST_LIMITS", "1000"))), case_count(25))})
)
def test_schedulers_never_exceed_shared_limit_in_total(seed: int) -> None:
    with memory_store(SHARDS) as store:
        run_sync(store.transact(lambda tx: tx.limits.set(LimitRow("tape", LIMIT_SIZE, "anna", "", NOW))))
        model = SharedLimitModel(store, Random(seed))
        for _ in range(150):
            model.step()
            assert model.in_flight() <= LIMIT_SIZE, model.action_counts
        assert model.settle() == LIMIT_SIZE, "a part of the limit is lost"
