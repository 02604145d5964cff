"""Deployed workflows, their schedules and their backfills."""

# ruff: noqa: FAST003 - `TheSchedule` takes the workflow of the path

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Annotated, Literal

from fastapi import APIRouter, Depends, Path, Query

from warrener.api.base import LIMIT
from warrener.api.runs import SubmittedRun
from warrener.api.schedules import (
    BackfillAsked,
    BackfillView,
    ByAsked,
    DeployAsked,
    Deployed,
    FirePage,
    ScheduleDetail,
    SchedulePauseAsked,
    ScheduleView,
    TriggerAsked,
)
from warrener.core.errors import NotFound
from warrener.core.field_types import LATEST, Instant, Storable
from warrener.core.validation import printable
from warrener.db.base import Transaction
from warrener.db.rows.schedules import BackfillWish, ScheduleRow, schedule_name
from warrener.workflow.spec.schedule import label_of
from warrener_services.gateway import backfills, deployments
from warrener_services.gateway.deployments import details_of, fire_page, schedule_view
from warrener_services.gateway.queries.runs import shown
from warrener_services.gateway.routes.dependencies import TheCaller, TheGateway, TheProject

router = APIRouter(tags=["schedules"])

_WISHES: Mapping[str, BackfillWish] = {"pause": "paused", "resume": "running", "cancel": "cancelled"}


_Name = Annotated[str, Path(max_length=200), Storable]


async def _schedule(workflow: _Name, project: TheProject) -> str:
    return schedule_name(project, workflow)


TheSchedule = Annotated[str, Depends(_schedule)]
_Some = Annotated[int, Query(ge=1, le=LIMIT)]


@router.post("/schedules", summary="Deploy a workflow")
async def deploy(asked: DeployAsked, project: TheProject, caller: TheCaller, gateway: TheGateway) -> Deployed:
    """Answer once the version is committed. A new or changed schedule never fires for the past."""
    return await deployments.deploy(gateway, caller, project, asked)


@router.get("/schedules", summary="List deployed workflows")
async def schedules(
    project: TheProject, gateway: TheGateway, after: Annotated[str, Storable] = "", limit: _Some = LIMIT
) -> list[ScheduleView]:
    """List them by their names, behind the name `after`."""
    rows, now = await gateway.read(lambda tx: tx.schedules.of_project(project, after, limit)), gateway.clock.now()
    return await asyncio.to_thread(shown, rows, lambda row: schedule_view(row, now))


@router.get("/schedules/{workflow}", summary="Show a deployed workflow")
async def schedule(name: TheSchedule, gateway: TheGateway, count: _Some = 5) -> ScheduleDetail:
    """Show it with its next `count` fires."""
    row = await gateway.read(lambda tx: deployments.known(tx, name))
    view = await asyncio.to_thread(schedule_view, row, gateway.clock.now(), count)
    return ScheduleDetail(**dict(view), **await gateway.read(lambda tx: details_of(tx, row)))


@router.get("/schedules/{workflow}/fires", summary="Return the ledger of a schedule")
async def fires(name: TheSchedule, gateway: TheGateway, before: Instant | None = None, limit: _Some = 50) -> FirePage:
    """Return the fires of the latest logical times. After 90 days they are only counted, by the day."""
    return await gateway.read(lambda tx: fire_page(tx, deployments.known(tx, name).name, before or LATEST, limit))


@router.post("/schedules/{workflow}/pause", summary="Pause a schedule")
async def pause_schedule(name: TheSchedule, asked: SchedulePauseAsked, gateway: TheGateway) -> ScheduleView:
    """Let it start no runs. Its runs and backfills go on."""
    now, why = gateway.clock.now(), ": ".join(filter(None, (asked.by, asked.reason)))

    def write(tx: Transaction) -> ScheduleRow:
        tx.schedules.pause(name, deployments.scheduled(tx, name).paused_at or now, why)
        return _stirred(tx, name)

    return schedule_view(await gateway.write(write), now)


