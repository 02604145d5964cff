"""Validate submissions, enforce policies and quotas, and commit their runs. The same key always gives the same run."""

from __future__ import annotations

import asyncio
import pickle
import sys
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial

from warrener.api.runs import SubmitResponse
from warrener.broker.base import MAX_PRIORITY
from warrener.core.cpu_limit import CpuClock, CpuTimeLimit
from warrener.core.errors import ConflictError, ForbiddenError, InvalidWorkflowError, OverloadedError
from warrener.formats.json_utils import Json
from warrener.model.ids import RUN_ID_RESOLUTION
from warrener.scheduling.limits import check_limit_uses
from warrener_services.control_plane.configuration.active_policy import ActiveSchedulingPolicy, describe_max_priority
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.runs import RunRow, WorkflowDefinitionRow
from warrener_services.control_plane.events.workflow_links import validate_run_windows
from warrener_services.control_plane.runs.run_admission import get_concurrency_rejection
from warrener_services.control_plane.runs.worker_matching import (
    WorkerMatchingBudget,
    build_planned_candidate,
    explain_no_match,
)
from warrener_services.control_plane.subprocesses import kill_and_wait
from warrener_services.gateway.callers import BUILT_IN_ADMIN
from warrener_services.gateway.context import GatewayContext
from warrener_services.gateway.permissions import current_access
from warrener_services.gateway.queries.workers import build_placement_nodes
from warrener_services.gateway.runs.notify_checks import check_recipients
from warrener_services.gateway.state.audit import add_audit_project
from warrener_services.gateway.submissions.directory_checks import find_unreachable_directory
from warrener_services.gateway.submissions.validation import (
    SerializedError,
    ValidatedSubmission,
    parse_submission,
)

_MAX_INLINE_BYTES = 4 * 1024
"""The maximum size of a submission that is validated on the event loop. For these, using a thread would be slower."""
_MAX_THREAD_BYTES = 1024 * 1024
"""The maximum size of a submission that is validated in a thread.

A larger submission, or one with slow templates, would stall the event loop for seconds, and is validated in a
subprocess.
"""
_INLINE_CPU_LIMIT_S = 0.05
"""The CPU time after which the validation of a small submission is moved off the event loop."""
_QUOTA_RETRY_AFTER_S = 5.0
_SUBPROCESS_CODE = "from warrener_services.gateway.submissions.validation import main; main()"

DEPLOY_AGAIN = "deploy the workflow again with `warrener deploy FILE`"
"""What to do if the uploaded files of a deployed workflow are missing."""
_NOTICE_TIMEOUT_S = 0.05
_UPLOAD_FIRST = "upload it with --dir or Client.prepare"


async def accept_submission(gateway: GatewayContext, project: str, body: bytes) -> SubmitResponse:
    """Validate a JSON submission and commit all of its runs or none. Return after the commit.

    `project` is the project of the runs that do not name one.

    Raises:
        MalformedRequestError: If the body does not match the API schema.
        InvalidWorkflowError: If the workflow or a run is invalid. The error lists every problem.
        ConflictError: If a concurrency limit rejects a run.
        OverloadedError: If a quota of unfinished runs or the backlog is full.
    """
    return await admit_submission(gateway, await validate_submission(gateway, project, body))


