"""The pages for the users of applications: the list with their own runs, an application's form, and a run."""

from __future__ import annotations

from fastapi import APIRouter, Request, Response

from warrener.messages.base import RunIdText
from warrener_services.gateway.routes import applications
from warrener_services.gateway.routes.applications import ApplicationNameParam
from warrener_services.gateway.routes.dependencies import CallerDep, GatewayDep, ProjectDep, RunIdParam
from warrener_services.gateway.web.rendering import get_selected_project, render
from warrener_services.gateway.web.run_results import PublishedFile, build_run_results

router = APIRouter()

_LISTED_RUNS = 20


@router.get("/applications")
async def show_applications(
    request: Request, caller: CallerDep, gateway: GatewayDep, before: RunIdText | None = None
) -> Response:
    """Show the applications, and a page of the viewer's own runs."""
    return render(
        request,
        "applications.html",
        project=get_selected_project(),
        applications=await applications.list_applications(caller, gateway),
        page=await applications.list_application_runs(caller, gateway, before, _LISTED_RUNS),
        is_first_page=before is None,
    )


@router.get("/applications/{name}")
async def show_application(
    request: Request,
    name: ApplicationNameParam,
    project: ProjectDep,
    gateway: GatewayDep,
    source_run: RunIdText | None = None,
) -> Response:
    """Show the form that starts an application. With `source_run`, it has the input of that run of the viewer."""
    application = await applications.get_application(name, project, gateway)
    earlier = await applications.load_earlier_input(gateway, project, name, source_run) if source_run else None
    return render(request, "application.html", project=project, application=application, earlier=earlier)


@router.get("/application-runs/{run}")
async def show_application_run(request: Request, run: RunIdParam, caller: CallerDep, gateway: GatewayDep) -> Response:
    """Show a run's progress and its results."""
    view = await applications.get_application_run(run, gateway)
    offered = await applications.list_applications(caller, gateway)
    application = next((one for one in offered if (one.project, one.name) == (view.project, view.application)), None)
    results = build_run_results(None, [PublishedFile(file.path, file.size_bytes) for file in view.results])
    return render(
        request, "application_run.html", project=view.project, run=view, application=application, content=results
    )
