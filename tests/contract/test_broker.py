"""Contract tests that every `Broker` implementation must pass. See `warrener.broker.base`."""

from __future__ import annotations

import asyncio
import gc
import itertools
import weakref
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import replace
from datetime import timedelta
from random import Random

import pytest

from tests.simulation.broker import SimBrokerServer
from tests.simulation.faults import FaultRates
from tests.simulation.loop import SimProcess
from tests.simulation.trace import Trace
from tests.support.waiting import retry_until_success
from warrener.broker.base import MAX_BODY_BYTES, Broker, BrokerDelivery, Message, QueueDeclaration, QueueSubscription
from warrener.broker.memory import MemoryBroker, MemoryBrokerServer
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.topology import (
    CONTROL_EXCHANGE,
    DEAD_LETTER_EXCHANGE,
    DEAD_LETTER_QUEUE,
    DISPATCH_EXCHANGE,
    EVENTS_EXCHANGE,
    REPORTS_EXCHANGE,
    get_control_queue,
    get_dispatch_queue,
    get_lock_queue,
)
from warrener.core.errors import BrokerUnavailableError, InvalidRequestError, QueueFullError, UnroutableError

Connect = Callable[[], Broker]

JOBS = get_dispatch_queue("job")
_numbers = itertools.count()


_SERVERS = {"rabbitmq": ("amqp_url", ""), "rabbitmq4": ("amqp4_url", ""), "quorum": ("amqp4_url", "?queues=quorum")}

_APPROXIMATE_LIMITS = "quorum queues keep their bounds about: some in flight more"
_SKIPPED_ON_QUORUM = {
    "test_full_rejecting_queue_raises_immediately_and_keeps_its_messages": _APPROXIMATE_LIMITS,
    "test_rejecting_queue_enforces_byte_limit": _APPROXIMATE_LIMITS,
    "test_concurrent_publishes_fill_rejecting_queue_exactly": _APPROXIMATE_LIMITS,
    "test_delivery_is_by_priority_then_fifo": "quorum queues have two priorities, 2 : 1",
    "test_paused_subscription_returns_prefetched_messages_and_receives_none": "quorum queues return in another order",
    "test_unused_queue_expires": "quorum queues expire some seconds late",
}
"""The tests that quorum queues cannot pass, with the reason. Only the ordering of urgent work depends on them."""


@pytest.fixture(
    params=[
        "memory",
        "simulated",
        pytest.param("rabbitmq", marks=pytest.mark.rabbitmq),
        pytest.param("rabbitmq4", marks=pytest.mark.rabbitmq4),
        pytest.param("quorum", marks=pytest.mark.rabbitmq4),
    ]
)
async def connect(request: pytest.FixtureRequest) -> AsyncIterator[Connect]:
    """Provide a function that opens a new connection to the same, initially empty, broker."""
    made: list[Broker] = []
    if request.param == "memory":
        node = MemoryBrokerServer()
        new: Connect = lambda: MemoryBroker(node)  # noqa: E731
    elif request.param == "simulated":
        loop = asyncio.get_running_loop()
        hub = SimBrokerServer(loop, Random(1), FaultRates(), Trace(loop.time))
        new = lambda: hub.connect(SimProcess("test"))  # noqa: E731
    else:
        if request.param == "quorum" and (why := _SKIPPED_ON_QUORUM.get(request.function.__name__)):
            pytest.skip(why)
        fixture, query = _SERVERS[request.param]
        url = request.getfixturevalue(fixture) + query
        new = lambda: RabbitMQBroker.connect(url, name="test")  # noqa: E731

    def connect() -> Broker:
        made.append(new())
        return made[-1]

    yield connect
    for broker in made:
        await broker.close()


@pytest.fixture
async def broker(connect: Connect) -> Broker:
    return connect()


def make_message(text: str = "", key: str = "job", exchange: str = DISPATCH_EXCHANGE, **more: object) -> Message:
    return Message(exchange, key, "dispatches/1", text.encode(), f"m{next(_numbers)}", **more)