async def admit_submission(
    gateway: GatewayContext, submission: ValidatedSubmission, *, upload_advice: str = _UPLOAD_FIRST
) -> SubmitResponse:
    """Enforce policies and quotas for a validated submission, and commit its runs.

    `upload_advice` tells the caller what to do if the workflow's uploaded files are missing.

    Raises:
        InvalidWorkflowError: If the submission violates a policy.
        ConflictError: If a concurrency limit rejects a run.
        OverloadedError: If a quota of unfinished runs or the backlog is full.
    """
    violations = await _find_policy_violations(gateway, submission)
    warnings = await find_unplaceable_tasks(gateway, submission)
    violations += warnings if submission.strict else ()
    if submission.definition.package is not None:
        projects = sorted({row.project for row in submission.rows})
        violations += await gateway.read(lambda tx: check_upload(tx, projects, submission.definition, upload_advice))
    if recipients := submission.rows[0].recipients:
        warnings += await check_recipients(gateway, recipients, submission.rows[0].owner, submission.rows[0].project)
    active = await gateway.get_active_policy()
    warnings += await _find_lowered_priorities(gateway, submission, active)
    has_quota = any(active.has_run_quota(row.owner, row.project) for row in submission.rows)
    if violations or has_quota or submission.rows[0].when_full == "reject":
        await gateway.read(lambda tx: _check_run_quotas(tx, gateway, submission, violations, active))
    await gateway.backlog.add(
        len(submission.rows),
        gateway.clock.now(),
        lambda maximum: gateway.read(lambda tx: tx.runs.count_accepted(maximum)),
    )
    if submission.rows[0].env_id is not None:
        from warrener_services.gateway.runs.command_variables import record_used_variables

        await record_used_variables(gateway, submission.definition, submission.rows)
    submitted = await _commit(gateway, submission)
    if warnings:
        update = {"note": "\n".join(warnings)}
        return SubmitResponse(
            runs=[run.model_copy(update=update) if run.new else run for run in submitted.runs[:1]] + submitted.runs[1:]
        )
    return submitted


async def _commit(gateway: GatewayContext, submission: ValidatedSubmission) -> SubmitResponse:
    """Commit the runs of a submission, and tell their schedulers: at once, unless it is one of a quick series."""
    rows = submission.rows
    has_only_runs = not any(row.not_before or row.expires_at or row.origin for row in rows)
    is_lone = gateway.submission_writer.is_quiet
    is_notified = is_lone and has_only_runs and len(rows) == 1 and gateway.store.has_notices
    submitted = await gateway.submission_writer.add(submission, rows[0].shard if is_notified else None)
    for row, run in zip(rows, submitted.runs, strict=True):
        add_audit_project(row.project, [run.id])
    new = {row.shard for row, run in zip(rows, submitted.runs, strict=True) if run.new}
    if new and is_notified:
        gateway.run_watchers.without_events.add(rows[0].id)
        asyncio.get_running_loop().call_later(_NOTICE_TIMEOUT_S, _wake_unless_started, gateway, rows[0])
    elif new:
        is_urgent = is_lone or any(row.priority == MAX_PRIORITY for row in rows)
        gateway.wake(new, is_urgent=is_urgent, has_only_runs=has_only_runs)
    return submitted


def _wake_unless_started(gateway: GatewayContext, run: RunRow) -> None:
    """Make up for a lost notice, unless an event has shown that the scheduler knows the run."""
    if run.id in gateway.run_watchers.without_events:
        gateway.run_watchers.without_events.remove(run.id)
        gateway.wake({run.shard}, has_only_runs=True)


async def _find_lowered_priorities(
    gateway: GatewayContext, submission: ValidatedSubmission, active: ActiveSchedulingPolicy
) -> list[str]:
    """Return a warning for each project in which the scheduler will lower the priority of a submission's tasks."""
    warnings = []
    owner = submission.rows[0].owner
    for project, wanted in submission.priorities.items():
        if project in active.projects and wanted > (active.projects[project].max_priority or 0):
            maximum = await gateway.read(partial(active.get_user_max_priority, name=owner, project=project))
            if wanted > maximum:
                warnings.append(f"priority {wanted} is lowered, because {describe_max_priority(project, maximum)}")
    return warnings


async def enforce_policies(gateway: GatewayContext, submission: ValidatedSubmission) -> None:
    """Raise `InvalidWorkflowError` if a submission violates a policy."""
    if violations := await _find_policy_violations(gateway, submission):
        raise InvalidWorkflowError(violations)


