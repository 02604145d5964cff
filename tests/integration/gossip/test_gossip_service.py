"""The gossip service as a whole, from its settings to its messages on a real broker."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from tests.support.servers.serf import SerfAgent
from tests.support.waiting import retry_until_success
from warrener.broker.base import Broker, Message, QueueSubscription
from warrener.broker.factory import open_broker
from warrener.broker.memory import MemoryBroker
from warrener.broker.topology import CONTROL_EXCHANGE, get_control_queue
from warrener.config.settings import Settings
from warrener.core.errors import InvalidSettingsError, UnroutableError
from warrener.messages.base import decode, encode
from warrener.messages.control import MembershipUpdate
from warrener.messages.heartbeats import HeartbeatRequest
from warrener_services.gossip.__main__ import run


@asynccontextmanager
async def running(settings: Settings, **parts: object):
    service = asyncio.create_task(run(settings, **parts))
    try:
        yield service
    finally:
        service.cancel()
        await asyncio.wait([service])


async def wait_for_snapshot(listener: QueueSubscription) -> list[str]:
    async with asyncio.timeout(30):
        while True:
            (delivery,) = await listener.receive(1)
            await listener.ack([delivery])
            message = decode(delivery.kind, delivery.body, MembershipUpdate)
            if message.is_snapshot:
                return [member.name for member in message.members]


async def request_heartbeats(broker: Broker) -> None:
    """Publish a heartbeat request, retrying until a queue is bound to receive it."""
    call = Message(
        CONTROL_EXCHANGE, "heartbeat-request", HeartbeatRequest.KIND, encode(HeartbeatRequest()), "m1", durable=False
    )
    await retry_until_success(lambda: broker.publish(call), UnroutableError)


@pytest.mark.slow
@pytest.mark.rabbitmq
@pytest.mark.serf
async def test_membership_is_published_over_rabbitmq_and_again_on_heartbeat_request(amqp_url, serf_agent: SerfAgent):
    async with AsyncExitStack() as stack:
        broker = open_broker(amqp_url, name="scheduler-1")
        stack.push_async_callback(broker.close)
        listener = await broker.subscribe([get_control_queue("scheduler-1", "member")], prefetch=10)
        stack.push_async_callback(listener.close)
        settings = Settings.read(broker=amqp_url, gossip=serf_agent.rpc_url)
        service = await stack.enter_async_context(running(settings))
        assert await wait_for_snapshot(listener) == [serf_agent.name]
        await request_heartbeats(broker)
        called_at = asyncio.get_running_loop().time()
        assert await wait_for_snapshot(listener) == [serf_agent.name]
        assert asyncio.get_running_loop().time() - called_at < 5  # Well before the next periodic snapshot is due.
        assert not service.done()


@pytest.mark.rabbitmq
@pytest.mark.slow
async def test_service_resumes_after_broker_restart(rabbitmq, amqp_url):
    async with AsyncExitStack() as stack:
        broker = open_broker(amqp_url, name="scheduler-1")
        stack.push_async_callback(broker.close)
        listener = await broker.subscribe([get_control_queue("scheduler-1", "member")], prefetch=10)
        stack.push_async_callback(listener.close)
        settings = Settings.read(broker=amqp_url, gossip="static://")
        service = await stack.enter_async_context(running(settings))
        await wait_for_snapshot(listener)
        await asyncio.to_thread(rabbitmq.kill)
        await asyncio.to_thread(rabbitmq.start)
        await wait_for_snapshot(listener)
        await request_heartbeats(open_again := open_broker(amqp_url, name="scheduler-2"))
        await open_again.close()
        await wait_for_snapshot(listener)
        assert not service.done()


async def test_static_membership_publishes_empty_snapshot_and_passed_broker_stays_open():
    broker = MemoryBroker()
    listener = await broker.subscribe([get_control_queue("scheduler-1", "member")], prefetch=10)
    async with running(Settings.read(gossip="static://", broker="amqp://localhost"), broker=broker):
        assert await wait_for_snapshot(listener) == []
    assert not broker.get_error()
    await broker.close()


async def test_unknown_gossip_url_fails_with_setting_name():
    with pytest.raises(InvalidSettingsError, match="WARRENER_GOSSIP"):
        await run(Settings.read(gossip="consul://host:8500"))
