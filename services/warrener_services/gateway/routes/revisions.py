"""Requests of people that revise a run which goes on: other parameters, other fields of a task, more tasks."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from fastapi import APIRouter

from warrener.api.runs import AddAsked, ChangeAsked, Intervened, InterventionAsked, RerunAsked
from warrener.core.errors import Conflict, InvalidWorkflow, NotFound
from warrener.core.json_utils import Json, compact
from warrener.core.run_states import FINAL, RunState
from warrener.db.base import Changes, Transaction
from warrener.db.rows.commands import What
from warrener.db.rows.runs import RunRow
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.revision import with_added_of, with_fields, with_more
from warrener.workflow.planning.submission import facts_of
from warrener.workflow.spec.policy import is_said
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.middleware.auth import Caller
from warrener_services.gateway.queries.runs import check_outputs, find_run, output_of, outputs_of_items
from warrener_services.gateway.rescue_files import digests, done_in
from warrener_services.gateway.routes.dependencies import TheCaller, TheGateway, TheRun
from warrener_services.gateway.run_commands import intend
from warrener_services.gateway.submissions.admission import checked, misfits_of, missing_code

_LONGEST_TEXT = 1_000_000
"""The longest definition that is revised: its scheduler reads it anew, and serves nobody meanwhile."""

router = APIRouter(prefix="/runs/{run}", tags=["interventions"])


@router.post("/change", status_code=202, summary="Change what has not begun of a run")
async def change(run: TheRun, asked: ChangeAsked, caller: TheCaller, gateway: TheGateway) -> Intervened:
    """Tasks that have begun stay as they are."""
    if asked.task is None and asked.fields:
        raise Conflict("fields: they belong to a task; name it in task")
    if asked.task is not None and (asked.workflow or not asked.fields):
        raise Conflict("task: give its new fields, and no workflow")
    if not (asked.params or asked.priority is not None or asked.task or asked.workflow):
        raise Conflict("say what changes: params, priority, the fields of a task, or the workflow")
    return await _revise(gateway, caller, run, "change", asked, asked)


async def rerun_with(gateway: Gateway, caller: Caller, run: str, asked: RerunAsked) -> Intervened:
    """Run tasks of a run again, with a mended workflow: also those that have another form in it."""
    change = ChangeAsked(workflow=asked.workflow)
    return await _revise(gateway, caller, run, "rerun", asked, change, tasks=asked.tasks)


@router.post("/add", status_code=202, summary="Add tasks to a run")
async def add(run: TheRun, asked: AddAsked, caller: TheCaller, gateway: TheGateway) -> Intervened:
    """The new tasks may need those that the run has."""
    return await _revise(gateway, caller, run, "add", asked, ChangeAsked(), more=asked.workflow)


@router.get("/rescue", summary="Say what a run has done, for another run of its workflow")
async def rescue(run: TheRun, gateway: TheGateway) -> dict[str, Json]:
    """Return a rescue file: give it as `rescue` when you submit the workflow again, mended or not."""
    row, text = await gateway.read(lambda tx: _found(tx, run, "rerun"))
    # Planning can take seconds, so it runs neither on the event loop nor in a transaction.
    plan = await asyncio.to_thread(lambda: Definition.accepted(text).plan(json.loads(row.params), run=facts_of(row)))

    def look(tx: Transaction) -> dict[str, Json]:
        now, _ = _found(tx, run, "rerun")
        if (now.digest, now.params) != (row.digest, row.params):
            raise Conflict(f"run {row.id} was changed while its rescue file was being written; try again")
        check_outputs(tx, now)
        maps = tx.maps.progress(row.id)
        tasks = {one.name: one for one in tx.tasks.of_run(row.id, folded=True)}
        states = {name: one.state for name, one in tasks.items() if not is_said(one.policy, "outdated")}
        began = {name for name, one in tasks.items() if one.has_worked or one.n in maps}
        kept = [tasks[name] for name in done_in(plan, states, began)]
        outputs = {one.name: outputs_of_items(tx, one) if one.n in maps else output_of(one) for one in kept}
        done: dict[str, Json] = {
            name: {"digest": digest, "output": outputs[name]}
            for name, digest in digests(plan).items()
            if name in outputs
        }
        return {"workflow": row.workflow, "run": row.id, "tasks": done}

    return await gateway.read(look)


async def _revise(  # noqa: PLR0917 - who asks, for what, and how
    gateway: Gateway, caller: Caller, prefix: str, what: What, asked: InterventionAsked, change: ChangeAsked, *,
    more: Mapping[str, Json] | None = None, tasks: list[str] | None = None,
) -> Intervened:  # fmt: skip
    found, text = await gateway.read(lambda tx: _found(tx, prefix, what))
    if len(text) > _LONGEST_TEXT:
        says = f"has {len(text):,} characters; a run can be changed with up to {_LONGEST_TEXT:,}"
        rest = f"`warrener rescue {found.id} > DONE`, then `warrener submit FILE --rescue DONE`"
        raise Conflict(f"the definition of run {found.id} {says}. Let a new run do the rest: {rest}")
    params = {**json.loads(found.params), **change.params}
    definition = await asyncio.to_thread(_revised, text, change, more)
    same = {"owner": found.owner, "project": found.project, "task_class": None if found.parent else found.task_class}
    same["logical_time"] = None if found.logical_time is None else found.logical_time.isoformat()
    body = compact(
        {"workflow": definition, "params": params, "key": "revision", "priority": change.priority, **same}
    ).encode()
    revised = await checked(gateway, caller, body)
    if misfits := await misfits_of(gateway, revised):
        raise InvalidWorkflow(misfits)
    if found.parent is None and revised.rows[0].concurrency not in (None, found.concurrency):
        raise Conflict(
            f"this change would give run {found.id} another `concurrency` key, and a run keeps its key. Submit a new"
            f" run instead; `warrener rescue {found.id}` saves what this one has done"
        )
    row = revised.definition
    detail: dict[str, Any] = {"digest": row.digest, "was": {"digest": found.digest}}
    if tasks:
        detail["tasks"] = tasks
    if change.params:
        detail |= {"params": params, "was": {**detail["was"], "params": json.loads(found.params)}}
    if change.priority is not None:
        detail |= {"priority": change.priority, "was": {**detail["was"], "priority": found.priority}}
    if change.task is not None:
        detail |= {"must": [change.task], "fields": change.fields}
        before = json.loads(text)["tasks"][change.task]
        detail["was"]["fields"] = {name: before.get(name) for name in change.fields}

    def prepare(tx: Transaction) -> RunRow:
        now = _revised_by_all(tx, find_run(tx, found.id))
        if (now.digest, now.params) != (found.digest, found.params):
            raise Conflict(f"somebody else has changed run {found.id} at the same moment; ask again")
        if problems := missing_code(tx, row):
            raise InvalidWorkflow(problems)
        tx.write(Changes(definitions=[row]))
        return find_run(tx, found.id)

    return await intend(gateway, what, asked, detail, prepare)


def _found(tx: Transaction, prefix: str, what: What) -> tuple[RunRow, str]:
    run = find_run(tx, prefix)
    if what != "rerun" and run.state in FINAL:
        ways = "`warrener rerun --with FILE` lets it go on, `warrener submit --rescue` takes other parameters"
        raise Conflict(f"run {run.id} is over ({run.state}); {ways}")
    is_waiting = run.state == RunState.ACCEPTED and (run.previous_state or (what != "rerun" and not run.tasks))
    if run.state in (RunState.ACCEPTED, RunState.CANCELLING) and not is_waiting:
        raise Conflict(f"run {run.id} is {run.state}; wait until it runs or has ended")
    run = _revised_by_all(tx, run)
    text = tx.runs.definition(run.digest)
    if text is None:
        raise NotFound(f"the definition of run {run.id} is gone")
    return run, text


def _revised_by_all(tx: Transaction, run: RunRow) -> RunRow:
    """Return a run as it will be once its scheduler has carried out all revisions: the next one builds on them."""
    for intent in tx.intents.of_run(run.id):
        detail = json.loads(intent.detail or "{}")
        if "digest" in detail:
            params = compact(detail["params"]) if "params" in detail else run.params
            run = replace(run, digest=detail["digest"], params=params, priority=detail.get("priority", run.priority))
    return run


def _revised(text: str, change: ChangeAsked, more: Mapping[str, Json] | None) -> dict[str, Json]:
    """Return the new definition of a run; raises InvalidWorkflow."""
    definition: dict[str, Json] = json.loads(text)
    if change.workflow:
        if change.workflow.get("workflow") != definition["workflow"]:
            says = f"workflow: this is another one; the run is one of {definition['workflow']}"
            raise InvalidWorkflow([says])
        kept = {name: definition[name] for name in ("code", "values_for") if name in definition}
        return with_added_of(kept | change.workflow, definition)
    if more is not None:
        return with_more(definition, more)
    return definition if change.task is None else with_fields(definition, change.task, change.fields)
