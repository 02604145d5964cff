"""A call to RabbitMQ stays cancelled at whichever step it is interrupted, and leaves the connection open."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import aio_pika
import pytest

from tests.support.servers.proxy import FaultyProxy
from tests.support.servers.rabbitmq import RabbitMQNode
from warrener.broker.base import Message
from warrener.broker.rabbitmq.broker import RabbitMQBroker
from warrener.broker.rabbitmq.channels import close_channel, open_channel
from warrener.broker.topology import DISPATCH_EXCHANGE, get_dispatch_queue

pytestmark = pytest.mark.rabbitmq

QUEUES = [get_dispatch_queue("job"), get_dispatch_queue("env")]
MESSAGE = Message(DISPATCH_EXCHANGE, "job", "dispatches/1", b"", "m")
STEPS = 60


async def subscribe_and_close(broker: RabbitMQBroker) -> None:
    await (await broker.subscribe(QUEUES, prefetch=1)).close()


CALLS: dict[str, Callable[[RabbitMQBroker], Coroutine[Any, Any, object]]] = {
    "declare": lambda broker: broker.declare(QUEUES),
    "publish": lambda broker: broker.publish(MESSAGE),
    "subscribe": subscribe_and_close,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CALLS)
async def test_cancelled_call_raises_no_other_error(amqp_url: str, name: str) -> None:
    loop, cancelled = asyncio.get_running_loop(), 0
    async with RabbitMQBroker.connect(amqp_url, name="test", timeout_s=60) as broker:
        await broker.declare(QUEUES)
        for step in range(STEPS):
            started_s = loop.time()
            await CALLS[name](broker)  # This also shows that the previous cancellation has left the client usable.
            task = asyncio.create_task(CALLS[name](broker))
            await asyncio.sleep((loop.time() - started_s) * step / STEPS)
            if task.cancel():
                with pytest.raises(asyncio.CancelledError):
                    await task
                cancelled += 1
    assert cancelled


async def test_slow_closing_of_a_channel_leaves_the_connection_open(rabbitmq: RabbitMQNode, amqp_url: str) -> None:
    async with (
        FaultyProxy(rabbitmq.port) as proxy,
        await aio_pika.connect(amqp_url.replace(f":{rabbitmq.port}/", f":{proxy.port}/")) as connection,
    ):
        closed, other = await open_channel(connection), await open_channel(connection)
        proxy.cut("back")
        await close_channel(closed)
        proxy.heal()
        await other.set_qos(prefetch_count=1)
