"""Behavior during and after RabbitMQ memory and disk alarms."""

from __future__ import annotations

import asyncio
import itertools
import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import aiormq
import pytest

from tests.support.servers.installation import LocalInstallation
from tests.support.servers.rabbitmq import RabbitMQNode
from tests.support.waiting import retry_until_success, wait_until
from warrener.broker.base import Message, QueueSubscription
from warrener.broker.permissions import get_pool_permissions
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.rabbitmq.errors import AMQP_ERRORS
from warrener.broker.topology import DISPATCH_EXCHANGE, get_dispatch_queue, get_upstream_exchange
from warrener.client.async_client import AsyncClient
from warrener.client.endpoints.runs import AsyncRun
from warrener.core.concurrency import cancel_and_wait
from warrener.core.errors import BrokerBlockedError, GatewayUnavailableError

pytestmark = pytest.mark.rabbitmq

JOBS = get_dispatch_queue("job")
WORKFLOW = {
    "workflow": "w",
    "params": {"code": 0},
    "tasks": {"t": {"shell": "exit $CODE", "env": {"CODE": "{{ params.code }}"}}},
}
MEMORY = ("vm_memory_monitor:set_vm_memory_high_watermark", "0.00001", "0.4")
DISK = ("rabbit_disk_monitor:set_disk_free_limit", '"1000GB"', '"50MB"')
_numbers = itertools.count()

Connect = Callable[[str], RabbitMQBroker]


@pytest.fixture
async def connect() -> AsyncIterator[Connect]:
    made: list[RabbitMQBroker] = []

    def connect(url: str) -> RabbitMQBroker:
        made.append(RabbitMQBroker.connect(url, name="test", timeout_s=1.0))
        return made[-1]

    yield connect
    async with asyncio.timeout(10):
        for broker in made:
            await broker.close()


@asynccontextmanager
async def alarm(node: RabbitMQNode, what: tuple[str, str, str] = MEMORY) -> AsyncIterator[Callable[[], None]]:
    """Raise a resource alarm. It is cleared on exit, or earlier if the test calls the yielded function."""
    function, too_low, usual = what

    def set_limit(limit: str) -> None:
        # The monitor does not wait for `rabbit_alarm`, which answers a query only after it has told the connections.
        node.evaluate(f"{function}({limit}), rabbit_alarm:get_alarms().")

    await asyncio.to_thread(set_limit, too_low)
    try:
        yield lambda: set_limit(usual)
    finally:
        await asyncio.to_thread(set_limit, usual)


def make_message(text: str) -> Message:
    return Message(DISPATCH_EXCHANGE, "job", "dispatches/1", text.encode(), f"m{next(_numbers)}")


async def receive_until(subscription: QueueSubscription, *expected: str) -> list[str]:
    """Receive and acknowledge messages until all wanted bodies have arrived, and return every body received."""
    seen: list[str] = []
    async with asyncio.timeout(10):
        while not set(expected) <= set(seen):
            deliveries = await subscription.receive(100)
            seen += [delivery.body.decode() for delivery in deliveries]
            await subscription.ack(deliveries)
    return seen


@pytest.mark.parametrize("what", [MEMORY, DISK], ids=["memory", "disk"])
async def test_alarm_blocks_publishers_while_consumers_continue(
    rabbitmq: RabbitMQNode, amqp_url: str, connect: Connect, what: tuple[str, str, str]
) -> None:
    broker = connect(amqp_url)
    jobs = await broker.subscribe([JOBS], prefetch=1)
    await broker.publish(make_message("before"))
    await broker.publish(make_message("waits in its queue"))
    async with alarm(rabbitmq, what):
        with pytest.raises(BrokerBlockedError, match=r"dispatches/1.*is blocked by a memory or disk alarm"):
            await broker.publish(make_message("on its way when the alarm began"))
        assert "is blocked" in broker.get_error()
        async with asyncio.timeout(5):
            await receive_until(jobs, "before", "waits in its queue")
    await broker.publish(make_message("after"))
    assert not broker.get_error()
    await receive_until(jobs, "after")


async def test_publishes_rejected_during_alarm_are_not_buffered(
    rabbitmq: RabbitMQNode, amqp_url: str, connect: Connect
) -> None:
    broker = connect(amqp_url)
    jobs = await broker.subscribe([JOBS], prefetch=1000)
    async with alarm(rabbitmq):
        with pytest.raises(BrokerBlockedError):
            await broker.publish(make_message("first"))
        tries = [asyncio.create_task(broker.publish(make_message(f"try {number}"))) for number in range(500)]
        answers = await asyncio.gather(*tries, return_exceptions=True)
        assert all(isinstance(answer, BrokerBlockedError) for answer in answers)
    await broker.publish(make_message("last"))
    # The first message was already in the connection when the alarm began. None of the other 500 was sent.
    assert set(await receive_until(jobs, "last")) <= {"first", "last"}


