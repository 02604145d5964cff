"""`RabbitMQBroker` when the server is killed, frozen or unreachable, or rejects the connection."""

from __future__ import annotations

import asyncio
import gc
import itertools
import shlex
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from pathlib import Path

import aio_pika
import pytest
from structlog.testing import capture_logs

import warrener
from tests.support.servers.rabbitmq import RabbitMQNode
from tests.support.waiting import retry_until_success, wait_until
from warrener.broker.base import BrokerDelivery, Message, QueueSubscription
from warrener.broker.factory import open_broker
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.topology import (
    CONTROL_EXCHANGE,
    DEAD_LETTER_EXCHANGE,
    DEAD_LETTER_QUEUE,
    DISPATCH_EXCHANGE,
    get_control_queue,
    get_dispatch_queue,
)
from warrener.core.errors import BrokerUnavailableError, InvalidSettingsError, UnroutableError

pytestmark = pytest.mark.rabbitmq

JOBS = get_dispatch_queue("job")
_numbers = itertools.count()

Connect = Callable[..., RabbitMQBroker]


@pytest.fixture
async def connect() -> AsyncIterator[Connect]:
    made: list[RabbitMQBroker] = []

    def connect(url: str, *, timeout_s: float = 2.0, heartbeat_s: int = 5) -> RabbitMQBroker:
        made.append(RabbitMQBroker.connect(url, name="test", timeout_s=timeout_s, heartbeat_s=heartbeat_s))
        return made[-1]

    yield connect
    for broker in made:
        await broker.close()


@pytest.fixture
def node(rabbitmq: RabbitMQNode) -> RabbitMQNode:
    return rabbitmq


def make_message(text: str, key: str = "job", exchange: str = DISPATCH_EXCHANGE) -> Message:
    return Message(exchange, key, "dispatches/1", text.encode(), f"m{next(_numbers)}")


async def receive_until(
    subscription: QueueSubscription, *expected: str, within_s: float = 30
) -> dict[str, BrokerDelivery]:
    """Receive messages until all wanted bodies have arrived, and return the latest delivery of each body."""
    seen: dict[str, BrokerDelivery] = {}
    async with asyncio.timeout(within_s):
        while not seen.keys() >= set(expected):
            for delivery in await subscription.receive(100):
                seen[delivery.body.decode()] = delivery
    return seen


async def publish_until_taken(broker: RabbitMQBroker, message: Message) -> None:
    await retry_until_success(lambda: broker.publish(message), BrokerUnavailableError)


@pytest.mark.slow
async def test_client_reconnects_after_broker_is_killed(node, amqp_url, connect):
    broker = connect(amqp_url)
    jobs = await broker.subscribe([JOBS], prefetch=2)
    wakes = await broker.subscribe([get_control_queue("me", "wake")], prefetch=10)
    for text in "abc":
        await broker.publish(make_message(text))
    held = list((await receive_until(jobs, "a", "b")).values())

    waiting = asyncio.create_task(receive_until(wakes, "w", within_s=240))  # This includes the broker's restart.
    await asyncio.to_thread(node.kill)
    with pytest.raises(BrokerUnavailableError, match=rf"127\.0\.0\.1:{node.port}") as caught:
        await broker.publish(make_message("lost"))
    assert "rabbits" not in str(caught.value)
    await jobs.ack(held)  # These deliveries belong to a closed connection, so this does nothing.
    await asyncio.to_thread(node.start)

    seen = await receive_until(jobs, "a", "b")
    assert all(seen[text].redelivered for text in "ab")
    await jobs.ack(held)
    await jobs.ack(seen.values())
    # Also marked as redelivered, because after a crash the broker cannot know that it was not.
    await receive_until(jobs, "c")
    await wait_until(lambda: not broker.get_error())  # The connection for publishing has its own backoff.
    # Each subscription recovers on its own. A message that is sent before its exclusive queue exists again is lost.
    while not waiting.done():
        await broker.publish_best_effort([make_message("w", key="wake", exchange=CONTROL_EXCHANGE)])
        await asyncio.wait([waiting], timeout=0.5)
    await waiting


