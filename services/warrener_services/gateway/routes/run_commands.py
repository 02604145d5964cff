"""Routes for commands that control a run: rerun, change, skip, throttle, approve and drive."""

from __future__ import annotations

import json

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
from warrener.core.errors import ConflictError, InvalidWorkflowError
from warrener.formats.json_utils import Json, dump_json, dump_json_unicode
from warrener.formats.validation_messages import format_path
from warrener.model.run_states import FINAL_RUN_STATES
from warrener.model.task_kinds import MAX_OUTPUT_BYTES, TaskKind
from warrener.workflows.param_layers import merge_params
from warrener.workflows.param_values import ValueReader
from warrener.workflows.planning.unresolved_spec import list_switch_cases
from warrener.workflows.spec.params import parse_params, resolve_params
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.run_commands import CommandAction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.task_specs import get_approval_fields
from warrener_services.gateway.queries.runs import (
    find_latest_run,
    find_run,
    get_task,
)
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, create_router
from warrener_services.gateway.routes.uploads import keep_param_files
from warrener_services.gateway.runs.changed_inputs import describe_changed_inputs
from warrener_services.gateway.runs.linked_runs import rerun_in_linked_run, skip_in_linked_run, validate_like_run
from warrener_services.gateway.runs.run_commands import check_run_state, submit_run_command
from warrener_services.gateway.runs.submission_admission import (
    check_cluster_account,
    enforce_policies,
)

_MAX_DRIVE_CHARS = 1_000_000
"""The maximum length of a driver's batch with its definition. The scheduler does nothing else while it parses it."""

router = create_router(prefix="/runs/{run}", tags=["run commands"])