async def test_blocked_publish_completes_if_alarm_clears_before_timeout(
    rabbitmq: RabbitMQNode, amqp_url: str, connect: Connect
) -> None:
    broker = RabbitMQBroker.connect(amqp_url, name="long-timeout", timeout_s=60.0)
    try:
        jobs = await broker.subscribe([JOBS], prefetch=10)
        async with alarm(rabbitmq) as end:
            publishing = [asyncio.create_task(broker.publish(make_message(text))) for text in "abc"]
            await asyncio.to_thread(end)
            async with asyncio.timeout(60):
                await asyncio.gather(*publishing)
        assert sorted(await receive_until(jobs, *"abc")) == ["a", "b", "c"]
    finally:
        await broker.close()


async def test_client_can_connect_and_close_during_alarm(
    rabbitmq: RabbitMQNode, amqp_url: str, connect: Connect
) -> None:
    async with alarm(rabbitmq):
        broker = connect(amqp_url)
        await broker.declare([JOBS])
        with pytest.raises(BrokerBlockedError):
            await broker.publish(make_message("a"))
        async with asyncio.timeout(8):
            await broker.close()


# ── a full installation ─────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.slow
async def test_installation_survives_alarm_without_losing_runs(tmp_path: Path) -> None:
    fleet = LocalInstallation(tmp_path, database="sqlite", settings={"WARRENER_DISPATCH_TIMEOUT": "5s"})
    await asyncio.to_thread(fleet.__enter__)
    try:
        fleet.start("scheduler", "gateway", "job_submission")
        async with AsyncClient(f"unix:{fleet.state}/gateway.sock", token="") as client:
            first = await _when_up(client)
            await first.wait(30)
            async with alarm(fleet.rabbitmq):
                during = [await client.submit(WORKFLOW, {"code": number % 2}) for number in range(10)]
                # A probe may time out before the broker has said that it is blocked.
                cause = "is blocked by a memory or disk alarm"
                health = await wait_until(client.get_health, lambda health: cause in health.broker_error)
                assert health.store
                assert not health.broker
                assert (await during[0].status()).state != "succeeded"
                await wait_until(lambda: "the broker is blocked" in fleet.read_log("scheduler"))
            ends = [(await run.wait(30)).state for run in during]
            assert ends == ["succeeded", "failed"] * 5
            await wait_until(
                client.get_health, lambda health: health.broker
            )  # The gateway caches its health for a second.
    finally:
        await asyncio.to_thread(fleet.__exit__, None, None, None)


@pytest.mark.slow
async def test_alarm_that_a_pool_causes_is_reported_and_ends_when_its_user_is_deleted(tmp_path: Path) -> None:
    """No permission or queue limit restricts uncommitted messages, so an administrator has to end this attack."""
    fleet, user = LocalInstallation(tmp_path, database="sqlite", settings={"WARRENER_SHARDS": "4"}), "pool.default.1"
    await asyncio.to_thread(fleet.__enter__)
    try:
        node = fleet.rabbitmq
        url = node.add_user(node.url, user, **get_pool_permissions("default")._asdict())
        node.ctl("set_vm_memory_high_watermark", "absolute", "400MB")
        fleet.start("scheduler", "gateway", "gossip", "job_submission")
        async with AsyncClient(f"unix:{fleet.state}/gateway.sock", token="") as client:
            await (await _when_up(client)).wait(120)
            attack = asyncio.create_task(_publish_without_commit(url))
            try:
                await wait_until(
                    lambda: client.get("alerts"), lambda alerts: "disk alarm" in str(alerts), timeout_s=120
                )
                during = [await client.submit(WORKFLOW) for _ in range(5)]
                channels = node.ctl("list_channels", "user", "messages_uncommitted")
                assert re.findall(r"^(\S+)\t[1-9]", channels, re.MULTILINE) == [user]
                await asyncio.to_thread(node.ctl, "delete_user", user)
                assert [(await run.wait(120)).state for run in during] == ["succeeded"] * 5
            finally:
                await cancel_and_wait(attack)
    finally:
        await asyncio.to_thread(fleet.__exit__, None, None, None)


async def _publish_without_commit(url: str) -> None:
    with suppress(*AMQP_ERRORS):
        async with aiormq.Connection(url) as connection:
            channel = await connection.channel(publisher_confirms=False)
            await channel.tx_select()
            for _ in range(1_000):
                await channel.basic_publish(bytes(2**20), exchange=get_upstream_exchange(), routing_key="requests")
            await connection.closing


async def _when_up(client: AsyncClient) -> AsyncRun:
    return await retry_until_success(lambda: client.submit(WORKFLOW), GatewayUnavailableError)
