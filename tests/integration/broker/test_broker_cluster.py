"""RabbitMQ 4: an installation on one node, and on a three-node cluster with quorum queues that loses a node."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.servers.installation import LocalInstallation
from tests.support.servers.rabbitmq import RABBITMQ_4, RabbitMQCluster, RabbitMQNode
from tests.support.waiting import retry_until_success, wait_until
from warrener.api.runs import RunRequest
from warrener.broker.base import Message, QueueSubscription
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.rabbitmq.connection import parse_broker_url
from warrener.broker.topology import DEAD_LETTER_QUEUE, DISPATCH_EXCHANGE, get_dispatch_queue
from warrener.client.async_client import AsyncClient
from warrener.client.endpoints.runs import AsyncRun
from warrener.core.errors import BrokerUnavailableError, GatewayUnavailableError, InvalidSettingsError

pytestmark = pytest.mark.rabbitmq

JOBS = get_dispatch_queue("job")
JOB = {"workflow": "jobs", "tasks": {"true": {"argv": ["true"]}}}
_numbers = itertools.count()


# ── broker URLs ─────────────────────────────────────────────────────────────────────────────────────────────────


def test_url_can_specify_several_nodes_and_queue_type() -> None:
    place = parse_broker_url("amqp://me:se%2Ccret@one,two:5673,three/vhost?queues=quorum")
    assert place.display_address == "one:5672, two:5673, three:5672"
    assert place.quorum
    assert [url.password for url in place.urls] == ["se,cret"] * 3
    assert "queues" not in str(place.urls[0])
    assert not parse_broker_url("amqp://one/").quorum
    # This URL uses the default virtual host.
    bare = parse_broker_url("amqp://me:secret@one,two,three?queues=quorum&auth=external")
    assert bare.quorum
    assert [str(url) for url in bare.urls] == [
        f"amqp://me:secret@{at}/?auth=external" for at in ("one", "two", "three")
    ]


@pytest.mark.parametrize("url", ["amqp://", "amqp:///vhost", "amqp://u:secret@one:x/", "amqp://u:secret@one/?queues=q"])
def test_invalid_url_error_hides_password(url: str) -> None:
    with pytest.raises(InvalidSettingsError, match="WARRENER_BROKER") as caught:
        parse_broker_url(url)
    assert "secret" not in str(caught.value)


# ── one node ────────────────────────────────────────────────────────────────────────────────────────────────────


@asynccontextmanager
async def run_installation(
    directory: Path, url: str, **settings: str
) -> AsyncIterator[tuple[LocalInstallation, AsyncClient]]:
    """Run an installation on an existing broker."""
    fleet = LocalInstallation(directory, database="sqlite", settings={"WARRENER_BROKER": url, **settings})
    await asyncio.to_thread(fleet.__enter__)
    try:
        fleet.start("scheduler", "gateway", "job_submission")
        async with AsyncClient(f"unix:{fleet.state}/gateway.sock", token="") as client:
            yield fleet, client
    finally:
        await asyncio.to_thread(fleet.__exit__, None, None, None)


async def submit_runs(client: AsyncClient, count: int) -> list[AsyncRun]:
    request = [RunRequest(key=f"r{next(_numbers)}") for _ in range(count)]
    return list(await retry_until_success(lambda: client.submit_many(JOB, request), GatewayUnavailableError))


async def all_succeed(runs: list[AsyncRun], within_s: float) -> None:
    async with asyncio.timeout(within_s):
        for run in runs:
            assert (await run.wait(within_s)).state == "succeeded"


@pytest.mark.slow
@pytest.mark.parametrize("queues", ["classic", "quorum"])
async def test_jobs_start_in_priority_order_on_rabbitmq_4(tmp_path: Path, amqp4_url: str, queues: str) -> None:
    log, gate = tmp_path / "order", tmp_path / "gate"

    def build_workflow(script: str) -> dict[str, object]:
        return {"workflow": "order", "tasks": {"job": {"argv": ["sh", "-c", script]}}}

    async with run_installation(tmp_path, f"{amqp4_url}?queues={queues}", WARRENER_SLOTS="1") as (_, client):
        # No job has finished yet, so the scheduler prefetches none while the first one holds the only slot.
        blocker = build_workflow(f"touch {log}; until [ -e {gate} ]; do sleep 0.1; done")
        try:
            runs = [await retry_until_success(lambda: client.submit(blocker, key="first"), GatewayUnavailableError)]
            await wait_until(log.exists, timeout_s=90)
            for priority in (1, 6, 3, 8, 0, 5, 9, 2, 7, 4):
                workflow = build_workflow(f"echo {priority} >>{log}; sleep 0.3")
                runs.append(await client.submit(workflow, priority=priority))
            for run in runs:
                await wait_until(run.status, lambda status: status.state != "accepted")
        finally:
            gate.touch()
        await all_succeed(runs, 60)
    assert "".join(log.read_text().split()) == "9876543210"


async def test_endlessly_requeued_message_is_dead_lettered(amqp4_url: str) -> None:
    broker = RabbitMQBroker.connect(f"{amqp4_url}?queues=quorum", name="test")
    try:
        dead_letters = await broker.subscribe([DEAD_LETTER_QUEUE], prefetch=1)
        jobs = await broker.subscribe([replace(JOBS, untrusted=False)], prefetch=1)
        await broker.publish(make_message("again"))
        requeuing = asyncio.create_task(requeue_forever(jobs))
        async with asyncio.timeout(30):
            [found] = await dead_letters.receive(1)
        assert found.body == b"again"
        requeuing.cancel()
        await asyncio.wait([requeuing])
    finally:
        await broker.close()


async def requeue_forever(subscription: QueueSubscription) -> None:
    while True:
        await subscription.requeue(await subscription.receive(1))


# ── a cluster ───────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.fixture(scope="module")
def rabbitmq_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RabbitMQCluster]:
    """Provide a three-node cluster that the tests of this module share."""
    with RabbitMQCluster(tmp_path_factory.mktemp("cluster"), RABBITMQ_4) as made:
        yield made


def make_message(text: str) -> Message:
    return Message(DISPATCH_EXCHANGE, "job", "dispatches/1", text.encode(), f"m{next(_numbers)}")


@pytest.mark.slow
@pytest.mark.timeout(900)  # Five node starts, each of which takes a minute on a busy machine.
async def test_node_failure_loses_no_confirmed_message_and_traffic_resumes(rabbitmq_cluster: RabbitMQCluster) -> None:
    url = f"{rabbitmq_cluster.url}?queues=quorum"
    brokers = [RabbitMQBroker.connect(url, name=f"test {number}") for number in range(3)]
    confirmed: list[str] = []
    seen: set[str] = set()
    stop = asyncio.Event()
    gaps: list[float] = []

    async def publish(broker: RabbitMQBroker, name: str) -> None:
        last_s = time.monotonic()
        for number in itertools.count():
            if stop.is_set():
                return
            try:
                await broker.publish(make_message(f"{name}.{number}"))
            except BrokerUnavailableError:
                await asyncio.sleep(0.05)
                continue
            gaps.append(time.monotonic() - last_s)
            last_s = time.monotonic()
            confirmed.append(f"{name}.{number}")
            await asyncio.sleep(0.005)

    async def consume(subscription: QueueSubscription) -> None:
        while True:
            deliveries = await subscription.receive(100)
            seen.update(delivery.body.decode() for delivery in deliveries)
            await subscription.ack(deliveries)

    async def wait_for_confirms(more: int) -> None:
        count = len(confirmed) + more
        await wait_until(lambda: len(confirmed) >= count, timeout_s=60)

    try:
        subscriptions = [await broker.subscribe([JOBS], prefetch=50) for broker in brokers]
        async with asyncio.TaskGroup() as tasks:
            for number, broker in enumerate(brokers):
                tasks.create_task(publish(broker, str(number)))
            consuming = [tasks.create_task(consume(subscription)) for subscription in subscriptions]
            await wait_for_confirms(300)
            for victim in rabbitmq_cluster.nodes[:2]:
                await asyncio.to_thread(victim.kill)
                await wait_for_confirms(300)
                await asyncio.to_thread(victim.start)
                await asyncio.to_thread(rabbitmq_cluster.wait_for_all_nodes)
                await wait_for_confirms(300)
            stop.set()
            await wait_until(lambda: seen >= set(confirmed))
            for task in consuming:
                task.cancel()
    finally:
        for broker in brokers:
            await broker.close()
    print(f"{len(confirmed)} confirmed, 0 lost; the longest gap of a publisher was {max(gaps):.1f} s")  # noqa: T201
    assert max(gaps) < 15


def find_node_of_scheduler(cluster: RabbitMQCluster) -> RabbitMQNode:
    """Return the node from which the scheduler consumes, and which would hold its exclusive queues."""
    connections = cluster.nodes[0].ctl("list_connections", "port", "client_properties").splitlines()
    (port,) = (int(line.split()[0]) for line in connections if "scheduler consume" in line)
    return next(node for node in cluster.nodes if node.port == port)


@pytest.mark.slow
async def test_installation_on_cluster_survives_node_failure(rabbitmq_cluster: RabbitMQCluster, tmp_path: Path) -> None:
    async with run_installation(tmp_path, f"{rabbitmq_cluster.url}?queues=quorum") as (_, client):
        await all_succeed(await submit_runs(client, 20), 150)
        running = await submit_runs(client, 50)
        victim = await asyncio.to_thread(find_node_of_scheduler, rabbitmq_cluster)
        await asyncio.to_thread(victim.kill)
        began_s = time.monotonic()
        await all_succeed(await submit_runs(client, 1), 150)
        print(f"a new run was done {time.monotonic() - began_s:.1f} s after the node was killed")  # noqa: T201
        await all_succeed(running, 150)
        await asyncio.to_thread(victim.start)
        await asyncio.to_thread(rabbitmq_cluster.wait_for_all_nodes)
        await all_succeed(await submit_runs(client, 20), 150)
