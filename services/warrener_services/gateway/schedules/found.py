"""A deployed workflow by its name, and the check of a run of it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime
from typing import Any

from warrener.client.views.runs import SubmittedRun
from warrener.client.views.schedules import TriggerAsked
from warrener.errors import Conflict, InvalidWorkflow, NotFound
from warrener.store import Changes, Transaction
from warrener.store.schedules import CLOCK, HAND, DeployedRow, FireState, ScheduleRow, new_fire
from warrener.values.json_text import Json
from warrener.values.problems import meant, printable
from warrener.values.zones import zone_of
from warrener.workflows.templates.filters import Effort
from warrener.workflows.time.params import params_at
from warrener.workflows.time.reading import schedule_of
from warrener_services.gateway.accepting import admit, checked, misfits_of, unmatched
from warrener_services.gateway.callers import Caller
from warrener_services.gateway.gateway import Gateway
from warrener_services.gateway.submissions.checking import Checked

_NEAR = 300


def known(tx: Transaction, name: str) -> ScheduleRow:
    """Return a workflow that is deployed, or was; raises NotFound."""
    if (row := tx.schedules.load([name]).get(name)) is not None:
        return row
    project, _, workflow = name.partition("/")
    others = [one.deployed.workflow for one in tx.schedules.of_project(project, "", _NEAR)]
    hint = meant(workflow, others) or "; `warrener deploy FILE` deploys one, and `warrener schedules` lists them"
    raise NotFound(f"no workflow '{printable(workflow)}' is deployed in the project {project}{hint}")


def scheduled(tx: Transaction, name: str) -> ScheduleRow:
    """Return a workflow with a schedule; raises NotFound, and Conflict."""
    row = known(tx, name)
    if row.deployed.rule is None:
        raise Conflict(
            f"{row.deployed.workflow} has no schedule; deploy it with one. For its on:, see `warrener triggers`"
        )
    return row


def definition_in(tx: Transaction, deployed: DeployedRow) -> Json:
    """Return the definition of a version; None for one that has removed its workflow."""
    text = deployed.digest and tx.runs.definition(deployed.digest)
    return json.loads(text) if text else None


def stir(tx: Transaction, row: ScheduleRow) -> None:
    """Have the owner of a schedule look at it, once this transaction is committed."""
    tx.write(Changes(stirred=[(row.shard, row.name)]))


async def try_run(
    gateway: Gateway, caller: Caller, deployed: DeployedRow, definition: Json, logical: datetime, **more: Any
) -> list[str]:
    """Check the run of a logical time like a submission; return warnings, and raise InvalidWorkflow."""
    found = await _checked_run(gateway, caller, deployed, logical, {}, workflow=definition, **more)
    if misfits := await misfits_of(gateway, found):
        raise InvalidWorkflow(misfits)
    return unmatched(gateway, found)


async def trigger(gateway: Gateway, caller: Caller, name: str, asked: TriggerAsked) -> SubmittedRun:
    """Start a run whose logical time is now. It is committed with its fire, and waits if `overlap` has no room."""
    deployed, now = (await gateway.read(lambda tx: known(tx, name))).deployed, gateway.clock.now()
    if (definition := await gateway.read(lambda tx: definition_in(tx, deployed))) is None:
        raise Conflict(f"{deployed.workflow} was removed by {printable(deployed.by)}; deploy it again")
    logical = now.replace(microsecond=0)
    found = await _checked_run(gateway, caller, deployed, logical, asked.params, workflow=definition, key=asked.key)
    (run,) = found.rows
    run.origin = CLOCK  # later fires see it as their own
    schedule = None if deployed.rule is None else schedule_of(deployed.rule)
    if schedule is not None and schedule.max_active is not None:
        run.waits_for = "origin"
    zone = zone_of("UTC") if schedule is None else schedule.zone
    fire = new_fire(deployed, logical, HAND + run.id, zone, now)
    fire = fire._replace(state=FireState.STARTED, run=run.id, detail=f"by {asked.by}")
    return (await admit(gateway, replace(found, fires=[fire]))).runs[0]


async def _checked_run(
    gateway: Gateway, caller: Caller, deployed: DeployedRow, logical: datetime, params: Mapping[str, Json], **more: Any
) -> Checked:
    rule = deployed.rule
    own = {} if rule is None else await asyncio.to_thread(lambda: params_at(schedule_of(rule), logical, Effort()))
    run = {"owner": deployed.owner, "project": deployed.project, "logical_time": logical.isoformat()}
    return await checked(gateway, caller, json.dumps({**run, "params": {**own, **params}, **more}).encode())
