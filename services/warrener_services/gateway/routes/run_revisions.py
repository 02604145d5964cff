"""Routes that revise an existing run (its parameters, task fields or set of tasks) or export its rescue file."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from warrener.api.runs import (
    AddTasksRequest,
    ChangeRunRequest,
    DriveRunRequest,
    RerunRequest,
    RunCommandRequest,
    RunCommandResponse,
)
from warrener.core.errors import ConflictError, InvalidWorkflowError, NotFoundError
from warrener.core.json_utils import Json, dump_json
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.core.task_queues import LOCAL_TARGET
from warrener.core.task_states import TaskFlag
from warrener.db.base import Transaction
from warrener.db.changes import ChangeSet, RunChanges
from warrener.db.rows.run_commands import CommandAction
from warrener.db.rows.runs import RunRow
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.revision import add_tasks, restore_generated_tasks, update_task_fields
from warrener.workflows.planning.run_admission import get_run_context
from warrener.workflows.spec.directory import WORKFLOW_DIRECTORY_FIELDS
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.queries.runs import check_output_size, find_run, get_task_output, list_item_outputs
from warrener_services.gateway.rescue_files import compute_task_digests, list_completed_tasks
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, create_router
from warrener_services.gateway.run_commands import submit_run_command
from warrener_services.gateway.submission_admission import (
    check_cluster_account,
    check_code_package,
    enforce_policies,
    validate_submission,
)
from warrener_services.gateway.submissions.validation import ValidatedSubmission

_MAX_DEFINITION_CHARS = 1_000_000
"""The maximum length of a definition that can be revised. The scheduler does nothing else while it parses it."""

router = create_router(prefix="/runs/{run}", tags=["run commands"])


@router.post("/change", status_code=202, summary="Change a run's parameters, priority or unstarted tasks")
async def change(run: RunIdParam, request: ChangeRunRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Change a run's parameters, priority or workflow definition, or the fields of one of its tasks.

    Tasks that have already started are not affected.
    """
    if request.task is None and request.fields:
        raise ConflictError("fields: requires `task`, the name of the task to change")
    if request.task is not None and (request.workflow or not request.fields):
        raise ConflictError("task: requires `fields`, and cannot be combined with `workflow`")
    if not (request.params or request.priority is not None or request.task or request.workflow):
        raise ConflictError("nothing to change; specify params, priority, a task's fields, or the workflow")
    return await _revise_run(gateway, run, "change", request, request)


async def rerun_with_definition(gateway: GatewayContext, run: str, request: RerunRequest) -> RunCommandResponse:
    """Rerun the requested tasks with an edited workflow, as well as every task that the edit has changed."""
    change = ChangeRunRequest(workflow=request.workflow)
    return await _revise_run(gateway, run, "rerun", request, change, tasks=request.tasks)


