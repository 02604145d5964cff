"""What decides when a ready task starts: task queues, limits, fair shares, pauses and targets."""

from __future__ import annotations

from fastapi import APIRouter, Request, Response

from warrener.api.admin import WorkerQuery
from warrener_services.gateway.kinds import circuits, limits
from warrener_services.gateway.kinds.base import KindRequest
from warrener_services.gateway.kinds.targets import list_targets
from warrener_services.gateway.kinds.workers import list_queues, list_workers
from warrener_services.gateway.permissions import current_access, is_allowed
from warrener_services.gateway.queries.runs import load_run_views
from warrener_services.gateway.routes.dependencies import GatewayDep
from warrener_services.gateway.web.pages.workers import PAGE_SIZE, load_worker_page
from warrener_services.gateway.web.rendering import render

router = APIRouter()


@router.get("/queues")
async def show_queues(request: Request, gateway: GatewayDep, search: str = "") -> Response:
    """Show the queues, limits, fair shares and targets whose names contain `search`, the most contended first."""
    text = search.strip().lower()
    policy = await limits.get_policy(KindRequest(gateway))
    targets = await list_targets(KindRequest(gateway))
    may_see_circuits = is_allowed(current_access.get().caller, "GET /api/v1/circuits")
    all_circuits = await circuits.list_circuits(KindRequest(gateway)) if may_see_circuits else []
    found_limits = [limit for limit in await limits.list_limits(KindRequest(gateway)) if text in limit.name.lower()]
    return render(
        request,
        "queues.html",
        search=search,
        page_size=PAGE_SIZE,
        queues=[queue for queue in await list_queues(KindRequest(gateway)) if text in queue.name.lower()],
        limits=sorted(found_limits, key=lambda limit: (-limit.waiting, -limit.used)),
        shares=[share for share in policy.shares if text in share.task_queue.lower() or text in share.key.lower()],
        pauses=[pause for pause in policy.paused if pause.scope not in ("worker", "host")],
        targets=[target for target in targets.targets if text in target.name.lower()],
        paused_targets=targets.paused,
        open_circuits=[circuit for circuit in all_circuits if circuit.opened_at],
    )


@router.get("/queues/{name:path}")
async def show_queue(request: Request, name: str, gateway: GatewayDep) -> Response:
    """Show a queue with its workers. A queue exists only while it has tasks or workers, so any name has a page."""
    queue = next((queue for queue in await list_queues(KindRequest(gateway)) if queue.name == name), None)
    all_workers = await list_workers(KindRequest(gateway), WorkerQuery())
    workers = [worker for worker in all_workers if name in worker.task_queues]
    shares = (await limits.get_policy(KindRequest(gateway))).shares
    return render(
        request,
        "queue.html",
        name=name,
        queue=queue,
        workers=await load_worker_page(gateway, workers),
        worker_count=len(workers),
        shares=[share for share in shares if share.task_queue == name][:PAGE_SIZE],
    )


@router.get("/limits/{name}")
async def show_limit(request: Request, name: str, gateway: GatewayDep) -> Response:
    """Show who holds a limit, and who waits for it."""
    limit = await limits.get_limit(KindRequest(gateway, name))
    runs = await gateway.read(lambda tx: load_run_views(tx, {task.run for task in (*limit.held_by, *limit.next)}))
    return render(request, "limit.html", limit=limit, runs=runs)