async def publish(broker: Broker, *texts: str, **more: object) -> None:
    for text in texts:
        await broker.publish(make_message(text, **more))


async def receive_exactly(subscription: QueueSubscription, count: int, within_s: float = 10) -> list[BrokerDelivery]:
    """Receive exactly `count` deliveries."""
    taken: list[BrokerDelivery] = []
    async with asyncio.timeout(within_s):
        while len(taken) < count:
            taken += await subscription.receive(count - len(taken))
    return taken


def texts(deliveries: Sequence[BrokerDelivery]) -> list[str]:
    return [delivery.body.decode() for delivery in deliveries]


async def receives_nothing(broker: Broker, subscription: QueueSubscription) -> bool:
    """Return whether the subscription receives nothing while a probe message passes through another queue."""
    waiting = asyncio.create_task(subscription.receive(1))
    probe = QueueDeclaration(f"probe.{next(_numbers)}", exclusive=True)
    echo = await broker.subscribe([probe], prefetch=1)
    await broker.publish(make_message(key=probe.name, exchange=""))
    await receive_exactly(echo, 1)
    await echo.close()
    empty = not waiting.done()
    waiting.cancel()
    await asyncio.wait([waiting])
    return empty


# ── publishing ──────────────────────────────────────────────────────────────────────────────────────────


async def test_published_message_is_delivered_unchanged(broker):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    sent = make_message("hello", priority=7, reply_to="me", correlation_id="c", headers={"shard": "3"})
    await broker.publish(sent)
    [got] = await receive_exactly(subscription, 1)
    assert (got.queue, got.exchange, got.routing_key, got.kind) == (
        "dispatches.job",
        DISPATCH_EXCHANGE,
        "job",
        "dispatches/1",
    )
    assert (got.body, got.message_id, got.priority) == (b"hello", sent.message_id, 7)
    assert (got.reply_to, got.correlation_id, got.headers) == ("me", "c", {"shard": "3"})
    assert got.redelivered is False


async def test_best_effort_publish_drops_bad_messages_and_delivers_others(broker):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    lost = [
        make_message("lost", key="nobody"),
        make_message("x" * (MAX_BODY_BYTES + 1)),
        make_message("lost too", key="nobody"),
    ]
    await broker.publish_best_effort([make_message("one"), *lost[:2], make_message("two"), lost[2]])
    assert texts(await receive_exactly(subscription, 2)) == ["one", "two"]


async def test_empty_and_maximum_size_bodies_are_delivered(broker):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    await broker.publish(make_message(""))
    await broker.publish(make_message("x" * MAX_BODY_BYTES))
    assert [len(got.body) for got in await receive_exactly(subscription, 2)] == [0, MAX_BODY_BYTES]


async def test_oversized_body_is_rejected(broker):
    await broker.declare([JOBS])
    with pytest.raises(InvalidRequestError, match=r"1048577 bytes.*stage the data"):
        await broker.publish(make_message("x" * (MAX_BODY_BYTES + 1)))


async def test_mandatory_message_without_queue_raises_unroutable_error(broker):
    with pytest.raises(UnroutableError, match=r"dispatches/1.*warrener.dispatches.*'nowhere'"):
        await broker.publish(make_message(key="nowhere"))
    with pytest.raises(UnroutableError, match="default exchange"):
        await broker.publish(make_message(exchange="", key="nowhere"))


async def test_non_mandatory_message_without_queue_is_dropped(broker):
    await broker.publish(make_message(key="nowhere", mandatory=False))


async def test_unknown_exchange_is_rejected_and_connection_stays_usable(broker):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    with pytest.raises(InvalidRequestError, match="no exchange 'elsewhere'"):
        await broker.publish(make_message(exchange="elsewhere"))
    await publish(broker, "a")
    assert texts(await receive_exactly(subscription, 1)) == ["a"]


