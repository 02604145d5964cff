"""Starts a linked run, which continues a finished one. The scheduler decides which results it reuses.

A finished task never starts again, so this is the only way to resume or rerun. The runs form a chain, in which only the
latest can be continued.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from warrener.api.runs import ContinueRequest, RerunRequest, RunCommandResponse, SkipTaskRequest
from warrener.core.errors import ConflictError, InvalidWorkflowError
from warrener.formats.json_utils import Json, dump_json
from warrener.model.ids import WORK_TAG_PREFIX, RunId, TaskRef, new_run_id
from warrener.model.run_states import RerunChoice, RerunMode, RunState
from warrener.model.task_queues import LOCAL_TARGET
from warrener.model.task_states import HELPER_ROLES, TaskState
from warrener.scheduling.timetables.schedule import EPSILON
from warrener.workflows.configuration_files import CONFIGURATION_FIELD, drop_unchanged, parse_configuration_sources
from warrener.workflows.spec.directory import WORKFLOW_DIRECTORY_FIELDS
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.run_commands import RunAuditEntry
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import ScheduleOccurrenceRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.runs import build_run_view, check_task_names, find_run, get_task
from warrener_services.gateway.runs.changed_inputs import (
    check_definition,
    check_requested_files,
    describe_changed_inputs,
)
from warrener_services.gateway.runs.rerun_choices import Continuation, decide_continuation
from warrener_services.gateway.runs.run_commands import format_actor
from warrener_services.gateway.runs.submission_admission import (
    admit_submission,
    check_cluster_account,
    validate_submission,
)
from warrener_services.gateway.submissions.validation import ValidatedSubmission

FileKeeper = Callable[[GatewayContext, str, Json, Json, Json], Awaitable[Json]]
"""Adds the files that were uploaded as parameters to an edited workflow."""


class _Selection(NamedTuple):
    """What a user has asked of a linked run.

    Attributes:
        mode: Its `rerun_mode`.
        detail: The detail of its audit entry.
        command: The words of the command that asks for the same.
        skip_output: The field of its row.
        needs_new_config: Whether it has nothing to do, unless a configuration file has been edited.
    """

    mode: RerunMode | None
    detail: dict[str, Json]
    command: Sequence[str]
    skip_output: str | None = None
    needs_new_config: bool = False


async def rerun_in_linked_run(
    gateway: GatewayContext, old: RunRow, request: RerunRequest, keep_files: FileKeeper | None = None
) -> RunCommandResponse:
    """Continue the latest run of a chain, as a user has requested.

    Raises:
        ConflictError: If the run cannot be continued, or has nothing left to do.
        NotFoundError: If it lacks one of the selected tasks.
    """
    if request.key is not None and (repeated := await gateway.read(lambda tx: _find_by_key(tx, old, request.key))):
        return RunCommandResponse(**dict(build_run_view(repeated)))
    driver = await gateway.read(lambda tx: _check_can_continue(tx, old))
    if request.skip_downstream and not request.tasks:
        raise ConflictError("skip_downstream: requires the names of the tasks to rerun")
    if request.skip_downstream and driver is not None:
        raise ConflictError(f"the calls of a Python workflow are repeated in order; {_suggest_from(old)}")
    await gateway.read(lambda tx: _check_selected_names(tx, old, request.tasks))
    if request.workflow is None:
        await check_definition(gateway, old, check_files=not request.skip_downstream)
    if request.workflow is None and not request.skip_downstream:
        await check_requested_files(gateway, old)
    mode = RerunMode.ONLY if request.skip_downstream else RerunMode.FROM
    detail: dict[str, Json] = {"tasks": request.tasks, "skip_downstream": request.skip_downstream}
    command = ["warrener", "rerun", old.id, *(word for task in request.tasks for word in (f"--{mode}", task))]
    selection = _Selection(mode if request.tasks else None, detail, command)
    changes = ""
    is_edited = request.tasks or request.workflow or request.params or RerunChoice.REPEAT_WORK in request.choose
    if old.state == RunState.SUCCEEDED and not is_edited:
        changes = "" if driver else await describe_changed_inputs(gateway, old)
        selection = selection._replace(needs_new_config=not changes)
    response = await _start_linked_run(gateway, old, request, selection, keep_files)
    return response.model_copy(update={"changes": changes})


async def skip_in_linked_run(
    gateway: GatewayContext, old: RunRow, request: SkipTaskRequest, output: Json
) -> RunCommandResponse:
    """Continue the latest run of a chain without one of its unsuccessful tasks. `output` is the validated output.

    Raises:
        ConflictError: If the run cannot be continued, or the task has succeeded.
    """
    if await gateway.read(lambda tx: _check_can_continue(tx, old)) is not None:
        raise ConflictError(f"its workflow function decides which tasks run; use `warrener rerun {old.id}`")
    task = await gateway.read(lambda tx: get_task(tx, old, request.task))
    if task.state in (TaskState.SUCCEEDED, TaskState.SKIPPED):
        raise ConflictError(f"only a waiting or failed task can be skipped; the state of {task.name} is {task.state}")
    await gateway.read(lambda tx: _check_selected_names(tx, old, [task.name]))
    await check_definition(gateway, old)
    detail: dict[str, Json] = {"tasks": [task.name], "succeeded": request.succeeded, "output": output}
    command = ["warrener", "tasks", "skip", old.id, task.name]
    command += ["--as", "succeeded", "--output", dump_json(output)] if request.succeeded else []
    selection = _Selection(RerunMode.SKIP, detail, command, dump_json(output) if request.succeeded else None)
    rerun = RerunRequest(tasks=[task.name], **{name: getattr(request, name) for name in ContinueRequest.model_fields})
    return await _start_linked_run(gateway, old, rerun, selection)


async def _start_linked_run(
    gateway: GatewayContext,
    old: RunRow,
    request: RerunRequest,
    selection: _Selection,
    keep_files: FileKeeper | None = None,
) -> RunCommandResponse:
    text = await gateway.read(lambda tx: tx.runs.require_definition(old.digest))
    earlier = await asyncio.to_thread(json.loads, text)
    definition = earlier if request.workflow is None else _merge_edited_definition(earlier, request.workflow)
    continuation = await decide_continuation(
        gateway, old, request, definition, mode=selection.mode, command=selection.command,
        needs_new_config=selection.needs_new_config,
    )  # fmt: skip
    if continuation is None:
        raise ConflictError(f"run {old.id} has succeeded, so there is nothing to rerun; {_suggest_from(old)}")
    submission = await _validate_linked_run(gateway, old, request, continuation, earlier=earlier, keep_files=keep_files)
    (row,) = submission.rows
    _link(gateway, row, old)
    row.env_id = continuation.env_id
    row.repeats_work = continuation.repeats_work
    row.rerun_mode = selection.mode
    row.selected_tasks = dump_json(request.tasks) if request.tasks else None
    row.skip_output = selection.skip_output
    answers = {"choose": [*dict.fromkeys(request.choose)], "variables": sorted(request.variables)}
    entry = RunAuditEntry(
        row.id,
        action="skip" if selection.mode is RerunMode.SKIP else "rerun",
        at=row.accepted_at,
        actor=format_actor(request.name),
        reason=request.reason or None,
        detail=dump_json(selection.detail | {name: value for name, value in answers.items() if value}),
    )
    occurrences = await gateway.read(lambda tx: _list_occurrences(tx, old))
    submission = replace(
        submission,
        annotations=[annotation._replace(run=row.id) for annotation in submission.annotations],
        audit_entries=[entry],
        occurrences=[occurrence._replace(run=row.id) for occurrence in occurrences],
    )
    advice = f"upload the files again with `warrener rerun {old.id} --with FILE`"
    (submitted,) = (await admit_submission(gateway, submission, upload_advice=advice)).runs
    if not submitted.new:
        row = await gateway.read(lambda tx: find_run(tx, submitted.id))
        if row.key != request.key:
            raise ConflictError(f"run {row.id} has just been started to continue run {old.id}")
    return RunCommandResponse(**dict(build_run_view(row)))


async def _validate_linked_run(
    gateway: GatewayContext, old: RunRow, request: RerunRequest, continuation: Continuation, *, earlier: Json,
    keep_files: FileKeeper | None,
) -> ValidatedSubmission:  # fmt: skip
    """Validate the submission of a linked run, which has the owner and the settings of the run that it continues."""
    is_same_work = request.workflow is None and not request.params and not continuation.has_new_config
    if not is_same_work:
        await check_cluster_account(gateway, old.owner)
    definition = continuation.definition
    sections = (definition.get("params"), definition.get("config"))
    declared = {name for section in sections if isinstance(section, dict) for name in section}
    dropped = json.loads(old.params).keys() - declared - request.params.keys()  # An edit has removed them.
    params = {name: value for name, value in continuation.params.items() if name not in dropped}
    annotations = await gateway.read(lambda tx: tx.runs.list_annotations(old.id))
    tags = [annotation.text for annotation in annotations if annotation.n]
    if not is_same_work:  # A command that resumes its run after an upgrade has its work in its key.
        key = request.key or ""
        tags = [tag for tag in tags if not tag.startswith(WORK_TAG_PREFIX) or tag.removeprefix(WORK_TAG_PREFIX) in key]
    fields: dict[str, Json] = {
        "key": request.key,
        "max_parallel": request.max_parallel or old.max_parallel,
        "force": is_same_work and bool(old.force),
        "check_inputs": bool(old.check_inputs),
        "tags": tags,
        "note": "".join(annotation.text for annotation in annotations if not annotation.n),
    }
    submission = await validate_like_run(gateway, old, definition, params, **fields)
    if keep_files is None or request.workflow is None:
        return submission
    with_files = await keep_files(gateway, old.project, earlier, definition, params)
    return await validate_like_run(gateway, old, with_files, params, **fields) if with_files else submission


def _link(gateway: GatewayContext, row: RunRow, old: RunRow) -> None:
    """Make a new run continue another one, under the same limits."""
    if old.is_application and not row.is_application:
        raise ConflictError(
            f"run {old.id} has the data of an application's user, so it cannot continue with another definition; "
            "deploy the workflow, and let the user start it again"
        )
    caller = current_access.get().caller
    row.submitted_by = None if caller.is_built_in or caller.user == old.owner else caller.user
    row.continues = old.id
    row.first_run = old.chain_id
    row.first_accepted_at = old.first_accepted_at or old.accepted_at
    row.has_old_names = old.has_old_names
    row.used_variables = old.used_variables
    row.trigger_chain = old.trigger_chain
    row.when_full = None  # Old work waits for its turn, and neither replaces newer work nor is replaced by it.
    row.origin = old.origin
    row.origin_max = old.origin_max
    row.waits_for = None if old.origin is None else "origin"
    row.is_backfill = old.is_backfill
    row.results_url = old.results_url
    if old.is_backfill and row.concurrency in (None, old.concurrency):  # The backfill has chosen these.
        row.concurrency = old.concurrency
        row.max_runs = old.max_runs
        row.shard = old.shard
        row.id = new_run_id(row.accepted_at, row.shard, gateway.rng)  # The ID contains the shard.


def _list_occurrences(tx: Transaction, run: RunRow) -> list[ScheduleOccurrenceRow]:
    """Return the entry of a run in its schedule's history, if it has one."""
    if run.logical_time is None:
        return []
    found = tx.occurrences.list_history(run.origin_schedule, run.logical_time + EPSILON, 1)
    return [occurrence for occurrence in found if occurrence.run == run.id]


