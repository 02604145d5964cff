"""How a connection and a full installation recover from network partitions, deleted queues and a wiped broker."""

from __future__ import annotations

import asyncio
import itertools
import shutil
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import aio_pika
import pytest
from structlog.testing import capture_logs

from tests.support.servers.installation import LocalInstallation
from tests.support.servers.proxy import FaultyProxy
from tests.support.servers.rabbitmq import RabbitMQNode
from tests.support.waiting import retry_until_success, wait_until
from warrener.api.runs import RunRequest
from warrener.broker.base import Message, QueueDeclaration, QueueSubscription
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.topology import DISPATCH_EXCHANGE, get_dispatch_queue
from warrener.client.async_client import AsyncClient
from warrener.client.endpoints.runs import AsyncRun
from warrener.core.errors import BrokerUnavailableError, GatewayUnavailableError

pytestmark = pytest.mark.rabbitmq

JOBS = get_dispatch_queue("job")
_numbers = itertools.count()

RECOVERY_S = 30.0
"""The time allowed for recovery. An idle machine needs 15 s, but test machines are rarely idle."""


def make_message(text: str) -> Message:
    return Message(DISPATCH_EXCHANGE, "job", "dispatches/1", text.encode(), f"m{next(_numbers)}")


async def receive_until(subscription: QueueSubscription, *expected: str, within_s: float = 30) -> None:
    seen: set[str] = set()
    async with asyncio.timeout(within_s):
        while not seen >= set(expected):
            deliveries = await subscription.receive(100)
            seen.update(delivery.body.decode() for delivery in deliveries)
            await subscription.ack(deliveries)


async def publish_until_taken(broker: RabbitMQBroker, text: str, within_s: float = 30) -> None:
    await retry_until_success(lambda: broker.publish(make_message(text)), BrokerUnavailableError, timeout_s=within_s)


def _has_noticed_outage(fleet: LocalInstallation, since: int) -> bool:
    """Return whether the scheduler has logged a broker outage after offset `since` of its log."""
    return "broker unreachable" in fleet.read_log("scheduler")[since:]


async def seconds_until(condition: Callable[[], Awaitable[bool]]) -> float:
    began_s = time.monotonic()
    await wait_until(condition)
    return time.monotonic() - began_s


@pytest.fixture
async def proxy(rabbitmq: RabbitMQNode) -> AsyncIterator[FaultyProxy]:
    async with FaultyProxy(rabbitmq.port) as made:
        yield made


@asynccontextmanager
async def connected(url: str) -> AsyncIterator[RabbitMQBroker]:
    broker = RabbitMQBroker.connect(url, name="test")
    try:
        yield broker
    finally:
        await broker.close()


def through(proxy: FaultyProxy, rabbitmq: RabbitMQNode, url: str) -> str:
    return url.replace(f":{rabbitmq.port}/", f":{proxy.port}/")


# ── one connection ──────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.slow
@pytest.mark.parametrize("directions", [("out", "back"), ("out",), ("back",)], ids=["both", "out", "back"])
async def test_silent_partition_is_detected_and_connection_recovers(rabbitmq, amqp_url, proxy, directions):
    async with connected(through(proxy, rabbitmq, amqp_url)) as broker:
        jobs = await broker.subscribe([JOBS], prefetch=10)
        await broker.publish(make_message("before"))
        await receive_until(jobs, "before")
        proxy.cut(*directions)

        async def has_detected_outage() -> bool:
            return bool(broker.get_error())

        await wait_until(has_detected_outage, timeout_s=60)
        proxy.heal()
        await publish_until_taken(broker, "after")
        await receive_until(jobs, "after")


@pytest.mark.slow
async def test_consumer_is_restored_after_repeated_connection_resets(rabbitmq, amqp_url, proxy):
    """Reset the connection 100 times, at every stage of connecting. The subscription must always resume."""
    async with connected(through(proxy, rabbitmq, amqp_url)) as broker, connected(amqp_url) as direct:
        jobs = await broker.subscribe([JOBS], prefetch=10)
        for number in range(100):
            await asyncio.sleep(number % 10 * 0.005)  # From immediately until well after the connection is established.
            proxy.reset()
            if number % 10 == 9:
                await direct.publish(make_message(f"after {number}"))
                await receive_until(jobs, f"after {number}", within_s=15)


async def test_slow_network_is_not_treated_as_outage(rabbitmq, amqp_url, proxy):
    async with connected(through(proxy, rabbitmq, amqp_url)) as broker:
        jobs = await broker.subscribe([JOBS], prefetch=10)
        proxy.delay_s = 0.3
        with capture_logs() as logs:
            await asyncio.gather(*(broker.publish(make_message(text)) for text in "abc"))
            await receive_until(jobs, *"abc")
        assert logs == []


