"""The list of workflows, a workflow's page, and the form that starts a run."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated, Literal

from fastapi import APIRouter, Path, Query, Request, Response

from warrener.api.workflows import WorkflowView
from warrener.formats.field_types import SanitizeForStorage, UtcDatetime
from warrener_services.control_plane.db.rows.schedules import build_schedule_name
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.request_errors import parse_query
from warrener_services.gateway.routes import deployments, runs, workflows
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep
from warrener_services.gateway.web.grids import load_run_grid
from warrener_services.gateway.web.live import is_live_render
from warrener_services.gateway.web.rendering import get_selected_project, render
from warrener_services.gateway.web.result_tables import COMPARED_RUNS, load_run_table
from warrener_services.gateway.web.sources import load_source
from warrener_services.gateway.workflows import catalog

router = APIRouter(prefix="/workflows")

_NameParam = Annotated[str, Path(max_length=200), SanitizeForStorage]
_LISTED_RUNS = 30
_PAGE_SIZE = 50


@router.get("")
async def show_workflows(request: Request, gateway: GatewayDep, search: str = "", after: str = "") -> Response:
    """Show a page of the workflows whose names contain `search`, by project. `after` has the form `PROJECT/NAME`."""
    selected = get_selected_project()
    first_project, _, first_name = after.partition("/")
    rows = list[tuple[str, WorkflowView]]()
    for project in [selected] if selected else await catalog.list_projects(gateway):
        if project >= first_project and len(rows) <= _PAGE_SIZE:
            start = first_name if project == first_project else ""
            limit = _PAGE_SIZE + 1 - len(rows)
            page = await catalog.list_workflows(gateway, project, search.strip(), start, limit, wait_reason=True)
            rows += [(project, workflow) for workflow in page.workflows]
    return render(
        request,
        "workflows.html",
        project=selected,
        rows=rows[:_PAGE_SIZE],
        has_more=len(rows) > _PAGE_SIZE,
        search=search,
        is_first_page=not after,
    )


@router.get("/{name}")
async def show_workflow(
    request: Request,
    name: _NameParam,
    project: ProjectDep,
    gateway: GatewayDep,
    *,
    view: Literal["runs", "results", "grid", "source", "history", "versions", "definition"] = "runs",
    before: UtcDatetime | None = None,
    before_run: Annotated[str, SanitizeForStorage] | None = None,
    path: str = "",
    sort: Annotated[str, Query(max_length=1_000)] = "",
) -> Response:
    """Show a workflow with its schedule and one of its tabs.

    `before` pages through the schedule's history, and `before_run` through the grid and the results. `sort` is a
    column of the results, and `path` selects a source file.
    """
    # An administrator who selects no project would otherwise get the runs of all workflows with this name.
    current_access.set(replace(current_access.get(), selected_project=project))
    workflow = await workflows.get_workflow(name, project, gateway)
    is_listed = view == "runs"
    query = runs.ListRunsRequest(workflow=name, limit=_LISTED_RUNS, progress=is_listed, wait_reason=is_listed)
    history = grid = older = source = table = None
    if view == "results":
        compared = parse_query(runs.ListRunsRequest, {"workflow": name, "limit": COMPARED_RUNS, "before": before_run})
        table = await load_run_table(gateway, await runs.list_runs(compared, gateway), sort)
    if view == "grid":
        grid, older = await load_run_grid(gateway, project, name, before_run)
    if view == "source" and not is_live_render(request):
        spec = (workflow.definition or {}).get("tasks", {}).get("workflow", {})
        source = await load_source(gateway, project, {**spec, "code": workflow.code.get("digest", "")}, path)
    if view == "history" and workflow.deployment:
        history = await deployments.list_occurrences(build_schedule_name(project, name), gateway, before)
    return render(
        request,
        "workflow.html",
        project=project,
        workflow=workflow,
        view=view,
        page=await runs.list_runs(query, gateway),
        bar_count=_LISTED_RUNS,
        history=history,
        grid=grid,
        table=table,
        sort=sort,
        before_run=before_run,
        older=older,
        source=source,
        is_first_page=before is None and before_run is None,
    )


@router.get("/{name}/start")
async def show_start_form(
    request: Request, name: _NameParam, project: ProjectDep, gateway: GatewayDep, source_run: str | None = None
) -> Response:
    """Show the form that starts a run. With `source_run`, it has that run's definition and parameter values."""
    workflow = await workflows.get_workflow(name, project, gateway, source_run)
    return render(request, "start_run.html", project=project, workflow=workflow, is_copy=source_run is not None)
