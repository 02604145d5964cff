"""Describes where a job ran and where its files are. `warrener status` imports this, so it loads no models."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from warrener.api.tasks import AttemptView, TaskView


def format_job(attempt: TaskView | AttemptView) -> str:
    """Format the batch job of an attempt, such as `272_0 on node3`. The text is empty if it has none."""
    job = f"{attempt.job_id} (pilot)" if attempt.in_pilot else attempt.job_id
    return " on ".join(filter(None, (job, attempt.node)))


def format_partial_output(task: TaskView) -> str:
    """Format where the partial output of a failed task is, as `DIRECTORY on HOST`. The text is empty if it has none."""
    return " on ".join(filter(None, (task.partial_output_dir, task.partial_output_host)))
