"""A consumer bound to every topic cannot read sensor check requests, and sensor results have a size limit."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from random import SystemRandom
from unittest.mock import Mock

from warrener.broker.base import Message
from warrener.broker.factory import open_broker
from warrener.broker.topology import (
    CONTROL_EXCHANGE,
    get_inbox_queue,
    get_upstream_exchange,
)
from warrener.messages.base import decode, encode
from warrener.messages.sensors import SensorCheck, SensorCheckRequest, SensorCheckResponse, SensorResult
from warrener.model.task_kinds import MAX_OUTPUT_BYTES
from warrener_services.control_plane.db.rows.pools import PoolDirectory
from warrener_services.scheduler.events.conditions.base import SensorRequest
from warrener_services.scheduler.loop.event_processing import EventProcessorLoop


async def test_only_addressed_worker_receives_sensor_check_token(amqp_url: str) -> None:
    config, worker = Mock(rng=SystemRandom()), Mock(instance_id="b")
    config.name, worker.name, config.keys.signer = "scheduler", "honest", None
    requests = {
        at: SensorRequest(SensorCheck(type="file", location=at), "stage", None, None) for at in ("/small", "/large")
    }
    seen = SensorCheckResponse(
        results=[SensorResult(state="present", output="x" * size) for size in (1, MAX_OUTPUT_BYTES)]
    )
    async with AsyncExitStack() as held, asyncio.timeout(20):
        broker = open_broker(amqp_url, name="looks")
        held.push_async_callback(broker.close)
        spy = await broker.subscribe([get_inbox_queue("spy", "c")], prefetch=9)
        own = await broker.subscribe([get_inbox_queue("honest", "b")], prefetch=9)
        engine = Mock()
        engine.state.fleet.pools = PoolDirectory()
        dispatching = EventProcessorLoop(engine, Mock(), broker, Mock(), config)
        dispatching._in_flight.append(requests)
        requester = asyncio.create_task(dispatching._request_checks(worker, requests))
        (query,) = await own.receive(1)
        token = decode(query.kind, query.body, SensorCheckRequest).token
        await broker.publish(Message(get_upstream_exchange(), f"reply.{token}", seen.KIND, encode(seen), "m"))
        await requester
        await broker.publish(Message(CONTROL_EXCHANGE, "heartbeat-request", "marker", b"{}", "1"))
        assert [item.kind for item in await spy.receive(1)] == ["marker"]
    assert [*dispatching._results] == ["/small"]
