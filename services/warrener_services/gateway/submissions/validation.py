"""Validate a submission and convert it into database rows, without using the database or the event loop."""

from __future__ import annotations

import gc
import json
import pickle
import sys
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import islice
from random import SystemRandom
from typing import Any, NamedTuple

from warrener.api.runs import RunRequest, SubmitRequest
from warrener.core.caches import TextCache
from warrener.core.cpu_limit import MAX_PLANNING_S, CpuTimeLimit, get_cpu_limit_error, get_thread_cpu_s
from warrener.core.errors import ForbiddenError, InvalidWorkflowError
from warrener.formats.json_utils import dump_json
from warrener.formats.validation_messages import MAX_PROBLEMS, format_problems
from warrener.messages.encryption import seal_key
from warrener.messages.state_keys import STATE_KEYS
from warrener.messages.submissions import RunSubmission
from warrener.model.ids import new_token
from warrener.model.resources import ONE_SLOT
from warrener.model.task_queues import LOCAL_TARGET
from warrener.model.task_states import TaskRole
from warrener.scheduling.limits import LimitUse
from warrener.sdk.state_encryption import create_key
from warrener.sdk.values.secret_arguments import ArgumentSecrets
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan, TaskPlan
from warrener.workflows.scheduling_policy import DEFAULT_POLICY, SchedulingPolicy
from warrener.workflows.secret_params import can_encrypt_params, encrypt_secret_params
from warrener.workflows.sources import find_uses_without_directory
from warrener.workflows.spec.confinement import find_host_requirement
from warrener.workflows.spec.triggers import AwaitsOrProducesEntry
from warrener.workflows.targets_config import EMPTY_TARGETS_CONFIG, TargetsConfig
from warrener_services.control_plane.configuration.active_policy import apply_task_classes
from warrener_services.control_plane.configuration.target_plans import apply_targets
from warrener_services.control_plane.db.rows.pools import PoolDirectory
from warrener_services.control_plane.db.rows.run_commands import RunAuditEntry
from warrener_services.control_plane.db.rows.runs import (
    RunRow,
    RunTagOrNoteRow,
    WorkflowDefinitionRow,
    build_annotations,
)
from warrener_services.control_plane.db.rows.schedules import ScheduleOccurrenceRow
from warrener_services.control_plane.events.workflow_links import list_run_windows
from warrener_services.control_plane.runs.run_admission import SubmissionPlanner, build_definition_row
from warrener_services.control_plane.runs.worker_matching import get_planned_resources
from warrener_services.gateway.callers import ApiCaller
from warrener_services.gateway.request_errors import MalformedRequestError, parse_body
from warrener_services.gateway.submissions.directory_checks import DirectoryNeed, list_directory_needs

_rng = SystemRandom()
_yaml_definitions = TextCache[WorkflowDefinition](capacity_chars=1024 * 1024)


_MAX_CONSTRAINED_TASKS = 20


class TargetsAndSchedulingPolicy(NamedTuple):
    """The targets file and the scheduling policy."""

    targets: TargetsConfig = EMPTY_TARGETS_CONFIG
    scheduling: SchedulingPolicy = DEFAULT_POLICY
    default_target: str | None = None
    """The target of runs that choose none."""
    own_targets: frozenset[str] = frozenset()
    """The targets that a single user's server has registered, which need no entry in the file."""
    pools: PoolDirectory = PoolDirectory()
    public_key: str | None = None
    """Seals the key of secret parameters for the schedulers."""


@dataclass(frozen=True, slots=True)
class ValidatedSubmission:
    """A submission that has passed validation, with the rows to write to the database."""

    definition: WorkflowDefinitionRow
    rows: Sequence[RunRow]
    annotations: Sequence[RunTagOrNoteRow] = ()
    limits: frozenset[LimitUse] = frozenset()
    """The limits that the submission's tasks use."""
    violations: Sequence[str] = ()
    """The reasons why the targets file or the classes reject new runs. Runs that already exist are not affected."""
    constrained_tasks: Sequence[TaskPlan] = ()
    """A sample of the first run's distinct tasks that have placement constraints."""
    strict: bool = False
    occurrences: Sequence[ScheduleOccurrenceRow] = ()
    """The schedule occurrences of manually triggered runs and of linked runs."""
    audit_entries: Sequence[RunAuditEntry] = ()
    windows: Sequence[AwaitsOrProducesEntry] = ()
    directory_needs: Sequence[DirectoryNeed] = ()
    priorities: Mapping[str, int] = field(default_factory=dict)
    """The highest priority of the planned tasks in each project."""