@router.post("/add", status_code=202, summary="Add tasks to a run")
async def add(run: RunIdParam, request: AddTasksRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Add tasks to an unfinished run. The new tasks may depend on the run's existing tasks."""
    return await _revise_run(gateway, run, "add", request, ChangeRunRequest(), added=request.workflow)


@router.post("/drive", status_code=202, summary="Supply the tasks or the result of a run that has a driver")
async def drive(run: RunIdParam, request: DriveRunRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Renew the lease of the run's `driver` task, and optionally start tasks or end the run.

    The tasks are checked like a submission by the run's owner. A request can be repeated without adding a task twice.
    """
    if request.tasks and request.result:
        raise ConflictError("result: cannot be combined with `tasks`, because it would cancel them")
    found = await gateway.read(lambda tx: find_run(tx, run))
    detail: dict[str, Json] = {"result": request.result}
    if request.tasks:
        await check_cluster_account(gateway, found.owner)
        text = await gateway.read(lambda tx: tx.runs.get_definition(found.digest)) or "{}"
        if len(text) + len(dump_json(request.tasks)) > _MAX_DEFINITION_CHARS:
            message = f"the tasks and the run's definition exceed {_MAX_DEFINITION_CHARS:,} characters"
            raise InvalidWorkflowError([f"tasks: {message}; send fewer tasks at once"])
        batch = await _validate_for_run(
            gateway,
            found,
            {**json.loads(text), "tasks": request.tasks},
            json.loads(found.params),
            priority=found.priority,
        )
        detail["definition"] = batch.definition.definition
    return await submit_run_command(gateway, "drive", request, detail, lambda tx: find_run(tx, found.id))


@router.get("/rescue", summary="Export a run's rescue file")
async def get_rescue_file(run: RunIdParam, gateway: GatewayDep) -> dict[str, Json]:
    """Return a rescue file, which lists the run's completed tasks and their outputs.

    To reuse those results, pass the file as `rescue` when you submit the workflow again, with or without changes.
    """
    row, text = await gateway.read(lambda tx: _load_revisable_run(tx, run, "rerun"))
    # Planning can take seconds, so it runs neither on the event loop nor in a transaction.
    plan = await asyncio.to_thread(
        lambda: WorkflowDefinition.load_stored(text).plan(json.loads(row.params), run=get_run_context(row))
    )

    def read(tx: Transaction) -> dict[str, Json]:
        current, _ = _load_revisable_run(tx, run, "rerun")
        if (current.digest, current.params) != (row.digest, row.params):
            raise ConflictError(f"run {row.id} was changed while its rescue file was being written; try again")
        check_output_size(tx, current)
        maps = {item.n for item in tx.maps.list_with_items(row.id)}
        tasks = {task.name: task for task in tx.tasks.list_by_run(row.id, collapse_maps=True)}
        states = {name: task.state for name, task in tasks.items() if TaskFlag.OUTDATED not in task.flags}
        completed = [tasks[name] for name in list_completed_tasks(plan, states)]
        outputs = {
            task.name: list_item_outputs(tx, task.ref) if task.n in maps else get_task_output(task)
            for task in completed
        }
        done: dict[str, Json] = {
            name: {"digest": digest, "output": outputs[name]}
            for name, digest in compute_task_digests(plan).items()
            if name in outputs
        }
        return {"workflow": row.workflow, "run": row.id, "tasks": done}

    return await gateway.read(read)


async def _revise_run(
    gateway: GatewayContext,
    prefix: str,
    action: CommandAction,
    request: RunCommandRequest,
    change: ChangeRunRequest,
    *,
    added: Mapping[str, Json] | None = None,
    tasks: list[str] | None = None,
) -> RunCommandResponse:
    found, text = await gateway.read(lambda tx: _load_revisable_run(tx, prefix, action))
    if added is not None or change.workflow is not None or change.params or change.fields:
        await check_cluster_account(gateway, found.owner)
    if len(text) > _MAX_DEFINITION_CHARS:
        message = f"is too large to change: it has {len(text):,} characters (limit: {_MAX_DEFINITION_CHARS:,})"
        hint = f"`warrener rerun {found.id} --rescue-to DONE`, then `warrener submit FILE --rescue DONE`"
        raise ConflictError(f"the definition of run {found.id} {message}. Continue in a new run instead: {hint}")
    params = {**json.loads(found.params), **change.params}
    definition = await asyncio.to_thread(_build_revised_definition, text, change, added)
    revised = await _validate_for_run(gateway, found, definition, params, priority=change.priority)
    if found.parent is None and revised.rows[0].concurrency not in (None, found.concurrency):
        raise ConflictError(
            f"this change would alter the `concurrency` key of run {found.id}, which is not allowed. Submit a "
            f"new run instead; `warrener rerun {found.id} --rescue-to FILE` exports this run's completed "
            "tasks for reuse"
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
        now = _apply_pending_revisions(tx, find_run(tx, found.id))
        if (now.digest, now.params) != (found.digest, found.params):
            raise ConflictError(f"someone else changed run {found.id} at the same time; try again")
        if problems := check_code_package(tx, [found.project], row):
            raise InvalidWorkflowError(problems)
        tx.write(ChangeSet(runs=RunChanges(definitions=[row])))
        return find_run(tx, found.id)

    return await submit_run_command(gateway, action, request, detail, prepare)


async def _validate_for_run(
    gateway: GatewayContext,
    run: RunRow,
    definition: Mapping[str, Json],
    params: Mapping[str, Json],
    *,
    priority: int | None,
) -> ValidatedSubmission:
    """Check a definition as if the run's owner had submitted it for the run's target."""
    submission = {
        "workflow": definition,
        "params": params,
        "priority": priority,
        "key": "revision",
        "owner": run.owner,
        "target": run.target or LOCAL_TARGET,
        "task_class": None if run.parent else run.task_class,
        "logical_time": None if run.logical_time is None else run.logical_time.isoformat(),
    }
    validated = await validate_submission(gateway, run.project, dump_json(submission).encode(), has_stored_owner=True)
    await enforce_policies(gateway, validated)
    return validated


def _load_revisable_run(tx: Transaction, prefix: str, action: CommandAction) -> tuple[RunRow, str]:
    run = find_run(tx, prefix)
    if action != "rerun" and run.state in FINAL_RUN_STATES:
        hint = (
            "use `warrener rerun --with FILE` to continue it with an edited workflow, "
            "or `warrener submit --rescue` to change its parameters"
        )
        raise ConflictError(f"run {run.id} has already finished ({run.state}); {hint}")
    is_waiting = run.state == RunState.ACCEPTED and (run.previous_state or (action != "rerun" and not run.tasks))
    if run.state in (RunState.ACCEPTED, RunState.CANCELLING) and not is_waiting:
        raise ConflictError(f"run {run.id} is {run.state}; wait until it is running or has finished")
    run = _apply_pending_revisions(tx, run)
    text = tx.runs.get_definition(run.digest)
    if text is None:
        raise NotFoundError(f"the definition of run {run.id} is missing from the database")
    return run, text


def _apply_pending_revisions(tx: Transaction, run: RunRow) -> RunRow:
    """Return a run's row with the changes applied that users have requested but no scheduler has processed yet.

    The changes affect its definition, parameters and priority. The next change can then build on them.
    """
    for command in tx.commands.list_by_run(run.id):
        detail = json.loads(command.detail or "{}")
        if "digest" in detail:
            params = dump_json(detail["params"]) if "params" in detail else run.params
            run = replace(run, digest=detail["digest"], params=params, priority=detail.get("priority", run.priority))
    return run


def _build_revised_definition(text: str, change: ChangeRunRequest, added: Mapping[str, Json] | None) -> dict[str, Json]:
    """Return the run's definition with the change applied. Raise `InvalidWorkflowError` if the change is invalid."""
    definition: dict[str, Json] = json.loads(text)
    if change.workflow:
        if change.workflow.get("workflow") != definition["workflow"]:
            message = f"workflow: the name must match the run's workflow, {definition['workflow']}"
            raise InvalidWorkflowError([message])
        names = ("code", "values_for", *(() if "directory" in change.workflow else WORKFLOW_DIRECTORY_FIELDS))
        inherited = {name: definition[name] for name in names if name in definition}
        revised = inherited | change.workflow
        if revised.get("code"):  # The client did not know that the files it saw will come from the run's code package.
            revised.pop("source_paths", None)
        return restore_generated_tasks(revised, definition)
    if added is not None:
        return add_tasks(definition, added)
    return definition if change.task is None else update_task_fields(definition, change.task, change.fields)