def _find_by_key(tx: Transaction, run: RunRow, key: str | None) -> RunRow | None:
    """Return the linked run that an earlier request with this idempotency key has added to a run's chain."""
    return next((other for other in tx.runs.list_chain(run) if other.first_run and other.key == key), None)


def _check_can_continue(tx: Transaction, run: RunRow) -> TaskRow | None:
    """Raise `ConflictError` if no run can be linked to a run. Return the task of its workflow function, if any."""
    if (driver := tx.tasks.find_driver(run.id)) is not None:
        raise ConflictError(f"{driver.name} decides which tasks run {run.id} has; start that program again instead")
    if not run.is_finished:
        raise ConflictError(f"run {run.id} has not finished; wait for it, or stop it with `warrener cancel {run.id}`")
    if json.loads(tx.runs.require_definition(run.digest)).get("selection", {}).get("touch"):
        # It would also accept whatever has changed since.
        raise ConflictError(f"run {run.id} used --touch, and only a new `warrener run` can accept or compute results")
    return _load_driver(tx, run.id)


def _load_driver(tx: Transaction, run: RunId) -> TaskRow | None:
    return next((row for row in tx.tasks.load([TaskRef(run, 0)]).values() if row.policy.is_workflow_function), None)


def _suggest_from(run: RunRow) -> str:
    return f"to repeat a task and those after it, use `warrener rerun {run.id} --from TASK`"