SerializedError = tuple[type[InvalidWorkflowError | MalformedRequestError], Sequence[str]]
"""An error's type and problems. The errors themselves cannot be passed between processes."""


def parse_submission(
    body: bytes, now: datetime, shards: int, project: str, files: TargetsAndSchedulingPolicy, *, caller: ApiCaller,
    new_params: Collection[str] | None = None, earlier_params: Mapping[str, Any] | None = None,
    first_call_at: datetime | None = None,
) -> ValidatedSubmission:  # fmt: skip
    """Parse and validate a submission. `project` is the default project for its runs.

    `new_params` names the parameters that have not been accepted before, unless those are all. `earlier_params` has the
    values of the run that they change. For `first_call_at`, see `SubmissionPlanner`.

    Raises:
        MalformedRequestError: If the body does not match the API schema.
        InvalidWorkflowError: If the workflow or a run is invalid. The error lists every problem.
        ForbiddenError: If the caller may not submit for the owner.
    """
    submission = parse_body(SubmitRequest, body)
    owner = caller.resolve_owner(submission.owner)
    submitted_by = None if caller.is_built_in or owner == caller.user else caller.user
    definition = _parse_definition(submission.workflow)
    run_requests = _list_run_requests(submission)
    planner = SubmissionPlanner(definition, first_call_at=first_call_at)
    is_python = any(task.policy.is_workflow_function for task in definition.task_templates)
    rows: list[RunRow] = []
    annotations: list[RunTagOrNoteRow] = []
    problems: list[str] = []
    violations = format_problems(find_uses_without_directory(definition))
    constrained_tasks: list[TaskPlan] = []
    priorities: dict[str, int] = {}
    for n, run_request in enumerate(run_requests):
        fields: dict[str, Any] = vars(run_request) | {"key": run_request.key or new_token(_rng)}
        request = RunSubmission.model_construct(**fields)
        prefix = "" if submission.runs is None else f"runs[{n}]: "
        try:
            params = planner.read_params(request.params, new_params, earlier_params)
            if is_python and files.public_key:
                params = _encrypt_params(definition, params, run_request, project, files.public_key)
            request = request.model_copy(update={"params": params})
            row = planner.create_run(
                owner, request, now=now, shards=shards, rng=_rng, project=run_request.project or project
            )
            row.target = _choose_target(run_request.target, files)
            row.submitted_by = submitted_by
            row.env_id = submission.env_id
            rows.append(row)
            annotations += build_annotations(row.id, run_request.tags, run_request.note)
            plan = planner.plan(row, request.params)
            if len(violations) <= MAX_PROBLEMS:
                violations += [
                    prefix + violation
                    for violation in _find_violations(plan, files, None if n else constrained_tasks, priorities)
                ]
        except InvalidWorkflowError as error:
            problems += [prefix + problem for problem in error.problems]
            if len(problems) > MAX_PROBLEMS or get_cpu_limit_error():
                break
    if problems:
        raise InvalidWorkflowError(problems + violations)
    strict = any(run_request.strict for run_request in run_requests)
    stored = build_definition_row(definition)
    windows = list_run_windows(definition.definition)
    return ValidatedSubmission(
        stored,
        rows,
        annotations,
        definition.limits,
        violations,
        constrained_tasks,
        strict,
        windows=windows,
        directory_needs=list_directory_needs(definition),
        priorities=priorities,
    )


def _encrypt_params(
    definition: WorkflowDefinition, params: dict[str, Any], request: RunRequest, project: str, public_key: str
) -> dict[str, Any]:
    """Return the parameters of a Python workflow, with the secret ones that no client has encrypted."""
    secrets = ArgumentSecrets("", is_from_here=False)
    secrets.check_named(None, params)
    if not (secrets and can_encrypt_params(fields := json.loads(definition.text))):
        return params
    # A repetition of an idempotency key must give the same parameters.
    secrets.key = secrets.derive_key(request.key) if request.key else create_key()
    sealed_key = seal_key(public_key, request.project or project, STATE_KEYS, secrets.key)
    return encrypt_secret_params(fields, params, secrets, sealed_key)


