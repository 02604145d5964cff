"""The route that predicts which tasks of a submission would run."""

from __future__ import annotations

import asyncio
import json

from warrener.api.runs import DryRunView, SubmitRequest
from warrener.core.errors import ConflictError
from warrener.workflows import targets_config
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan
from warrener.workflows.planning.run_admission import get_run_context
from warrener.workflows.scheduling_policy import apply_task_classes
from warrener.workflows.templates.compiler import estimate_parse_time_s
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.dry_run import predict_tasks
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.routes.dependencies import GatewayDep, create_router
from warrener_services.gateway.submission_admission import enforce_policies, validate_submission
from warrener_services.gateway.submissions.validation import ValidatedSubmission

router = create_router()

_MAX_PLAN_CHARS = 2 * 1024 * 1024


@router.post("/dry-runs", tags=["runs"], summary="Predict which tasks would run")
async def dry_run(request: SubmitRequest, gateway: GatewayDep) -> DryRunView:
    """Validate a submission as `POST /runs` does, and say which tasks of its first run would run, and why.

    Nothing is run or stored. A job worker reads the input files, which can take a while if large ones have changed.
    """
    submission, definition, planned = await _plan_submission(request, current_access.get().project, gateway)
    tasks = await predict_tasks(gateway, definition, planned, submission.rows[0])
    return DryRunView(workflow=planned.name, tasks=tasks)


async def _plan_submission(
    request: SubmitRequest, project: str, gateway: GatewayContext
) -> tuple[ValidatedSubmission, WorkflowDefinition, RunPlan]:
    """Validate a submission, and plan its first run as a scheduler would."""
    submission = await validate_submission(gateway, project, request.model_dump_json(exclude_unset=True).encode())
    await enforce_policies(gateway, submission)
    text, run, files = submission.definition.definition, submission.rows[0], await gateway.get_admin_files()
    if len(text) > _MAX_PLAN_CHARS or estimate_parse_time_s(text) > 1:
        raise ConflictError("the workflow would be accepted, but it is too large to predict its execution")
    definition = await asyncio.to_thread(WorkflowDefinition.load_stored, text)
    planned = await asyncio.to_thread(
        lambda: targets_config.apply_targets(
            apply_task_classes(definition.plan(json.loads(run.params), run=get_run_context(run)), files.scheduling),
            files.targets,
        )
    )
    return submission, definition, planned
