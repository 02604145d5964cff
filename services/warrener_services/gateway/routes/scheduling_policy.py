"""The scheduling file, and plans: how a run would go by it."""

from __future__ import annotations

import asyncio
import json

from fastapi import APIRouter

from warrener.api.admin import FileAsked, FileView, PlanView, SchedulingView
from warrener.api.base import LIMIT
from warrener.api.runs import Submission
from warrener.core.errors import Conflict, InvalidWorkflow
from warrener.db.base import Transaction
from warrener.db.rows.alerts import AlertFilter
from warrener.db.rows.configuration import FileVersion
from warrener.db.rows.limits import LimitRow, bounds_in
from warrener.scheduling.alerts import AlertKind
from warrener.scheduling.limits import QUOTA, unfit
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import facts_of
from warrener.workflow.scheduling_policy import classed, read_scheduling
from warrener.workflow.targets_config import fitted
from warrener.workflow.templates.compiler import reading_s
from warrener_services.gateway.context import HEEDED_WITHIN_S
from warrener_services.gateway.explain.placement import share_views
from warrener_services.gateway.explain.plans import plan_view
from warrener_services.gateway.queries.runs import shown
from warrener_services.gateway.queries.workers import drain_view, open_drains
from warrener_services.gateway.routes.admin_files import add_version, fields_of
from warrener_services.gateway.routes.dependencies import TheCaller, TheGateway
from warrener_services.gateway.submissions.admission import checked, misfits_of, unmatched

router = APIRouter(tags=["deployment"])

_LONGEST_PLANNED = 2 * 1024 * 1024


@router.get("/scheduling", summary="Return the scheduling file")
async def scheduling(gateway: TheGateway) -> SchedulingView:
    """Return the file that holds now, the largest shares, and all that is paused or drained."""
    now, file = gateway.clock.now(), (await gateway.files()).scheduling

    def look(tx: Transaction) -> SchedulingView:
        shares, paused = share_views(tx, file, now)[:LIMIT], shown(open_drains(tx, now), drain_view)
        alerts = tx.alerts.list(AlertFilter(kinds=[AlertKind.RESERVE_BROKEN]))
        broken = sorted({row.alert.subject for row in alerts if row.over_at is None})
        return SchedulingView(**fields_of(tx.scheduling.newest()), shares=shares, paused=paused, broken_reserves=broken)

    return await gateway.read(look)


@router.put("/scheduling", summary="Let another scheduling file hold")
async def apply_scheduling(asked: FileAsked, gateway: TheGateway) -> FileView:
    """Answer once the file is committed, and schedulers have had the time to read it.

    Classes and rules hold for runs that are planned from then on; shares, reserves and the floor for all.
    """
    bounds, now = (file := read_scheduling(asked.file)).quota_bounds, gateway.clock.now()

    def write(tx: Transaction) -> FileVersion:
        known = bounds_in(tx.limits)
        problems = [
            f"classes.{name}.limits: {says}" for name, its in file.classes.items() for says in unfit(its.limits, known)
        ]
        if problems:
            raise InvalidWorkflow(problems)
        for name in (name for name in known if name.startswith(QUOTA) and name not in bounds):
            tx.limits.remove(name)
        for name in (name for name in bounds if known.get(name) != bounds[name]):
            tx.limits.set(LimitRow(name, bounds[name], asked.by, "max_running of the scheduling file", now))
        return add_version(tx.scheduling, "scheduling", asked, now)

    found = await gateway.write(write)
    gateway.heed_files()
    await asyncio.sleep(HEEDED_WITHIN_S)
    return FileView(**fields_of(found))


@router.post("/plans", tags=["runs"], summary="Tell how a run would go")
async def plan(asked: Submission, caller: TheCaller, gateway: TheGateway) -> PlanView:
    """Check a submission like `POST /runs`, and tell of its first run. Nothing is written."""
    found = await checked(gateway, caller, asked.model_dump_json(exclude_unset=True).encode())
    if misfits := await misfits_of(gateway, found):
        raise InvalidWorkflow(misfits)
    text, run, files = found.definition.definition, found.rows[0], await gateway.files()
    if len(text) > _LONGEST_PLANNED or reading_s(text) > 1:
        raise Conflict("it would be accepted, but it is too large to be planned ahead")
    definition = await asyncio.to_thread(Definition.accepted, text)
    planned = await asyncio.to_thread(
        lambda: fitted(
            classed(definition.plan(json.loads(run.params), run=facts_of(run)), files.scheduling), files.described
        )
    )
    look = await gateway.outlook()
    warnings = unmatched(gateway, found)
    return await gateway.read(lambda tx: plan_view(look(tx), definition, planned, run, warnings))