async def test_ack_does_not_wait_for_a_pause_on_a_slow_network(rabbitmq, amqp_url, proxy):
    async with RabbitMQBroker.connect(through(proxy, rabbitmq, amqp_url), name="test") as broker:
        jobs = await broker.subscribe([JOBS], prefetch=10)
        await broker.publish(make_message("first"))
        deliveries = await jobs.receive(1)
        with capture_logs() as logs:
            proxy.cut("back")
            pausing = asyncio.create_task(jobs.pause())
            await asyncio.sleep(0)
            await jobs.ack(deliveries)
            assert not pausing.done()
            proxy.heal()
            await pausing
            await broker.publish(make_message("second"))
            await jobs.resume()
            (delivery,) = await jobs.receive(10)
        assert (delivery.body, delivery.redelivered, logs) == (make_message("second").body, False, [])


@pytest.mark.slow
async def test_consumer_is_notified_when_its_queue_is_deleted(amqp_url):
    lost: list[str] = []
    async with connected(amqp_url) as broker:
        await broker.declare([JOBS])
        jobs = await broker.subscribe([JOBS], prefetch=10, on_queue_lost=lost.append)
        assert lost == []
        async with await aio_pika.connect(amqp_url) as other, other.channel() as channel:
            await channel.queue_delete(JOBS.name)
        await publish_until_taken(broker, "again")
        await receive_until(jobs, "again")
        assert JOBS.name in lost


@pytest.mark.slow
@pytest.mark.parametrize("what", ["binding", "exchange"])
async def test_deleted_binding_or_exchange_is_restored_without_losing_queue(amqp_url, what, monkeypatch):
    monkeypatch.setattr("warrener.broker.rabbitmq.subscription._HEALTH_CHECK_INTERVAL_S", 0.2)
    lost: list[str] = []
    async with connected(amqp_url) as broker, connected(amqp_url) as sender:
        jobs = await broker.subscribe([JOBS], prefetch=10, on_queue_lost=lost.append)
        await sender.publish(make_message("before"))
        await receive_until(jobs, "before")
        lost.clear()
        async with await aio_pika.connect(amqp_url) as other, other.channel() as channel:
            if what == "exchange":
                await channel.exchange_delete(DISPATCH_EXCHANGE)
            else:
                await (await channel.get_queue(JOBS.name)).unbind(DISPATCH_EXCHANGE, "job")
        await publish_until_taken(sender, "after")
        await receive_until(jobs, "after")
        assert lost == []


@pytest.mark.slow
async def test_subscription_keeps_declaring_queues_while_a_slow_broker_makes_progress(rabbitmq, amqp_url, proxy):
    """The 150 bindings take 15 s, and the subscription's timeout is 10.5 s."""
    queues = [QueueDeclaration(f"q{n}", [(DISPATCH_EXCHANGE, f"key{key}") for key in range(15)]) for n in range(10)]
    proxy.delay_s = 0.05
    async with RabbitMQBroker.connect(through(proxy, rabbitmq, amqp_url), name="test", timeout_s=5) as broker:
        await retry_until_success(lambda: broker.declare([JOBS]), BrokerUnavailableError)
        await publish_until_taken(broker, "waiting")
        await receive_until(await broker.subscribe([*queues, JOBS], prefetch=10), "waiting", within_s=80)


async def test_conflicting_queue_is_reported_and_usable_once_fixed(amqp_url):
    async with connected(amqp_url) as broker:
        async with await aio_pika.connect(amqp_url) as other, other.channel() as channel:
            await channel.declare_queue(
                JOBS.name,
                durable=True,
                arguments={"x-max-priority": 3, "x-max-length-bytes": JOBS.max_bytes, "x-overflow": "drop-head"},
            )
        with pytest.raises(
            BrokerUnavailableError, match=r"dispatches\.job exists with different arguments.*x-max-priority"
        ):
            await broker.subscribe([JOBS], prefetch=10)
        async with await aio_pika.connect(amqp_url) as other, other.channel() as channel:
            await channel.queue_delete(JOBS.name)
        jobs = await broker.subscribe([JOBS], prefetch=10)
        await broker.publish(make_message("right"))
        await receive_until(jobs, "right")


# ── a full installation ─────────────────────────────────────────────────────────────────────────────────────────

APP = """
import asyncio
from warrener import task
@task(worker="calls")
async def nap(seconds: float = 0.0) -> float:
    await asyncio.sleep(seconds)
    return seconds
"""
CALL = {
    "workflow": "naps",
    "params": {"seconds": 0},
    "tasks": {"nap": {"call": {"function": "calls.nap", "args": {"seconds": "{{ params.seconds }}"}}}},
}
JOB = {"workflow": "jobs", "tasks": {"true": {"argv": ["true"]}}}