async def test_invalid_priority_or_key_is_rejected_and_connection_stays_usable(broker):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    with pytest.raises(InvalidRequestError, match="priority 10"):
        await publish(broker, "a", priority=10)
    with pytest.raises(InvalidRequestError, match="255 bytes"):
        await publish(broker, "a", key="k" * 256)
    await publish(broker, "b")
    assert texts(await receive_exactly(subscription, 1)) == ["b"]


async def test_concurrent_publishes_each_get_their_own_confirm(broker):
    subscription = await broker.subscribe([JOBS], prefetch=1000)
    keys = ["job" if number % 3 else "nowhere" for number in range(300)]
    answers = await asyncio.gather(*(broker.publish(make_message(key=key)) for key in keys), return_exceptions=True)
    assert [isinstance(answer, UnroutableError) for answer in answers] == [key == "nowhere" for key in keys]
    await receive_exactly(subscription, 200)


async def test_publish_can_be_cancelled(broker):
    await broker.declare([JOBS])
    publishing = asyncio.create_task(broker.publish(make_message("a")))
    publishing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await publishing
    await publish(broker, "b")


async def test_reply_is_routed_through_default_exchange(broker, connect):
    answers = await broker.subscribe([QueueDeclaration("answers-of-a-client", exclusive=True)], prefetch=10)
    await connect().publish(make_message("done", exchange="", key="answers-of-a-client"))
    [got] = await receive_exactly(answers, 1)
    assert (got.exchange, got.routing_key, got.body) == ("", "answers-of-a-client", b"done")


async def test_declare_returns_newly_created_queues(broker):
    assert await broker.declare([JOBS]) == [JOBS.name]
    assert await broker.declare([JOBS, QueueDeclaration("another")]) == ["another"]


async def test_subscriber_is_notified_of_missing_durable_queues(broker):
    lost: list[str] = []
    queues = [JOBS, get_dispatch_queue("env"), get_control_queue("me", "wake")]
    subscription = await broker.subscribe(queues, prefetch=10, on_queue_lost=lost.append)
    assert lost == ["dispatches.job", "dispatches.env"]
    await subscription.close()
    await broker.subscribe(queues, prefetch=10, on_queue_lost=lost.append)
    assert lost == ["dispatches.job", "dispatches.env"]


async def test_message_expires_in_queue(broker):
    await broker.declare([JOBS])
    await publish(broker, "old", expires=timedelta(milliseconds=1))
    await asyncio.sleep(0.05)  # Expiry depends on real time.
    await publish(broker, "new", expires=timedelta(minutes=1))
    assert texts(await receive_exactly(await broker.subscribe([JOBS], prefetch=10), 1)) == ["new"]


async def test_full_queue_drops_oldest_messages(broker):
    short = QueueDeclaration("short", [(EVENTS_EXCHANGE, "runs")], max_length=2)
    await broker.declare([short])
    await publish(broker, "a", "b", "c", key="runs", exchange=EVENTS_EXCHANGE)
    subscription = await broker.subscribe([short], prefetch=10)
    assert texts(await receive_exactly(subscription, 2)) == ["b", "c"]


async def test_full_rejecting_queue_raises_immediately_and_keeps_its_messages(broker):
    inbox = QueueDeclaration("inbox", [(REPORTS_EXCHANGE, "inbox")], max_length=3, rejects_when_full=True)
    await broker.declare([inbox])
    await publish(broker, *"abc", key="inbox", exchange=REPORTS_EXCHANGE)
    with pytest.raises(QueueFullError, match=r"the queue inbox is full \(limit: 3 messages.*retry"):
        await publish(broker, "d", key="inbox", exchange=REPORTS_EXCHANGE)
    subscription = await broker.subscribe([inbox], prefetch=10)
    got = await receive_exactly(subscription, 3)
    assert texts(got) == ["a", "b", "c"]
    await subscription.ack(got)
    await publish(broker, "e", key="inbox", exchange=REPORTS_EXCHANGE)
    assert texts(await receive_exactly(subscription, 1)) == ["e"]


