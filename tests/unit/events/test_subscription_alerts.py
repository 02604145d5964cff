"""The alerts of a subscription that cannot be pushed."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.events_harness import Mill
from warrener.broker.memory import MemoryBroker
from warrener.messages.topology import watch
from warrener.transfers.http import GuardedHttp
from warrener_services.gateway.events.subscriptions import KIND, push_page


def push(mill: Mill, *, broker_is_up: bool) -> None:
    mill.client.announce("a")

    async def push_once() -> None:
        gateway = mill.gateway
        async with MemoryBroker() as broker:
            gateway.broker = broker
            if not broker_is_up:
                await broker.close()
            await push_page(gateway, GuardedHttp(), "watch:default/all")
            if broker_is_up:
                subscription = await broker.subscribe([watch("default", "all")], prefetch=1)
                assert [delivery.kind for delivery in await subscription.take(1)] == [KIND]

    asyncio.run(push_once())


@pytest.mark.parametrize("is_removed", [False, True])
def test_they_end_when_it_is_pushed_again_or_removed(mill: Mill, *, is_removed: bool) -> None:
    mill.client.subscribe("all", amqp=True)
    for _ in range(6):
        push(mill, broker_is_up=False)
        mill.later(hours=5.5)
    assert [over for _, over in mill.alerted("watcher-down")] == [False, False]
    mill.client.unsubscribe("all") if is_removed else push(mill, broker_is_up=True)
    assert [over for _, over in mill.alerted("watcher-down")][-2:] == [True, True]


def test_that_of_lost_events_ends_after_a_day_without_a_gateway(mill: Mill) -> None:
    mill.client.subscribe("all", amqp=True)
    mill.client.announce("a")
    mill.later(hours=26)
    push(mill, broker_is_up=True)
    push(mill, broker_is_up=True)
    assert [over for _, over in mill.alerted("watcher-down")] == [False, True]