@router.post("/schedules/{workflow}/resume", summary="Resume a schedule")
async def resume_schedule(name: TheSchedule, gateway: TheGateway) -> ScheduleView:
    """End a pause; `misfire` decides on the fires that it has missed."""

    def write(tx: Transaction) -> ScheduleRow:
        tx.schedules.pause(name, None, "")
        return _stirred(tx, name)

    return schedule_view(await gateway.write(write), gateway.clock.now())


@router.post("/schedule-labels/{label}/{what}", summary="Pause or resume the schedules with a label")
async def steer_schedules(
    label: _Name, what: Literal["pause", "resume"], asked: SchedulePauseAsked, project: TheProject, gateway: TheGateway
) -> list[ScheduleView]:
    """Change all of them in one transaction."""
    now, why = gateway.clock.now(), ": ".join(filter(None, (asked.by, asked.reason)))
    names = await gateway.read(lambda tx: _labelled(tx, project, label))

    def write(tx: Transaction) -> list[ScheduleRow]:
        for name in names:
            since = (deployments.scheduled(tx, name).paused_at or now) if what == "pause" else None
            tx.schedules.pause(name, since, why if since else "")
        return [_stirred(tx, name) for name in names]

    return await asyncio.to_thread(shown, await gateway.write(write), lambda row: schedule_view(row, now))


@router.post("/schedules/{workflow}/remove", summary="Remove a deployed workflow")
async def undeploy(name: TheSchedule, asked: ByAsked, gateway: TheGateway) -> ScheduleView:
    """End its schedule and its backfills. Its runs go on, and its ledger stays."""
    now = gateway.clock.now()
    return schedule_view(await gateway.turn(lambda journal: deployments.remove(journal, name, asked.by)), now)


@router.post("/schedules/{workflow}/trigger", status_code=202, summary="Start a run now")
async def trigger(name: TheSchedule, asked: TriggerAsked, caller: TheCaller, gateway: TheGateway) -> SubmittedRun:
    """Answer once the run is committed. It starts even during a pause, but waits if `overlap` has no room."""
    return await deployments.trigger(gateway, caller, name, asked)


@router.post("/schedules/{workflow}/backfills", status_code=202, summary="Run past logical times")
async def backfill(name: TheSchedule, asked: BackfillAsked, caller: TheCaller, gateway: TheGateway) -> BackfillView:
    """Answer once the backfill is committed. It keeps the present version of the workflow."""
    return await backfills.begin(gateway, caller, name, asked)


@router.get("/backfills/{backfill}", summary="Show a backfill")
async def backfill_status(backfill: _Name, gateway: TheGateway) -> BackfillView:
    """Tell how far it is."""
    return await gateway.read(lambda tx: backfills.status(tx, backfill))


@router.post("/backfills/{backfill}/{what}", summary="Pause, resume or cancel a backfill")
async def steer_backfill(
    backfill: _Name, what: Literal["pause", "resume", "cancel"], gateway: TheGateway
) -> BackfillView:
    """Answer once the wish is committed. The runs that the backfill has started go on."""
    await gateway.write(lambda tx: backfills.steer(tx, backfill, _WISHES[what]))
    return await backfill_status(backfill, gateway)


def _stirred(tx: Transaction, name: str) -> ScheduleRow:
    row = deployments.known(tx, name)
    deployments.stir(tx, row)
    return row


def _labelled(tx: Transaction, project: str, label: str) -> list[str]:
    names, after = [], ""
    while rows := tx.schedules.of_project(project, after, LIMIT):
        names += [row.name for row in rows if label_of(row.deployed.rule) == label]
        after = rows[-1].deployed.workflow
    if not names:
        raise NotFound(f"no schedule has the label '{printable(label)}'; write it as `label` in `schedule`, and deploy")
    return names