@asynccontextmanager
async def run_installation(directory: Path, *, slots: int = 50) -> AsyncIterator[tuple[LocalInstallation, AsyncClient]]:
    """Run an installation with one Python function worker."""
    fleet = LocalInstallation(directory, database="sqlite")
    await asyncio.to_thread(fleet.__enter__)
    try:
        (directory / "calls.py").write_text(APP)
        fleet.start("scheduler", "gateway")
        fleet.run(
            "calls",
            [sys.executable, "-m", "warrener_services.cli", "serve", "app", "calls"],
            PYTHONPATH=str(directory),
            WARRENER_SLOTS=str(slots),
        )
        async with AsyncClient(f"unix:{fleet.state}/gateway.sock", token="") as client:
            await (await submit_run(client)).wait(60)
            yield fleet, client
    finally:
        await asyncio.to_thread(fleet.__exit__, None, None, None)


async def submit_run(client: AsyncClient, workflow: dict[str, object] = CALL) -> AsyncRun:
    return await retry_until_success(lambda: client.submit(workflow), GatewayUnavailableError)


async def measure_recovery_s(client: AsyncClient) -> float:
    """Submit a run, and return the seconds until it succeeds."""
    began_s = time.monotonic()
    assert (await (await submit_run(client)).wait(60)).state == "succeeded"
    return time.monotonic() - began_s


async def all_succeed(runs: list[AsyncRun], within_s: float) -> None:
    async with asyncio.timeout(within_s):
        for run in runs:
            assert (await run.wait(within_s)).state == "succeeded"


async def submit_many(client: AsyncClient, count: int) -> list[AsyncRun]:
    return list(await client.submit_many(CALL, [RunRequest(key=f"r{next(_numbers)}") for _ in range(count)]))


@pytest.mark.slow
async def test_installation_recovers_after_broker_is_killed_stopped_or_frozen(tmp_path: Path) -> None:
    async with run_installation(tmp_path) as (fleet, client):
        node = fleet.rabbitmq
        for error in ("killed", "stopped", "frozen"):
            len_before = len(fleet.read_log("scheduler"))
            if error == "frozen":
                node.pause()
            else:
                await asyncio.to_thread(node.kill if error == "killed" else node.stop)
            during = await submit_many(client, 100)
            if error == "frozen":
                await wait_until(partial(_has_noticed_outage, fleet, len_before), timeout_s=60)
                node.unpause()
            else:
                await asyncio.to_thread(node.start)
            took_s = await measure_recovery_s(client)
            print(f"{error}: flow again after {took_s:.1f} s")  # noqa: T201
            assert took_s < RECOVERY_S
            await all_succeed(during, 30)


@pytest.mark.slow
async def test_installation_survives_broker_data_loss(tmp_path: Path) -> None:
    async with run_installation(tmp_path, slots=4) as (fleet, client):
        before = await submit_many(client, 100)
        await asyncio.to_thread(fleet.rabbitmq.kill)
        shutil.rmtree(fleet.rabbitmq.directory / "data")
        await asyncio.to_thread(fleet.rabbitmq.start)
        took_s = await measure_recovery_s(client)
        print(f"wiped: flow again after {took_s:.1f} s")  # noqa: T201
        assert took_s < RECOVERY_S
        await all_succeed(before, 50)  # Less than the dispatch timeout of 60 s.


@pytest.mark.slow
async def test_partitioned_worker_is_used_again_after_partition_heals(tmp_path: Path) -> None:
    async with run_installation(tmp_path) as (fleet, client), FaultyProxy(fleet.rabbitmq.port) as proxy:
        url = fleet.rabbitmq.url.replace(f":{fleet.rabbitmq.port}/", f":{proxy.port}/")
        fleet.run("job_submission", [sys.executable, "-m", "warrener_services.job_submission"], WARRENER_BROKER=url)
        await (await submit_run(client, JOB)).wait(60)
        proxy.cut()
        waiting = [await submit_run(client, JOB) for _ in range(20)]
        assert await measure_recovery_s(client) < 5  # The other services are not affected.

        async def has_detected_outage() -> bool:
            return "broker unreachable" in fleet.read_log("job_submission")

        took_s = await seconds_until(has_detected_outage)
        print(f"cut off: noticed after {took_s:.1f} s")  # noqa: T201
        assert took_s < 20
        proxy.heal()
        began_s = time.monotonic()
        await all_succeed(waiting, 40)
        print(f"cut off: all done {time.monotonic() - began_s:.1f} s after it was healed")  # noqa: T201
