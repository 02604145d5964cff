"""Routes for deployed workflows, their schedules and their backfills."""

from __future__ import annotations

from typing import Annotated

from fastapi import Depends, Path, Query

from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.runs import SubmittedRun
from warrener.api.schedules import (
    BackfillRequest,
    BackfillResponse,
    DeployRequest,
    DeployResponse,
    ScheduleDetailView,
    ScheduleOccurrencePage,
    ScheduleView,
    TriggerRunRequest,
)
from warrener.formats.field_types import SanitizeForStorage, UtcDatetime
from warrener.formats.timezones import MAX_DATETIME
from warrener.workflows.spec.notify import hide_webhook_paths
from warrener_services.control_plane.db.rows.schedules import build_schedule_name
from warrener_services.gateway.routes.dependencies import ActorDep, GatewayDep, ProjectDep, create_router
from warrener_services.gateway.state.audit import set_audit_workflow
from warrener_services.gateway.workflows import backfills, deployments
from warrener_services.gateway.workflows.deployments import (
    build_occurrence_page,
    load_schedule_detail_view,
    load_schedule_view,
    load_schedule_views,
)

router = create_router(tags=["deployments"])


_NameParam = Annotated[str, Path(max_length=200), SanitizeForStorage]


async def _get_schedule_name(workflow: _NameParam, project: ProjectDep) -> str:
    return build_schedule_name(project, workflow)


ScheduleNameDep = Annotated[str, Depends(_get_schedule_name)]
_PageSizeParam = Annotated[int, Query(ge=1, le=MAX_PAGE_SIZE)]


@router.post("/deployments", summary="Deploy a workflow")
async def deploy(request: DeployRequest, project: ProjectDep, gateway: GatewayDep) -> DeployResponse:
    """Deploy a new version of a workflow. The response is sent once the version is committed.

    A new or changed schedule never fires for times in the past.
    """
    deployed = await deployments.deploy_workflow(gateway, project, request)
    set_audit_workflow(deployed.workflow)
    return deployed


@router.get("/deployments", summary="List deployed workflows")
async def list_schedules(
    project: ProjectDep,
    gateway: GatewayDep,
    after: Annotated[str, SanitizeForStorage] = "",
    limit: _PageSizeParam = MAX_PAGE_SIZE,
) -> list[ScheduleView]:
    """List a project's deployed workflows, ordered by name and starting after the name `after`."""
    rows = await gateway.read(lambda tx: tx.schedules.list_by_project(project, after, limit))
    return await load_schedule_views(gateway, rows)


@router.get("/deployments/{workflow}", summary="Get a deployed workflow")
async def get_schedule(name: ScheduleNameDep, gateway: GatewayDep, count: _PageSizeParam = 5) -> ScheduleDetailView:
    """Return a deployed workflow with its next `count` scheduled occurrences."""
    row = await gateway.read(lambda tx: deployments.get_deployment(tx, name))
    view = await load_schedule_detail_view(gateway, row, count)
    definition = await gateway.read(lambda tx: deployments.load_deployed_definition(tx, row.deployed))
    redacted = hide_webhook_paths(definition) if isinstance(definition, dict) else None
    return view.model_copy(update={"definition": redacted})


@router.get("/deployments/{workflow}/occurrences", summary="List the history of a schedule")
async def list_occurrences(
    name: ScheduleNameDep, gateway: GatewayDep, before: UtcDatetime | None = None, limit: _PageSizeParam = 50
) -> ScheduleOccurrencePage:
    """Return the history of a schedule's occurrences, newest first.

    Occurrences that are older than 90 days are available only as daily counts.
    """
    return await gateway.read(
        lambda tx: build_occurrence_page(tx, deployments.get_deployment(tx, name).name, before or MAX_DATETIME, limit)
    )


@router.delete("/deployments/{workflow}", summary="Remove a deployed workflow")
async def undeploy(name: ScheduleNameDep, by: ActorDep, gateway: GatewayDep) -> ScheduleView:
    """Remove a deployed workflow, which stops its schedule.

    Its existing runs continue, and its history is kept.
    """
    row = await gateway.write_journal(lambda journal: deployments.undeploy_workflow(journal, name, by))
    return await load_schedule_view(gateway, row)


@router.post("/deployments/{workflow}/trigger", status_code=202, summary="Start a run now")
async def trigger(name: ScheduleNameDep, request: TriggerRunRequest, gateway: GatewayDep) -> SubmittedRun:
    """Start a run of a deployed workflow now. The response is sent once the run is committed.

    The run starts even if the schedule is paused, but waits if the `overlap` policy does not allow another active run.
    """
    return await deployments.trigger_run(gateway, name, request)


@router.post("/deployments/{workflow}/backfills", status_code=202, summary="Submit runs for past times")
async def create_backfill(name: ScheduleNameDep, request: BackfillRequest, gateway: GatewayDep) -> BackfillResponse:
    """Submit a run for each past logical time in a range. The response is sent once all of them are committed.

    They are ordinary runs with a common tag. They start oldest first, and at most `parallel` are active at once.
    """
    return await backfills.submit_backfill(gateway, name, request)
