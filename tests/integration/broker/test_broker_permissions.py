"""Every generated or documented broker user works with its own permissions, under RabbitMQ's strictest rules."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import aio_pika
import pytest
from structlog.testing import capture_logs
from yarl import URL

from scripts.orchestrator.__main__ import build_parser, connect_and_orchestrate
from tests.integration.cli.test_doctor import read_documented_permissions
from tests.integration.repository.test_amqp_example import EXAMPLE_WORKFLOW, EXAMPLES
from tests.support.servers.installation import SERVICES, WORKERS, LocalInstallation
from tests.support.servers.rabbitmq import RabbitMQNode
from tests.support.servers.strict_broker import StrictBrokerProxy
from tests.support.waiting import retry_until_success, wait_until
from warrener.broker.base import Message, QueueDeclaration
from warrener.broker.permissions import CLIENT_PERMISSIONS, SERVICE_PERMISSIONS, BrokerUser
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.topology import (
    DISPATCH_EXCHANGE,
    get_control_queue,
    get_dispatch_queue,
    get_event_queue,
    get_request_queue,
)
from warrener.client.async_client import AsyncClient
from warrener.config.settings import Settings
from warrener.core.errors import BrokerUnavailableError
from warrener_services.cli.broker_users import build_installation_definitions, generate_broker_users
from warrener_services.cli.doctor.broker_and_database import check_broker

JOBS = get_dispatch_queue("job")
POOLS_JOBS = QueueDeclaration(JOBS.name, passive=True)
DISPATCH = Message(DISPATCH_EXCHANGE, "job", "dispatches/1", b"{}", "m1")


@dataclass
class StrictBroker:
    """An empty virtual host behind the proxy, with the URL of each user."""

    proxy: StrictBrokerProxy
    urls: dict[str, str]

    def connect(self, user: str) -> RabbitMQBroker:
        return RabbitMQBroker.connect(self.urls[user], name="test", timeout_s=30)


@pytest.fixture(
    params=[
        pytest.param(("rabbitmq", ""), marks=pytest.mark.rabbitmq, id="system"),
        pytest.param(("rabbitmq3", ""), marks=pytest.mark.rabbitmq3, id="3"),
        pytest.param(("rabbitmq4", ""), marks=pytest.mark.rabbitmq4, id="4"),
        pytest.param(("rabbitmq4", "?queues=quorum"), marks=pytest.mark.rabbitmq4, id="4-quorum"),
    ]
)
def server(request: pytest.FixtureRequest) -> tuple[RabbitMQNode, str]:
    return request.getfixturevalue(request.param[0]), request.param[1]


@pytest.fixture
async def strict(server: tuple[RabbitMQNode, str]) -> AsyncIterator[StrictBroker]:
    node, query = server
    url = URL(node.create_vhost() + query)
    users = generate_broker_users() | {"client": BrokerUser("client", "secret", CLIENT_PERMISSIONS)}
    configure = {user.name: user.permissions.configure for user in users.values()}
    with node.import_users(json.dumps(build_installation_definitions(url.name, list(users.values())))):
        async with StrictBrokerProxy(node.port, configure) as proxy:
            urls = {key: str(url.with_user(user.name).with_password(user.password)) for key, user in users.items()}
            yield StrictBroker(proxy, {key: proxy.redirect(own) for key, own in urls.items()})


async def list_findings(url: str) -> list[tuple[str, str]]:
    """Return what doctor calls a fault, or has skipped."""
    findings = await check_broker(Settings(broker=url))
    return [(finding.status, finding.message) for finding in findings if finding.status in ("fault", "skipped")]


def test_documented_client_has_the_permissions_of_the_mock_orchestrator() -> None:
    assert read_documented_permissions("client") == list(CLIENT_PERMISSIONS)


async def test_services_and_doctor_declare_only_what_they_may_configure(strict: StrictBroker) -> None:
    for service in SERVICE_PERMISSIONS:
        async with strict.connect(service) as broker:
            await broker.subscribe([get_control_queue(service, "wake")], prefetch=1)
    found = {service: await list_findings(strict.urls[service]) for service in SERVICE_PERMISSIONS}
    assert strict.proxy.violations == []
    assert found["scheduler"] == []
    assert found["gateway"] == found["gossip"] == found["autoscaler"]
    ((status, message),) = found["gateway"]
    assert status == "skipped"
    assert message.startswith("this user may not inspect submissions, dead-letters, dispatches.")
    for user in ("worker", "client"):
        ((status, message),) = await list_findings(strict.urls[user])
        assert status == "skipped"
        assert message.startswith("this user may not inspect the exchanges, submissions,")


async def test_pool_learns_of_its_missing_exchange_by_publishing(strict: StrictBroker) -> None:
    request = Message("warrener.up.default", "requests", "queue-request/1", b"{}", "m1")
    advice = "the exchange warrener.up.default does not exist; check that a scheduler is running"
    async with strict.connect("worker") as worker:
        with capture_logs() as logs:
            with pytest.raises(BrokerUnavailableError, match=advice):
                await worker.publish(request)
            await wait_until(lambda: worker._publish_connection._failures >= 2)
        assert advice in worker.get_error()
        assert [line["event"] for line in logs] == ["broker unreachable, retrying"]
        async with strict.connect("scheduler") as scheduler:
            await scheduler.declare([get_request_queue()])
        await retry_until_success(lambda: worker.publish(request), BrokerUnavailableError)
    assert strict.proxy.violations == []


async def test_client_learns_of_a_missing_exchange_by_subscribing(strict: StrictBroker) -> None:
    url = strict.urls["client"]
    async with RabbitMQBroker.connect(url, name="test", timeout_s=30, permissions=CLIENT_PERMISSIONS) as client:
        with pytest.raises(BrokerUnavailableError, match=r"the exchange warrener\.events does not exist"):
            await client.subscribe([get_event_queue("me", "runs")], prefetch=1)
    assert strict.proxy.violations == []


async def test_pool_learns_of_missing_and_deleted_queues_by_consuming(strict: StrictBroker) -> None:
    lost: list[str] = []
    async with strict.connect("worker") as worker, strict.connect("scheduler") as scheduler:
        with pytest.raises(BrokerUnavailableError, match=r"the queue dispatches\.job does not exist; waiting for"):
            await worker.subscribe([POOLS_JOBS], prefetch=1)
        assert await worker.declare([POOLS_JOBS]) == [JOBS.name]
        await scheduler.declare([JOBS])
        assert await worker.declare([POOLS_JOBS]) == []
        jobs = await worker.subscribe([POOLS_JOBS], prefetch=1, on_queue_lost=lost.append)
        async with await aio_pika.connect(strict.urls["scheduler"]) as other, other.channel() as channel:
            await channel.queue_delete(JOBS.name)
        await wait_until(lambda: lost)
        await scheduler.declare([JOBS])
        await scheduler.publish(DISPATCH)
        assert [delivery.message_id for delivery in await jobs.receive(1)] == ["m1"]
    assert (set(lost), strict.proxy.violations) == ({JOBS.name}, [])


@pytest.mark.parametrize(("user", "queue"), [("worker", POOLS_JOBS), ("scheduler", JOBS)], ids=["pool", "scheduler"])
async def test_consumer_timeout_is_not_a_lost_queue(strict: StrictBroker, user: str, queue: QueueDeclaration) -> None:
    lost: list[str] = []
    async with strict.connect(user) as consumer, strict.connect("scheduler") as scheduler:
        await scheduler.declare([JOBS])
        await scheduler.publish(DISPATCH)
        jobs = await consumer.subscribe([queue], prefetch=1, on_queue_lost=lost.append)
        await jobs.receive(1)
        strict.proxy.time_out_consumer(JOBS.name)
        (again,) = await jobs.receive(1)
    assert (again.message_id, again.redelivered, lost) == ("m1", True, [])


async def test_pool_resubscribes_if_waiting_messages_are_not_delivered(
    strict: StrictBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener.broker.rabbitmq.subscription._HEALTH_CHECK_INTERVAL_S", 0.05)
    async with strict.connect("worker") as worker, strict.connect("scheduler") as scheduler:
        await scheduler.declare([JOBS])
        jobs = await worker.subscribe([POOLS_JOBS], prefetch=1)
        await jobs._consuming[0].cancel(JOBS.name)  # The subscription still takes itself for a consumer.
        await scheduler.publish(DISPATCH)
        assert [delivery.message_id for delivery in await jobs.receive(1)] == ["m1"]
    assert strict.proxy.violations == []


@pytest.mark.slow
async def test_installation_and_examples_run_with_the_generated_users(
    strict: StrictBroker, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    client = {"WARRENER_BROKER": strict.urls["client"], "WARRENER_KEYS": str(tmp_path / "state/keys")}
    with LocalInstallation(tmp_path, database="sqlite", settings=client) as fleet:
        for service in reversed(SERVICES):
            url = strict.urls["worker" if service in WORKERS else service]
            fleet.run(service, [sys.executable, "-m", f"warrener_services.{service}"], WARRENER_BROKER=url)

        options = build_parser().parse_args(["--runs", "200", "--timeout", "400"])
        settings = Settings.read(broker=strict.urls["client"], state=fleet.state)
        assert await connect_and_orchestrate(options, settings) == 0
        totals = json.loads(capsys.readouterr().out.splitlines()[-1])
        assert (totals["accepted"], totals["lost"], totals["duplicated"]) == (200, 0, 0)

        submit = await asyncio.create_subprocess_exec(
            sys.executable, EXAMPLES / "submit_by_amqp.py", env=os.environ | client, stdout=asyncio.subprocess.PIPE
        )
        assert (await submit.communicate())[0].splitlines()[-1] == b"succeeded"

        fleet.run("words", [sys.executable, str(EXAMPLES / "worker_by_amqp.py")], WARRENER_BROKER=strict.urls["worker"])
        async with AsyncClient(f"unix:{fleet.state / 'gateway.sock'}") as gateway:
            run = await gateway.submit(EXAMPLE_WORKFLOW, owner="ada")
            await run.wait(timeout=120)
            assert await run.outputs() == {"one": 4, "two": 2}

        assert strict.proxy.violations == []
        for url in strict.urls.values():
            assert "fault" not in dict(await list_findings(url))
        assert [name for name in SERVICES if not fleet.is_running(name)] == []
        for name in ("words", *reversed(SERVICES)):
            await asyncio.to_thread(fleet.stop, name)  # They need the proxy, which runs in this event loop.
