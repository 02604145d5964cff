"""Handles attempts that do not finish their task in the usual way: cache attempts, and attempts that defer.

Only workers can access files, so the result cache uses extra *cache attempts*. For a
cached job with `inputs`, a cache attempt computes the digests of those files. For a cache hit with `outputs`, a cache
attempt restores the files from the last run that had them. Users see neither: see `TaskRow.visible_attempt`.
"""

from __future__ import annotations

from datetime import timedelta

from pydantic import ValidationError

from warrener.core.errors import FailureCause
from warrener.core.json_utils import Json
from warrener.core.task_kinds import TaskKind
from warrener.core.task_queues import get_queue_app
from warrener.core.task_states import DeferredWaitType, TaskFlag, TaskState, TaskTransition
from warrener.core.timezones import SECOND
from warrener.db.rows.events import EventProcessorInboxType
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import compute_short_digest, format_task_key
from warrener.events.wait_conditions import CallbackCondition, ExternalJob
from warrener.messages.cache import InputDigests
from warrener.messages.reports import AttemptOutcome, AttemptReport
from warrener.scheduling.alerts import to_single_line
from warrener.workflows.planning.unresolved_spec import parse_unresolved_spec
from warrener.workflows.spec.external_jobs import TOKEN_ARGUMENT
from warrener_services.scheduler.lifecycle.datasets import succeed_from_cache
from warrener_services.scheduler.lifecycle.waits import repeat_attempt, start_wait
from warrener_services.scheduler.tick.tick import Tick

_MAX_JOB_ID_LENGTH = 200
_MAX_REASON_LENGTH = 500
_CLOCK_SKEW_MARGIN = timedelta(seconds=2)


def handle_cache_attempt_end(tick: Tick, row: TaskRow, report: AttemptReport) -> bool:
    """Continue a task after an attempt that only hashed its inputs or restored cached output files.

    Returns:
        False if this was no such attempt, or if it was lost and must be requeued like any other attempt.
    """
    state, is_done = row.wait_state, report.outcome is AttemptOutcome.SUCCEEDED
    if state.cache_attempt is None or report.cause is FailureCause.LOST:
        return False
    problem = to_single_line(report.message, _MAX_REASON_LENGTH)
    if row.state is TaskState.CANCELLING:
        tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
    elif state.cache_attempt == "hash":
        tick.update_wait_state(row, cache_attempt=None, first_lookup_at=row.ready_at)
        if (inputs := _parse_input_digests(report.output) if is_done else None) is not None:
            tick.update_wait_state(row, input_digests=inputs.files, inputs_stamp=inputs.stamp)
        else:  # The job runs without the cache. If an input is missing, the job itself reports that.
            tick.update_wait_state(row, is_uncacheable=True)
            row.cache_miss = problem or "its inputs could not be hashed"
        repeat_attempt(tick, row, "its inputs were hashed for the cache key")
    elif is_done and state.cache_hit is not None:
        succeed_from_cache(tick, row, TaskTransition.SUCCEED, state.cache_hit)
        tick.tasks.set_flag(row, TaskFlag.TEMPORARY_DELETED, value=report.output is False)
    else:
        tick.update_wait_state(row, cache_attempt=None)
        row.cache_miss = problem
        repeat_attempt(tick, row, f"cache miss: {problem}")
    return True


def _parse_input_digests(output: Json) -> InputDigests | None:
    try:
        return InputDigests.model_validate(output)
    except ValidationError:
        return None


def defer_if_requested(tick: Tick, row: TaskRow, output: Json) -> bool:
    """Defer a task if its output is `{"deferred": true}`, and return whether the output was handled as a deferral.

    A task that launches an external job also returns the job's `id`, and a `job` value that is needed to poll it. These
    keys are ignored in the output of any other task, because no worker would answer the polls.
    """
    if not isinstance(output, dict) or output.get("deferred") is not True:
        return False
    unresolved_spec = parse_unresolved_spec(row)
    if (fields := unresolved_spec.get("data", {}).get("defer")) is None:
        return False
    condition = CallbackCondition(
        key=compute_short_digest(row.wait_state.defer_tokens[-1]),
        since=(row.ready_at or tick.now) - _CLOCK_SKEW_MARGIN,
        every=fields["every"] * SECOND,
    )
    timeout = fields["timeout"] * SECOND if "timeout" in fields else None
    job, is_cancelled = output.get("id"), row.state is TaskState.CANCELLING
    if (
        row.kind == TaskKind.CALL
        and (system := get_queue_app(row.task_queue)) is not None
        and TOKEN_ARGUMENT in unresolved_spec["template"].get("args", ())
        and "job" in output
        and isinstance(job, str)
        and job.isprintable()
        and len(job) <= _MAX_JOB_ID_LENGTH
    ):
        condition.job = ExternalJob(system=system, id=job, details=output["job"], timeout=timeout)
    elif is_cancelled:
        tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
        return True
    else:
        condition.timeout = timeout
    tick.update_wait_state(row, external_job_id=condition.job.id if condition.job else None)
    start_wait(tick, row, DeferredWaitType.CALLBACK, [condition])
    if is_cancelled:
        stop_external_job(tick, row)
    return True


def stop_external_job(tick: Tick, row: TaskRow) -> bool:
    """Request that a deferred task's external job be killed, and return whether there is such a job.

    The task finishes when the job does.
    """
    if row.wait_type is not DeferredWaitType.CALLBACK or row.wait_state.external_job_id is None:
        return False
    if row.cause != FailureCause.CANCELLED:
        tick.tasks.mark_dirty(row)
        row.cause = FailureCause.CANCELLED
        tick.add_inbox_item(EventProcessorInboxType.STOP, format_task_key(row.ref))
    return True
