"""Deploying: a workflow gets its next version. Runs keep the version that they began with.

The views of deployed workflows, fires and backfills.

A deployed workflow by its name, and the check of a run of it.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from itertools import islice
from operator import attrgetter
from typing import Any

from warrener.api.runs import SubmittedRun
from warrener.api.schedules import (
    BackfillView,
    ComingFire,
    DeployAsked,
    Deployed,
    FirePage,
    FireView,
    FoldedDayView,
    ScheduleView,
    TriggerAsked,
    VersionView,
)
from warrener.core.cpu_limit import CpuClock, CpuLimit
from warrener.core.errors import Conflict, InvalidWorkflow, NotFound, StoreRefused
from warrener.core.ids import is_name
from warrener.core.json_utils import Json, compact
from warrener.core.run_states import FINAL, RunState
from warrener.core.timezones import zone_of
from warrener.core.validation import meant, not_json, printable, sentences
from warrener.db.base import Changes, Transaction
from warrener.db.rows.schedules import (
    CLOCK,
    HAND,
    BackfillRow,
    DeployedRow,
    FireRow,
    FireState,
    ScheduleRow,
    home_shard,
    new_fire,
    schedule_name,
)
from warrener.events.graph import link_workflow, links_of, loops, misspelt
from warrener.events.journal import Journal
from warrener.scheduling.timetables.cron import Direction
from warrener.scheduling.timetables.schedule import JUST
from warrener.workflow.loader import read_workflow, read_yaml
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.submission import definition_row
from warrener.workflow.spec.schedule import (
    has_same_times,
    params_at,
    readable_schedule,
    rule_text,
    schedule_of,
    schedule_warnings,
)
from warrener.workflow.targets_config import changes
from warrener.workflow.templates.compiler import READ_AT_ONCE_S, reading_s
from warrener.workflow.templates.filters import Effort
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.middleware.auth import Caller
from warrener_services.gateway.queries.runs import shown
from warrener_services.gateway.submissions.admission import admit, checked, misfits_of, missing_code, unmatched, untold
from warrener_services.gateway.submissions.validation import Checked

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


_SOME = 10
_OVERDUE = timedelta(seconds=10)


def schedule_view(row: ScheduleRow, now: datetime, count: int = 1) -> ScheduleView:
    """Show a deployed workflow with its next fires."""
    deployed = row.deployed
    view = ScheduleView(
        workflow=deployed.workflow, project=deployed.project, version=deployed.version, owner=deployed.owner,
        state="removed" if deployed.digest is None else "unscheduled" if deployed.rule is None else "damaged",
    )  # fmt: skip
    if (schedule := readable_schedule(deployed.rule)) is None:
        return view
    cursor = max(row.cursor, deployed.since)
    latest = schedule.timetable.seek(now, Direction.EARLIER)  # its jitter may still hold it back
    is_held = latest is not None and schedule.due_at(row.name, latest) > now
    times = islice(schedule.timetable.times(max(cursor, (latest if latest and is_held else now) - JUST)), count)
    coming = [ComingFire(logical_time=one, due_at=schedule.due_at(row.name, one)) for one in times]
    pending = None if row.paused_at else schedule.timetable.seek(cursor)
    is_overdue = pending is not None and schedule.due_at(row.name, pending) < now - _OVERDUE
    is_held_back = pending is not None and pending <= now and schedule.holds_back(row.waiting)
    more = {
        "state": "paused" if row.paused_at else "active" if pending or row.waiting else "ended",
        "schedule": json.loads(deployed.rule or "")["schedule"], "zone": schedule.zone.key, "next": coming,
        "waiting": row.waiting, "paused_at": row.paused_at, "paused_for": row.paused_for,
        "overdue_since": pending if is_overdue and not is_held_back else None,
        "held_back_since": pending if is_held_back else None,
    }  # fmt: skip
    return ScheduleView(**dict(view) | more)


def details_of(tx: Transaction, row: ScheduleRow) -> dict[str, Any]:
    """Return the fields that only the view of a single workflow has."""
    return {
        "definition": definition_in(tx, row.deployed),
        "versions": shown(tx.schedules.versions(row.name, _SOME), lambda one: VersionView(**one._asdict())),
        "backfills": shown(tx.schedules.backfills(row.name, _SOME), lambda one: backfill_view(one, tx.fires.ends(one))),
        "going": tx.schedules.going([row.name]).get((row.name, CLOCK), ())[:_SOME],
    }


def backfill_view(row: BackfillRow, ends: Mapping[str, int]) -> BackfillView:
    """Show a backfill; `ends` counts its runs by their states."""
    schedule = readable_schedule(row.deployed.rule)
    return BackfillView(
        id=row.id, workflow=row.deployed.workflow, version=row.deployed.version,
        zone="UTC" if schedule is None else schedule.zone.key,
        state=row.wish if row.finished_at is None or row.wish == "cancelled" else "finished",
        begins_at=row.begins_at, ends_at=row.ends_at, total=row.total, started=row.started, existing=row.existing,
        refused=row.refused, going=sum(number for state, number in ends.items() if state not in FINAL),
        failed=ends.get(RunState.FAILED, 0) + ends.get(RunState.CANCELLED, 0), only_failed=row.only_failed,
    )  # fmt: skip


def fire_page(tx: Transaction, name: str, before: datetime, limit: int) -> FirePage:
    """Show a part of the ledger. Fires and folded days end at the same moment, where the next page goes on."""
    fires, days = tx.fires.history(name, before, limit), tx.fires.folded(name, before, limit)
    ends = [*(one.logical_time for one in fires[limit - 1 :]), *(one.day for one in days[limit - 1 :])]
    if (last := max(ends, default=None)) is not None:
        fires, days = [one for one in fires if one.logical_time >= last], [one for one in days if one.day >= last]
    runs = tx.runs.load([one.run for one in fires if one.run is not None])

    def view(fire: FireRow) -> FireView:
        origin = "clock" if fire.origin == CLOCK else "hand" if fire.origin.startswith(HAND) else None
        state = runs[fire.run].state if fire.run in runs else fire.run_state
        return FireView(**fire._asdict() | {"origin": origin or f"backfill:{fire.origin}", "run_state": state})

    return FirePage(fires=shown(fires, view), folded=shown(days, lambda one: FoldedDayView(**one._asdict())), next=last)


_LONGEST = 256 * 1024
"""A scheduler reads the definition within a tick."""
_TOO_LARGE = (
    f"workflow: it is too large to be deployed: {_LONGEST:,} characters of JSON are taken, with a few thousand"
    " templates; `for_each` makes many tasks of a short text"
)
_MOST_CHANGES = 200
_content = attrgetter("digest", "owner", "rule")


async def deploy(gateway: Gateway, caller: Caller, project: str, asked: DeployAsked) -> Deployed:
    """Let a workflow hold under its name; the same one again changes nothing. Raises InvalidWorkflow, Conflict."""
    definition = await asyncio.to_thread(_read_within_limit, asked.workflow, gateway.cpu_clock)
    name, now = schedule_name(project, definition.name), gateway.clock.now()
    old = (await gateway.read(lambda tx: tx.schedules.load([name]))).get(name)
    version = _following(None if old is None else old.deployed, name, definition, asked, now)
    if old is not None and _content(old.deployed) == _content(version):
        return Deployed(**dict(schedule_view(old, now, 3)))
    meanwhile = Conflict(f"somebody else has deployed {definition.name} meanwhile; look at it, and deploy yours again")
    if asked.after not in (None, version.version - 1):
        raise meanwhile
    warnings = await _tried(gateway, caller, version, definition)
    if definition.definition.get("notify"):
        warnings += await gateway.read(lambda tx: untold(tx, version.owner))
    links = links_of(project, definition.definition)
    warnings += await gateway.read(lambda tx: [*misspelt(tx.dispatch, project, links)])
    lines = await gateway.read(lambda tx: _changes(tx, old, version, definition))
    row = replace(old or ScheduleRow(version, name, home_shard(name, gateway.known_shards()), now), deployed=version)

    def write(journal: Journal) -> None:
        if problems := [*loops(journal.rows, project, definition.name, links)]:
            raise InvalidWorkflow(problems)
        if not asked.dry_run:
            if problems := missing_code(journal.tx, kept := definition_row(definition, now)):
                raise InvalidWorkflow(problems)
            journal.tx.write(Changes(definitions=[kept]))
            journal.tx.schedules.deploy(version, row.shard)
            link_workflow(journal, version, definition.definition)
            stir(journal.tx, row)

    try:
        await gateway.turn(write)
    except StoreRefused:
        raise meanwhile from None
    return Deployed(**dict(schedule_view(row, now, 3)), changes=lines, warnings=warnings)


def remove(journal: Journal, name: str, by: str) -> ScheduleRow:
    """End the schedule and the backfills of a workflow by a version without a definition; raises NotFound."""
    tx, now = journal.tx, journal.now
    tx.schedules.pause(name, None, "")
    row = known(tx, name)
    if (old := row.deployed).digest is not None:
        row.deployed = DeployedRow(name, old.version + 1, None, None, now, old.owner, by, now)
        tx.schedules.deploy(row.deployed, row.shard)
        link_workflow(journal, row.deployed, None)
        for backfill in tx.schedules.open_backfills([name]):
            tx.schedules.steer_backfill(backfill.id, "cancelled")
        stir(tx, row)
    return row


def _read_within_limit(workflow: dict[str, Json] | str, cpu_clock: CpuClock) -> Definition:
    with CpuLimit(cpu_clock):
        return _read(workflow)


def _read(workflow: dict[str, Json] | str) -> Definition:
    if isinstance(workflow, str) and len(workflow) > _LONGEST:
        raise InvalidWorkflow([_TOO_LARGE])
    value = read_yaml(workflow, "workflow")[0] if isinstance(workflow, str) else workflow
    if problems := sentences(not_json(value)):
        raise InvalidWorkflow(problems)
    if len(text := compact(value)) > _LONGEST or reading_s(text) > READ_AT_ONCE_S:
        raise InvalidWorkflow([_TOO_LARGE])
    return read_workflow(workflow) if isinstance(workflow, str) else Definition.parse(workflow)


def _following(
    old: DeployedRow | None, name: str, definition: Definition, asked: DeployAsked, now: datetime
) -> DeployedRow:
    rule = rule_text(definition.definition)
    if old is None:
        owner = asked.by if "by" in asked.model_fields_set and is_name(asked.by) else "local"
        return DeployedRow(name, 1, definition.digest, rule, now, asked.owner or owner, asked.by, now)
    since = old.since if has_same_times(old.rule, rule) else now
    return DeployedRow(name, old.version + 1, definition.digest, rule, since, asked.owner or old.owner, asked.by, now)


async def _tried(gateway: Gateway, caller: Caller, version: DeployedRow, definition: Definition) -> list[str]:
    """Check the next run of a version, so that a mistake shows now and not at night; return the warnings."""
    if version.rule is None:
        return []
    schedule = await asyncio.to_thread(schedule_of, version.rule)
    warnings = await asyncio.to_thread(lambda: [*schedule_warnings(definition.definition, schedule)])
    if (first := schedule.timetable.seek(version.at)) is None:
        return [*warnings, "its schedule has no fire after now; `warrener backfill` runs those of the past"]
    return [*warnings, *await try_run(gateway, caller, version, definition.definition, first)]


def _changes(tx: Transaction, old: ScheduleRow | None, version: DeployedRow, definition: Definition) -> list[str]:
    if old is None or (before := definition_in(tx, old.deployed)) is None:
        return [f"+ workflow: {definition.name}"]
    lines = changes({**before, "owner": old.deployed.owner}, {**definition.definition, "owner": version.owner})
    more = [f"… and {len(lines) - _MOST_CHANGES:,} more"] * (len(lines) > _MOST_CHANGES)
    return [*lines[:_MOST_CHANGES], *more] or ["~ the order of its fields"]