@router.post("/rerun", status_code=202, summary="Continue a finished run in a linked run")
async def rerun(run: RunIdParam, request: RerunRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Start a linked run that continues the latest run of a chain, which must have finished. The response describes it.

    If no tasks are named, the failed and cancelled tasks run again. Succeeded tasks keep their results, unless
    their inputs have changed. `skip_downstream` omits that check.

    After a cleanup, an edit of a configuration file or the loss of a variable, there may be two readings. The response
    then has the status 409, and lists the `choices` with which the request can be repeated.
    """
    found = await gateway.read(lambda tx: find_latest_run(tx, run))
    return await rerun_in_linked_run(gateway, found, request, keep_param_files)


@router.post("/check-inputs", summary="Check whether the inputs of a run's tasks have changed")
async def check_inputs(run: RunIdParam, request: CheckInputsRequest, gateway: GatewayDep) -> ChangedInputs:
    """Compare what the succeeded and running tasks have read with the current files, as a rerun does. Nothing runs."""
    found = await gateway.read(lambda tx: find_run(tx, run))
    return ChangedInputs(summary=await describe_changed_inputs(gateway, found, request.env_id, {*request.tasks}))


@router.post("/change", status_code=202, summary="Change a priority, or the parameters of a queued run")
async def change(run: RunIdParam, request: ChangeRunRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Change the priority of a run's waiting tasks or of one of them, or the parameters of a queued run."""
    if not request.params and request.priority is None:
        raise ConflictError("nothing to change; specify params or priority")
    if request.task is not None and request.params:
        raise ConflictError("params: they apply to the whole run; omit `task`")
    found = await gateway.read(lambda tx: find_latest_run(tx, run))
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
        text = await gateway.read(lambda tx: tx.runs.require_definition(found.digest))
        params = merge_params(json.loads(found.params), request.params)
        changed = await validate_like_run(gateway, found, json.loads(text), params)
        await enforce_policies(gateway, changed)
        detail["params"] = {name: json.loads(changed.rows[0].params)[name] for name in request.params}
    return await submit_run_command(gateway, found.id, "change", request, detail)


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
        text = await gateway.read(lambda tx: tx.runs.require_definition(found.digest))
        if len(text) + len(dump_json(request.tasks)) > _MAX_DRIVE_CHARS:
            message = f"the tasks and the run's definition exceed {_MAX_DRIVE_CHARS:,} characters"
            raise InvalidWorkflowError([f"tasks: {message}; send fewer tasks at once"])
        definition = {**json.loads(text), "tasks": request.tasks, **({"code": request.code} if request.code else {})}
        batch = await validate_like_run(gateway, found, definition, json.loads(found.params))
        await enforce_policies(gateway, batch)
        detail["definition"] = batch.definition.definition
    return await submit_run_command(gateway, found.id, "drive", request, detail)


@router.post("/skip", status_code=202, summary="Skip a task")
async def skip(run: RunIdParam, request: SkipTaskRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Skip a task. The run continues as if the task had been skipped or, with `succeeded`, as if it had succeeded.

    If the run has finished, a linked run continues it, and the response describes that run.
    """
    if request.output is not None and not request.succeeded:
        raise ConflictError("output: only a task that is marked as succeeded can have an output; add succeeded: true")
    _check_output_size(request.output, "output")
    found = await gateway.read(lambda tx: find_latest_run(tx, run))
    if request.output is not None:  # An output can become a part of later commands.
        await check_cluster_account(gateway, found.owner)
    if problem := check_run_state(found, "skip"):
        raise ConflictError(problem)
    output = await gateway.read(lambda tx: _validate_skip_output(tx, found, request)) if request.succeeded else None
    if found.is_finished:
        return await skip_in_linked_run(gateway, found, request, output)
    detail: dict[str, Json] = {"tasks": [request.task], "succeeded": request.succeeded, "output": output}
    return await submit_run_command(gateway, found.id, "skip", request, detail)


@router.post("/throttle", status_code=202, summary="Change how many of a run's tasks may be active at once")
async def throttle(run: RunIdParam, request: ThrottleRunRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Change the `max_parallel` with which a run was submitted. Tasks that are already active continue."""
    return await submit_run_command(gateway, run, "throttle", request, {"max_parallel": request.max_parallel})


@router.post("/approve", status_code=202, summary="Approve or reject a task that is waiting for approval")
async def approve(run: RunIdParam, request: ApprovalRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Approve or reject a task that is waiting for approval. A rejected task fails."""
    action: CommandAction = "reject" if request.rejected else "approve"
    detail: dict[str, Json] = {"tasks": [request.task]}
    if request.rejected and (request.answer or request.answer_texts):
        raise ConflictError("answer: not allowed when rejecting a task; use `reason` to explain the rejection")
    if not request.rejected:
        answer = await gateway.read(lambda tx: _validate_approval_answer(tx, find_latest_run(tx, run), request))
        _check_output_size(answer, "answer")
        detail |= {} if answer is None else {"answer": answer}
    return await submit_run_command(gateway, run, action, request, detail)


def _validate_approval_answer(tx: Transaction, run: RunRow, request: ApprovalRequest) -> dict[str, Json] | None:
    """Validate the answer to an approval task, and return it with defaults applied.

    Return `None` if the task needs only an approval and asks for no values.

    Raises:
        InvalidWorkflowError: If the answer does not match the task's fields.
    """
    row = get_task(tx, run, request.task)
    if not get_approval_fields(row):
        if request.answer or request.answer_texts:
            raise ConflictError(f"answer: {request.task} only needs approval and has no input fields")
        return None
    reader = ValueReader(parse_params(get_approval_fields(row), []))
    typed = (reader.read_text(name, text, format_path(("answer", name))) for name, text in request.answer_texts.items())
    return _read_answer(row, merge_params(request.answer, *typed), "answer")


def _validate_skip_output(tx: Transaction, run: RunRow, request: SkipTaskRequest) -> Json:
    """Return the output for a task that is marked as succeeded.

    Raises:
        ConflictError: If the task is a switch and the output is not one of its cases.
        InvalidWorkflowError: If the task is an approval task and the output does not match its fields.
    """
    row = get_task(tx, run, request.task)
    if row.kind == TaskKind.SWITCH and request.output not in (cases := list_switch_cases(row.spec.fields)):
        raise ConflictError(f"{row.name} is a switch, so its output must be one of its cases: {dump_json(cases[:20])}")
    if not get_approval_fields(row):
        return request.output
    if not isinstance(request.output, dict | None):
        raise InvalidWorkflowError(
            [f"output: {request.task} has input fields; pass a mapping of field names to values"]
        )
    return _read_answer(row, request.output or {}, "output")


def _read_answer(row: TaskRow, answer: dict[str, Json], name: str) -> dict[str, Json]:
    fields = parse_params(get_approval_fields(row), [])
    return resolve_params(fields, ValueReader(fields, (name,)).read_json(answer), (name,), "field")


def _check_output_size(output: Json, name: str) -> None:
    if (length := len(dump_json_unicode(output).encode(errors="replace"))) > MAX_OUTPUT_BYTES:
        message = f"the value has {length:,} bytes as JSON (limit: {MAX_OUTPUT_BYTES:,})"
        raise InvalidWorkflowError([f"{name}: {message}; write it to a file and pass the path instead"])
