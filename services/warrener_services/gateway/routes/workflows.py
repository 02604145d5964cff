"""Routes to list and describe workflows, whether they are deployed or have only been run, and to start their runs."""

from __future__ import annotations

import json
from functools import partial
from typing import Annotated

from fastapi import Path, Query

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.runs import SubmittedRun
from warrener.api.workflows import StartRunRequest, WorkflowDetailView, WorkflowPage, WorkflowStateView
from warrener.core.errors import ConflictError
from warrener.formats.field_types import SanitizeForStorage
from warrener_services.control_plane.db.base import Transaction
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router
from warrener_services.gateway.routes.uploads import attach_param_files
from warrener_services.gateway.state.audit import set_audit_workflow
from warrener_services.gateway.workflows import catalog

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
    """List a project's workflows that are deployed or have runs, by name, with their schedules and latest runs."""
    return await catalog.list_workflows(gateway, project, search, after, limit, wait_reason=wait_reason)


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
    *,
    large_definition: Annotated[
        bool, Query(description="Whether to set `definition` even if it has more than 256 KiB.")
    ] = False,
) -> WorkflowDetailView:
    """Return a workflow with its deployment, and with the definition and the parameters that a new run would have."""
    return await catalog.describe_workflow(gateway, project, name, source_run, large_definition=large_definition)


@router.post("/{name}/runs", status_code=202, summary="Start a run of a known workflow")
async def start_run(
    name: _NameParam, request: StartRunRequest, project: ProjectDep, gateway: GatewayDep
) -> SubmittedRun:
    """Start a run of a workflow that is deployed or has been run before. The response is sent once it is committed.

    A run of the deployed definition starts as with `POST /deployments/{workflow}/trigger`. Any other run gets the
    definition and the project of its source run, but not its tags, and only the parameter
    values named in `copied_params`. Each problem with a parameter starts with `params.NAME`.

    A run of a scheduled workflow gets the logical time of the run that it repeats. That is its source run, or a recent
    failed or cancelled one, if the parameters that the schedule derives from the time have the same values.

    The run belongs to the caller. Only for the built-in administrator, it gets the owner of its source.
    """
    attach_files = partial(attach_param_files, gateway, request.param_files) if request.param_files else None
    return await catalog.start_run(gateway, project, name, request, attach_files)


@router.get("/{name}/state", summary="Get the state of a Python workflow")
async def get_workflow_state(name: _NameParam, project: ProjectDep, gateway: GatewayDep) -> WorkflowStateView:
    """Return what a workflow keeps between its runs. It is empty if no run has saved anything."""
    row = await gateway.read(lambda tx: tx.drivers.get_state(project, name))
    return WorkflowStateView(workflow=name, value=json.loads(row.value) if row else {}, run=row and row.holder)


@router.delete("/{name}/state", summary="Clear the state of a Python workflow")
async def clear_workflow_state(name: _NameParam, project: ProjectDep, gateway: GatewayDep) -> WorkflowStateView:
    """Empty a workflow's state, and return what it was. The request fails while a run is using the state."""

    def clear(tx: Transaction) -> WorkflowStateView:
        if (row := tx.drivers.get_state(project, name)) is None:
            return WorkflowStateView(workflow=name)
        holder = tx.runs.load([row.holder]).get(row.holder)
        if (holder is not None and not holder.is_finished) or not tx.drivers.clear_state(row):
            raise ConflictError(f"run {row.holder} is using the state of {name}; wait for it to end, or cancel it")
        return WorkflowStateView(workflow=name, value=json.loads(row.value), run=row.holder)

    set_audit_workflow(name)
    return await gateway.write(clear)
