"""Workers, their queues and scaling groups, and the members of the Serf cluster. `suspensions.py` pauses workers."""

from __future__ import annotations

from collections.abc import Sequence

from warrener.api.admin import GossipMemberView, ScalingGroupView, WorkerQuery, WorkerView
from warrener.api.overview import QueueView
from warrener.core.errors import NotFoundError
from warrener.formats.validation_messages import format_name
from warrener_services.control_plane.db.base import Transaction
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.explain.queues import list_queue_views
from warrener_services.gateway.kinds.base import KindRequest, handles
from warrener_services.gateway.queries.workers import add_worker_tasks, build_worker_views


@handles("list", "worker")
async def list_workers(request: KindRequest, query: WorkerQuery) -> Sequence[WorkerView]:
    """List the workers that have sent heartbeats.

    A worker is `silent` if a scheduler has reported it or its host as lost, or has recorded no heartbeat for 35
    seconds. It is `gone` if it has shut down cleanly. Such workers remain listed for an hour. A worker's `note`
    describes any problem.
    """
    return await _read_workers(request.gateway, with_tasks=query.tasks)


@handles("get", "worker")
async def get_worker(request: KindRequest) -> WorkerView:
    """Return a worker that has sent a heartbeat within the last hour, with the tasks that occupy its slots."""
    for worker in await _read_workers(request.gateway, request.name, with_tasks=True):
        return worker
    raise NotFoundError(
        f"no worker '{format_name(request.name)}' has sent a heartbeat within the last hour; "
        "`warrener workers` lists the workers"
    )


async def _read_workers(gateway: GatewayContext, name: str | None = None, *, with_tasks: bool) -> list[WorkerView]:
    now = gateway.clock.now()

    def read(tx: Transaction) -> list[WorkerView]:
        views = build_worker_views(tx, tx.workers.list_recent(now, None if name is None else [name]), now)
        return add_worker_tasks(tx, views) if with_tasks else views

    return [gateway.members.add_gossip_status(worker) for worker in await gateway.read(read)]


@handles("list", "member")
async def list_members(request: KindRequest) -> Sequence[GossipMemberView]:
    """List the hosts in the Serf cluster. Failed hosts remain listed for a day, and hosts that left for an hour.

    A caller who is not an administrator gets only the hosts of the workers that serve their projects.
    """
    gateway = request.gateway
    now = gateway.clock.now()
    members = gateway.members.list(now)
    if not members or request.caller.is_admin:
        return members
    visible = {worker.name for worker in await gateway.read(lambda tx: tx.workers.list_recent(now))}
    return [
        member.model_copy(update={"workers": names})
        for member in members
        if (names := [name for name in member.workers if name in visible])
    ]


@handles("list", "scaling-group")
async def list_scaling_groups(request: KindRequest) -> Sequence[ScalingGroupView]:
    """List the scaling groups that autoscalers manage. A group is `silent` after 15 seconds without a status report."""
    return request.gateway.scaling_groups.list(request.gateway.clock.now())


@handles("list", "queue")
async def list_queues(request: KindRequest) -> list[QueueView]:
    """List the task queues that have tasks or workers, starting with the one whose oldest task has waited longest."""
    create_explainer = await request.gateway.get_explainer_factory()
    return await request.gateway.read(lambda tx: list_queue_views(create_explainer(tx)))
