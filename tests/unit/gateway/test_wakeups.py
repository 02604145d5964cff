"""When the gateway wakes the schedulers, and when it wakes the requests that wait for a run."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace

from tests.support.worker_harness import virtual_time
from warrener.broker.base import Message
from warrener.core.clock import SystemClock
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.state.long_polling import RunChangeWaiterRegistry


@asynccontextmanager
async def publish_wakeups() -> AsyncIterator[tuple[GatewayContext, list[list[int]]]]:
    """Yield a gateway, and a list that receives the shards of each wakeup."""
    sent: list[list[int]] = []

    async def publish(message: Message) -> None:
        sent.append(json.loads(message.body)["shards"])

    gateway = GatewayContext(None, SimpleNamespace(publish=publish), SystemClock(), Random(1), "gateway")
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(gateway.publish_wakeups())
        yield gateway, sent
        task.cancel()


@virtual_time
async def test_first_submission_wakes_at_once_and_later_ones_are_batched() -> None:
    async with publish_wakeups() as (gateway, sent):
        for shard in range(5):
            gateway.wake({shard}, is_urgent=False)
            await asyncio.sleep(0.008)
            assert sent == [[0]]
        await asyncio.sleep(0.02)
        assert sent == [[0], [1, 2, 3, 4]]


@virtual_time
async def test_commands_and_waiting_clients_are_not_delayed_by_batching() -> None:
    async with publish_wakeups() as (gateway, sent):
        for shard in range(6):
            gateway.wake({shard}, is_urgent=bool(shard % 2))
            if not shard % 2:
                gateway.flush_wakeups()
            await asyncio.sleep(0.008)
            assert sent[shard:] == [[shard]]


@virtual_time
async def test_only_the_end_of_a_run_wakes_a_request_for_its_result_or_ends_debouncing() -> None:
    registry = RunChangeWaiterRegistry()
    with registry.watch("a", "b") as for_result, registry.watch("a") as for_status:
        waits = [asyncio.create_task(for_result.wait_for_end(1)), asyncio.create_task(for_status.wait(1, debounce_s=1))]
        registry.notify(["a", "b", "c"], ended={"c"})
        await asyncio.sleep(0.1)
        assert not any(wait.done() for wait in waits)
        registry.notify(["a", "b"], ended={"a"})
        await asyncio.sleep(0.001)
        assert [wait.result() for wait in waits] == [True, True]
        assert for_result.take_ended_runs() == {"a"}
