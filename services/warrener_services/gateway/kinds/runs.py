"""Pauses and resumes runs, and the schedules that start them."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime

from warrener.api.admin import PauseRequest
from warrener.api.base import MAX_PAGE_SIZE
from warrener.api.runs import (
    RunCommandRequest,
    RunCommandResponse,
)
from warrener.api.schedules import (
    ScheduleView,
)
from warrener.core.errors import ConflictError, NotFoundError
from warrener.formats.validation_messages import format_name
from warrener.workflows.spec.schedule import get_schedule_label
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.schedules import ScheduleRow, build_schedule_name
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.kinds.base import (
    KindRequest,
    handles,
)
from warrener_services.gateway.queries.runs import find_latest_run
from warrener_services.gateway.runs.changed_inputs import describe_changed_inputs
from warrener_services.gateway.runs.run_commands import check_run_state, submit_run_command
from warrener_services.gateway.workflows import deployments
from warrener_services.gateway.workflows.deployments import load_schedule_view, load_schedule_views


@handles("pause", "run")
async def pause_run(request: KindRequest, fields: PauseRequest) -> RunCommandResponse:
    """Pause a run, given by its ID, a unique prefix of it, or `last`. Running tasks continue."""
    return await submit_run_command(request.gateway, request.name, "pause", _build_run_command(fields))


@handles("resume", "run")
async def resume_run(request: KindRequest, fields: PauseRequest) -> RunCommandResponse:
    """Resume a paused run. The tasks that the pause was holding back become ready.

    It is rejected if an input of a finished or running task has changed, because the results would mix both versions.
    """
    gateway = request.gateway
    run = await gateway.read(lambda tx: find_latest_run(tx, request.name))
    if not check_run_state(run, "resume") and (changes := await describe_changed_inputs(gateway, run)):
        raise ConflictError(
            f"run {run.id} cannot be resumed, because {changes}; use `warrener cancel {run.id}`, "
            f"and then `warrener rerun {run.id}`"
        )
    return await submit_run_command(gateway, run.id, "resume", _build_run_command(fields))


def _build_run_command(fields: PauseRequest) -> RunCommandRequest:
    return RunCommandRequest(name=fields.by if "by" in fields.model_fields_set else "", reason=fields.reason)


@handles("pause", "schedule")
async def pause_schedule(request: KindRequest, fields: PauseRequest) -> ScheduleView:
    """Pause a deployed workflow's schedule, so that it starts no new runs. Its existing runs continue."""
    name = build_schedule_name(request.project, request.name)
    now = request.gateway.clock.now()
    row = await request.gateway.write(lambda tx: _pause(tx, name, fields, now))
    return await load_schedule_view(request.gateway, row)


@handles("resume", "schedule")
async def resume_schedule(request: KindRequest, _fields: PauseRequest) -> ScheduleView:
    """Resume a paused schedule. Its `misfire` policy determines what happens to the occurrences that it missed."""
    name = build_schedule_name(request.project, request.name)
    return await load_schedule_view(request.gateway, await request.gateway.write(lambda tx: _resume(tx, name)))


@handles("pause", "schedule-label")
async def pause_labelled(request: KindRequest, fields: PauseRequest) -> list[ScheduleView]:
    """Pause all schedules that have the label, in a single transaction."""
    now = request.gateway.clock.now()
    return await _update_labelled(
        request.gateway, request.project, request.name, lambda tx, name: _pause(tx, name, fields, now)
    )


@handles("resume", "schedule-label")
async def resume_labelled(request: KindRequest, _fields: PauseRequest) -> list[ScheduleView]:
    """Resume all schedules that have the label, in a single transaction."""
    return await _update_labelled(request.gateway, request.project, request.name, _resume)


async def _update_labelled(
    gateway: GatewayContext, project: str, label: str, update: Callable[[Transaction, str], ScheduleRow]
) -> list[ScheduleView]:
    names = await gateway.read(lambda tx: _list_labelled_schedules(tx, project, label))
    rows = await gateway.write(lambda tx: [update(tx, name) for name in names])
    return await load_schedule_views(gateway, rows)


def _pause(tx: Transaction, name: str, request: PauseRequest, now: datetime) -> ScheduleRow:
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
    names = []
    after = ""
    while rows := tx.schedules.list_by_project(project, after, MAX_PAGE_SIZE):
        names += [row.name for row in rows if get_schedule_label(row.deployed.rule) == label]
        after = rows[-1].deployed.workflow
    if not names:
        raise NotFoundError(
            f"no schedule has the label '{format_name(label)}'; set `label` in a workflow's `schedule` and deploy it"
        )
    return names