async def _find_policy_violations(gateway: GatewayContext, submission: ValidatedSubmission) -> list[str]:
    """Return the reasons why the installation's rules reject the new runs of a submission.

    The checks cover the targets, task classes and named limits that its tasks use, the time windows in which they wait
    for other workflows, and the workers' access to its directory.
    """
    violations = [*submission.violations]
    run = submission.rows[0]
    if submission.limits:
        violations += await gateway.read(lambda tx: check_limit_uses(submission.limits, tx.limits.get_maximums()))
    if needs := submission.directory_needs:
        violations += await gateway.read(
            lambda tx: find_unreachable_directory(tx, submission.rows[0].project, needs, gateway.clock.now())
        )
    if submission.windows:
        violations += await gateway.read(lambda tx: [*validate_run_windows(tx, run, submission.windows)])
    return violations


async def check_cluster_account(gateway: GatewayContext, owner: str) -> None:
    """Raise `ForbiddenError` if, by changing what an owner's run executes, the caller could use their account."""
    caller = current_access.get().caller
    if caller.is_admin or caller.owns(owner):
        return
    if name := (await gateway.get_admin_files()).targets.find_personal_target(owner, caller.user):
        raise ForbiddenError(
            f"{owner} has a personal account on the target {name}, so changing what this run executes needs the "
            "role admin; submit a run of your own instead"
        )


def check_upload(
    tx: Transaction, projects: Sequence[str], definition: WorkflowDefinitionRow, advice: str = _UPLOAD_FIRST
) -> list[str]:
    """Return an error message for each of the projects to which the workflow's files have not been uploaded."""
    if definition.package is None:
        return []
    return [
        f"code: the manifest {definition.package[:12]} has not been uploaded to the project {project}, "
        f"or is no longer stored; {advice}"
        for project in projects
        if tx.uploads.get_manifest(project, definition.package) is None
    ]


async def find_unplaceable_tasks(gateway: GatewayContext, submission: ValidatedSubmission) -> list[str]:
    """Return a message for each task of a submission that no known worker of its task queue could run."""
    if not submission.constrained_tasks:
        return []
    workers = await gateway.read(lambda tx: tx.workers.list_serving(submission.rows[0].project, gateway.clock.now()))
    run = submission.rows[0]
    messages = list[str]()
    budget = WorkerMatchingBudget()
    by_queue = {
        task_queue: build_placement_nodes(workers, task_queue)
        for task_queue in {task.scheduling_key.task_queue for task in submission.constrained_tasks}
    }
    for task in submission.constrained_tasks:
        candidate = build_planned_candidate(task, run)
        nodes = by_queue[task.scheduling_key.task_queue]
        if (matches := budget.has_match(candidate, nodes)) is None:
            return [*messages, f"tasks.{task.name}: the task has too many requirements to check against all workers"]
        if not matches and (nodes or submission.strict):
            messages.append(
                f"tasks.{task.name}: no known worker can run this task; {explain_no_match(candidate, nodes)}"
            )
    return messages


def _check_run_quotas(
    tx: Transaction,
    gateway: GatewayContext,
    submission: ValidatedSubmission,
    violations: Sequence[str],
    active: ActiveSchedulingPolicy,
) -> None:
    """Reject a submission whose new runs violate a policy or quota. Resubmitting existing runs is always allowed."""
    known = tx.runs.get_by_keys([row.run_key for row in submission.rows])
    new = {row.run_key: row for row in submission.rows if row.run_key not in known}.values()
    if new and violations:
        raise InvalidWorkflowError(violations)
    added_per_key: Counter[str | None] = Counter()
    for row in new:
        if message := get_concurrency_rejection(tx, row, added_per_key[row.concurrency]):
            raise ConflictError(message)
        added_per_key[row.concurrency] += 1
    owner = submission.rows[0].owner
    by_project = Counter(row.project for row in new)
    if rejection := gateway.quotas.try_admit(tx, active, owner, by_project, gateway.clock.now()):
        if rejection.is_temporary:
            raise OverloadedError(rejection.message, retry_after_s=_QUOTA_RETRY_AFTER_S)
        raise InvalidWorkflowError([rejection.message])


