"""Each source has a listener, and each pushed subscription a pusher, for as long as the store has it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from warrener.core.errors import Unavailable
from warrener.db.base import Transaction
from warrener.events.journal import MOST_SUBSCRIPTIONS
from warrener.events.topics import name_in
from warrener.runtime.supervision import lasting
from warrener.workflow.spec.triggers import MOST_SOURCES
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.events.ingestion import listen_to
from warrener_services.gateway.events.subscriptions import push

_EVERY_S = 2.0


async def keep_flowing(gateway: Gateway) -> None:
    """Start and stop listeners and pushers, until cancelled."""
    running: dict[str, asyncio.Task[None]] = {}
    async with asyncio.TaskGroup() as tasks:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(_EVERY_S):
                    await gateway.flows.changed.wait()
            gateway.flows.changed.clear()
            with suppress(Unavailable):
                wanted = await gateway.read(partial(_wanted, gateway))
                for name in running.keys() - wanted.keys():
                    running.pop(name).cancel()
                for name in sorted(wanted.keys() - running.keys()):
                    running[name] = tasks.create_task(lasting(name, wanted[name]))


def _wanted(gateway: Gateway, tx: Transaction) -> dict[str, Callable[[], Awaitable[None]]]:
    sources, subscriptions = (
        tx.dispatch.consumers.find(MOST_SOURCES, sort="source"),
        tx.dispatch.subscriptions.find(MOST_SUBSCRIPTIONS),
    )
    pushed = (one for one in subscriptions if '"webhook":' in one.rule or '"amqp":' in one.rule)
    return {
        **{one.name: partial(listen_to, gateway, name_in(one.name)) for one in sources},
        **{one.name: partial(push, gateway, one.name) for one in pushed},
    }
