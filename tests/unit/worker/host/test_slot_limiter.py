"""Tests for `SlotLimiter`, which reduces a worker's slots because of a configured limit or host load."""

from __future__ import annotations

from pathlib import Path

from tests.support.spool import MemorySpool
from warrener.core.clock import SystemClock
from warrener.messages.dispatches import WorkerSlotLimit
from warrener.worker.host.load_throttle import HostLoadSample, LoadThresholds
from warrener.worker.host.slot_limiter import SlotLimiter
from warrener.worker.persistence.spool import WorkerStorage
from warrener.worker.slots import SlotAllocator


class ChangeCounter:
    """An `on_change` callback that counts its calls."""

    def __init__(self) -> None:
        self.times = 0

    def __call__(self) -> None:
        self.times += 1


def make_limiter(
    slots: SlotAllocator, spool: WorkerStorage, changes: ChangeCounter, memory_free: float = 0.5
) -> SlotLimiter:
    return SlotLimiter(
        slots, spool, SystemClock(), thresholds=lambda: LoadThresholds(3, 8, 0.08, 0.03),
        sample_host=lambda: HostLoadSample(0, 2, memory_free), on_change=changes,
    )  # fmt: skip


async def test_limit_reduces_slots_and_clearing_it_restores_them() -> None:
    slots, changes = SlotAllocator(4), ChangeCounter()
    one = make_limiter(slots, MemorySpool(), changes)
    await one.apply_limit(WorkerSlotLimit(slots=1, reason="a probe"))
    assert (slots.available, one.limit, changes.times) == (1, 1, 1)
    await one.apply_limit(WorkerSlotLimit(slots=1, reason="said again"))
    assert changes.times == 1
    await one.apply_limit(WorkerSlotLimit())
    assert (slots.available, one.limit, changes.times) == (4, None, 2)


async def test_limit_survives_worker_restart(tmp_path: Path) -> None:
    await make_limiter(SlotAllocator(4), WorkerStorage(tmp_path), ChangeCounter()).apply_limit(
        WorkerSlotLimit(slots=0, reason="drained")
    )
    slots = SlotAllocator(4)
    again = make_limiter(slots, WorkerStorage(tmp_path), ChangeCounter())
    await again.load()
    assert (slots.available, again.limit) == (0, 0)
    await again.apply_limit(WorkerSlotLimit())
    third = make_limiter(SlotAllocator(4), WorkerStorage(tmp_path), ChangeCounter())
    await third.load()
    assert third.limit is None


async def test_unreadable_limit_file_is_ignored(tmp_path: Path) -> None:
    (tmp_path / "journal").write_text("{")
    one = make_limiter(SlotAllocator(4), WorkerStorage(tmp_path), ChangeCounter())
    await one.load()
    assert one.limit is None


async def test_stricter_of_load_throttle_and_limit_applies(tmp_path: Path) -> None:
    slots, changes = SlotAllocator(4), ChangeCounter()
    one = make_limiter(slots, WorkerStorage(tmp_path), changes, memory_free=0.01)
    one.sample_load()
    assert (slots.available, one.withheld_by_load, changes.times) == (0, 4, 1)
    await one.apply_limit(WorkerSlotLimit(slots=3))
    assert slots.available == 0
