"""Routes for deployed workflows, their schedules and their backfills."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from datetime import datetime
from typing import Annotated

from fastapi import Depends, Path, Query

from warrener.api.base import MAX_PAGE_SIZE, AttributedRequest
from warrener.api.runs import SubmittedRun
from warrener.api.schedules import (
    BackfillRequest,
    BackfillView,
    DeployRequest,
    DeployResponse,
    PauseScheduleRequest,
    ScheduleDetailView,
    ScheduleOccurrencePage,
    ScheduleView,
    TriggerRunRequest,
)
from warrener.core.errors import NotFoundError
from warrener.core.field_types import SanitizeForStorage, UtcDatetime
from warrener.core.timezones import MAX_DATETIME
from warrener.core.validation_messages import format_name
from warrener.db.base import Transaction
from warrener.db.rows.schedules import ScheduleRow, build_schedule_name
from warrener.workflows.spec.notify import hide_webhook_paths
from warrener.workflows.spec.schedule import get_schedule_label
from warrener_services.gateway import backfills, deployments
from warrener_services.gateway.audit import set_audit_workflow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.deployments import build_occurrence_page, build_schedule_view, load_schedule_details
from warrener_services.gateway.queries.runs import build_views
from warrener_services.gateway.routes.dependencies import GatewayDep, ProjectDep, create_router

router = create_router(tags=["schedules"])


_NameParam = Annotated[str, Path(max_length=200), SanitizeForStorage]


async def _get_schedule_name(workflow: _NameParam, project: ProjectDep) -> str:
    return build_schedule_name(project, workflow)


ScheduleNameDep = Annotated[str, Depends(_get_schedule_name)]
_PageSizeParam = Annotated[int, Query(ge=1, le=MAX_PAGE_SIZE)]


@router.post("/schedules", summary="Deploy a workflow")
async def deploy(request: DeployRequest, project: ProjectDep, gateway: GatewayDep) -> DeployResponse:
    """Deploy a new version of a workflow. The response is sent once the version is committed.

    A new or changed schedule never fires for times in the past.
    """
    deployed = await deployments.deploy_workflow(gateway, project, request)
    set_audit_workflow(deployed.workflow)
    return deployed


@router.get("/schedules", summary="List deployed workflows")
async def list_schedules(
    project: ProjectDep,
    gateway: GatewayDep,
    after: Annotated[str, SanitizeForStorage] = "",
    limit: _PageSizeParam = MAX_PAGE_SIZE,
) -> list[ScheduleView]:
    """List a project's deployed workflows, ordered by name and starting after the name `after`."""
    rows, now = await gateway.read(lambda tx: tx.schedules.list_by_project(project, after, limit)), gateway.clock.now()
    return await asyncio.to_thread(build_views, rows, lambda row: build_schedule_view(row, now))


@router.get("/schedules/{workflow}", summary="Get a deployed workflow")
async def get_schedule(name: ScheduleNameDep, gateway: GatewayDep, count: _PageSizeParam = 5) -> ScheduleDetailView:
    """Return a deployed workflow with its next `count` scheduled occurrences."""
    row = await gateway.read(lambda tx: deployments.get_deployment(tx, name))
    view = await asyncio.to_thread(build_schedule_view, row, gateway.clock.now(), count)
    definition = await gateway.read(lambda tx: deployments.load_deployed_definition(tx, row.deployed))
    redacted = hide_webhook_paths(definition) if isinstance(definition, dict) else None
    return ScheduleDetailView(
        **dict(view), definition=redacted, **await gateway.read(lambda tx: load_schedule_details(tx, row))
    )


@router.get("/schedules/{workflow}/occurrences", summary="List the history of a schedule")
async def list_occurrences(
    name: ScheduleNameDep, gateway: GatewayDep, before: UtcDatetime | None = None, limit: _PageSizeParam = 50
) -> ScheduleOccurrencePage:
    """Return the history of a schedule's occurrences, newest first.

    Occurrences that are older than 90 days are available only as daily counts.
    """
    return await gateway.read(
        lambda tx: build_occurrence_page(tx, deployments.get_deployment(tx, name).name, before or MAX_DATETIME, limit)
    )


@router.post("/schedules/{workflow}/pause", summary="Pause a schedule")
async def pause_schedule(name: ScheduleNameDep, request: PauseScheduleRequest, gateway: GatewayDep) -> ScheduleView:
    """Pause a schedule, so that it starts no new runs. Its existing runs and backfills continue."""
    now = gateway.clock.now()
    return build_schedule_view(await gateway.write(lambda tx: _pause(tx, name, request, now)), now)


@router.post("/schedules/{workflow}/resume", summary="Resume a schedule")
async def resume_schedule(name: ScheduleNameDep, gateway: GatewayDep) -> ScheduleView:
    """Resume a paused schedule. Its `misfire` policy determines what happens to the occurrences that it missed."""
    return build_schedule_view(await gateway.write(lambda tx: _resume(tx, name)), gateway.clock.now())


