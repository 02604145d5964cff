"""The route that predicts which tasks of a submission would run."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from dataclasses import replace

from warrener.api.runs import DryRunCall, DryRunRequest, DryRunView
from warrener.core.cpu_limit import MAX_LONG_STEP_S
from warrener.core.errors import ConflictError, InvalidRequestError
from warrener.formats.json_utils import dump_json
from warrener.formats.validation_messages import format_path
from warrener.messages.turns import SHARED_FIELDS
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan, TaskPlan
from warrener.workflows.spec.overrides import OVERRIDES_FIELD, apply_overrides
from warrener_services.control_plane.configuration.active_policy import apply_task_classes
from warrener_services.control_plane.configuration.target_plans import apply_targets
from warrener_services.control_plane.runs.run_admission import defer_if_slow, get_run_context
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.dry_run.predictor import predict_run
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router
from warrener_services.gateway.runs.submission_admission import enforce_policies, validate_submission
from warrener_services.gateway.submissions.validation import ValidatedSubmission

router = create_router()

_MAX_PLAN_CHARS = 2 * 1024 * 1024
_TOO_LARGE_MESSAGE = "the workflow would be accepted, but it is too large to predict its execution"


@router.post("/dry-runs", tags=["runs"], summary="Predict which tasks would run")
async def dry_run(request: DryRunRequest, gateway: GatewayDep) -> DryRunView:
    """Validate a submission as `POST /runs` does, and say which tasks of its first run would run, and why.

    Nothing is run or stored. A job worker reads the input files, which can take a while if large ones have changed.
    """
    submission, definition, planned = await _plan_submission(request, current_access.get().project, gateway)
    return await predict_run(gateway, definition, planned, submission.rows[0])


async def _plan_submission(
    request: DryRunRequest, project: str, gateway: GatewayContext
) -> tuple[ValidatedSubmission, WorkflowDefinition, RunPlan]:
    """Validate a submission, and plan its first run as a scheduler would."""
    body = request.model_dump_json(exclude_unset=True, exclude={"calls"}).encode()
    submission = await validate_submission(gateway, project, body)
    await enforce_policies(gateway, submission)
    text = submission.definition.definition
    run = submission.rows[0]
    files = await gateway.get_admin_files()
    if len(text) > _MAX_PLAN_CHARS:
        raise ConflictError(_TOO_LARGE_MESSAGE)

    def plan() -> tuple[WorkflowDefinition, RunPlan]:
        with defer_if_slow(gateway.cpu_clock, MAX_LONG_STEP_S):
            definition = WorkflowDefinition.load_stored(text)
            planned = definition.plan(json.loads(run.params), run=get_run_context(run))
            if any(task.policy.is_workflow_function for task in planned.tasks):
                planned = _plan_calls(definition, planned, request.calls)
            planned = apply_task_classes(planned, files.scheduling)
            return definition, apply_targets(planned, files.targets)
        raise ConflictError(f"{_TOO_LARGE_MESSAGE} (limit: {MAX_LONG_STEP_S:g} s of CPU time)")

    definition, planned = await asyncio.to_thread(plan)
    return submission, definition, planned


def _plan_calls(definition: WorkflowDefinition, plan: RunPlan, calls: Sequence[DryRunCall]) -> RunPlan:
    """Return a plan with the calls of a Python workflow in place of its tasks. Each is planned as a scheduler would."""
    header = {name: value for name, value in definition.definition.items() if name in SHARED_FIELDS}
    tasks = dict[str, TaskPlan]()
    for call in calls:
        if call.name in tasks or "needs" in call.task or "for_each" in call.task:
            raise InvalidRequestError(f"calls: {call.name} is not a valid call")
        fields = apply_overrides(definition.definition.get(OVERRIDES_FIELD, {}), call.name, call.task, is_dynamic=True)
        one = WorkflowDefinition.parse(
            {**header, "tasks": {"call": fields}},
            locate=lambda path, name=call.name: format_path((name, *path[2:])),  # type: ignore[misc]
            is_generated=True,
        )
        task, *builders = one.plan({}, run=plan.run).tasks
        spec = {**task.spec, "task": call.name} if task.is_unresolved else task.spec
        for builder in builders:
            spec["task_numbers"] = {builder.name: tasks.setdefault(builder.name, replace(builder, n=len(tasks))).n}
        after = [name for name in call.after if name in tasks]
        if after and "cache" in spec.get("data", ()):
            spec["data"] = {**spec["data"], "cache": {**spec["data"]["cache"], "after": after}}
        needs = {tasks[name].n for name in (*call.needs, *after, *(one.name for one in builders)) if name in tasks}
        tasks[call.name] = replace(
            task, n=len(tasks), name=call.name, needs=tuple(sorted(needs)), conditions={}, spec=spec,
            spec_json=dump_json(spec), policy=task.policy.model_copy(update={"is_dynamic": True}),
        )  # fmt: skip
    return replace(plan, tasks=tuple(tasks.values()))
