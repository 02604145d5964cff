"""Describes a run's pilot jobs, and suggests them. `warrener why` imports this, so it loads no models."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from typing import TYPE_CHECKING

from warrener.formats.durations import format_duration

if TYPE_CHECKING:
    from warrener.api.tasks import PilotView, TaskView

MAX_LISTED_PILOTS = 10
MIN_SHORT_JOBS = 20
"""The number of short jobs from which a run suggests pilots."""
_SHORT_JOB_MINUTES = 5


def format_pilot_totals(pilots: Sequence[PilotView]) -> str:
    """Format the totals of some pilots, such as `2 batch jobs, 400 tasks, cores 93 % busy`."""
    tasks = sum(pilot.tasks for pilot in pilots)
    total_cpu_s = sum(pilot.cpus * pilot.elapsed_s for pilot in pilots)
    busy = sum(pilot.busy * pilot.cpus * pilot.elapsed_s for pilot in pilots) / (total_cpu_s or 1)
    return f"{_count(len(pilots), 'batch job')}, {_count(tasks, 'task')}, cores {100 * busy:.0f} % busy"


def format_pilot(pilot: PilotView) -> str:
    """Format one pilot, such as `job 272 on node3: 32 cores, 200 tasks in 4 min, 93 % busy`."""
    return (
        f"job {pilot.job_id}{pilot.node and f' on {pilot.node}'}: {_count(pilot.cpus, 'core')}, "
        f"{_count(pilot.tasks, 'task')} in {format_duration(pilot.elapsed_s)}, {100 * pilot.busy:.0f} % busy"
    )


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'s' * (number != 1)}"


def is_short_job(task: TaskView) -> bool:
    """Return whether a task has succeeded within a few minutes, in a batch job of its own."""
    if task.state != "succeeded" or task.in_pilot or not (task.job_id and task.started_at and task.finished_at):
        return False
    return task.finished_at - task.started_at < timedelta(minutes=_SHORT_JOB_MINUTES)


def format_pilot_hint(option: str) -> str:
    """Return the note for a run with many short jobs. `option` turns pilots on, such as `--pilots 4`."""
    return (
        f"note: many tasks of this run took less than {_SHORT_JOB_MINUTES} min, and each was a batch job of its own. "
        f"To run them in a few pilot jobs and wait less in the queue, add {option}"
    )