@router.post("/schedule-labels/{label}/pause", summary="Pause the schedules with a label")
async def pause_schedules(
    label: _NameParam, request: PauseScheduleRequest, project: ProjectDep, gateway: GatewayDep
) -> list[ScheduleView]:
    """Pause all schedules that have the label, in a single transaction."""
    now = gateway.clock.now()
    return await _update_labelled(gateway, project, label, lambda tx, name: _pause(tx, name, request, now))


@router.post("/schedule-labels/{label}/resume", summary="Resume the schedules with a label")
async def resume_schedules(
    label: _NameParam, request: PauseScheduleRequest, project: ProjectDep, gateway: GatewayDep
) -> list[ScheduleView]:
    """Resume all schedules that have the label, in a single transaction."""
    del request  # The body is the same as for pausing, but nothing is recorded about a resumption.
    return await _update_labelled(gateway, project, label, _resume)


async def _update_labelled(
    gateway: GatewayContext, project: str, label: str, update: Callable[[Transaction, str], ScheduleRow]
) -> list[ScheduleView]:
    names = await gateway.read(lambda tx: _list_labelled_schedules(tx, project, label))
    rows, now = await gateway.write(lambda tx: [update(tx, name) for name in names]), gateway.clock.now()
    return await asyncio.to_thread(build_views, rows, lambda row: build_schedule_view(row, now))


@router.post("/schedules/{workflow}/remove", summary="Remove a deployed workflow")
async def undeploy(name: ScheduleNameDep, request: AttributedRequest, gateway: GatewayDep) -> ScheduleView:
    """Remove a deployed workflow, which stops its schedule and cancels its backfills.

    Its existing runs continue, and its history is kept.
    """
    now = gateway.clock.now()
    return build_schedule_view(
        await gateway.write_journal(lambda journal: deployments.undeploy_workflow(journal, name, request.by)), now
    )


@router.post("/schedules/{workflow}/trigger", status_code=202, summary="Start a run now")
async def trigger(name: ScheduleNameDep, request: TriggerRunRequest, gateway: GatewayDep) -> SubmittedRun:
    """Start a run of a deployed workflow now. The response is sent once the run is committed.

    The run starts even if the schedule is paused, but waits if the `overlap` policy does not allow another active run.
    """
    return await deployments.trigger_run(gateway, name, request)


@router.post("/schedules/{workflow}/backfills", status_code=202, summary="Create a backfill")
async def create_backfill(name: ScheduleNameDep, request: BackfillRequest, gateway: GatewayDep) -> BackfillView:
    """Create a backfill, which starts runs for a range of past logical times.

    The response is sent once the backfill is committed. It keeps using the workflow version that is current at that
    time.
    """
    return await backfills.create_backfill(gateway, name, request)


@router.get("/backfills/{backfill}", summary="Get a backfill")
async def get_backfill(backfill: _NameParam, gateway: GatewayDep) -> BackfillView:
    """Return the progress of a backfill."""
    return await gateway.read(lambda tx: backfills.get_backfill_status(tx, backfill))


@router.post("/backfills/{backfill}/pause", summary="Pause a backfill")
async def pause_backfill(backfill: _NameParam, gateway: GatewayDep) -> BackfillView:
    """Pause a backfill. The runs that it has already started continue."""
    await gateway.write(lambda tx: backfills.set_backfill_state(tx, backfill, "paused"))
    return await get_backfill(backfill, gateway)


@router.post("/backfills/{backfill}/resume", summary="Resume a backfill")
async def resume_backfill(backfill: _NameParam, gateway: GatewayDep) -> BackfillView:
    """Resume a paused backfill."""
    await gateway.write(lambda tx: backfills.set_backfill_state(tx, backfill, "running"))
    return await get_backfill(backfill, gateway)


@router.post("/backfills/{backfill}/cancel", summary="Cancel a backfill")
async def cancel_backfill(backfill: _NameParam, gateway: GatewayDep) -> BackfillView:
    """Cancel a backfill. The runs that it has already started continue."""
    await gateway.write(lambda tx: backfills.set_backfill_state(tx, backfill, "cancelled"))
    return await get_backfill(backfill, gateway)


def _pause(tx: Transaction, name: str, request: PauseScheduleRequest, now: datetime) -> ScheduleRow:
    since = deployments.get_scheduled_deployment(tx, name).paused_at or now
    tx.schedules.set_paused(name, since, ": ".join(filter(None, (request.by, request.reason))))
    return _refresh_schedule(tx, name)


def _resume(tx: Transaction, name: str) -> ScheduleRow:
    tx.schedules.set_paused(name, None, "")
    return _refresh_schedule(tx, name)


def _refresh_schedule(tx: Transaction, name: str) -> ScheduleRow:
    row = deployments.get_deployment(tx, name)
    deployments.request_schedule_refresh(tx, row)
    return row


def _list_labelled_schedules(tx: Transaction, project: str, label: str) -> list[str]:
    names, after = [], ""
    while rows := tx.schedules.list_by_project(project, after, MAX_PAGE_SIZE):
        names += [row.name for row in rows if get_schedule_label(row.deployed.rule) == label]
        after = rows[-1].deployed.workflow
    if not names:
        raise NotFoundError(
            f"no schedule has the label '{format_name(label)}'; set `label` in a workflow's `schedule` and deploy it"
        )
    return names
