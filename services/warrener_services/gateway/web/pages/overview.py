"""The first page: what has failed, what waits, what is running, and whether the installation is healthy."""

from __future__ import annotations

from fastapi import APIRouter, Request, Response

from warrener.api.alerts import AlertQuery
from warrener.api.runs import RunView
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener_services.gateway.kinds.alerts import list_alerts
from warrener_services.gateway.kinds.base import KindRequest
from warrener_services.gateway.kinds.workers import list_queues
from warrener_services.gateway.permissions import is_allowed
from warrener_services.gateway.routes import monitoring, runs, workflows
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep
from warrener_services.gateway.web.pages import applications
from warrener_services.gateway.web.rendering import choose_project, get_selected_project, render

router = APIRouter()

_UNFINISHED_STATES = [state for state in RunState if state not in FINAL_RUN_STATES]
_EXAMINED_RUNS = 20
"""How many of the newest unfinished runs, and of the latest finished ones, are read."""
_LISTED_ALERTS = 4


@router.get("/")
async def show_overview(request: Request, caller: CallerDep, gateway: GatewayDep) -> Response:
    """Show the overview or, if there are no runs at all, the deployed workflows or how to write one.

    A launcher gets the applications instead.
    """
    if not is_allowed(caller, "GET /runs", get_selected_project() or None):
        return await applications.show_applications(request, caller, gateway)
    overview = await monitoring.get_overview(gateway)
    query = runs.ListRunsRequest(state=_UNFINISHED_STATES, progress=True, wait_reason=True, limit=_EXAMINED_RUNS)
    unfinished = (await runs.list_runs(query, gateway)).runs
    # With `until`, runs are sorted by their end, and unfinished ones are left out.
    query = runs.ListRunsRequest(until=gateway.clock.now(), limit=_EXAMINED_RUNS)
    finished = (await runs.list_runs(query, gateway)).runs
    open_alerts = await list_alerts(KindRequest(gateway), AlertQuery(open_only=True))
    failed = {run for group in overview.failures for run in group.runs}  # These have a section of their own.
    open_alerts = [
        one for one in open_alerts if not (one.reference and {one.reference.run, one.reference.name} & failed)
    ]
    project = get_selected_project() or choose_project(caller)
    known = [] if unfinished or finished else (await workflows.list_workflows(project, gateway)).workflows
    return render(
        request,
        "overview.html",
        project=get_selected_project(),
        deployment_project=project,
        overview=overview,
        running=[run for run in unfinished if not _is_waiting(run)],
        waiting=sorted(filter(_is_waiting, unfinished), key=lambda run: not _is_stuck(run)),
        examined_runs=_EXAMINED_RUNS,
        has_more_unfinished=sum(overview.unfinished.values()) > _EXAMINED_RUNS,
        finished=finished,
        deployments=[item.deployment for item in known if item.deployment and item.deployment.state != "removed"],
        backlog=[queue for queue in await list_queues(KindRequest(gateway)) if queue.ready > queue.other_ready],
        alerts=sorted(open_alerts, key=lambda alert: alert.severity.rank)[:_LISTED_ALERTS],
        unfinished_states=_UNFINISHED_STATES,
    )


def _is_stuck(run: RunView) -> bool:
    return run.wait_reason is not None and run.wait_reason.is_stuck


def _is_waiting(run: RunView) -> bool:
    """Return whether a run needs something to happen, as opposed to working through its tasks."""
    return _is_stuck(run) or run.paused_at is not None or (run.wait_reason is not None and run.wait_reason.is_run_idle)