async def test_rejecting_queue_enforces_byte_limit(broker):
    inbox = QueueDeclaration(
        "inbox", [(REPORTS_EXCHANGE, "inbox")], max_length=100, max_bytes=1000, rejects_when_full=True
    )
    await broker.declare([inbox])
    await publish(broker, "x" * 600, "y" * 400, key="inbox", exchange=REPORTS_EXCHANGE)
    with pytest.raises(QueueFullError, match=r"limit: 100 messages or 1,000 bytes"):
        await publish(broker, "z", key="inbox", exchange=REPORTS_EXCHANGE)


async def test_concurrent_publishes_fill_rejecting_queue_exactly(broker):
    inbox = QueueDeclaration("inbox", [(REPORTS_EXCHANGE, "inbox")], max_length=50, rejects_when_full=True)
    await broker.declare([inbox])
    messages = [
        make_message(str(number), key="inbox", exchange=REPORTS_EXCHANGE, priority=number % 10) for number in range(200)
    ]
    answers = await asyncio.gather(*(broker.publish(message) for message in messages), return_exceptions=True)
    stored = [message.body.decode() for message, answer in zip(messages, answers, strict=True) if answer is None]
    assert all(answer is None or isinstance(answer, QueueFullError) for answer in answers)
    assert len(stored) == 50
    subscription = await broker.subscribe([inbox], prefetch=200)
    assert sorted(texts(await receive_exactly(subscription, 50))) == sorted(stored)
    assert await receives_nothing(broker, subscription)


# ── routing ─────────────────────────────────────────────────────────────────────────────────────────────


async def test_direct_exchange_routes_by_exact_key(broker):
    jobs = await broker.subscribe([JOBS], prefetch=10)
    stages = await broker.subscribe([get_dispatch_queue("stage")], prefetch=10)
    await publish(broker, "s", key="stage")
    await publish(broker, "j")
    assert texts(await receive_exactly(jobs, 1)) == ["j"]
    assert texts(await receive_exactly(stages, 1)) == ["s"]


async def test_topic_exchange_copies_to_every_matching_queue(broker):
    alice = await broker.subscribe([get_control_queue("alice", "heartbeat", "wake")], prefetch=10)
    bob = await broker.subscribe([get_control_queue("bob", "heartbeat")], prefetch=10)
    await publish(broker, "w", key="wake", exchange=CONTROL_EXCHANGE)
    await publish(broker, "h", key="heartbeat", exchange=CONTROL_EXCHANGE)
    assert texts(await receive_exactly(alice, 2)) == ["w", "h"]
    assert texts(await receive_exactly(bob, 1)) == ["h"]


@pytest.mark.parametrize(
    ("pattern", "key", "expected"),
    [
        ("#", "a.b", True),
        ("*", "a", True),
        ("*", "a.b", False),
        ("a.#", "a", True),
        ("a.#.z", "a.b.c.z", True),
        ("a.*.z", "a.b.c.z", False),
        ("#.b.*", "a.b.c", True),
        ("#.b", "a.b.c", False),
    ],
)
async def test_topic_patterns(broker, pattern, key, expected):
    subscription = await broker.subscribe(
        [QueueDeclaration("q", [(EVENTS_EXCHANGE, pattern)], exclusive=True)], prefetch=1
    )
    sending = broker.publish(make_message("x", key=key, exchange=EVENTS_EXCHANGE))
    if expected:
        await sending
        await receive_exactly(subscription, 1)
    else:
        with pytest.raises(UnroutableError):
            await sending


async def test_fanout_exchange_ignores_routing_key(broker):
    dead_letters = await broker.subscribe([DEAD_LETTER_QUEUE], prefetch=10)
    await publish(broker, "p", key="whatever", exchange=DEAD_LETTER_EXCHANGE)
    assert texts(await receive_exactly(dead_letters, 1)) == ["p"]


