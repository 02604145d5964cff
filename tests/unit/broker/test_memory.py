"""Tests for guarantees of the in-memory broker only: exact order, fairness, and one broker per URL and process."""

from __future__ import annotations

import asyncio
import gc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.broker.base import Message, QueueDeclaration
from warrener.broker.memory import MemoryBroker, matches_topic
from warrener.broker.topology import DISPATCH_EXCHANGE, get_dispatch_queue

JOBS = get_dispatch_queue("job")


def make_dispatch(text: str, priority: int = 0, key: str = "job") -> Message:
    return Message(DISPATCH_EXCHANGE, key, "dispatches/1", text.encode(), text, priority=priority)


async def test_message_goes_to_next_subscriber_if_receive_is_cancelled():
    broker = MemoryBroker()
    first, second = [await broker.subscribe([JOBS], prefetch=1) for _ in range(2)]
    cancelled, other = asyncio.create_task(first.receive(1)), asyncio.create_task(second.receive(1))
    await asyncio.sleep(0)
    await broker.publish(make_dispatch("a"))
    cancelled.cancel()
    [got] = await asyncio.wait_for(other, 1)
    assert got.body == b"a"


async def test_message_goes_to_next_subscriber_if_subscription_is_paused():
    broker = MemoryBroker()
    first, second = [await broker.subscribe([JOBS], prefetch=1) for _ in range(2)]
    paused, other = asyncio.create_task(first.receive(1)), asyncio.create_task(second.receive(1))
    await asyncio.sleep(0)
    await broker.publish(make_dispatch("a"))
    await first.pause()
    [got] = await asyncio.wait_for(other, 1)
    assert got.body == b"a"
    await broker.publish(make_dispatch("b"))
    await first.resume()
    [got] = await asyncio.wait_for(paused, 1)
    assert got.body == b"b"


async def test_waiting_subscriptions_receive_round_robin():
    broker = MemoryBroker()
    subscriptions = [await broker.subscribe([JOBS], prefetch=10) for _ in range(3)]
    receivers = [asyncio.create_task(subscription.receive(1)) for subscription in subscriptions]
    await asyncio.sleep(0)
    for text in "abc":
        await broker.publish(make_dispatch(text))
    done = await asyncio.wait_for(asyncio.gather(*receivers), 1)
    assert [got.body for [got] in done] == [b"a", b"b", b"c"]


async def test_a_busy_queue_does_not_starve_another_of_the_same_subscription():
    broker = MemoryBroker()
    busy, quiet = JOBS, get_dispatch_queue("stage")
    subscription = await broker.subscribe([busy, quiet], prefetch=100)
    for number in range(10):
        await broker.publish(make_dispatch(f"busy {number}"))
    await broker.publish(make_dispatch("calm", key="stage"))
    assert [(await subscription.receive(1))[0].body for _ in range(2)] == [b"busy 0", b"calm"]


async def test_publishing_in_a_loop_lets_others_run():
    broker = MemoryBroker()
    await broker.declare([JOBS])
    other_turns = 0

    async def other() -> None:
        nonlocal other_turns
        while True:
            other_turns += 1
            await asyncio.sleep(0)

    task = asyncio.create_task(other())
    for number in range(1000):
        await broker.publish(make_dispatch(str(number)))
    task.cancel()
    assert other_turns > 10


async def test_broker_state_is_discarded_with_last_connection_to_url():
    broker = MemoryBroker.connect("memory://here")
    await broker.declare([QueueDeclaration("kept", [(DISPATCH_EXCHANGE, "kept")])])
    await MemoryBroker.connect("memory://here").publish(make_dispatch("a", key="kept"))
    await broker.close()
    del broker
    gc.collect()
    with pytest.raises(Exception, match="no queue"):
        await MemoryBroker.connect("memory://here").publish(make_dispatch("a", key="kept"))


@given(st.lists(st.tuples(st.integers(0, 9), st.sampled_from(["keep", "settle", "give back"]))))
def test_requeueing_preserves_message_order(steps):
    """Each unacknowledged message is redelivered once, ordered by priority and then by arrival."""

    async def scenario() -> None:
        broker = MemoryBroker()
        subscription = await broker.subscribe([JOBS], prefetch=1000)
        for number, (priority, _) in enumerate(steps):
            await broker.publish(make_dispatch(str(number), priority=priority))
        left = {number: priority for number, (priority, _) in enumerate(steps)}
        taken = list(await subscription.receive(1000)) if steps else []
        for delivery in taken:
            number = int(delivery.body)
            if steps[number][1] == "settle":
                del left[number]
                await subscription.ack([delivery])
            elif steps[number][1] == "give back":
                await subscription.requeue([delivery])
        await subscription.close()
        again = await broker.subscribe([JOBS], prefetch=1000)
        got = [int(delivery.body) for delivery in await again.receive(1000)] if left else []
        assert got == sorted(left, key=lambda number: (-left[number], number))

    asyncio.run(scenario())


@given(st.lists(st.sampled_from(["a", "b", "c"]), max_size=5))
def test_topic_key_matches_itself_and_wildcards(words):
    key = ".".join(words)
    assert matches_topic("#", key)
    assert matches_topic(key, key)
    assert matches_topic(".".join("*" for _ in words), key)
    assert not matches_topic(key + ".d" if key else "d", key)