async def validate_submission(
    gateway: GatewayContext,
    project: str,
    body: bytes,
    *,
    has_stored_owner: bool = False,
    new_params: Collection[str] | None = None,
    earlier_params: Mapping[str, Json] | None = None,
) -> ValidatedSubmission:
    """Validate a submission on the event loop, in a thread or in a subprocess, so as not to block other requests.

    With `has_stored_owner`, the owner in `body` is that of an existing run or deployment, and is not checked. For
    `new_params` and `earlier_params`, see `parse_submission`.

    Raises:
        MalformedRequestError: If the body does not match the API schema.
        InvalidWorkflowError: If the workflow or a run is invalid. The error lists every problem.
        NotFoundError: If the caller is not a member of a run's project.
        ForbiddenError: If the caller may not submit to a run's project, or for its owner.
    """
    now = gateway.clock.now()
    shards = gateway.get_shard_count()
    files = await gateway.get_admin_files()
    caller = BUILT_IN_ADMIN if has_stored_owner else current_access.get().caller
    first_call_at = gateway.submission_writer.get_next_call_time(now)
    run_check = partial(
        parse_submission, body, now, shards, project, files,
        caller=caller, new_params=new_params, earlier_params=earlier_params, first_call_at=first_call_at,
    )  # fmt: skip
    submission = None
    # With YAML anchors, a short text can expand into a very large document.
    if len(body) <= _MAX_INLINE_BYTES and b"&" not in body:
        submission = _validate_with_cpu_limit(run_check, CpuTimeLimit(gateway.cpu_clock, _INLINE_CPU_LIMIT_S))
    submission = submission or await asyncio.to_thread(_validate_in_thread, body, run_check, gateway.cpu_clock)
    submission = submission or await _validate_in_subprocess(run_check)
    gateway.submission_writer.next_call_at = first_call_at + len(submission.rows) * RUN_ID_RESOLUTION
    for named_project in sorted({row.project for row in submission.rows}):
        add_audit_project(named_project)
        current_access.get().check(named_project)
    if caller.can_impersonate:
        user = await gateway.read(lambda tx: tx.users.get(submission.rows[0].owner))
        if user is not None and user.is_disabled:
            raise ForbiddenError(f"owner: the user {user.name} is disabled; ask an administrator to enable it")
    return submission


def _validate_in_thread(
    body: bytes, run_check: Callable[[], ValidatedSubmission], cpu_clock: CpuClock
) -> ValidatedSubmission | None:
    """Validate a submission, or return `None` if that would hold the interpreter lock (GIL) for too long."""
    if len(body) > _MAX_THREAD_BYTES:
        return None
    return _validate_with_cpu_limit(run_check, CpuTimeLimit(cpu_clock))


def _validate_with_cpu_limit(
    run_check: Callable[[], ValidatedSubmission], limit: CpuTimeLimit
) -> ValidatedSubmission | None:
    """Validate a submission, or return `None` if the CPU limit interrupts the validation."""
    try:
        with limit:
            submission = run_check()
    except InvalidWorkflowError:
        if not limit.exceeded:
            raise
    return None if limit.exceeded else submission


async def _validate_in_subprocess(run_check: Callable[[], ValidatedSubmission]) -> ValidatedSubmission:
    """Validate a large submission in a subprocess, whose memory is released when it exits."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-P", "-c", _SUBPROCESS_CODE, stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE
    )
    try:
        output, _ = await process.communicate(pickle.dumps(run_check))
    finally:
        await kill_and_wait(process)
    if process.returncode:
        raise InvalidWorkflowError(["workflow: validation ran out of memory; split the workflow into smaller ones"])
    # Unpickling is safe, because the gateway's own subprocess wrote the data.
    submission: ValidatedSubmission | ForbiddenError | SerializedError = await asyncio.to_thread(pickle.loads, output)
    if isinstance(submission, ValidatedSubmission):
        return submission
    if isinstance(submission, ForbiddenError):
        raise submission
    error_type, problems = submission
    raise error_type(problems)
