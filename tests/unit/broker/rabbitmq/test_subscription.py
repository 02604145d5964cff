"""Tests that a subscription abandons its channel when a call to the AMQP library hangs or fails."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any, cast

import pytest
from aio_pika.exceptions import ChannelInvalidStateError

from tests.support.waiting import wait_until
from warrener.broker.base import BrokerDelivery
from warrener.broker.rabbitmq.subscription import AmqpSubscription
from warrener.broker.topology import get_dispatch_queue

TIMEOUT_S = 0.05


class NeverUp:
    """A connection manager that never connects."""

    up = False

    async def get(self) -> None:
        await asyncio.Event().wait()


class LostConnection:
    """Stands for a channel, a queue or a message whose connection was just lost. Every call awaits `then()`."""

    name = consumer_tag = exchange = routing_key = type = message_id = reply_to = correlation_id = user_id = ""
    body = b""
    priority = redelivered = 0

    def __init__(self, then: Callable[[], Any]) -> None:
        async def act(*_args: Any, **_options: Any) -> None:
            await then()

        self.ack = self.nack = self.cancel = self.get_queue = act
        self.headers: dict[str, str] = {}


async def block_forever() -> None:
    """Block forever, like a write to a full queue that no longer has a reader."""
    await asyncio.Event().wait()


async def cancelled() -> None:
    """Raise `CancelledError`, as the library does in waiting callers when it finds the connection stuck."""
    raise asyncio.CancelledError


async def raise_channel_closed() -> None:
    raise ChannelInvalidStateError("closed")


@pytest.fixture
async def subscription() -> AsyncIterator[AmqpSubscription]:
    link = cast("Any", NeverUp())
    subscription = AmqpSubscription(
        link, [get_dispatch_queue("job")], prefetch=10, timeout_s=TIMEOUT_S, on_closed=lambda _: None
    )
    await asyncio.sleep(0)
    yield subscription
    await subscription.close()


def attach_channel(subscription: AmqpSubscription, then: Callable[[], Any]) -> None:
    lost: list[Any] = [LostConnection(then) for _ in range(5)]
    subscription._channel = lost[0]
    subscription._consuming = [lost[1]]
    subscription._arrived.extend(lost[2:])


@pytest.mark.parametrize("then", [block_forever, cancelled, raise_channel_closed])
@pytest.mark.parametrize("action", ["ack", "requeue", "pause", "resume"])
async def test_hung_or_failed_channel_is_abandoned_without_blocking_caller(subscription, action, then):
    attach_channel(subscription, then)
    deliveries: list[BrokerDelivery] = list(await subscription.receive(2))
    if action == "resume":
        subscription._consuming = []
    calls = {"pause": subscription.pause, "resume": subscription.resume}
    async with asyncio.timeout(5):
        await (calls[action]() if action in calls else getattr(subscription, action)(deliveries))
    assert subscription._broken.is_set()
    assert not subscription._ack_lock.locked()
    assert not subscription._consumer_lock.locked()


@pytest.mark.parametrize("action", ["ack", "requeue", "pause", "resume"])
async def test_caller_continues_if_channel_lock_is_not_acquired_in_time(subscription, action):
    """This happens when a function blocks the whole process, so that all timeouts expire before any task runs."""
    attach_channel(subscription, block_forever)
    deliveries = [] if action in ("pause", "resume") else [await subscription.receive(2)]
    async with asyncio.timeout(5), subscription._ack_lock, subscription._consumer_lock:
        await getattr(subscription, action)(*deliveries)
    assert subscription._broken.is_set()


async def test_pending_ack_can_be_cancelled(subscription):
    attach_channel(subscription, block_forever)
    subscription._timeout_s = 60
    deliveries = await subscription.receive(2)
    settling = asyncio.create_task(subscription.ack(deliveries))
    await wait_until(subscription._ack_lock.locked)
    settling.cancel()
    with pytest.raises(asyncio.CancelledError):
        await settling
