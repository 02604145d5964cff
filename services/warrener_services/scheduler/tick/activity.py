"""Records the runs, tasks and attempts that start and end in a tick, for metrics and traces.

The loop passes a tick's activity on only after the tick has committed, so a tick that fails and is repeated counts
once. By then the next tick may have changed the rows, so each record has its own copy of the values that can change.

This code runs for every attempt. It therefore only collects tuples, and leaves the rest to their consumers.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum

from warrener.core.errors import FailureCause
from warrener.model.run_states import RunState
from warrener.model.task_states import FILE_REQUEST_ROLES, TaskFlag, TaskState, TaskTransition
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow


class AttemptEnding(StrEnum):
    """How an attempt ended, from the scheduler's point of view."""

    SUCCEEDED = "succeeded"  # This includes an attempt that saved a checkpoint, or deferred its result.
    FAILED = "failed"
    CANCELLED = "cancelled"
    LOST = "lost"  # Its worker died or stopped responding after it had started.
    UNCLAIMED = "unclaimed"  # No worker claimed the dispatch in time.


EndedAttempt = tuple[TaskRow, int, AttemptEnding, datetime | None, datetime | None, str | None, str | None, int | None]
"""The task, and the attempt's number, ending, queue entry time, start time, failure cause, worker and exit code."""
EndedRun = tuple[RunRow, RunState, datetime]
"""The run, its final state, and the time at which it started."""

_SUCCEEDED = AttemptEnding.SUCCEEDED  # Looking up the member of an enum is slow.


@dataclass(slots=True)
class TickActivity:
    """What has started and ended in one tick, whose time is `now`."""

    now: datetime
    started_runs: list[RunRow] = field(default_factory=list)
    ended_runs: list[EndedRun] = field(default_factory=list)
    finished_task_states: list[TaskState] = field(default_factory=list)
    cache_hits: int = 0
    ended_attempts: list[EndedAttempt] = field(default_factory=list)

    def add_finished(self, row: TaskRow) -> None:
        """Record that a task has reached a final state."""
        if not (row.flags and TaskFlag.UNCOUNTED in row.flags):
            self.finished_task_states.append(row.state)

    def add_attempt(  # noqa: PLR0917 - the values that an attempt's end overwrites in the row
        self,
        row: TaskRow,
        transition: TaskTransition,
        started_at: datetime | None,
        cause: str | None,
        worker: str | None,
        exit_code: int | None,
    ) -> None:
        """Record the end of a task's in-flight attempt, before the row changes.

        Work on files is left out, and so are the turns of a workflow function other than its last.
        """
        if row.role in FILE_REQUEST_ROLES or (row.policy.is_workflow_function and transition is TaskTransition.DEFER):
            return
        ending = _SUCCEEDED
        if transition != "succeed":
            ending = _classify_ending(transition, cause, was_taken=bool(started_at or row.job_id))
        # A task that was requeued keeps its ready time, but it did not wait while its lost attempt was running.
        queued_at = row.dispatched_at if row.requeues else row.ready_at
        self.ended_attempts.append((row, row.visible_attempt, ending, queued_at, started_at, cause, worker, exit_code))


def _classify_ending(transition: TaskTransition, cause: str | None, *, was_taken: bool) -> AttemptEnding:
    if transition is TaskTransition.CONFIRM_CANCEL:
        return AttemptEnding.CANCELLED
    if transition is TaskTransition.EXPIRE:
        return AttemptEnding.UNCLAIMED
    if cause == FailureCause.LOST:
        return AttemptEnding.LOST if was_taken else AttemptEnding.UNCLAIMED
    return AttemptEnding.FAILED if cause or transition is TaskTransition.FAIL else AttemptEnding.SUCCEEDED


def get_run_start(run: RunRow) -> datetime:
    """Return when a run was accepted, or when its delayed start was due."""
    base_at = run.deadline_base_at
    return run.accepted_at if base_at is None or base_at < run.accepted_at else base_at
