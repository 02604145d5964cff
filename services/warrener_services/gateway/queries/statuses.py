"""The parts from which the statuses of workflows, triggers, limits and queues are built.

Each kind of object has one function that lists its obstacles. The API returns the result as `status`, and neither a
template nor the CLI derives a state from other fields.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import NamedTuple

from warrener.api.status import StatusLevel, StatusView
from warrener_services.control_plane.db.rows.suspensions import ActiveSuspensions, SuspensionKey
from warrener_services.gateway.explanation_formatting import describe_resuming, format_time


class Obstacle(NamedTuple):
    """One thing that holds an object back. If `label` is empty, the reason is only a note, and changes no state."""

    reason: str
    label: str = ""
    level: StatusLevel = "warning"


def build_status(obstacles: Iterable[Obstacle], label: str, level: StatusLevel = "ok") -> StatusView:
    """Return the status of an object. It has the label of the first obstacle that has one, or else the given label."""
    found = sorted(obstacles, key=lambda obstacle: not obstacle.label)
    if found and found[0].label:
        label = found[0].label
        level = found[0].level
    return StatusView(label=label, level=level, reasons=[obstacle.reason for obstacle in found])


def iter_pause_obstacles(
    suspensions: ActiveSuspensions, key: SuspensionKey, label: str, now: datetime
) -> Iterator[Obstacle]:
    """Yield an obstacle if a group of tasks is paused, or a note if its pause is scheduled."""
    if (pause := suspensions.find_active([key]) or suspensions.find_planned([key])) is None:
        return
    subject = f"The {pause.scope} {pause.name}"
    end = "" if pause.ends_at is None else f" until {format_time(pause.ends_at, now)}"
    origin = pause.format_origin().removesuffix(".")
    if pause.is_planned(now):
        start = format_time(pause.begins_at or pause.at, now)
        yield Obstacle(f"{subject} will be paused from {start}{end} {origin}.")
    else:
        yield Obstacle(
            f"{subject} is paused{end} {origin}. Its tasks do not start; {describe_resuming(pause.scope, pause.name)}.",
            label,
        )


def format_task_count(count: int) -> str:
    """Format a number of tasks, as in `1 task` or `1,200 tasks`."""
    return f"{count:,} task{'s' * (count != 1)}"
