"""Routes for the installation's workers, hosts, autoscaler pools and health, and for the workflow schema."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from importlib.metadata import version

from fastapi import APIRouter, Response

from warrener.api.admin import GatewayHealthView, GossipMemberView, WorkerPoolView, WorkerView
from warrener.core.errors import UnavailableError
from warrener.core.json_utils import Json
from warrener.messages.heartbeats import HeartbeatRequest
from warrener.workflows.spec.json_schema import build_json_schema
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.workers import build_worker_views
from warrener_services.gateway.routes.dependencies import GatewayDep

router = APIRouter(tags=["installation"])
health_router = APIRouter(tags=["installation"])

_PROBE_TIMEOUT_S = 3.0


@router.get("/workers", summary="List workers")
async def list_workers(gateway: GatewayDep) -> Sequence[WorkerView]:
    """List the workers that have sent heartbeats.

    A worker is `silent` if no scheduler has recorded a heartbeat from it for 35 seconds, and `gone` if it has shut down
    cleanly. Such workers remain listed for an hour. A worker's `note` describes any problem.
    """
    now = gateway.clock.now()
    workers = await gateway.read(lambda tx: build_worker_views(tx, tx.workers.list_recent(now), now))
    return [gateway.members.add_gossip_status(worker) for worker in workers]


@router.get("/members", summary="List the members of the gossip pool")
async def list_members(gateway: GatewayDep) -> Sequence[GossipMemberView]:
    """List the hosts in the gossip pool. Failed hosts remain listed for a day, and hosts that left for an hour."""
    return gateway.members.list(gateway.clock.now())


@router.get("/pools", summary="List autoscaled worker pools")
async def list_pools(gateway: GatewayDep) -> Sequence[WorkerPoolView]:
    """List the worker pools that autoscalers manage. A pool is `silent` after 15 seconds without a status report."""
    return gateway.pools.list(gateway.clock.now())


@health_router.get("/health", summary="Check the gateway's health", responses={503: {"model": GatewayHealthView}})
async def get_health(gateway: GatewayDep, response: Response) -> GatewayHealthView:
    """Report the health of the gateway's database and broker. This route does not require a token.

    The status is 200 if the database is available, and 503 otherwise. While the broker is unavailable, runs are still
    accepted and start later.
    """
    store, error = await asyncio.gather(
        gateway.store_health(lambda: _check_store(gateway)), gateway.broker_health(lambda: _check_broker(gateway))
    )
    response.status_code = 200 if store else 503
    return GatewayHealthView(store=store, broker=not error, broker_error=error, version=version("warrener"))


@router.get("/schema", summary="Get the JSON Schema of workflow files")
async def get_schema() -> Json:
    """Return the JSON Schema of workflow files, for editors. `warrener validate` performs additional checks."""
    return build_json_schema()


async def _check_store(gateway: GatewayContext) -> bool:
    try:
        async with asyncio.timeout(_PROBE_TIMEOUT_S):
            await gateway.read(lambda tx: tx.diagnostics.list_dead_letters(1))
    except (UnavailableError, TimeoutError):
        return False
    return not gateway.submission_writer.has_recent_failure


async def _check_broker(gateway: GatewayContext) -> str:
    """Return the broker's current error, or an empty string if it is healthy.

    The check publishes a message, because RabbitMQ reports memory and disk alarms only to publishers.
    """
    try:
        async with asyncio.timeout(_PROBE_TIMEOUT_S):
            if not gateway.broker.get_error():
                await gateway.publish_control("probe", HeartbeatRequest())
    except (UnavailableError, TimeoutError) as error:
        return gateway.broker.get_error() or str(error) or "the broker did not respond in time"
    return gateway.broker.get_error()
