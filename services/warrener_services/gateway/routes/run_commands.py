"""Routes for commands that control a run: rerun, change, skip, throttle, approve and drive."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping

from warrener.api.runs import (
    ApprovalRequest,
    ChangedInputs,
    ChangeRunRequest,
    CheckInputsRequest,
    DriveRunRequest,
    RerunRequest,
    RunCommandResponse,
    SkipTaskRequest,
    ThrottleRunRequest,
)
from warrener.core.errors import ConflictError, InvalidWorkflowError, NotFoundError
from warrener.core.json_utils import Json, dump_json, dump_json_unicode
from warrener.core.run_states import FINAL_RUN_STATES
from warrener.core.task_kinds import MAX_OUTPUT_BYTES, TaskKind
from warrener.core.task_queues import LOCAL_TARGET
from warrener.db.base import Transaction
from warrener.db.rows.run_commands import CommandAction
from warrener.db.rows.runs import RunRow
from warrener.workflows.planning.generated_tasks import remove_generated_tasks
from warrener.workflows.planning.unresolved_spec import get_approval_fields
from warrener.workflows.spec.directory import WORKFLOW_DIRECTORY_FIELDS
from warrener.workflows.spec.params import parse_params, resolve_params
from warrener_services.gateway.changed_inputs import InputChanges, check_definition, find_changed_inputs
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.runs import (
    build_run_view,
    find_run,
    get_task,
    is_resume_pending,
)
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, create_router
from warrener_services.gateway.run_commands import check_and_submit_command, check_run_state, submit_run_command
from warrener_services.gateway.submission_admission import (
    admit_submission,
    check_cluster_account,
    enforce_policies,
    validate_submission,
)
from warrener_services.gateway.submissions.validation import ValidatedSubmission

_MAX_DRIVE_CHARS = 1_000_000
"""The maximum length of a driver's batch with its definition. The scheduler does nothing else while it parses it."""

router = create_router(prefix="/runs/{run}", tags=["run commands"])