def _choose_target(name: str | None, files: TargetsAndSchedulingPolicy) -> str | None:
    """Return the value of `RunRow.target` for a request. Raise `InvalidWorkflowError` if there is no such target."""
    if name is None:
        return files.default_target
    known = {LOCAL_TARGET, *files.targets.targets, *files.own_targets}
    if name not in known:
        raise InvalidWorkflowError([f"target: this server has no target '{name}'; it has {', '.join(sorted(known))}"])
    return None if name == LOCAL_TARGET else name


def _find_violations(
    plan: RunPlan,
    files: TargetsAndSchedulingPolicy,
    constrained_tasks: list[TaskPlan] | None,
    priorities: dict[str, int],
) -> Sequence[str]:
    """Return the reasons why the targets file or the scheduling policy rejects a plan.

    If `constrained_tasks` is given, a sample of the tasks with placement constraints is appended to it. The entry
    of the plan's project in `priorities` is raised to the highest priority of its tasks.
    """
    try:
        tasks = apply_targets(apply_task_classes(plan, files.scheduling), files.targets).tasks
    except InvalidWorkflowError as error:
        return error.problems
    priorities[plan.run.project] = max([priorities.get(plan.run.project, 0), *(task.priority for task in tasks)])
    if constrained_tasks is not None:
        constrained = filter(_has_placement_constraints, reversed(tasks))
        different = {(task.scheduling_key, task.policy, get_planned_resources(task)): task for task in constrained}
        constrained_tasks += islice(reversed(different.values()), _MAX_CONSTRAINED_TASKS)
    return _find_unconfinable_tasks(plan) if files.pools.requires_containers(plan.run.project) else ()


def _find_unconfinable_tasks(plan: RunPlan) -> list[str]:
    """Return the reasons why a pool that requires containers cannot run a plan."""
    prefix = f"the worker pools of project {plan.run.project} require containers, but"
    problems = [f"target: {prefix} the run has a target; remove it"] if plan.run.target else []
    for task in plan.tasks:
        reason = find_host_requirement(task.kind, task.spec.get("template", task.spec))
        if reason and len(problems) <= MAX_PROBLEMS:
            jobs = (job for job in plan.tasks if task.n in job.needs)
            written = next(jobs, task) if task.role is TaskRole.BUILDER else task
            problems.append(f"tasks.{written.name}: {prefix} {reason}")
    return [*dict.fromkeys(problems)]


def _has_placement_constraints(task: TaskPlan) -> bool:
    policy = task.policy
    return bool(policy.requires or policy.spread or policy.together or get_planned_resources(task) != ONE_SLOT)


def _parse_definition(workflow: dict[str, object] | str) -> WorkflowDefinition:
    """Validate a definition given as JSON values or as YAML, unless the same one was validated recently."""
    if not isinstance(workflow, str):
        return WorkflowDefinition.parse_json(dump_json(workflow))
    if (definition := _yaml_definitions.get(workflow)) is None:
        definition = load_workflow(workflow, "workflow")
        _yaml_definitions.put(workflow, definition, min_chars=len(definition.text))  # Anchors can expand a short text.
    return definition


def _list_run_requests(submission: SubmitRequest) -> Sequence[RunRequest]:
    if submission.runs is None:
        return [submission]
    given = sorted(submission.model_fields_set & RunRequest.model_fields.keys())
    if given:
        raise InvalidWorkflowError(
            [
                (
                    f"{', '.join(given)}: not allowed at the top level together with `runs`; "
                    "move it into each entry of `runs`"
                )
            ]
        )
    return submission.runs


def main() -> None:
    """Run the validation on standard input. This is the entry point of the subprocess that `admission` starts."""
    gc.disable()  # The process is short-lived, and garbage collection is slow with 100,000 tasks in memory.
    found: ValidatedSubmission | ForbiddenError | SerializedError
    try:
        run_check = pickle.load(sys.stdin.buffer)  # noqa: S301 - the gateway wrote this data
        with CpuTimeLimit(get_thread_cpu_s, MAX_PLANNING_S):
            found = run_check()
    except ForbiddenError as error:
        found = error
    except (InvalidWorkflowError, MalformedRequestError) as error:
        found = type(error), error.problems
    pickle.dump(found, sys.stdout.buffer)
