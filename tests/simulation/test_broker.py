"""Tests of the simulated broker's network faults. Its other behaviour is tested in tests/contract/test_broker.py."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from tests.simulation.broker import SimBrokerServer
from tests.simulation.faults import FaultRates
from tests.simulation.loop import SimProcess
from tests.simulation.trace import Trace
from tests.support.waiting import wait_until
from warrener.broker.topology import get_dispatch_queue
from warrener.core.errors import BrokerUnavailableError

JOBS = get_dispatch_queue("job")


@pytest.fixture
async def broker_server() -> SimBrokerServer:
    loop = asyncio.get_running_loop()
    return SimBrokerServer(loop, Random(1), FaultRates(), Trace(loop.time))


async def test_consumer_is_notified_when_its_queue_is_deleted(broker_server: SimBrokerServer) -> None:
    broker, lost = broker_server.connect(SimProcess("worker")), []
    await broker.declare([JOBS])
    await broker.subscribe([JOBS], prefetch=1, on_queue_lost=lost.append)
    assert lost == []
    broker_server.delete(JOBS.name)
    assert await wait_until(lambda: lost) == [JOBS.name]
    await broker.close()


async def test_closing_subscription_ends_receive_while_connection_is_cut(
    broker_server: SimBrokerServer,
) -> None:
    broker = broker_server.connect(SimProcess("worker"))
    subscription = await broker.subscribe([JOBS], prefetch=1)
    consuming = asyncio.create_task(subscription.receive(1))
    await asyncio.sleep(0)
    broker.cut(None)
    await asyncio.sleep(0)
    await subscription.close()
    with pytest.raises(BrokerUnavailableError, match="closed"):
        await asyncio.wait_for(consuming, 10)
