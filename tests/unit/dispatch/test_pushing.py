"""The alerts of a subscription that cannot be pushed."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock

import pytest

from mill import Mill
from warrener.errors import BrokerUnavailable
from warrener.transfers.requests import GuardedHttp
from warrener_services.gateway.data.pushing import push_page


def push(mill: Mill, error: Exception | None) -> None:
    gateway = mill.gateway
    gateway.broker = AsyncMock(**{"publish.side_effect": error})
    mill.client.announce("a")
    asyncio.run(push_page(gateway, GuardedHttp(), "watch:default/all"))


@pytest.mark.parametrize("is_removed", [False, True])
def test_they_end_when_it_is_pushed_again_or_removed(mill: Mill, *, is_removed: bool) -> None:
    mill.client.subscribe("all", amqp=True)
    for _ in range(6):
        push(mill, BrokerUnavailable("away"))
        mill.later(hours=5.5)
    assert [over for _, over in mill.alerted("watcher-down")] == [False, False]
    mill.client.unsubscribe("all") if is_removed else push(mill, None)
    assert [over for _, over in mill.alerted("watcher-down")][-2:] == [True, True]


def test_that_of_lost_events_ends_after_a_day_without_a_gateway(mill: Mill) -> None:
    mill.client.subscribe("all", amqp=True)
    mill.client.announce("a")
    mill.later(hours=26)
    push(mill, None)
    push(mill, None)
    assert [over for _, over in mill.alerted("watcher-down")] == [False, True]
