"""Tests for sharing one slot budget between the task queues of a multi-kind worker.

Rebalancing never interrupts a running attempt, and never loses or duplicates a slot.
"""

from __future__ import annotations

import asyncio
from datetime import timedelta
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from tests.support.worker_harness import FakeScheduler
from warrener.core.errors import InvalidSettingsError
from warrener.core.task_kinds import TaskKind
from warrener.messages.control import DEMAND_TTL_S, QueueDemand, SchedulerDemand
from warrener.messages.dispatches import Dispatch
from warrener.worker.slots import SlotPool
from warrener_plugins.autoscaler.multi_kind_worker import MultiKindWorker
from warrener_plugins.autoscaler.queue_slot_shifting import SlotBounds

BUDGET = 9
QUEUE_BOUNDS = {"env": SlotBounds(), "stage": SlotBounds(), "job": SlotBounds()}


class Member:
    """A fake worker for one task queue, with only the attributes that `MultiKindWorker` uses."""

    def __init__(self, slots: tuple[int, int]) -> None:
        self.slots = SlotPool(*slots)
        self.identity = SimpleNamespace(site=SimpleNamespace(name="here"))
        self.inbox = SimpleNamespace()
        self.ready = asyncio.Event()
        self.slot_updates: list[int] = []
        self.accepts_work = True

    def on_slots_changed(self) -> None:
        self.slot_updates.append(self.slots.offered)


class Worker:
    """A `MultiKindWorker` with three task queues and a manually advanced clock."""

    def __init__(self, **bounds: SlotBounds) -> None:
        self.now_s = 100.0
        task_queues = QUEUE_BOUNDS | bounds
        self.multi_kind_worker = MultiKindWorker(
            task_queues, BUDGET, cooldown=timedelta(seconds=3), rng=Random(1), now_s=lambda: self.now_s,
        )  # fmt: skip
        self.members = {
            task_queue: Member(self.multi_kind_worker.get_slot_bounds(task_queue)) for task_queue in task_queues
        }
        for task_queue, member in self.members.items():
            self.multi_kind_worker.join(task_queue, cast("Any", member))
        self._owner = FakeScheduler()
        self._n = 0

    def record_demand(self, **demand: int) -> None:
        task_queues = {
            task_queue: QueueDemand(in_flight=0, ready=number, queued=number) for task_queue, number in demand.items()
        }
        self.multi_kind_worker.record_demand(SchedulerDemand(scheduler="s", task_queues=task_queues))

    def begin(self, task_queue: str, slots: int = 1) -> Dispatch:
        self._n += 1
        dispatch = self._owner.make_dispatch(self._n, kind=TaskKind.JOB, slots=slots)
        self.members[task_queue].slots.acquire(dispatch)
        return dispatch

    @property
    def counts(self) -> dict[str, int]:
        return {task_queue: member.slots.count for task_queue, member in self.members.items()}

    @property
    def offered(self) -> dict[str, int]:
        return {task_queue: member.slots.offered for task_queue, member in self.members.items()}


@pytest.fixture
def worker() -> Worker:
    return Worker()


def test_slots_start_evenly_divided(worker: Worker) -> None:
    assert worker.counts == {"env": 3, "stage": 3, "job": 3}


def test_free_slots_move_immediately_and_change_is_announced(worker: Worker) -> None:
    worker.record_demand(job=50)
    worker.multi_kind_worker.rebalance()
    assert worker.counts == worker.offered == {"env": 1, "stage": 1, "job": 7}
    assert {task_queue: member.slot_updates[-1] for task_queue, member in worker.members.items()} == worker.counts


