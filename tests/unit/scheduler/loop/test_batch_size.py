"""Tests for how many messages the scheduler takes into one round, and in what order."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Any

from warrener.broker.base import BrokerDelivery
from warrener_services.scheduler.loop.input_buffer import MAX_ROUND_MESSAGES, IncomingMessageBuffer, MessageBatchSizer


def delivery(name: str, priority: int = 4, size_bytes: int = 2) -> BrokerDelivery:
    return BrokerDelivery("q", "x", "k", "submit/1", b"x" * size_bytes, name, False, priority, None, None, {}, name)


def test_batch_grows_after_short_rounds_and_shrinks_after_long_one() -> None:
    sizer = MessageBatchSizer()
    limits = []
    for _ in range(8):
        limits.append(sizer.get_submission_limit(0.0))
        sizer.adapt(submissions=limits[-1], seconds=0.001)
    assert limits == [1, 2, 4, 8, 16, 32, 64, 64]
    sizer.adapt(submissions=3, seconds=0.5)
    assert sizer.get_submission_limit(0.0) == 32
    # The round was short but did not fill its batch, so the limit does not grow.
    sizer.adapt(submissions=3, seconds=0.001)
    assert sizer.get_submission_limit(0.0) == 32


def test_batches_stay_small_for_a_while_after_urgent_submission() -> None:
    sizer = MessageBatchSizer()
    for _ in range(4):
        sizer.adapt(submissions=sizer.get_submission_limit(0.0), seconds=0.001)
    sizer.record_batch([delivery("a"), delivery("b")], 10.0)
    assert (sizer.get_message_limit(10.0), sizer.get_submission_limit(10.0)) == (MAX_ROUND_MESSAGES, 16)
    sizer.record_batch([delivery("a"), delivery("b", priority=9)], 10.0)
    assert (sizer.get_message_limit(10.1), sizer.get_submission_limit(10.1)) == (1, 1)
    assert (sizer.get_message_limit(11.0), sizer.get_submission_limit(11.0)) == (MAX_ROUND_MESSAGES, 16)


async def test_small_submissions_are_batched_even_while_rounds_are_long() -> None:
    sizer = MessageBatchSizer()
    sizer.adapt(submissions=1, seconds=0.5)
    buffer = await make_filled_buffer([delivery(f"small {n}", size_bytes=200) for n in range(200)])
    assert len(buffer.take_batch(sizer.get_submission_limit(0.0), sizer.get_extra_bytes(0.0))) > 100
    buffer = await make_filled_buffer([delivery(f"large {n}", size_bytes=50_000) for n in range(200)])
    assert len(buffer.take_batch(sizer.get_submission_limit(0.0), sizer.get_extra_bytes(0.0))) == 1
    sizer.record_batch([delivery("a", priority=9)], 10.0)
    assert len(buffer.take_batch(sizer.get_submission_limit(10.1), sizer.get_extra_bytes(10.1))) == 1


def test_round_overlaps_another_only_with_at_least_as_many_messages() -> None:
    sizer = MessageBatchSizer()
    assert [sizer.can_overlap(waiting, 3, 10.0) for waiting in range(5)] == [False, False, False, True, True]
    assert sizer.can_overlap(1, 0, 10.0)


def test_overlapping_round_is_reserved_while_urgent_submissions_arrive() -> None:
    sizer = MessageBatchSizer()
    sizer.record_batch([delivery("a", priority=9)], 10.0)
    assert not sizer.can_overlap(100, 1, 10.1)
    assert sizer.can_overlap(100, 1, 11.0)


class PreloadedSubscription:
    """A subscription that returns the given deliveries once and then blocks forever."""

    def __init__(self, deliveries: Sequence[BrokerDelivery]) -> None:
        self._left = [deliveries]
        self.settled: list[BrokerDelivery] = []

    async def receive(self, limit: int) -> Sequence[BrokerDelivery]:
        if self._left:
            return self._left.pop()
        return await asyncio.get_running_loop().create_future()

    async def ack(self, deliveries: Iterable[BrokerDelivery]) -> None:
        self.settled.extend(deliveries)


async def make_filled_buffer(deliveries: Sequence[BrokerDelivery]) -> IncomingMessageBuffer:
    return await make_buffer_from_subscription(PreloadedSubscription(deliveries))


async def make_buffer_from_subscription(subscription: Any) -> IncomingMessageBuffer:
    updates = asyncio.Event()
    buffer = IncomingMessageBuffer(subscription, updates)
    buffer_task = asyncio.create_task(buffer.run())
    await updates.wait()
    buffer_task.cancel()
    return buffer


async def test_buffer_orders_by_priority_then_by_arrival() -> None:
    subscription: Any = PreloadedSubscription(
        [delivery("a"), delivery("b"), delivery("c", 9), delivery("d", 0), delivery("e", 9)]
    )
    buffer = await make_buffer_from_subscription(subscription)
    assert buffer.is_urgent
    first, rest = buffer.take_batch(3), buffer.take_batch(10)
    assert [item.message_id for item in (*first, *rest)] == ["c", "e", "a", "b", "d"]
    assert not buffer
    await buffer.ack(first)
    assert subscription.settled == first
