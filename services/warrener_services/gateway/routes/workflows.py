"""Routes to list and describe workflows, whether they are deployed or have only been run, and to start their runs."""

from __future__ import annotations

from typing import Annotated

from fastapi import Path, Query

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.runs import SubmittedRun
from warrener.api.workflows import StartRunRequest, WorkflowDetailView, WorkflowPage
from warrener.core.field_types import SanitizeForStorage
from warrener_services.gateway import workflows
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router

router = create_router(prefix="/workflows", tags=["workflows"])

_NameParam = Annotated[str, Path(max_length=200, description="The workflow's name."), SanitizeForStorage]


@router.get("", summary="List workflows")
async def list_workflows(
    project: ProjectDep,
    gateway: GatewayDep,
    search: Annotated[str, Query(description="Only workflows whose name contains this text, in any case.")] = "",
    after: Annotated[str, Query(description="The pagination cursor. Pass `next` from the previous page.")] = "",
    limit: Annotated[int, Query(ge=1, le=MAX_PAGE_SIZE)] = 50,
    *,
    wait_reason: Annotated[bool, Query(description="Whether to set each workflow's `active_run`.")] = False,
) -> WorkflowPage:
    """List the workflows that are deployed in a project or have runs, by name, with their schedules and latest runs."""
    return await workflows.list_workflows(gateway, project, search, after, limit, wait_reason=wait_reason)


@router.get("/{name}", summary="Get a workflow and its parameters")
async def get_workflow(
    name: _NameParam,
    project: ProjectDep,
    gateway: GatewayDep,
    source_run: Annotated[
        str | None,
        Query(
            description="The run whose definition and parameter values to describe. "
            "The default is the deployed definition, or else that of the latest run."
        ),
    ] = None,
) -> WorkflowDetailView:
    """Return a workflow with its deployment, and with the definition and the parameters that a new run would have."""
    return await workflows.describe_workflow(gateway, project, name, source_run)


@router.post("/{name}/runs", status_code=202, summary="Start a run of a known workflow")
async def start_run(
    name: _NameParam, request: StartRunRequest, project: ProjectDep, gateway: GatewayDep
) -> SubmittedRun:
    """Start a run of a workflow that is deployed or has been run before. The response is sent once it is committed.

    A run of the deployed definition starts as with `POST /deployments/{workflow}/trigger`. Any other run gets the
    definition and the project of its source run, but not its tags or logical time, and only the parameter
    values named in `copied_params`. Each problem with a parameter starts with `params.NAME`.

    The run belongs to the caller. Only for the built-in administrator, it gets the owner of its source.
    """
    return await workflows.start_run(gateway, project, name, request)