@pytest.mark.slow
async def test_confirmed_messages_survive_kill_and_other_publishes_fail(node, amqp_url, connect):
    broker = connect(amqp_url)
    await broker.declare([JOBS])
    confirmed: list[str] = []
    errors: list[BaseException] = []
    enough = asyncio.Event()

    async def keep_publishing(name: str) -> None:
        for number in itertools.count():
            try:
                await broker.publish(make_message(f"{name}.{number}"))
            except BrokerUnavailableError as error:
                errors.append(error)
                return
            confirmed.append(f"{name}.{number}")
            if len(confirmed) >= 500:
                enough.set()

    async with asyncio.TaskGroup() as publishers:
        for name in range(50):
            publishers.create_task(keep_publishing(str(name)))
        await enough.wait()
        await asyncio.to_thread(node.kill)
    assert len(errors) == 50

    await asyncio.to_thread(node.start)
    subscription = await broker.subscribe([JOBS], prefetch=10_000)
    await receive_until(subscription, *confirmed)


@pytest.mark.slow
async def test_frozen_broker_is_detected_and_used_again_after_resuming(node, amqp_url, connect):
    broker = connect(amqp_url, heartbeat_s=1)
    jobs = await broker.subscribe([JOBS], prefetch=10)
    await broker.publish(make_message("a"))
    await jobs.receive(1)
    node.pause()
    try:
        with pytest.raises(BrokerUnavailableError, match="timed out"):
            await broker.publish(make_message("b"))

        async def has_detected_outage() -> bool:  # Each of the two connections detects the outage separately.
            return not (broker._publish_connection.is_connected or broker._consume_connection.is_connected)

        await wait_until(has_detected_outage)
    finally:
        node.unpause()
    await wait_until(lambda: not broker.get_error())
    await broker.publish(make_message("c"))
    seen = await receive_until(jobs, "a", "c")
    assert seen["a"].redelivered


@pytest.mark.slow
async def test_broker_down_at_startup_is_retried_and_logged_once(node, amqp_url, connect):
    await asyncio.to_thread(node.kill)
    try:
        with capture_logs() as logs:
            broker = connect(amqp_url, timeout_s=1.0)
            with pytest.raises(BrokerUnavailableError, match=rf"no connection to the broker at 127.0.0.1:{node.port}"):
                await broker.declare([JOBS])
            subscription = await broker.subscribe([JOBS], prefetch=10)
            assert broker.get_error()
    finally:
        await asyncio.to_thread(node.start)
    reported = [line for line in logs if line["event"] == "broker unreachable, retrying"]
    assert sorted(line["connection"] for line in reported) == ["test consume", "test publish"]
    assert reported[0]["broker"] == f"127.0.0.1:{node.port}"
    assert "rabbits" not in str(logs)
    await publish_until_taken(broker, make_message("a"))
    await receive_until(subscription, "a")


@pytest.mark.slow
async def test_deleted_queue_is_declared_and_consumed_again(amqp_url, connect):
    broker = connect(amqp_url)
    subscription = await broker.subscribe([JOBS], prefetch=10)
    async with await aio_pika.connect(amqp_url) as other, other.channel() as channel:
        await channel.queue_delete(JOBS.name)
    await publish_until_taken(broker, make_message("a"))
    await receive_until(subscription, "a")


async def test_deleted_exchange_is_declared_again(amqp_url, connect):
    broker = connect(amqp_url)
    await broker.declare([JOBS])
    async with await aio_pika.connect(amqp_url) as other, other.channel() as channel:
        await channel.exchange_delete(DISPATCH_EXCHANGE)
    with pytest.raises(BrokerUnavailableError, match=DISPATCH_EXCHANGE) as caught:
        await broker.publish(make_message("a"))
    assert not isinstance(caught.value, UnroutableError)

    async def routes_again() -> bool:
        with suppress(BrokerUnavailableError):
            await broker.declare([JOBS])
            await broker.publish(make_message("b"))
            return True
        return False

    await wait_until(routes_again)


async def test_subscription_recovers_after_queue_is_redeclared_with_other_arguments(amqp_url, connect):
    broker = connect(amqp_url)
    subscription = await broker.subscribe([JOBS], prefetch=10)
    async with await aio_pika.connect(amqp_url) as other, other.channel() as channel:
        with capture_logs() as logs:
            await channel.queue_delete(JOBS.name)
            await channel.declare_queue(JOBS.name, durable=True)

            async def reported() -> bool:
                return any("exists with different arguments" in str(line.get("reason")) for line in logs)

            with suppress(TimeoutError):  # The subscription may have redeclared its queue before this test did.
                await wait_until(reported, timeout_s=3)
        await channel.queue_delete(JOBS.name)
    await publish_until_taken(broker, make_message("a"))
    await receive_until(subscription, "a")


