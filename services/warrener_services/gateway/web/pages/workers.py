"""The list of workers with its pools, failures by host, Serf members and scaling groups, and a worker's page."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Literal

from fastapi import APIRouter, Query, Request, Response

from warrener.api.admin import GossipMemberView, WorkerQuery, WorkerView, count_used_slots
from warrener.core.errors import ForbiddenError, NotFoundError
from warrener.messages.heartbeats import merge_labels
from warrener.model.alerts import CAUSE_EXPLANATIONS
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.kinds.base import KindRequest
from warrener_services.gateway.kinds.pools import list_pools
from warrener_services.gateway.kinds.workers import get_worker, list_members, list_scaling_groups, list_workers
from warrener_services.gateway.permissions import is_allowed
from warrener_services.gateway.queries.workers import add_worker_tasks
from warrener_services.gateway.routes import monitoring
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep
from warrener_services.gateway.web.rendering import render

router = APIRouter(prefix="/workers")

PAGE_SIZE = 50
_STATE_ORDER = ("silent", "disconnected", "quarantined", "draining", "up", "drained", "gone")
"""The order of workers in lists. Those that need attention come first."""
_RESTRICTED_VIEWS = {"pools": "GET /api/v1/pools", "groups": "GET /api/v1/scaling-groups"}
"""The views that show the results of REST routes which need a higher role than the page."""


@router.get("")
async def show_workers(
    request: Request,
    caller: CallerDep,
    gateway: GatewayDep,
    *,
    view: Literal["workers", "pools", "failures", "members", "groups"] = "workers",
    search: str = "",
    state: str = "",
    pool: str = "",
    offset: Annotated[int, Query(ge=0)] = 0,
) -> Response:
    """Show a summary of all workers, and a page of one tab. `search` is part of a name, a host, a queue or a label."""
    workers = await list_workers(KindRequest(gateway), WorkerQuery())
    text = search.strip().lower()
    forbidden = {name for name, route in _RESTRICTED_VIEWS.items() if not is_allowed(caller, route)}
    if view in forbidden:
        raise ForbiddenError("this view needs the role admin; ask an administrator")
    members = [member for member in await list_members(KindRequest(gateway)) if not member.is_query_only]
    groups = [] if "groups" in forbidden else await list_scaling_groups(KindRequest(gateway))
    worker_pools = [] if "pools" in forbidden else await list_pools(KindRequest(gateway))
    failures = await monitoring.list_host_failures(gateway, rates=view == "failures")
    matching: Sequence[object]
    rows: Sequence[object] | None = None
    if view == "workers":
        matching = found = [
            worker
            for worker in workers
            if state in ("", worker.state) and pool in ("", worker.pool) and _matches(worker, text)
        ]
        rows = await load_worker_page(gateway, found, offset)
    elif view == "pools":
        matching = worker_pools
    elif view == "members":
        members.sort(key=lambda member: (member.status != "failed", member.name))
        matching = members
    else:
        matching = failures.hosts if view == "failures" else groups
    states = Counter[str](worker.state for worker in workers)
    serving = [worker for worker in workers if worker.state in ("up", "draining")]
    return render(
        request,
        "workers.html",
        view=view,
        forbidden=forbidden,
        search=search,
        state=state,
        pool=pool,
        pool_names=sorted({worker.pool for worker in workers}),
        pool_count=len(worker_pools),
        rows=matching[offset : offset + PAGE_SIZE] if rows is None else rows,
        total=len(matching),
        offset=offset,
        page_size=PAGE_SIZE,
        states={name: states[name] for name in _STATE_ORDER if states[name]},
        slots=sum(worker.slots for worker in serving),
        used_slots=sum(count_used_slots(worker) for worker in serving),
        host_count=_count_hosts(workers, members),
        members=members,
        groups=groups,
        cause_explanations=CAUSE_EXPLANATIONS,
        failures=failures,
    )


def _count_hosts(workers: Sequence[WorkerView], members: Sequence[GossipMemberView]) -> int:
    """Count the alive and failed Serf members, which need not have workers, and the workers' hosts outside of Serf."""
    present = [member for member in members if member.status in ("alive", "failed")]
    names = {name for member in present for name in member.workers}
    serf_hosts = {worker.host for worker in workers if worker.name in names}
    worker_hosts = {worker.host for worker in workers if worker.state != "gone"}
    return len(present) + len(worker_hosts - serf_hosts)


@router.get("/{name}")
async def show_worker(request: Request, name: str, gateway: GatewayDep) -> Response:
    """Show a worker. Tasks link to workers that stopped long ago, so an unknown worker also has a page."""
    worker = None
    with suppress(NotFoundError):
        worker = await get_worker(KindRequest(gateway, name))
    hosts = (await monitoring.list_host_failures(gateway)).hosts
    failures = next((host for host in hosts if name in host.workers or (worker and host.host == worker.host)), None)
    others = [other for other in await list_workers(KindRequest(gateway), WorkerQuery()) if other.name != name]
    peers = [other for other in others if worker and other.pool == worker.pool and other.state == "up"]
    served = {queue for peer in peers for queue in peer.task_queues}
    return render(
        request,
        "worker.html",
        name=name,
        worker=worker,
        failures=failures,
        page_size=PAGE_SIZE,
        host_workers=[other.name for other in others if worker and other.host == worker.host and other.state != "gone"],
        sole_queues=[queue for queue in worker.task_queues if queue not in served] if worker else [],
    )


async def load_worker_page(gateway: GatewayContext, workers: Sequence[WorkerView], offset: int = 0) -> list[WorkerView]:
    """Sort workers, and return one page of them with their tasks."""
    ordered = sorted(workers, key=lambda worker: (_STATE_ORDER.index(worker.state), worker.host, worker.name))
    return await gateway.read(lambda tx: add_worker_tasks(tx, ordered[offset : offset + PAGE_SIZE]))


def _matches(worker: WorkerView, text: str) -> bool:
    labels = merge_labels(worker.attributes, worker.gossip_attributes)
    names = (worker.name, worker.host, *worker.task_queues, *(f"{key}={value}" for key, value in labels.items()))
    return any(text in name.lower() for name in names)
