"""Knows the run to which the task that is executing belongs."""

from __future__ import annotations

import sys

process_run = ""
"""The run of this process's tasks, if they all have the same one."""


def find_task_run() -> str:
    """Return the ID of the run, or nothing outside a task."""
    worker = sys.modules.get("warrener.worker.functions.log_capture")  # Only the workers that users run have this.
    assignment = worker.current_assignment.get() if worker else None
    return process_run if assignment is None else str(assignment.dispatch.run)
