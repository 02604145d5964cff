"""Deploying: a workflow gets its next version. Runs keep the version that they began with."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from datetime import datetime
from operator import attrgetter

from warrener.client.views.schedules import DeployAsked, Deployed
from warrener.cpu import CpuClock, CpuLimit
from warrener.dispatch.journal import Journal
from warrener.dispatch.links import link_workflow, links_of, loops, misspelt
from warrener.errors import Conflict, InvalidWorkflow, StoreRefused
from warrener.ids import is_name
from warrener.store import Changes, Transaction
from warrener.store.schedules import DeployedRow, ScheduleRow, home_shard, schedule_name
from warrener.values.json_text import Json, compact
from warrener.values.problems import not_json, sentences
from warrener.workflows.definition import Definition
from warrener.workflows.reading.yaml import read_workflow, read_yaml
from warrener.workflows.submission import definition_row
from warrener.workflows.targets_file.described import changes
from warrener.workflows.templates.cost import READ_AT_ONCE_S, reading_s
from warrener.workflows.time.reading import has_same_times, rule_text, schedule_of
from warrener.workflows.time.traps import schedule_warnings
from warrener_services.gateway.accepting import missing_code, untold
from warrener_services.gateway.callers import Caller
from warrener_services.gateway.gateway import Gateway

from .found import definition_in, known, stir, try_run
from .shown import schedule_view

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
