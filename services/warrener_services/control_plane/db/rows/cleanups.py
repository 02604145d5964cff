"""Finds the tasks of a finished run that have cleaned up, and so may have undone the work of others."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from warrener.model.task_states import TaskState
from warrener.scheduling.joins import FAILURE_CONDITIONS, EdgeCondition, JoinMode
from warrener_services.control_plane.db.rows.tasks import TaskRow


def list_cleanup_tasks(
    rows: Sequence[TaskRow], edges: Iterable[tuple[int, int, EdgeCondition | None]]
) -> list[TaskRow]:
    """Return the `finally` tasks among a run's top-level tasks, and those that a failure has allowed to start."""
    unsuccessful = {row.n for row in rows if row.state not in (TaskState.SUCCEEDED, TaskState.SKIPPED)}
    unconditional = {row.n for row in rows if row.policy.join is JoinMode.ALL_DONE}
    handlers = {
        n
        for need, n, condition in edges
        if need in unsuccessful and (condition in FAILURE_CONDITIONS or n in unconditional)
    }
    return [row for row in rows if row.policy.is_finally or row.n in handlers]


def list_cleanup_calls(driver: TaskRow, rows: Sequence[TaskRow]) -> list[TaskRow]:
    """Return the calls of the `finally` and `except` blocks through which a workflow function has ended."""
    state = driver.wait_state.driver
    if state is None or not state.cleanup:
        return []
    nested = (f"{state.cleanup}.", f"{state.cleanup}[")  # It may be a workflow or a map, which has no task of its own.
    first = {row.n for row in rows if row.name == state.cleanup or row.name.startswith(nested)}
    start = min(first, default=0)
    return [
        row
        for row in rows
        if (call := row.wait_state.call) is not None
        and (row.n in first or (row.n > start and (call.is_cleanup or row.policy.survives_cancel)))
    ]