def _check_selected_names(tx: Transaction, run: RunRow, names: Sequence[str]) -> None:
    """Raise an error unless each name is that of a task, or of a map of calls, in some run of a chain."""
    unknown = {*names}
    for member in reversed(tx.runs.list_chain(run)) if names else ():
        numbers = tx.tasks.get_numbers_by_name(member.id, unknown)
        for row in tx.tasks.load([TaskRef(member.id, n) for n in numbers.values()]).values():
            if row.role in HELPER_ROLES:
                raise ConflictError(f"{row.name} runs only on demand; select the task that it belongs to instead")
        unknown -= numbers.keys()
        if unknown:
            unknown -= {row.policy.group for row in tx.tasks.list_top_level(member.id) if row.policy.is_dynamic}
        if not unknown:
            return
    check_task_names(tx, run, sorted(unknown))


def _merge_edited_definition(old: Mapping[str, Json], edited: Mapping[str, Json]) -> dict[str, Json]:
    """Return an edited definition with the earlier code and values, unless it has its own."""
    if edited.get("workflow") != old["workflow"]:
        raise InvalidWorkflowError([f"workflow: the name must match the run's workflow, {old['workflow']}"])
    names = ("code", "values_for", *(() if "directory" in edited else WORKFLOW_DIRECTORY_FIELDS))
    definition = {**{name: old[name] for name in names if name in old}, **edited}
    if "code" not in edited and edited.get("directory") and old.get("code", {}).get("directory"):
        del definition["code"]  # Those files were uploaded only in place of the directory.
    if definition.get("code"):  # The client did not know that the files it saw will come from the run's upload.
        definition.pop("source_paths", None)
    # The run keeps its parameters, but `config` has been read again.
    if kept := [source for source in old.get(CONFIGURATION_FIELD, ()) if source.get("values") is not None]:
        definition[CONFIGURATION_FIELD] = [*kept, *parse_configuration_sources(edited)]
    return definition


async def validate_like_run(
    gateway: GatewayContext, run: RunRow, definition: Mapping[str, Json], params: Mapping[str, Json], **fields: Json
) -> ValidatedSubmission:
    """Validate a definition as if the run's owner had submitted it with the run's settings and these other fields."""
    submission = {
        "workflow": definition,
        "params": params,
        "priority": run.priority,
        "owner": run.owner,
        "target": run.target or LOCAL_TARGET,
        "task_class": run.task_class,
        "logical_time": None if run.logical_time is None else run.logical_time.isoformat(),
        **fields,
    }
    earlier = json.loads(run.params)
    changed = [*drop_unchanged(params, earlier)]
    body = dump_json(submission).encode()
    return await validate_submission(
        gateway, run.project, body, has_stored_owner=True, new_params=changed, earlier_params=earlier
    )