@router.post("/rerun", status_code=202, summary="Rerun tasks of a run")
async def rerun(run: RunIdParam, request: RerunRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Run tasks of a run again, together with their downstream tasks. The run may be finished or still active.

    If no tasks are named, the failed and cancelled tasks run again. Succeeded tasks keep their results, unless
    their inputs have changed. `skip_downstream` omits that check.

    With `workflow` or `params`, the run must have finished, and stays as it is. A new, linked run continues it, and the
    response describes that run.
    """
    if request.workflow is not None or request.params:
        return await _start_linked_run(gateway, run, request)
    if request.skip_downstream and not request.tasks:
        raise ConflictError("skip_downstream: requires the names of the tasks to rerun")
    detail: dict[str, Json] = {
        "tasks": request.tasks,
        "skip_downstream": request.skip_downstream,
        "cancel": request.cancel,
    }
    if request.fresh_items:
        detail["fresh_items"] = True
    found, changes = await gateway.read(lambda tx: find_run(tx, run)), InputChanges([], "")
    if request.skip_downstream:
        await check_definition(gateway, found, check_files=request.fresh_items)
    elif not check_run_state(found, "rerun"):
        changes = await find_changed_inputs(gateway, found)
    response = await check_and_submit_command(gateway, run, "rerun", request, detail | changes.detail, request.tasks)
    return response.model_copy(update={"changes": changes.summary})


@router.post("/check-inputs", summary="Check whether the inputs of a run's tasks have changed")
async def check_inputs(run: RunIdParam, request: CheckInputsRequest, gateway: GatewayDep) -> ChangedInputs:
    """Compare what the succeeded and running tasks have read with the current files, as a rerun does. Nothing runs."""
    found = await gateway.read(lambda tx: find_run(tx, run))
    return ChangedInputs(summary=(await find_changed_inputs(gateway, found, request.env_id)).summary)


async def _start_linked_run(gateway: GatewayContext, prefix: str, request: RerunRequest) -> RunCommandResponse:
    """Submit a run that continues a finished one, with the same owner and settings.

    It does not get the tags, because `warrener run` finds runs of the same work by their tags.
    """
    if request.tasks or request.skip_downstream or request.cancel or request.fresh_items:
        raise ConflictError(
            "an edited workflow or new parameters start a linked run, so you cannot also select or cancel tasks"
        )
    old, text = await gateway.read(lambda tx: _load_run_to_continue(tx, prefix))
    await check_cluster_account(gateway, old.owner)
    if request.workflow is None:
        await check_definition(gateway, old)
    definition = await asyncio.to_thread(_build_linked_definition, text, request.workflow)
    declared = definition.get("params")
    kept = {
        name: value for name, value in json.loads(old.params).items() if isinstance(declared, dict) and name in declared
    }
    submission = await _validate_like_run(
        gateway, old, definition, kept | request.params, max_parallel=old.max_parallel, note=request.reason
    )
    (row,), caller = submission.rows, current_access.get().caller
    row.continues, row.env_id = old.id, old.env_id  # A local command has just given the old run its own variables.
    row.submitted_by = None if caller.is_built_in or caller.user == old.owner else caller.user
    await admit_submission(gateway, submission)
    return RunCommandResponse(**dict(build_run_view(row)))


def _load_run_to_continue(tx: Transaction, prefix: str) -> tuple[RunRow, str]:
    """Return a run with its definition, or raise `ConflictError` if no run can be linked to it."""
    run = find_run(tx, prefix)
    if run.parent is not None:
        raise ConflictError(f"run {run.id} is a child run; continue its parent {run.parent} instead")
    if (driver := tx.tasks.find_driver(run.id)) is not None:
        raise ConflictError(f"{driver.name} decides which tasks run {run.id} has; start that program again instead")
    if not run.is_finished or is_resume_pending(tx, run):
        raise ConflictError(f"run {run.id} has not finished; wait for it, or stop it with `warrener cancel {run.id}`")
    if (text := tx.runs.get_definition(run.digest)) is None:
        raise NotFoundError(f"the definition of run {run.id} is missing from the database")
    return run, text


def _build_linked_definition(text: str, edited: Mapping[str, Json] | None) -> dict[str, Json]:
    """Return the definition of a linked run. An edited one keeps the earlier code and values, unless it has its own."""
    old = json.loads(text)
    if edited is None:
        return remove_generated_tasks(old)
    if edited.get("workflow") != old["workflow"]:
        raise InvalidWorkflowError([f"workflow: the name must match the run's workflow, {old['workflow']}"])
    names = ("code", "values_for", *(() if "directory" in edited else WORKFLOW_DIRECTORY_FIELDS))
    definition = {**{name: old[name] for name in names if name in old}, **edited}
    if "code" not in edited and edited.get("directory") and old.get("code", {}).get("directory"):
        del definition["code"]  # Those files were uploaded only in place of the directory.
    if definition.get("code"):  # The client did not know that the files it saw will come from the run's upload.
        definition.pop("source_paths", None)
    return definition


async def _validate_like_run(
    gateway: GatewayContext, run: RunRow, definition: Mapping[str, Json], params: Mapping[str, Json], **fields: Json
) -> ValidatedSubmission:
    """Validate a definition as if the run's owner had submitted it with the run's settings and these other fields."""
    submission = {
        "workflow": definition,
        "params": params,
        "priority": run.priority,
        "owner": run.owner,
        "target": run.target or LOCAL_TARGET,
        "task_class": None if run.parent else run.task_class,
        "logical_time": None if run.logical_time is None else run.logical_time.isoformat(),
        **fields,
    }
    return await validate_submission(gateway, run.project, dump_json(submission).encode(), has_stored_owner=True)


@router.post("/change", status_code=202, summary="Change a priority, or the parameters of a queued run")
async def change(run: RunIdParam, request: ChangeRunRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Change the priority of a run's waiting tasks or of one of them, or the parameters of a queued run."""
    if not request.params and request.priority is None:
        raise ConflictError("nothing to change; specify params or priority")
    if request.task is not None and request.params:
        raise ConflictError("params: they apply to the whole run; omit `task`")
    found = await gateway.read(lambda tx: find_run(tx, run))
    if found.state in FINAL_RUN_STATES:
        raise ConflictError(
            f"run {found.id} has already finished ({found.state}); use `warrener rerun {found.id}` to continue it, "
            "with `-p NAME=VALUE` to change a parameter"
        )
    tasks = [] if request.task is None else [request.task]
    detail: dict[str, Json] = {"tasks": tasks}
    if request.priority is not None:
        detail["priority"] = request.priority
    if request.params:
        await check_cluster_account(gateway, found.owner)
        text = await gateway.read(lambda tx: tx.runs.get_definition(found.digest)) or "{}"
        params = {**json.loads(found.params), **request.params}
        await enforce_policies(gateway, await _validate_like_run(gateway, found, json.loads(text), params))
        detail["params"] = request.params
    return await check_and_submit_command(gateway, found.id, "change", request, detail, tasks)


@router.post("/drive", status_code=202, summary="Supply the tasks or the result of a run that has a driver")
async def drive(run: RunIdParam, request: DriveRunRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Renew the lease of the run's `driver` task, and optionally start tasks or end the run.

    The tasks are checked like a submission by the run's owner. A request can be repeated without adding a task twice.
    """
    if request.tasks and request.result:
        raise ConflictError("result: cannot be combined with `tasks`, because it would cancel them")
    found = await gateway.read(lambda tx: find_run(tx, run))
    detail: dict[str, Json] = {"result": request.result, "cancel": request.cancel}
    if request.tasks:
        await check_cluster_account(gateway, found.owner)
        text = await gateway.read(lambda tx: tx.runs.get_definition(found.digest)) or "{}"
        if len(text) + len(dump_json(request.tasks)) > _MAX_DRIVE_CHARS:
            message = f"the tasks and the run's definition exceed {_MAX_DRIVE_CHARS:,} characters"
            raise InvalidWorkflowError([f"tasks: {message}; send fewer tasks at once"])
        definition = {**json.loads(text), "tasks": request.tasks, **({"code": request.code} if request.code else {})}
        batch = await _validate_like_run(gateway, found, definition, json.loads(found.params))
        await enforce_policies(gateway, batch)
        detail["definition"] = batch.definition.definition
    return await submit_run_command(gateway, "drive", request, detail, lambda tx: find_run(tx, found.id))


@router.post("/skip", status_code=202, summary="Skip a task")
async def skip(run: RunIdParam, request: SkipTaskRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Skip a task. The run continues as if the task had been skipped or, with `succeeded`, as if it had succeeded."""
    if request.output is not None and not request.succeeded:
        raise ConflictError("output: only a task that is marked as succeeded can have an output; add succeeded: true")
    _check_output_size(request.output, "output")
    if request.output is not None:  # An output can become a part of later commands.
        await check_cluster_account(gateway, await gateway.read(lambda tx: find_run(tx, run).owner))
    output = (
        await gateway.read(lambda tx: _validate_skip_output(tx, find_run(tx, run), request))
        if request.succeeded
        else None
    )
    detail: dict[str, Json] = {"tasks": [request.task], "succeeded": request.succeeded, "output": output}
    return await check_and_submit_command(gateway, run, "skip", request, detail, [request.task])


@router.post("/throttle", status_code=202, summary="Change how many of a run's tasks may be active at once")
async def throttle(run: RunIdParam, request: ThrottleRunRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Change the `max_parallel` with which a run was submitted. Tasks that are already active continue."""
    return await check_and_submit_command(gateway, run, "throttle", request, {"max_parallel": request.max_parallel})


@router.post("/approve", status_code=202, summary="Approve or reject a task that is waiting for approval")
async def approve(run: RunIdParam, request: ApprovalRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Approve or reject a task that is waiting for approval. A rejected task fails."""
    action: CommandAction = "reject" if request.rejected else "approve"
    detail: dict[str, Json] = {"tasks": [request.task]}
    if request.rejected and request.answer:
        raise ConflictError("answer: not allowed when rejecting a task; use `reason` to explain the rejection")
    if not request.rejected:
        answer = await gateway.read(lambda tx: _validate_approval_answer(tx, find_run(tx, run), request))
        _check_output_size(answer, "answer")
        detail |= {} if answer is None else {"answer": answer}
    return await check_and_submit_command(gateway, run, action, request, detail, [request.task])


def _validate_approval_answer(tx: Transaction, run: RunRow, request: ApprovalRequest) -> dict[str, Json] | None:
    """Validate the answer to an approval task, and return it with defaults applied.

    Return `None` if the task needs only an approval and asks for no values.

    Raises:
        InvalidWorkflowError: If the answer does not match the task's fields.
    """
    row = get_task(tx, run, request.task)
    if row.kind != TaskKind.APPROVE:
        if request.answer:
            raise ConflictError(f"answer: {request.task} only needs approval and has no input fields")
        return None
    return resolve_params(parse_params(get_approval_fields(row.spec), []), request.answer, ("answer",), "field")


def _validate_skip_output(tx: Transaction, run: RunRow, request: SkipTaskRequest) -> Json:
    """Return the output for a task that is marked as succeeded.

    Raises:
        InvalidWorkflowError: If the task is an approval task and the output does not match its fields.
    """
    if problem := check_run_state(run, "skip"):
        raise ConflictError(problem)
    row = get_task(tx, run, request.task)
    if row.kind != TaskKind.APPROVE:
        return request.output
    if not isinstance(request.output, dict | None):
        raise InvalidWorkflowError(
            [f"output: {request.task} has input fields; pass a mapping of field names to values"]
        )
    return resolve_params(parse_params(get_approval_fields(row.spec), []), request.output or {}, ("output",), "field")


def _check_output_size(output: Json, name: str) -> None:
    if (length := len(dump_json_unicode(output).encode(errors="replace"))) > MAX_OUTPUT_BYTES:
        message = f"the value has {length:,} bytes as JSON (limit: {MAX_OUTPUT_BYTES:,})"
        raise InvalidWorkflowError([f"{name}: {message}; write it to a file and pass the path instead"])
