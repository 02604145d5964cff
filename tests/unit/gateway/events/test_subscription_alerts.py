"""Tests for the alerts raised when events cannot be pushed to a subscription."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.events_harness import EventsHarness
from warrener.broker.memory import MemoryBroker
from warrener.broker.topology import get_subscription_queue
from warrener.files.transfers.http import RestrictedHttpClient
from warrener_services.gateway.events.subscriptions import EVENT_PAGE_KIND, push_page


def push(events_harness: EventsHarness, *, broker_is_up: bool) -> None:
    events_harness.client.announce("a")

    async def push_once() -> None:
        gateway = events_harness.gateway
        async with MemoryBroker() as broker:
            gateway.broker = broker
            if not broker_is_up:
                await broker.close()
            await push_page(gateway, RestrictedHttpClient(), "subscription:default/all")
            if broker_is_up:
                subscription = await broker.subscribe([get_subscription_queue("default", "all")], prefetch=1)
                assert [delivery.kind for delivery in await subscription.receive(1)] == [EVENT_PAGE_KIND]

    asyncio.run(push_once())


@pytest.mark.parametrize("is_removed", [False, True])
def test_alerts_resolve_when_push_succeeds_or_subscription_is_removed(
    events_harness: EventsHarness, *, is_removed: bool
) -> None:
    events_harness.client.apply({"subscriptions": {"all": {"amqp": True}}})
    for _ in range(6):
        push(events_harness, broker_is_up=False)
        events_harness.advance_and_settle(hours=5.5)
    kinds = "subscriber-down", "events-lost"
    assert [resolved for kind in kinds for _, resolved in events_harness.list_alerts(kind)] == [False, False]
    events_harness.client.delete("subscription/all") if is_removed else push(events_harness, broker_is_up=True)
    for kind in kinds:
        assert [resolved for _, resolved in events_harness.list_alerts(kind)][-2:] == [False, True]


def test_lost_events_alert_resolves_after_day_long_gateway_outage(events_harness: EventsHarness) -> None:
    events_harness.client.apply({"subscriptions": {"all": {"amqp": True}}})
    events_harness.client.announce("a")
    events_harness.advance_and_settle(hours=26)
    push(events_harness, broker_is_up=True)
    push(events_harness, broker_is_up=True)
    assert [resolved for _, resolved in events_harness.list_alerts("events-lost")] == [False, True]
