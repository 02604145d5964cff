"""Run the gateway's HTTP server and background tasks.

The server starts immediately, and connects to the database and the broker when they become available.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import Any

import structlog
import uvicorn

from warrener.broker.base import BrokerDelivery
from warrener.broker.topology import get_control_queue, get_event_queue
from warrener.core.concurrency import wait_for_event
from warrener.core.errors import UnavailableError
from warrener.core.system.process_settings import raise_open_file_limit
from warrener.formats.field_types import MAX_INT32
from warrener.messages.control import AutoscalerStatus, MembershipUpdate, SchedulerDemand
from warrener.messages.events import StateChangeEventBatch
from warrener.messages.heartbeats import HeartbeatRequest
from warrener.model.run_states import FINAL_RUN_STATES
from warrener.runtime.component_restarts import run_with_restarts
from warrener.runtime.messaging import consume_forever, decode_deliveries
from warrener.runtime.metrics import export_metrics
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.events.topics import get_display_name
from warrener_services.gateway.app import create_app
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.middleware.audit import AuditMiddleware
from warrener_services.gateway.middleware.auth import TokenAuthenticator
from warrener_services.gateway.middleware.browsers import BrowserAccess
from warrener_services.gateway.middleware.request_guard import AsgiApp
from warrener_services.gateway.middleware.request_limits import RejectedRequestLogger
from warrener_services.gateway.middleware.request_metrics import RequestMetricsMiddleware
from warrener_services.gateway.server.connections import ConnectionLimiter, compute_connection_limit

log = structlog.get_logger(__name__)

_MAX_HEADER_BYTES = 64 * 1024
_PREFETCH = 500
_REFRESH_INTERVAL_S = 10.0
"""How long it can take until a gateway finds the event sources that another one has created."""
_LOCAL_REFRESH_INTERVAL_S = 60.0
"""A local server has only one gateway, so this only repeats a read that has failed."""


async def serve(
    gateway: GatewayContext,
    sockets: Sequence[socket.socket],
    *,
    tokens: TokenAuthenticator,
    browsers: BrowserAccess,
    shards: int,
    lease: timedelta,
    stop_timeout: timedelta,
) -> None:
    """Serve until cancelled, then allow half of `stop_timeout` for the requests in progress to finish."""
    app = create_app(gateway, tokens=tokens, rejections=RejectedRequestLogger(), browsers=browsers)
    app = RequestMetricsMiddleware(AuditMiddleware(app, gateway.audit), gateway.metrics)
    connections = ConnectionLimiter(compute_connection_limit(raise_open_file_limit()))
    server = _UvicornServer(_build_server_config(connections.wrap(app), stop_timeout), connections, sockets)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(gateway.submission_writer.run())
        tasks.create_task(gateway.open(shards=shards, lease=lease))
        tasks.create_task(gateway.publish_wakeups())
        tasks.create_task(run_with_restarts("status update consumer", lambda: _consume_status_updates(gateway)))
        tasks.create_task(run_with_restarts("run event consumer", lambda: _consume_run_events(gateway)))
        tasks.create_task(run_with_restarts("event ingestion and delivery", lambda: _supervise_event_streams(gateway)))
        if gateway.local_server is not None:  # Browsers may be waiting already, and the database is a local file.
            await gateway.is_open.wait()
        with export_metrics(gateway.metrics.collect):
            async with gateway.audit.start():
                await _serve_until_cancelled(gateway, server)


async def _serve_until_cancelled(gateway: GatewayContext, server: _UvicornServer) -> None:
    serving = asyncio.create_task(server.serve(sockets=[]))  # It accepts connections in `main_loop`.
    try:
        await asyncio.shield(serving)
    finally:
        server.stop()
        gateway.streams.closed = True
        gateway.run_watchers.close()
        await serving
    raise RuntimeError("the gateway's HTTP server stopped unexpectedly")


class _UvicornServer(uvicorn.Server):
    """A uvicorn server that leaves signal handling to the service runtime, and sleeps while it has no requests."""

    def __init__(
        self, config: uvicorn.Config, connections: ConnectionLimiter, listeners: Sequence[socket.socket]
    ) -> None:
        super().__init__(config)
        self._connections = connections
        self._listeners = listeners
        self._stop_requested = asyncio.Event()

    def stop(self) -> None:
        """Make `serve` finish the requests in progress and return."""
        self.should_exit = True
        self._stop_requested.set()

    async def main_loop(self) -> None:
        # uvicorn's own loop wakes ten times a second, to read `should_exit` and to update the Date header.
        async with asyncio.TaskGroup() as tasks:
            accepting = tasks.create_task(self._connections.run(self._listeners, self._create_protocol))
            await self._stop_requested.wait()
            accepting.cancel()
        for listener in self._listeners:
            listener.close()

    def _create_protocol(self, state: dict[str, Any]) -> asyncio.Protocol:
        create: Callable[..., asyncio.Protocol] = self.config.http_protocol_class
        return create(config=self.config, server_state=self.server_state, app_state=state)

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


def _build_server_config(app: AsgiApp, stop_timeout: timedelta) -> uvicorn.Config:
    return uvicorn.Config(
        app,
        http="h11",  # Unlike httptools, it limits the size of the headers.
        h11_max_incomplete_event_size=_MAX_HEADER_BYTES,
        ws="none",
        lifespan="off",
        interface="asgi3",
        log_config=None,
        log_level="warning",
        access_log=False,
        server_header=False,
        date_header=False,  # `request_guard` adds it.
        proxy_headers=False,
        timeout_keep_alive=30,
        timeout_graceful_shutdown=max(1, int(stop_timeout.total_seconds() / 2)),
    )


async def _consume_status_updates(gateway: GatewayContext) -> None:
    """Receive host membership, scheduler demand and autoscaler status messages and record them, until cancelled."""

    async def handle_batch(deliveries: Sequence[BrokerDelivery]) -> None:
        now = gateway.clock.now()
        for body in decode_deliveries(deliveries, MembershipUpdate, AutoscalerStatus, SchedulerDemand):
            if isinstance(body, MembershipUpdate):
                gateway.members.record_update(body, now)
            elif isinstance(body, SchedulerDemand):
                gateway.demands.record_report(body, now)
            elif isinstance(body, AutoscalerStatus):
                gateway.scaling_groups.record_report(body, now)

    async def request_members() -> None:
        # The gossip service replies to a heartbeat request with the full member list.
        await gateway.publish_control("heartbeat-request", HeartbeatRequest())

    queue = get_control_queue(gateway.name, "member", "autoscaler", "demand")
    await consume_forever(
        gateway.broker, [queue], handle_batch, rng=gateway.rng, prefetch=_PREFETCH, on_subscribed=request_members
    )


async def _consume_run_events(gateway: GatewayContext) -> None:
    """Consume run and task events and wake the requests that are watching those runs, until cancelled."""

    async def handle_batch(deliveries: Sequence[BrokerDelivery]) -> None:
        for message in decode_deliveries(deliveries, StateChangeEventBatch):
            ended = {event.run for event in message.events if event.n is None and event.state in FINAL_RUN_STATES}
            gateway.run_watchers.notify((event.run for event in message.events), ended)

    queue = get_event_queue(gateway.name, "runs", "tasks")
    await consume_forever(gateway.broker, [queue], handle_batch, rng=gateway.rng, prefetch=_PREFETCH)


async def _supervise_event_streams(gateway: GatewayContext) -> None:
    """Run a background task for each event source in the database, until cancelled."""
    running: dict[str, asyncio.Task[None]] = {}
    async with asyncio.TaskGroup() as tasks:
        await gateway.is_open.wait()
        refresh_s = _REFRESH_INTERVAL_S if gateway.local_server is None else _LOCAL_REFRESH_INTERVAL_S
        while True:
            gateway.streams.changed.clear()
            with suppress(UnavailableError):
                desired = await gateway.read(partial(_list_stream_tasks, gateway))
                for name in running.keys() - desired.keys():
                    running.pop(name).cancel()
                for name in sorted(desired.keys() - running.keys()):
                    running[name] = tasks.create_task(run_with_restarts(name, desired[name]))
            await wait_for_event(gateway.streams.changed, refresh_s)


def _list_stream_tasks(gateway: GatewayContext, tx: Transaction) -> dict[str, Callable[[], Awaitable[None]]]:
    sources = tx.events.consumers.find(MAX_INT32, type="source")
    return {row.name: partial(_consume_source, gateway, row.project, get_display_name(row.name)) for row in sources}


async def _consume_source(gateway: GatewayContext, project: str, name: str) -> None:
    from warrener_services.gateway.events.ingestion import consume_source  # Most gateways have no sources.

    await consume_source(gateway, project, name)
