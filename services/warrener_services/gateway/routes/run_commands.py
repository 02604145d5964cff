"""Routes for commands that control a run: rerun, skip, throttle and approve."""

from __future__ import annotations

from warrener.api.runs import (
    ApprovalRequest,
    RerunRequest,
    RunCommandResponse,
    SkipTaskRequest,
    ThrottleRunRequest,
)
from warrener.core.errors import ConflictError, InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.task_kinds import TaskKind
from warrener.db.base import Transaction
from warrener.db.rows.run_commands import CommandAction
from warrener.db.rows.runs import RunRow
from warrener.workflows.planning.unresolved_spec import get_approval_fields
from warrener.workflows.spec.params import parse_params, resolve_params
from warrener_services.gateway.queries.runs import check_task_names, find_run, get_task
from warrener_services.gateway.rescue_files import get_output_size_error
from warrener_services.gateway.routes.dependencies import GatewayDep, RunIdParam, create_router
from warrener_services.gateway.routes.run_revisions import rerun_with_definition
from warrener_services.gateway.run_commands import check_and_submit_command, check_run_state
from warrener_services.gateway.submission_admission import check_cluster_account

router = create_router(prefix="/runs/{run}", tags=["run commands"])


@router.post("/rerun", status_code=202, summary="Rerun tasks of a run")
async def rerun(run: RunIdParam, request: RerunRequest, gateway: GatewayDep) -> RunCommandResponse:
    """Run tasks of a run again, together with their downstream tasks. The run may be finished or still active.

    If no tasks are named, the failed and cancelled tasks run again, and the succeeded tasks keep their results.
    """
    if request.skip_downstream and not request.tasks:
        raise ConflictError("skip_downstream: requires the names of the tasks to rerun")
    if request.workflow is not None:
        if request.fresh_items:
            raise ConflictError(
                "fresh_items: cannot be combined with an edited workflow; "
                "changed maps recompute their items automatically"
            )
        if request.skip_downstream or request.cancel:
            raise ConflictError(
                "workflow: cannot be combined with `skip_downstream` or `cancel`; with an edited workflow, "
                "all downstream tasks run again and must have stopped first"
            )
        await gateway.read(lambda tx: check_task_names(tx, find_run(tx, run), request.tasks))
        return await rerun_with_definition(gateway, run, request)
    detail: dict[str, Json] = {
        "tasks": request.tasks,
        "skip_downstream": request.skip_downstream,
        "cancel": request.cancel,
    }
    if request.fresh_items:
        detail["fresh_items"] = True
    return await check_and_submit_command(gateway, run, "rerun", request, detail, request.tasks)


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
    if message := get_output_size_error(output):
        raise InvalidWorkflowError([f"{name}: {message}"])