async def test_queue_with_two_matching_bindings_gets_one_copy(broker):
    queue = QueueDeclaration("both", [(EVENTS_EXCHANGE, "runs"), (EVENTS_EXCHANGE, "#")], exclusive=True)
    subscription = await broker.subscribe([queue], prefetch=10)
    await publish(broker, "a", "b", key="runs", exchange=EVENTS_EXCHANGE)
    assert texts(await receive_exactly(subscription, 2)) == ["a", "b"]


async def test_one_subscription_consumes_several_queues(broker):
    shards = [QueueDeclaration(f"reports.{shard}", [(REPORTS_EXCHANGE, str(shard))]) for shard in range(5)]
    subscription = await broker.subscribe(shards, prefetch=100)
    for shard in range(5):
        await publish(broker, f"a{shard}", f"b{shard}", key=str(shard), exchange=REPORTS_EXCHANGE)
    got = await receive_exactly(subscription, 10)
    assert {delivery.queue for delivery in got} == {queue.name for queue in shards}
    for shard in range(5):
        assert [text for text in texts(got) if text.endswith(str(shard))] == [f"a{shard}", f"b{shard}"]


# ── ordering ────────────────────────────────────────────────────────────────────────────────────────────


async def test_urgent_messages_overtake_a_backlog_and_each_priority_keeps_its_order(broker):
    """This much holds for quorum queues too, which deliver two urgent messages for each ordinary one."""
    await broker.declare([JOBS])
    ordinary, urgent = ([f"{name} {n}" for n in range(12)] for name in ("ordinary", "urgent"))
    for text in ordinary + urgent:
        await publish(broker, text, priority=5 if text in urgent else 4)
    got = texts(await receive_exactly(await broker.subscribe([JOBS], prefetch=100), 24))
    assert [text for text in got[:18] if text in urgent] == urgent
    assert [text for text in got if text in ordinary] == ordinary


async def test_delivery_is_by_priority_then_fifo(broker):
    await broker.declare([JOBS])
    for priority in (0, 5, 9, 5, 0, 9):
        await publish(broker, f"{priority}", priority=priority)
        await publish(broker, f"{priority}'", priority=priority)
    got = texts(await receive_exactly(await broker.subscribe([JOBS], prefetch=100), 12))
    assert got == ["9", "9'", "9", "9'", "5", "5'", "5", "5'", "0", "0'", "0", "0'"]


async def test_receive_returns_available_messages_up_to_limit(broker):
    subscription = await broker.subscribe([JOBS], prefetch=100)
    await publish(broker, *"abcde")
    first = await receive_exactly(subscription, 2)
    assert texts(first) == ["a", "b"]
    assert texts(await receive_exactly(subscription, 3)) == ["c", "d", "e"]


# ── acknowledging and requeuing ─────────────────────────────────────────────────────────────────────────


async def test_prefetch_limits_unacknowledged_deliveries(broker):
    subscription = await broker.subscribe([JOBS], prefetch=3)
    await publish(broker, *"abcde")
    first = await receive_exactly(subscription, 3)
    assert await receives_nothing(broker, subscription)
    await subscription.ack(first[:1])
    assert texts(await receive_exactly(subscription, 1)) == ["d"]


async def test_only_unacknowledged_messages_are_redelivered(broker, connect):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    await publish(broker, *"abcdef")
    got = await receive_exactly(subscription, 6)
    await subscription.ack([got[4], got[1], got[0]])  # The first two deliveries, and one after a gap.
    await subscription.close()
    again = await receive_exactly(await connect().subscribe([JOBS], prefetch=10), 3)
    assert texts(again) == ["c", "d", "f"]
    assert all(delivery.redelivered for delivery in again)


