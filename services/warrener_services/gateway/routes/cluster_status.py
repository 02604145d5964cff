"""Routes for the installation's workers, hosts, scaling groups and health, and for the workflow schema."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from importlib.metadata import version
from typing import Annotated

from fastapi import APIRouter, Path, Query, Response

from warrener.api.admin import GatewayHealthView, GossipMemberView, ScalingGroupView, WorkerView
from warrener.core.errors import NotFoundError, UnavailableError
from warrener.core.json_utils import Json
from warrener.core.validation_messages import format_name
from warrener.db.base import Transaction
from warrener.messages.heartbeats import HeartbeatRequest
from warrener.workflows.spec.json_schema import build_json_schema
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.workers import add_worker_tasks, build_worker_views
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router

router = create_router(tags=["installation"])
health_router = APIRouter(tags=["installation"])

_PROBE_TIMEOUT_S = 3.0


@router.get("/workers", summary="List workers")
async def list_workers(
    gateway: GatewayDep,
    *,
    tasks: Annotated[bool, Query(description="Whether to list the tasks that occupy each worker's slots.")] = False,
) -> Sequence[WorkerView]:
    """List the workers that have sent heartbeats.

    A worker is `silent` if no scheduler has recorded a heartbeat from it for 35 seconds, and `gone` if it has shut down
    cleanly. Such workers remain listed for an hour. A worker's `note` describes any problem.
    """
    return await _read_workers(gateway, with_tasks=tasks)


@router.get("/workers/{name}", summary="Get a worker and its tasks")
async def get_worker(name: Annotated[str, Path(description="The worker's name.")], gateway: GatewayDep) -> WorkerView:
    """Return a worker that has sent a heartbeat within the last hour, with the tasks that occupy its slots."""
    for worker in await _read_workers(gateway, name, with_tasks=True):
        return worker
    raise NotFoundError(
        f"no worker '{format_name(name)}' has sent a heartbeat within the last hour; "
        "`warrener workers` lists the workers"
    )


async def _read_workers(gateway: GatewayContext, name: str | None = None, *, with_tasks: bool) -> list[WorkerView]:
    now = gateway.clock.now()

    def read(tx: Transaction) -> list[WorkerView]:
        views = build_worker_views(tx, tx.workers.list_recent(now, None if name is None else [name]), now)
        return add_worker_tasks(tx, views) if with_tasks else views

    return [gateway.members.add_gossip_status(worker) for worker in await gateway.read(read)]


@router.get("/members", summary="List the members of the gossip pool")
async def list_members(gateway: GatewayDep) -> Sequence[GossipMemberView]:
    """List the hosts in the gossip pool. Failed hosts remain listed for a day, and hosts that left for an hour.

    A caller who is not an administrator gets only the hosts of the workers that serve their projects.
    """
    now = gateway.clock.now()
    members = gateway.members.list(now)
    if not members or current_access.get().caller.is_admin:
        return members
    visible = {worker.name for worker in await gateway.read(lambda tx: tx.workers.list_recent(now))}
    return [
        member.model_copy(update={"workers": names})
        for member in members
        if (names := [name for name in member.workers if name in visible])
    ]


@router.get("/scaling-groups", summary="List scaling groups")
async def list_scaling_groups(gateway: GatewayDep) -> Sequence[ScalingGroupView]:
    """List the scaling groups that autoscalers manage. A group is `silent` after 15 seconds without a status report."""
    return gateway.scaling_groups.list(gateway.clock.now())


@health_router.get("/health", summary="Check the gateway's health", responses={503: {"model": GatewayHealthView}})
async def get_health(gateway: GatewayDep, response: Response) -> GatewayHealthView:
    """Report the health of the gateway's database and broker. This route does not require a token.

    The status is 200 if the database is available, and 503 otherwise. While the broker is unavailable, runs are still
    accepted and start later.
    """
    store, error = await asyncio.gather(gateway.store_health(lambda: _check_store(gateway)), get_broker_error(gateway))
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


async def get_broker_error(gateway: GatewayContext) -> str:
    """Return the broker's error as of the last second, or an empty string if it is healthy."""
    return await gateway.broker_health(lambda: _check_broker(gateway))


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
