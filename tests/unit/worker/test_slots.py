"""Tests for `SlotAllocator`, which tracks a worker's slots and the dispatches that wait for them."""

from __future__ import annotations

from typing import Any, cast

from tests.support.worker_harness import FakeScheduler
from warrener.model.task_kinds import TaskKind
from warrener.worker.models import DispatchDelivery
from warrener.worker.slots import SlotAllocator


def offer(pool: SlotAllocator, owner: FakeScheduler, numbers: range, **fields: Any) -> DispatchDelivery:
    delivery = DispatchDelivery(
        cast("Any", None), cast("Any", None), report_shard=0, direct=True, remaining=len(numbers)
    )
    pool.enqueue(delivery, [owner.make_dispatch(n, kind=TaskKind.CALL, app="app", **fields) for n in numbers])
    return delivery


def test_pool_has_capacity_while_slots_exceed_waiting_dispatches() -> None:
    slots, owner = SlotAllocator(4), FakeScheduler()
    offer(slots, owner, range(3))
    # The waiting dispatches are about to start, and a slow one must not cause further dispatches to be turned away.
    assert slots.has_capacity.is_set()
    offer(slots, owner, range(3, 4))
    assert not slots.has_capacity.is_set()
    started = [slots.take_next(lambda _: False) for _ in range(4)]
    assert not slots.has_capacity.is_set()
    for item in started:
        assert item is not None
        slots.release(item.dispatch)
    assert slots.has_capacity.is_set()


def test_waiting_multi_slot_dispatch_uses_up_capacity() -> None:
    slots, owner = SlotAllocator(4), FakeScheduler()
    offer(slots, owner, range(2))
    offer(slots, owner, range(2, 3), slots=3)
    assert slots.take_next(lambda _: False) is not None
    assert slots.take_next(lambda _: False) is not None
    assert slots.take_next(lambda _: False) is None
    assert (slots.free, slots.has_capacity.is_set()) == (2, False)
    slots.remove_waiting()
    assert slots.has_capacity.is_set()


def test_duplicate_dispatches_are_skipped_and_free_their_capacity() -> None:
    slots, owner = SlotAllocator(2), FakeScheduler()
    offer(slots, owner, range(2))
    assert slots.take_next(lambda _: True) is None
    assert (slots.free, slots.has_capacity.is_set()) == (2, True)


def test_withheld_slots_are_not_filled_and_running_attempts_continue() -> None:
    slots, owner = SlotAllocator(4), FakeScheduler()
    offer(slots, owner, range(4))
    assert slots.take_next(lambda _: False) is not None
    slots.set_limits(by_load=3, limit=None)
    assert slots.take_next(lambda _: False) is None
    assert (slots.available, slots.free, slots.has_capacity.is_set()) == (0, 3, False)
    slots.set_limits(by_load=4, limit=None)
    assert slots.available == -1
    slots.set_limits(by_load=0, limit=None)
    assert slots.take_next(lambda _: False) is not None


def test_pool_has_no_capacity_if_all_slots_are_withheld() -> None:
    slots = SlotAllocator(4)
    slots.set_limits(by_load=4, limit=None)
    assert not slots.has_capacity.is_set()
    slots.set_limits(by_load=3, limit=None)
    assert slots.has_capacity.is_set()
