"""What only a network can do to a simulated broker; all else is in tests/contract/test_broker.py."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from tests.simulation.broker import Hub
from tests.simulation.faults import Faults
from tests.simulation.loop import Life
from tests.simulation.trace import Trace
from tests.support.waiting import until
from warrener.core.errors import BrokerUnavailable
from warrener.messages.topology import orders

JOBS = orders("job")


@pytest.fixture
async def hub() -> Hub:
    loop = asyncio.get_running_loop()
    return Hub(loop, Random(1), Faults(), Trace(loop.time))


async def test_who_consumes_hears_of_a_queue_that_is_deleted_under_it(hub: Hub) -> None:
    broker, lost = hub.connect(Life("worker")), []
    await broker.declare([JOBS])
    await broker.subscribe([JOBS], prefetch=1, lost=lost.append)
    assert lost == []
    hub.delete(JOBS.name)
    assert await until(lambda: lost) == [JOBS.name]
    await broker.close()


async def test_a_take_ends_with_its_subscription_also_while_the_connection_is_cut(hub: Hub) -> None:
    broker = hub.connect(Life("worker"))
    subscription = await broker.subscribe([JOBS], prefetch=1)
    taking = asyncio.create_task(subscription.take(1))
    await asyncio.sleep(0)
    broker.cut(None)
    await asyncio.sleep(0)
    await subscription.close()
    with pytest.raises(BrokerUnavailable, match="closed"):
        await asyncio.wait_for(taking, 10)
