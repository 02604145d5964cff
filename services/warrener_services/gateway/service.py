"""The gateway: it serves REST at once, and finds store and broker when they come."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, cast

import structlog
import uvicorn

from warrener.broker.base import Delivery, Message
from warrener.core.ids import WorkerName, new_token
from warrener.messages.base import Body, encode
from warrener.messages.control import Demand, Elastic, Members
from warrener.messages.events import Events
from warrener.messages.heartbeats import Heartbeat, RollCall
from warrener.messages.topology import CONTROL, control, events
from warrener.runtime.messaging import listen, read
from warrener.runtime.supervision import lasting
from warrener_services.gateway.app import make_app
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.events.supervisor import keep_flowing
from warrener_services.gateway.middleware.admission_control import MAX_CONNECTIONS
from warrener_services.gateway.middleware.auth import Tokens
from warrener_services.gateway.middleware.connections import Connections

log = structlog.get_logger(__name__)

_PREFETCH = 500
_ABOUT_WORKERS = (Heartbeat.KIND, Members.KIND, Elastic.KIND, Demand.KIND)


async def serve(gateway: Gateway, sock: socket.socket, *, tokens: Tokens, shards: int, stop_timeout: timedelta) -> None:
    """Serve until cancelled; then finish open requests, within half of the stop time-out."""
    connections = Connections(tokens)
    server = _Server(_config(gateway, connections, stop_timeout))
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(connections.keep_in_time())
        tasks.create_task(gateway.intake.keep_writing())
        tasks.create_task(gateway.open(shards=shards))
        tasks.create_task(gateway.keep_waking())
        tasks.create_task(lasting("hearing workers", lambda: _hear(gateway)))
        tasks.create_task(lasting("hearing events", lambda: _watch(gateway)))
        tasks.create_task(lasting("taking and pushing events", lambda: keep_flowing(gateway)))
        await _until_cancelled(gateway, server, sock)


async def _until_cancelled(gateway: Gateway, server: _Server, sock: socket.socket) -> None:
    serving = asyncio.create_task(server.serve(sockets=[sock]))
    try:
        await asyncio.shield(serving)
    finally:
        server.should_exit = gateway.flows.are_closed = True
        gateway.watch.close()
        await serving
    raise RuntimeError("the server of the gateway ended by itself")


class _Server(uvicorn.Server):
    """A server that leaves signals to the program around it."""

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


def _config(gateway: Gateway, connections: Connections, stop_timeout: timedelta) -> uvicorn.Config:
    return uvicorn.Config(
        make_app(gateway, tokens=connections.tokens, refusals=connections.refusals),
        http=cast("Any", connections.make),
        ws="none",
        lifespan="off",
        interface="asgi3",
        log_config=None,
        log_level="warning",
        access_log=False,
        server_header=False,
        proxy_headers=False,
        timeout_keep_alive=30,
        limit_concurrency=MAX_CONNECTIONS,
        timeout_graceful_shutdown=max(1, int(stop_timeout.total_seconds() / 2)),
    )


async def _hear(gateway: Gateway) -> None:
    """Keep the roll up to date by the workers' heartbeats, until cancelled."""

    async def heed(deliveries: Sequence[Delivery]) -> None:
        for body in read(
            (one for one in deliveries if one.kind in _ABOUT_WORKERS), Heartbeat, Members, Elastic, Demand
        ):
            _take(gateway, body)
        if unknown := gateway.roll.to_describe(gateway.clock.now()):
            await gateway.broker.publish(_roll_call(gateway, unknown))

    async def begun() -> None:
        await gateway.broker.publish(_roll_call(gateway))

    queue = control(gateway.name, "heartbeat", "member", "elastic", "demand")
    await listen(gateway.broker, [queue], heed, rng=gateway.rng, prefetch=_PREFETCH, begun=begun)


def _roll_call(gateway: Gateway, describe: Sequence[str] = ()) -> Message:
    body = encode(RollCall(describe=[WorkerName(name) for name in describe]))
    return Message(CONTROL, "rollcall", RollCall.KIND, body, new_token(gateway.rng), durable=False, mandatory=False)


def _take(gateway: Gateway, body: Body) -> None:
    if isinstance(body, Heartbeat):
        gateway.roll.hear(body, gateway.clock.now())
    elif isinstance(body, Members):
        gateway.roll.hear_gossip(body, gateway.clock.now())
    elif isinstance(body, Demand):
        gateway.roll.hear_demand(body, gateway.clock.now())
    elif isinstance(body, Elastic):
        gateway.pools.hear(body, gateway.clock.now())


async def _watch(gateway: Gateway) -> None:
    """Wake the watchers of runs by events, until cancelled."""

    async def heed(deliveries: Sequence[Delivery]) -> None:
        for message in read(deliveries, Events):
            gateway.watch.happened(event.run for event in message.events)

    queue = events(gateway.name, "runs", "tasks")
    await listen(gateway.broker, [queue], heed, rng=gateway.rng, prefetch=_PREFETCH)
