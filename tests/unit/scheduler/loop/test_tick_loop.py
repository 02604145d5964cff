"""Tests for overlapping rounds of the tick loop, especially what happens to a round when the previous one fails."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest

from tests.support.metrics import Scrape
from tests.support.scheduler_harness import SchedulerHarness, call
from warrener.broker.base import BrokerDelivery
from warrener.core.errors import StoreRejectedError, StoreUnavailableError
from warrener_services.scheduler.engine import PostCommitActions
from warrener_services.scheduler.loop import tick_loop
from warrener_services.scheduler.loop.input_buffer import IncomingMessageBuffer
from warrener_services.scheduler.loop.metrics import SchedulerMetrics
from warrener_services.scheduler.loop.tick_loop import TickLoop

FIRST, SECOND = (
    BrokerDelivery("q", "", "", "", name.encode(), name, False, 4, None, None, {}, None) for name in ("first", "second")
)


class _FakeInputBuffer:
    """An input buffer that returns one delivery per round."""

    def __init__(self, *waiting: BrokerDelivery) -> None:
        self.waiting = list(waiting)
        self.settled: list[BrokerDelivery] = []
        self.second_round = asyncio.Event()

    is_urgent = False

    def __len__(self) -> int:
        return len(self.waiting)

    def take_batch(self, limit: int, _light_bytes: int = 0) -> list[BrokerDelivery]:
        picked, self.waiting = self.waiting[:1], self.waiting[1:]
        if SECOND in picked:
            self.second_round.set()
        return picked if limit else []

    async def ack(self, deliveries: list[BrokerDelivery]) -> None:
        self.settled += deliveries


class _Store:
    """A store that fails the first round after the second round has started."""

    def __init__(self, buffer: _FakeInputBuffer) -> None:
        self._buffer = buffer
        self.applied: list[list[BrokerDelivery]] = []
        self.state_is_ahead = self.used_uncommitted_state = False

    async def apply(self, work: Any) -> Any:
        self.used_uncommitted_state |= self.state_is_ahead
        deliveries, _ = work(None)
        self.applied.append(deliveries.seen)
        if self.applied == [[FIRST]]:
            await self._buffer.second_round.wait()
            self.state_is_ahead = True
            raise RuntimeError("the write failed")
        return PostCommitActions()


class _HangingInputBuffer(_FakeInputBuffer):
    """An input buffer that hangs forever when it acknowledges deliveries."""

    async def ack(self, deliveries: list[BrokerDelivery]) -> None:
        if deliveries:
            await asyncio.Event().wait()


def make_tick_loop(store: Any, buffer: _FakeInputBuffer, updates: asyncio.Event) -> Any:
    def tick(_tx: object, deliveries: list[BrokerDelivery], *_: object, **__: object) -> Any:
        return SimpleNamespace(seen=list(deliveries)), None

    async def load() -> None:
        store.state_is_ahead = False

    async def capacity(_until: object) -> None: ...

    engine: Any = SimpleNamespace(state=SimpleNamespace(next_tick_at=None, epochs={}), tick=tick)
    publisher: Any = SimpleNamespace(
        take_confirmed=list, restore_confirmed=lambda _: None, publish=lambda *_: None, wait_for_capacity=capacity
    )
    clock: Any = SimpleNamespace(now=lambda: datetime.now(UTC))
    reports, submissions = cast("Any", buffer), cast("Any", _FakeInputBuffer())
    return TickLoop(
        engine,
        store,
        clock,
        publisher,
        guard=cast("Any", SimpleNamespace(record=AsyncMock(return_value=False))),
        reports=reports,
        submissions=submissions,
        wakeup=updates,
        load=load,
        plan_large_run=lambda _: None,
        request_rebalance=lambda: None,
        signal_events=lambda: None,
        on_commit=lambda: None,
        metrics=SchedulerMetrics(),
    )


async def test_round_never_builds_on_state_of_failed_round() -> None:
    buffer, until, updates = _FakeInputBuffer(FIRST, SECOND), asyncio.Event(), asyncio.Event()
    store = _Store(buffer)
    running = asyncio.create_task(make_tick_loop(store, buffer, updates).run(until))
    updates.set()
    async with asyncio.timeout(5):
        while len(buffer.settled) < 2:
            await asyncio.sleep(0)
    until.set()
    updates.set()
    await running
    assert not store.used_uncommitted_state
    assert store.applied == [[FIRST], [FIRST], [SECOND]]


async def test_tick_whose_commit_fails_is_counted_only_when_it_is_repeated(harness: SchedulerHarness) -> None:
    failures = [StoreRejectedError("the commit failed")]

    async def apply(work: Any) -> Any:
        def fail_after_work(tx: Any) -> Any:
            result = work(tx)
            if failures:
                raise failures.pop()
            return result

        return await harness.store.apply(fail_after_work)

    async def load() -> None:
        harness.transact(lambda tx: harness.engine.load(tx, harness.epochs, harness.now))

    loop = make_tick_loop(SimpleNamespace(apply=apply), _FakeInputBuffer(), asyncio.Event())
    exported: list[Any] = []
    loop._engine, loop._load, loop._export_spans = harness.engine, load, exported.append
    submission = harness.make_delivery(harness.make_submission({"a": call()}))
    await loop._handle([submission])
    await loop._handle([submission])  # The broker delivers it again.

    found = Scrape.from_samples(loop._metrics.iter_samples(shards_led=4))
    assert found.sum("warrener_scheduler_tick_failures_total") == 1
    assert found.sum("warrener_scheduler_tick_duration_seconds_count") == len(exported) == 2
    assert found.sum("warrener_runs_started_total") == 1


async def test_hanging_round_ends_session(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tick_loop, "_ROUND_TIMEOUT_S", 0.2)
    buffer, updates = _HangingInputBuffer(SECOND), asyncio.Event()
    updates.set()
    with pytest.raises(StoreUnavailableError, match="was abandoned"):
        async with asyncio.timeout(5):
            await make_tick_loop(_Store(buffer), buffer, updates).run(asyncio.Event())


@pytest.mark.slow
async def test_tick_is_repeated_for_as_long_as_runs_are_at_fault() -> None:
    buffer, updates, until = _FakeInputBuffer(), asyncio.Event(), asyncio.Event()
    left = [True] * 2_000
    tick_loop_under_test = make_tick_loop(_Store(buffer), buffer, updates)
    tick_loop_under_test._guard.record.side_effect = lambda *_: left.pop()

    async def tick(_: object, **__: object) -> None:
        if left:
            raise ValueError("a bad row")
        until.set()

    tick_loop_under_test._tick = tick
    await tick_loop_under_test._handle([FIRST])
    assert until.is_set()


@pytest.mark.parametrize(("refusals", "ticks"), [(1, [2, 2]), (4, [2, 2, 2, 2, 1, 1])])
async def test_batch_is_retried_whole_after_duplicate_key_conflict(refusals: int, ticks: list[int]) -> None:
    tick_loop_under_test, tried = make_tick_loop(_Store(_FakeInputBuffer()), _FakeInputBuffer(), asyncio.Event()), []

    async def tick(deliveries: list[BrokerDelivery], **_: object) -> None:
        tried.append(len(deliveries))
        if len(tried) <= refusals:
            raise StoreRejectedError("duplicate key")

    tick_loop_under_test._tick = tick
    tick_loop_under_test._engine.is_untouched = True
    await tick_loop_under_test._handle([FIRST, SECOND])
    assert tried == ticks


async def test_postponed_submission_is_acknowledged_by_next_tick() -> None:
    settled: list[list[BrokerDelivery]] = []

    async def settle(deliveries: Iterable[BrokerDelivery]) -> None:
        settled.append(list(deliveries))

    async def apply(work: Any) -> PostCommitActions:
        seen = work(None)[0].seen
        return PostCommitActions(postponed=[item for item in seen if item is SECOND and FIRST in seen])

    updates, until = asyncio.Event(), asyncio.Event()
    submissions = IncomingMessageBuffer(cast("Any", SimpleNamespace(ack=settle)), updates)
    submissions.add([FIRST, SECOND])
    updates.set()
    tick_loop_under_test = make_tick_loop(
        SimpleNamespace(apply=apply, state_is_ahead=False), _FakeInputBuffer(), updates
    )
    tick_loop_under_test._submissions = submissions
    running = asyncio.create_task(tick_loop_under_test.run(until))
    async with asyncio.timeout(5):
        while [SECOND] not in settled:
            await asyncio.sleep(0)
    until.set()
    updates.set()
    await running
    assert [some for some in settled if some] == [[FIRST], [SECOND]]


async def test_only_urgent_submission_starts_overlapping_round_under_urgent_load() -> None:
    started: list[list[BrokerDelivery]] = []
    written, updates, until = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def apply(work: Any) -> PostCommitActions:
        started.append(work(None)[0].seen)
        updates.set()
        await written.wait()
        return PostCommitActions()

    async def settle(_: object) -> None: ...

    urgent, another = replace(FIRST, priority=9), replace(SECOND, priority=9)
    submissions = IncomingMessageBuffer(cast("Any", SimpleNamespace(ack=settle)), updates)
    submissions.add([urgent])
    updates.set()
    tick_loop_under_test = make_tick_loop(
        SimpleNamespace(apply=apply, state_is_ahead=False), _FakeInputBuffer(FIRST, SECOND), updates
    )
    tick_loop_under_test._submissions = submissions
    running = asyncio.create_task(tick_loop_under_test.run(until))
    for _ in range(20):
        await asyncio.sleep(0)
    assert started == [[FIRST, urgent]]
    submissions.add([another])
    updates.set()
    async with asyncio.timeout(5):
        while len(started) < 2:
            await asyncio.sleep(0)
    assert started[1] == [SECOND, another]
    until.set()
    written.set()
    await running