async def test_out_of_order_and_repeated_acks_are_harmless(broker):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    await publish(broker, *"abcdefgh")
    got = await receive_exactly(subscription, 8)
    await asyncio.gather(subscription.ack(got[6:]), subscription.ack(got[:3]), subscription.ack([got[5], got[3]]))
    await subscription.ack(got)
    await subscription.ack([])
    await publish(broker, "i")
    assert texts(await receive_exactly(subscription, 1)) == ["i"]


async def test_requeued_messages_come_first_and_are_marked_redelivered(broker):
    subscription = await broker.subscribe([JOBS], prefetch=2)
    await publish(broker, *"abc")
    await subscription.requeue(await receive_exactly(subscription, 2))
    again = await receive_exactly(subscription, 2)
    assert texts(again) == ["a", "b"]
    assert all(delivery.redelivered for delivery in again)
    await subscription.ack(again)
    [last] = await receive_exactly(subscription, 1)
    assert (last.body, last.redelivered) == (b"c", False)


async def test_requeued_message_goes_to_another_consumer(broker, connect):
    greedy = await broker.subscribe([JOBS], prefetch=10)
    await publish(broker, "a")
    held = await receive_exactly(greedy, 1)
    other = await connect().subscribe([JOBS], prefetch=10)
    await greedy.pause()
    await greedy.requeue(held)
    assert texts(await receive_exactly(other, 1)) == ["a"]


async def test_ack_and_requeue_after_close_have_no_effect(broker, connect):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    await publish(broker, "a")
    held = await receive_exactly(subscription, 1)
    await subscription.close()
    await subscription.ack(held)
    await subscription.requeue(held)
    assert texts(await receive_exactly(await connect().subscribe([JOBS], prefetch=10), 1)) == ["a"]


async def test_competing_consumers_receive_disjoint_messages(broker, connect):
    one = await broker.subscribe([JOBS], prefetch=5)
    two = await connect().subscribe([JOBS], prefetch=5)
    await publish(broker, *"abcdefghij")
    got = texts(await receive_exactly(one, 5)) + texts(await receive_exactly(two, 5))
    assert sorted(got) == list("abcdefghij")


# ── pausing, closing ────────────────────────────────────────────────────────────────────────────────────


async def test_paused_subscription_returns_prefetched_messages_and_receives_none(broker, connect):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    await publish(broker, *"abc")
    held = await receive_exactly(subscription, 1)
    await subscription.pause()
    other = await connect().subscribe([JOBS], prefetch=10)
    got = await receive_exactly(other, 2)
    assert texts(got) == ["b", "c"]
    await other.close()
    assert await receives_nothing(broker, subscription)
    await subscription.ack(held)
    await subscription.resume()
    assert texts(await receive_exactly(subscription, 2)) == ["b", "c"]


async def test_pausing_and_resuming_twice_is_harmless(broker):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    for _ in range(2):
        await subscription.pause()
    for _ in range(2):
        await subscription.resume()
    await publish(broker, "a", "b")
    assert texts(await receive_exactly(subscription, 2)) == ["a", "b"]


async def test_closing_subscription_interrupts_pending_receive(broker):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    waiting = asyncio.create_task(subscription.receive(1))
    await asyncio.sleep(0)
    await subscription.close()
    with pytest.raises(BrokerUnavailableError, match="closed"):
        await waiting
    with pytest.raises(BrokerUnavailableError, match="closed"):
        await subscription.receive(1)
    await subscription.close()


async def test_cancelled_receive_loses_no_message(broker):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    waiting = asyncio.create_task(subscription.receive(1))
    await asyncio.sleep(0)
    publishing = asyncio.create_task(publish(broker, "a"))
    waiting.cancel()
    await asyncio.wait([waiting, publishing])
    assert texts(await receive_exactly(subscription, 1)) == ["a"]


