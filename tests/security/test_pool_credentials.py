"""What the holder of one pool's broker credentials can do to another pool, on real RabbitMQ nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random

import aio_pika
import pytest
from aiormq import spec
from aiormq.exceptions import ChannelAccessRefused, ChannelPreconditionFailed

from tests.integration.scheduler.test_scheduler_service import KEYS, SHARDS, SchedulerTestbed
from tests.support.scheduler_harness import FakeWorker, job
from tests.support.spool import MemorySpool
from tests.support.waiting import wait_until
from tests.support.worker_harness import SITE, ScriptedExecutor
from warrener.broker import topology
from warrener.broker.base import MAX_BODY_BYTES, Message, QueueDeclaration
from warrener.broker.permissions import SERVICE_PERMISSIONS, get_pool_permissions
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.core.clock import SystemClock
from warrener.core.concurrency import cancel_and_wait
from warrener.core.errors import QueueFullError
from warrener.messages.base import encode
from warrener.messages.dispatches import ClaimGrant
from warrener.messages.reports import AttemptOutcome, FullLogPage, FullLogRequest
from warrener.messages.submissions import RunSubmission, SubmitMessage
from warrener.model.ids import RunId, get_run_shard
from warrener.model.pools import qualify_worker
from warrener.model.task_kinds import TaskKind
from warrener.worker.instance_context import WorkerConfig, WorkerDependencies
from warrener.worker.models import WorkerIdentity
from warrener.worker.service import WorkerService
from warrener_services.control_plane.db.rows.pools import PoolDirectory, PoolRow
from warrener_services.control_plane.worker_requests import request_reply

# The attacker's name is a prefix of the victim's.
ATTACKER, VICTIM = "lab", "lab-2"
POOLS = (ATTACKER, VICTIM, "default")
WITHIN_S = 120


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(("rabbitmq", ""), marks=pytest.mark.rabbitmq, id="3.10"),
        pytest.param(("rabbitmq4", "?queues=quorum"), marks=pytest.mark.rabbitmq4, id="4-quorum"),
    ],
)
def urls(request: pytest.FixtureRequest) -> dict[str, str]:
    """Provide the broker URLs of the scheduler, the gateway and each pool."""
    fixture, query = request.param
    node = request.getfixturevalue(fixture)
    url = node.create_vhost()
    found = {pool: node.add_user(url, f"pool.{pool}.1", **get_pool_permissions(pool)._asdict()) for pool in POOLS}
    found |= {"scheduler": url, "gateway": node.add_user(url, "gateway", **SERVICE_PERMISSIONS["gateway"]._asdict())}
    return {name: address + query for name, address in found.items()}


def connect(url: str) -> RabbitMQBroker:
    return RabbitMQBroker.connect(url, name="test", timeout_s=60, heartbeat_s=60)


@pytest.fixture
async def testbed(urls: dict[str, str], tmp_path: Path) -> AsyncIterator[SchedulerTestbed]:
    testbed = SchedulerTestbed(lambda: connect(urls["scheduler"]), f"sqlite:///{tmp_path / 'store.db'}")
    try:
        await testbed.begin()
        await testbed.broker.declare([topology.SUBMISSIONS_QUEUE, *map(topology.get_request_queue, POOLS)])
        await testbed.store.transact(lambda tx: [tx.pools.save(PoolRow(pool, (pool,))) for pool in (ATTACKER, VICTIM)])
        yield testbed
    finally:
        await testbed.end()


@asynccontextmanager
async def run_worker(url: str, pool: str, executor: ScriptedExecutor) -> AsyncIterator[WorkerService]:
    async with connect(url) as broker:
        identity = WorkerIdentity(qualify_worker(pool, "w1"), "b1", TaskKind.JOB, (), SITE, 2, "host")
        dependencies = WorkerDependencies(broker, KEYS.signer.get_verifier(), SystemClock(), Random(), MemorySpool())
        worker = WorkerService(executor, identity, dependencies, WorkerConfig(grace_s=0))
        task = asyncio.create_task(worker.run())
        try:
            async with asyncio.timeout(WITHIN_S):
                await worker.ready.wait()
                yield worker
        finally:
            worker.stop()
            await task


async def submit(testbed: SchedulerTestbed, project: str, key: str) -> RunId:
    workflow, runs = {"workflow": "w", "tasks": {"a": job()}}, [RunSubmission(key=key)]
    await testbed.send("submissions", SubmitMessage(owner="me", project=project, workflow=workflow, runs=runs))
    return RunId((await testbed.wait_until_accepted(key))[key])


@pytest.mark.parametrize("pool", [ATTACKER, "default"])
async def test_broker_refuses_everything_outside_own_pool(urls: dict[str, str], pool: str) -> None:
    others = [other for other in POOLS if other != pool]
    own, upstream = topology.get_dispatch_queue("job", pool), topology.get_upstream_exchange(pool)
    forbidden = [
        topology.SUBMISSIONS_QUEUE,
        topology.DEAD_LETTER_QUEUE,
        *(topology.get_report_queue(0, name) for name in POOLS),
        *(topology.get_dispatch_queue("job", other) for other in others),
        *(topology.get_inbox_queue(qualify_worker(other, pool), "b1") for other in others),
    ]
    async with connect(urls["scheduler"]) as broker:
        await broker.declare([own, *forbidden])
    exchanges = {"", "amq.direct", *topology.EXCHANGES, *map(topology.get_upstream_exchange, others)} - {upstream}
    operations = [
        *((method, queue.name) for queue in forbidden for method in ("basic_get", "queue_purge", "queue_delete")),
        *(("queue_bind", own.name, exchange, "#") for exchange in (upstream, *exchanges)),
        ("queue_declare", topology.get_dispatch_queue("new", pool).name),
        ("queue_declare", ""),
        ("queue_delete", own.name),
        ("exchange_delete", upstream),
        ("exchange_bind", upstream, topology.DISPATCH_EXCHANGE),
        ("exchange_bind", topology.REPORTS_EXCHANGE, upstream),
    ]
    async with await aio_pika.connect(urls[pool]) as connection:
        open_channel = connection.transport.connection.channel
        for method, *args in operations:
            with pytest.raises(ChannelAccessRefused):
                await getattr(await open_channel(), method)(*args)
        for exchange in exchanges:
            with pytest.raises(ChannelAccessRefused):
                await (await open_channel()).basic_publish(b"", exchange=exchange, routing_key="submissions")
        for user in (f"pool.{VICTIM}.1", broker.user):
            properties = spec.Basic.Properties(user_id=user)
            with pytest.raises(ChannelPreconditionFailed):
                await (await open_channel()).basic_publish(b"", exchange=upstream, properties=properties)
        await (await open_channel()).queue_purge(own.name)


async def test_stolen_token_and_flood_do_not_affect_other_pool(testbed: SchedulerTestbed, urls: dict[str, str]) -> None:
    executor, finish = ScriptedExecutor(), asyncio.Event()
    executor.actions[0] = lambda _: finish.wait()
    async with (
        testbed.scheduler(),
        run_worker(urls[VICTIM], VICTIM, executor) as worker,
        connect(urls[ATTACKER]) as attacker,
        await aio_pika.connect(urls[VICTIM]) as anonymous,
    ):
        run, name = await submit(testbed, VICTIM, "attacked"), worker.identity.name
        await executor.wait_until(lambda: bool(executor.started))
        (ref,), shard, upstream = executor.started, str(get_run_shard(run)), topology.get_upstream_exchange(ATTACKER)
        stolen = ClaimGrant(**ref._asdict(), token=KEYS.claims.token(ref, name, "b1"), seq=1)

        # This report would be valid if it had a `user_id`.
        failure = FakeWorker(name).report(stolen, AttemptOutcome.FAILED)
        exchange = await (await anonymous.channel()).get_exchange(topology.get_upstream_exchange(VICTIM))
        await exchange.publish(aio_pika.Message(encode(failure), type=failure.KIND), shard)
        for sender in (FakeWorker(name, TaskKind.JOB), FakeWorker(f"{ATTACKER}.w1", TaskKind.JOB)):
            for key, body in (
                ("heartbeat", sender.heartbeat(stolen, slots=0, seq=2**40)),
                (shard, sender.claim(stolen)),
                (shard, sender.report(stolen, AttemptOutcome.FAILED)),
            ):
                await attacker.publish(Message(upstream, key, body.KIND, encode(body), body.KIND))
        rows = await wait_until(
            lambda: testbed.store.read(lambda tx: tx.diagnostics.list_dead_letters(9)),
            lambda rows: len(rows) >= 2,
            timeout_s=WITHIN_S,
        )
        assert all(f"in the name of the worker {name!r}" in row.reason for row in rows)

        async def flood() -> None:
            keys = ("heartbeat", "requests", "rejected", *map(str, range(SHARDS)))
            junk = [Message(upstream, key, "reports/1", b"[" * 99, "junk", priority=9, durable=False) for key in keys]
            for _ in range(20):
                await attacker.publish_best_effort(junk * 100)
                finish.set()

        flooding = asyncio.create_task(flood())
        try:
            assert await testbed.wait_until_finished(run) == "succeeded"
            assert await testbed.wait_until_finished(await submit(testbed, VICTIM, "later")) == "succeeded"
        finally:
            await cancel_and_wait(flooding)
    assert ([started.attempt for started in executor.started], executor.stopped) == ([1, 1], [])


async def test_full_queue_rejects_only_its_own_pool(urls: dict[str, str]) -> None:
    def build_message(pool: str) -> Message:
        return Message(topology.get_upstream_exchange(pool), "99", "logs/1", bytes(MAX_BODY_BYTES), "m", durable=False)

    async with connect(urls["scheduler"]) as broker:
        await broker.declare([topology.get_report_queue(99, pool) for pool in (ATTACKER, VICTIM)])
    async with connect(urls[ATTACKER]) as attacker, connect(urls[VICTIM]) as victim:
        with suppress(QueueFullError):
            for _ in range(64):
                await attacker.publish(build_message(ATTACKER))
            pytest.fail("the queue is not bounded")
        await victim.publish(build_message(VICTIM))


async def test_consumer_buffers_bounded_amount_of_a_flood(
    urls: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("warrener.broker.rabbitmq.subscription._MAX_UNTRUSTED_BYTES", MAX_BODY_BYTES)
    async with connect(urls["scheduler"]) as broker, await aio_pika.connect(urls[ATTACKER]) as connection:
        subscription = await broker.subscribe([topology.get_report_queue(98, ATTACKER)], prefetch=9)
        exchange = await (await connection.channel()).get_exchange(topology.get_upstream_exchange(ATTACKER))
        for _ in range(2):
            await exchange.publish(aio_pika.Message(bytes(4 * MAX_BODY_BYTES)), "98")
        await wait_until(lambda: len(subscription._arrived) == 2, timeout_s=WITHIN_S)
        truncated, emptied = await subscription.receive(2)
    assert MAX_BODY_BYTES < len(truncated.body) < 3 * MAX_BODY_BYTES
    assert emptied.body == b""


async def test_gateway_accepts_reply_only_from_addressed_pool(urls: dict[str, str]) -> None:
    worker = qualify_worker(VICTIM, "w2")
    inbox = topology.get_inbox_queue(worker, "b1")
    request = FullLogRequest(run="0" * 16, n=0, attempt=1, worker=worker, start=0, token="t")
    async with connect(urls["scheduler"]) as service:
        await service.declare([inbox, *map(topology.get_request_queue, POOLS)])
        async with (
            connect(urls["gateway"]) as gateway,
            connect(urls[VICTIM]) as victim,
            connect(urls[ATTACKER]) as attacker,
        ):
            requests = await victim.subscribe([QueueDeclaration(inbox.name, passive=True)], prefetch=1)
            reply = asyncio.create_task(
                request_reply(
                    gateway,
                    "g",
                    worker,
                    request,
                    FullLogPage,
                    pools=PoolDirectory([PoolRow(VICTIM)]),
                    timeout_s=WITHIN_S,
                )
            )
            await requests.receive(1)
            for number, (sender, pool) in enumerate([(attacker, ATTACKER), (service, VICTIM), (victim, VICTIM)]):
                exchange, body = topology.get_upstream_exchange(pool), encode(FullLogPage(next=number))
                await sender.publish(Message(exchange, "reply.t", FullLogPage.KIND, body, "m", mandatory=False))
            assert (await reply).next == 2


@pytest.mark.slow
async def test_worker_without_configure_permission_survives_deleted_queues(
    testbed: SchedulerTestbed, urls: dict[str, str]
) -> None:
    executor, finish = ScriptedExecutor(), asyncio.Event()
    executor.actions[0] = lambda _: finish.wait()
    async with testbed.scheduler(), run_worker(urls["default"], "default", executor) as worker:
        run = await submit(testbed, "default", "before")
        await executor.wait_until(lambda: bool(executor.started))
        async with await aio_pika.connect(urls["scheduler"]) as connection:
            channel = await connection.channel()
            for name in ("requests", "reports.0", "reports.1", "inbox.w1.b1", "dispatches.job", "dispatches.worker.w1"):
                await channel.queue_delete(name)
        finish.set()
        assert await testbed.wait_until_finished(run) == "succeeded"
        assert await testbed.wait_until_finished(await submit(testbed, "default", "after")) == "succeeded"
        probed = asyncio.Event()
        worker.inbox.on_probe = probed.set
        await worker.inbox.send_probe()
        await probed.wait()
    assert len(executor.started) == 2
