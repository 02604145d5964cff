"""Handles attempts that defer their task until a callback arrives or an external job ends."""

from __future__ import annotations

from datetime import timedelta

from warrener.core.errors import FailureCause
from warrener.core.json_utils import Json
from warrener.core.task_kinds import TaskKind
from warrener.core.task_queues import get_queue_app
from warrener.core.task_states import DeferredWaitType, TaskState, TaskTransition
from warrener.core.timezones import SECOND
from warrener.db.rows.events import EventProcessorInboxType
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import compute_short_digest, format_task_key
from warrener.events.wait_conditions import CallbackCondition, ExternalJob
from warrener.workflows.spec.external_jobs import TOKEN_ARGUMENT
from warrener_services.scheduler.lifecycle.waits import start_wait
from warrener_services.scheduler.tick.tick import Tick

_MAX_JOB_ID_LENGTH = 200
_CLOCK_SKEW_MARGIN = timedelta(seconds=2)


def defer_if_requested(tick: Tick, row: TaskRow, output: Json) -> bool:
    """Defer a task if its output is `{"deferred": true}`, and return whether the output was handled as a deferral.

    A task that launches an external job also returns the job's `id`, and a `job` value that is needed to poll it. These
    keys are ignored in the output of any other task, because no worker would answer the polls.
    """
    if not isinstance(output, dict) or output.get("deferred") is not True:
        return False
    fields = row.spec.defer
    if fields is None:
        return False
    condition = CallbackCondition(
        key=compute_short_digest(row.wait_state.defer_tokens[-1]),
        since=(row.ready_at or tick.now) - _CLOCK_SKEW_MARGIN,
        every=fields["every"] * SECOND,
    )
    timeout = fields["timeout"] * SECOND if "timeout" in fields else None
    job = output.get("id")
    is_cancelled = row.state is TaskState.CANCELLING
    if (
        row.kind == TaskKind.CALL
        and (system := get_queue_app(row.task_queue)) is not None
        and TOKEN_ARGUMENT in row.spec.body.get("args", ())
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