async def test_closed_broker_requeues_deliveries_and_rejects_calls(broker, connect):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    await publish(broker, "a", "b")
    await receive_exactly(subscription, 1)
    await broker.close()
    await broker.close()
    assert broker.get_error()
    assert "closed" in broker.get_error()
    for call in (
        broker.publish(make_message()),
        broker.declare([JOBS]),
        broker.subscribe([JOBS], prefetch=1),
        subscription.receive(1),
    ):
        with pytest.raises(BrokerUnavailableError, match="closed"):
            await call
    again = await receive_exactly(await connect().subscribe([JOBS], prefetch=10), 2)
    assert sorted(texts(again)) == ["a", "b"]  # A quorum queue may return them in another order.


async def test_open_broker_becomes_ready(broker):
    await broker.declare([JOBS])
    await publish(broker, "a")
    assert not broker.get_error()
    assert not broker.get_error()


# ── queues ──────────────────────────────────────────────────────────────────────────────────────────────


async def test_redeclaring_queue_keeps_its_messages(broker, connect):
    await broker.declare([JOBS])
    await publish(broker, "a")
    await connect().declare([JOBS, JOBS])
    assert texts(await receive_exactly(await broker.subscribe([JOBS], prefetch=1), 1)) == ["a"]


async def test_conflicting_queue_arguments_raise_error_naming_difference(broker):
    await broker.declare([JOBS])
    other = replace(JOBS, max_length=5)
    for call in (broker.declare([other]), broker.subscribe([other], prefetch=1)):
        with pytest.raises(BrokerUnavailableError, match=r"dispatches.job exists with different arguments.*max.length"):
            await call
    await publish(broker, "a")  # The connection is still usable.
    assert texts(await receive_exactly(await broker.subscribe([JOBS], prefetch=1), 1)) == ["a"]


async def test_exclusive_queue_belongs_to_one_connection(broker, connect):
    await broker.subscribe([get_lock_queue("me", "wake")], prefetch=1)
    with pytest.raises(BrokerUnavailableError, match=r"control.me belongs to another connection"):
        await connect().subscribe([get_lock_queue("me", "wake")], prefetch=1)


async def test_exclusive_queue_is_deleted_when_subscription_closes(broker, connect):
    subscription = await broker.subscribe([get_control_queue("me", "wake")], prefetch=1)
    await subscription.close()
    with pytest.raises(UnroutableError):
        await publish(connect(), "w", key="wake", exchange=CONTROL_EXCHANGE)


async def test_unused_queue_expires(broker):
    await broker.declare([QueueDeclaration("brief", [(DISPATCH_EXCHANGE, "brief")], expires=timedelta(seconds=2))])
    await publish(broker, "a", key="brief")

    async def publish_until_it_is_gone():
        for _ in range(100):  # Expiry depends on real time.
            await asyncio.sleep(0.3)
            await publish(broker, "b", key="brief")

    with pytest.raises(UnroutableError):
        await publish_until_it_is_gone()


async def test_queue_with_consumer_does_not_expire(broker):
    brief = QueueDeclaration("brief", [(DISPATCH_EXCHANGE, "brief")], expires=timedelta(milliseconds=100))
    subscription = await broker.subscribe([brief], prefetch=1)
    await asyncio.sleep(0.3)  # Expiry depends on real time.
    await publish(broker, "a", key="brief")
    assert texts(await receive_exactly(subscription, 1)) == ["a"]


async def test_closed_subscriptions_are_garbage_collected(broker):
    stored = []
    for _ in range(3):
        subscription = await broker.subscribe([JOBS], prefetch=1)
        stored.append(weakref.ref(subscription))
        await subscription.close()
        await subscription.close()
        del subscription
    gc.collect()
    # A library may still hold a reference to the last subscription.
    assert [item() for item in stored[:2]] == [None, None]
    assert not broker.get_error()


async def test_subscription_continues_after_reconnect(broker):
    subscription = await broker.subscribe([JOBS], prefetch=10)
    broker.reconnect("the test says so")
    await retry_until_success(lambda: publish(broker, "later"), BrokerUnavailableError)
    assert texts(await receive_exactly(subscription, 1, within_s=30)) == ["later"]
