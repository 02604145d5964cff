"""Run a background task for each event source and each push subscription that exists in the database."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from warrener.core.errors import UnavailableError
from warrener.core.json_utils import parse_json_object
from warrener.db.base import Transaction
from warrener.events.journal import MAX_SUBSCRIPTIONS
from warrener.events.topics import get_display_name
from warrener.runtime.supervision import run_with_restarts
from warrener.workflow.spec.triggers import MAX_SOURCES
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.events.ingestion import consume_source
from warrener_services.gateway.events.subscriptions import push_forever

_REFRESH_INTERVAL_S = 2.0


async def supervise_event_streams(gateway: GatewayContext) -> None:
    """Start and stop the tasks as sources and subscriptions change, until cancelled."""
    running: dict[str, asyncio.Task[None]] = {}
    async with asyncio.TaskGroup() as tasks:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(_REFRESH_INTERVAL_S):
                    await gateway.streams.changed.wait()
            gateway.streams.changed.clear()
            with suppress(UnavailableError):
                desired = await gateway.read(partial(_list_stream_tasks, gateway))
                for name in running.keys() - desired.keys():
                    running.pop(name).cancel()
                for name in sorted(desired.keys() - running.keys()):
                    running[name] = tasks.create_task(run_with_restarts(name, desired[name]))


def _list_stream_tasks(gateway: GatewayContext, tx: Transaction) -> dict[str, Callable[[], Awaitable[None]]]:
    sources, subscriptions = (
        tx.events.consumers.find(MAX_SOURCES, type="source"),
        tx.events.subscriptions.find(MAX_SUBSCRIPTIONS),
    )
    pushed = (row for row in subscriptions if parse_json_object(row.rule).keys() & {"webhook", "amqp"})
    return {
        **{row.name: partial(consume_source, gateway, get_display_name(row.name)) for row in sources},
        **{row.name: partial(push_forever, gateway, row.name) for row in pushed},
    }
