"""Enforces `start_timeout`: a task that has not started by its start deadline expires, in any state."""

from __future__ import annotations

from datetime import datetime, timedelta

from warrener.core.ids import TaskRef
from warrener.core.task_states import TaskState, TaskTransition
from warrener.db.rows.tasks import TaskRow
from warrener.workflows.worker_matching import list_pause_selectors
from warrener_services.scheduler.tick.tick import Tick

_RECHECK_PAUSED = timedelta(seconds=5)
_TIME_TO_CLAIM = timedelta(seconds=1)
"""The minimum time for which a ready task can be claimed. Without it, `start_timeout: 0` could never run."""


def get_start_deadline(tick: Tick, row: TaskRow) -> datetime | None:
    """Return when a task expires unless it starts, or None if it has no start timeout or has already started."""
    if row.policy.start_timeout_s is None or row.ready_at is None:
        return None
    ends_at = tick.runs.get_start_deadline(row, _get_timeout_origin(tick, row, row.ready_at))
    if ends_at is None or _has_started(tick, row):
        return None
    return max(ends_at, row.ready_at + _TIME_TO_CLAIM) if row.state is TaskState.DISPATCHED else ends_at


def cap_to_start_deadline(tick: Tick, row: TaskRow, due_at: datetime) -> datetime:
    """Return `due_at`, or the task's start deadline if that is earlier."""
    deadline = get_start_deadline(tick, row)
    return due_at if deadline is None else min(due_at, deadline)


def expire_if_late(tick: Tick, row: TaskRow, need: str | None = None) -> bool:
    """Expire a task if its start deadline has passed, and return whether it expired.

    `need` is the name of the dependency that finished too late, if any.
    """
    deadline = get_start_deadline(tick, row)
    if deadline is None or tick.now < deadline:
        return False
    reason = "no worker could start it within" if need is None else f"{need} finished too late for"
    tick.transition(
        row,
        TaskTransition.EXPIRE,
        message=f"{reason} its start timeout of {row.policy.start_timeout_s:g} s",
        worker=None,
    )
    return True


def limit_wait_for_build(tick: Tick, job: TaskRow, builder: TaskRow) -> datetime | None:
    """Apply the start timeout of a job that waits only for a ready env task, and return when to check it again."""
    if job.policy.start_timeout_s is None or job.state is not TaskState.WAITING or job.unmet_needs > 1:
        return None

    def get_deadline(since: datetime) -> datetime | None:
        ready_at = since + timedelta(seconds=job.policy.delay_s or 0)
        return tick.runs.get_start_deadline(job, _get_timeout_origin(tick, job, ready_at))

    since = builder.ready_at or tick.now
    if (deadline := get_deadline(since)) is not None and deadline <= tick.now:  # Most checks need no query.
        needs = tick.tx.tasks.load([TaskRef(job.run, n) for n, _ in tick.tx.tasks.list_needs(job.ref)]).values()
        deadline = get_deadline(max([since, *(tick.tasks.get_current(need).finished_at or since for need in needs)]))
    if deadline is None or tick.now < deadline:
        return deadline
    reason = f"no worker started {builder.name}, which builds its environment, within its start timeout"
    tick.transition(job, TaskTransition.EXPIRE, cause=None, message=f"{reason} of {job.policy.start_timeout_s:g} s")
    return None


def _has_started(tick: Tick, row: TaskRow) -> bool:
    if row.attempt <= (row.state is TaskState.DISPATCHED):  # There is no earlier attempt.
        return False
    attempts = (*tick.tx.tasks.list_attempts(row.ref), *tick.changes.attempts.ended)
    return any(
        attempt.started_at or attempt.job_id or attempt.transition == TaskTransition.SUCCEED
        for attempt in attempts
        if (attempt.run, attempt.n) == row.ref
    )


def _get_timeout_origin(tick: Tick, row: TaskRow, ready_at: datetime) -> datetime:
    """Return the time from which a task's start timeout counts.

    The timeout restarts when a pause ends. During a pause, the result is a few seconds in the future, so that the task
    is checked again.
    """
    restrictions = tick.state.fleet.restrictions
    names = list_pause_selectors(row)
    if not restrictions.pauses.isdisjoint(names):
        return tick.now + _RECHECK_PAUSED
    return max([ready_at, *(restrictions.resumed[name] for name in names if name in restrictions.resumed)])