def test_busy_slot_moves_once_free_and_is_not_offered_meanwhile(worker: Worker) -> None:
    dispatches = [worker.begin("env") for _ in range(3)]
    worker.record_demand(job=50)
    worker.multi_kind_worker.rebalance()
    assert worker.counts == {"env": 3, "stage": 1, "job": 5}
    assert worker.offered == {"env": 1, "stage": 1, "job": 5}
    worker.members["env"].slots.release(dispatches[0])
    assert worker.counts == {"env": 2, "stage": 1, "job": 6}
    worker.members["env"].slots.release(dispatches[1])
    worker.members["env"].slots.release(dispatches[2])
    assert worker.counts == worker.offered == {"env": 1, "stage": 1, "job": 7}


def test_task_larger_than_its_shrunken_queue_returns_all_its_slots(worker: Worker) -> None:
    heavy = worker.begin("env", slots=3)
    worker.record_demand(job=50)
    worker.multi_kind_worker.rebalance()
    worker.members["env"].slots.release(heavy)
    assert (worker.counts, worker.members["env"].slots.free) == ({"env": 1, "stage": 1, "job": 7}, 1)


def test_rebalancing_respects_cooldown(worker: Worker) -> None:
    worker.record_demand(job=50)
    worker.multi_kind_worker.rebalance()
    worker.now_s += 2.9
    worker.record_demand(env=50)
    worker.multi_kind_worker.rebalance()
    assert worker.counts["job"] == 7
    worker.now_s += 1.7
    worker.multi_kind_worker.rebalance()
    assert worker.counts == {"env": 7, "stage": 1, "job": 1}


def test_expired_demand_moves_no_slots(worker: Worker) -> None:
    worker.record_demand(job=50)
    worker.now_s += DEMAND_TTL_S
    worker.multi_kind_worker.rebalance()
    assert worker.counts["job"] == 3


def test_demand_pinned_to_another_site_moves_no_slots(worker: Worker) -> None:
    task_queues = {"job": QueueDemand(in_flight=0, ready=50, queued=50, sites={"there": 50})}
    worker.multi_kind_worker.record_demand(SchedulerDemand(scheduler="s", task_queues=task_queues))
    worker.multi_kind_worker.rebalance()
    assert worker.counts["job"] == 3


def test_drained_kind_gains_no_slots_and_gives_up_its_own(worker: Worker) -> None:
    worker.members["job"].accepts_work = False
    worker.record_demand(job=50)
    worker.multi_kind_worker.rebalance()
    assert worker.counts["job"] == 3
    worker.record_demand(job=50, env=50)
    worker.multi_kind_worker.rebalance()
    assert worker.counts == {"env": 7, "stage": 1, "job": 1}


def test_unsatisfiable_bounds_are_rejected() -> None:
    with pytest.raises(InvalidSettingsError, match="minimums add up to 11 slots, but the worker has 9"):
        Worker(job=SlotBounds(9))
    with pytest.raises(InvalidSettingsError, match="a minimum of 4 slots but a maximum of 2"):
        Worker(job=SlotBounds(4, 2))


def test_random_operations_never_lose_or_duplicate_slots(worker: Worker) -> None:
    rng = Random(7)
    running: list[tuple[str, Dispatch]] = []
    for _ in range(2_000):
        worker.now_s += rng.random()
        task_queue = rng.choice(list(QUEUE_BOUNDS))
        slots = worker.members[task_queue].slots
        if slots.free > 0 and rng.random() < 0.6:
            running.append((task_queue, worker.begin(task_queue, rng.randint(1, slots.free))))
        elif running:
            task_queue, dispatch = running.pop(rng.randrange(len(running)))
            worker.members[task_queue].slots.release(dispatch)
        worker.record_demand(**{task_queue: rng.randint(0, 30) for task_queue in QUEUE_BOUNDS})
        worker.multi_kind_worker.rebalance()
        assert sum(worker.counts.values()) == BUDGET
        taken = {
            task_queue: sum(dispatch.slots for at, dispatch in running if at == task_queue)
            for task_queue in QUEUE_BOUNDS
        }
        for task_queue, member in worker.members.items():
            assert member.slots.count - member.slots.free == taken[task_queue] <= member.slots.count