async def test_wrong_password_error_hides_password(amqp_url, connect):
    broker = connect(amqp_url.replace("rabbits", "hares"), timeout_s=1.0)
    for call in (broker.publish(make_message("a")), broker.declare([JOBS])):
        with pytest.raises(
            BrokerUnavailableError, match="rejected the user name or password; check WARRENER_BROKER"
        ) as caught:
            await call
        assert "hares" not in str(caught.value)
    assert broker.get_error()


async def test_wrong_virtual_host_is_reported(node, connect):
    broker = connect(node.url + "burrow", timeout_s=1.0)
    with pytest.raises(BrokerUnavailableError, match="rejected the virtual host"):
        await broker.publish(make_message("a"))


async def test_broker_type_is_chosen_by_url(amqp_url):
    broker = open_broker(amqp_url, name="test")
    assert isinstance(broker, RabbitMQBroker)
    await broker.close()
    with pytest.raises(InvalidSettingsError, match="WARRENER_BROKER") as caught:
        open_broker("redis://user:secret@host", name="test")
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("url", ["", "localhost", "amqp://", "amqp:///vhost"])
def test_invalid_broker_url_is_rejected(url):
    with pytest.raises(InvalidSettingsError, match="WARRENER_BROKER"):
        open_broker(url, name="test")


async def test_memory_brokers_with_same_url_share_queues():
    here, there = open_broker("memory://", name="here"), open_broker("memory://", name="there")
    subscription = await here.subscribe([JOBS], prefetch=1)
    await there.publish(make_message("a"))
    assert len(await subscription.receive(1)) == 1


@pytest.mark.slow
async def test_broker_can_be_closed_at_any_stage_of_connecting(node: RabbitMQNode, amqp_url: str) -> None:
    for number in range(60):
        broker = RabbitMQBroker.connect(amqp_url, name="test")
        subscribing = asyncio.create_task(broker.subscribe([JOBS], prefetch=1))
        await asyncio.sleep(number * 0.0007)
        async with asyncio.timeout(20):
            await broker.close()
        subscribing.cancel()
        await asyncio.wait([subscribing])
        if not subscribing.cancelled():
            subscribing.exception()


@pytest.mark.slow
async def test_policy_limits_existing_dead_letter_queue(node, amqp_url, connect):
    """docs/operating/deploying.md recommends a policy, because the arguments of an existing queue cannot change."""
    vhost = amqp_url.rpartition("/")[2]
    text = (Path(warrener.__file__).parents[2] / "docs/operating/deploying.md").read_text()
    [command] = [line for line in text.splitlines() if "rabbitmqctl set_policy" in line]
    broker = connect(amqp_url)
    await broker.declare([DEAD_LETTER_QUEUE])
    for notification in "abc":
        await broker.publish(make_message(notification, exchange=DEAD_LETTER_EXCHANGE))
    node.ctl(*shlex.split(command.replace("-p warrener", f"-p {vhost}").replace("10000", "2"))[1:])
    await wait_until(lambda: node.ctl("list_queues", "-p", vhost, "--no-table-headers", "messages").split() == ["2"])
    dead_letters = await broker.subscribe([DEAD_LETTER_QUEUE], prefetch=10)
    assert (await receive_until(dead_letters, "b", "c")).keys() == {"b", "c"}


async def test_subscription_that_times_out_while_closing_returns_its_messages(amqp_url, connect, monkeypatch):
    monkeypatch.setattr("warrener.broker.rabbitmq.subscription._CLOSE_TIMEOUT_S", 0)
    broker = connect(amqp_url, timeout_s=30, heartbeat_s=60)
    first = await broker.subscribe([JOBS, get_control_queue("me", "wake")], prefetch=10)
    await broker.publish(make_message("a"))
    await receive_until(first, "a")
    await first.close()
    second = await broker.subscribe([JOBS], prefetch=10)
    assert (await receive_until(second, "a"))["a"].redelivered


async def test_short_subscriptions_and_declarations_leave_no_channels_in_memory(amqp_url, connect):
    broker = connect(amqp_url, timeout_s=30)

    async def count_channels_after(requests: int) -> int:
        for number in range(requests):
            await broker.declare([JOBS])
            subscription = await broker.subscribe([get_control_queue(f"me{number}", "wake")], prefetch=1)
            await broker.publish(make_message("reply", key="wake", exchange=CONTROL_EXCHANGE))
            await subscription.receive(1)
            await subscription.close()
        gc.collect()
        return sum(type(item) is aio_pika.Channel for item in gc.get_objects())

    before = await count_channels_after(2)
    assert await count_channels_after(20) <= before
