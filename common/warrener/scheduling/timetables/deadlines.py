"""Computes time-of-day deadlines, and predicts which deadlines a run will miss."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import datetime, time, timedelta
from graphlib import TopologicalSorter
from typing import NamedTuple

from warrener.core.timezones import DAY, get_timezone, resolve_wall_time
from warrener.core.validation import format_name

_WALL_TIME = re.compile(r"([01]?\d|2[0-3]):([0-5]\d)(?: (\S+))?", re.ASCII)


def validate_wall_time(text: str) -> str:
    """Validate and return a time of day with an optional time zone, such as `06:00 Europe/Berlin`.

    Raises:
        ValueError: If the time or the zone is invalid.
    """
    if (found := _WALL_TIME.fullmatch(text)) is None:
        raise ValueError(f"'{format_name(text)}' is not a time of day; write 06:00, or 06:00 Europe/Berlin")
    get_timezone(found[3] or "UTC")
    return text


def get_next_wall_time(text: str, after: datetime) -> datetime:
    """Return the next instant at which local clocks show a validated time of day, or skip it in a DST change."""
    digits, _, name = text.partition(" ")
    wall, zone = time.fromisoformat(digits.zfill(5)), get_timezone(name or "UTC")
    today = after.astimezone(zone).date()
    return next(
        instant
        for n in range(3)
        if (instant := resolve_wall_time(datetime.combine(today + n * DAY, wall), zone)) > after
    )


class RemainingTask(NamedTuple):
    """An unfinished task, with its expected remaining run time and the numbers of its unfinished dependencies."""

    name: str
    duration: timedelta
    deadline_at: datetime
    needs: Sequence[int] = ()


def find_late_path(tasks: Mapping[int, RemainingTask], now: datetime) -> list[RemainingTask]:
    """Return the critical path to the earliest future deadline that will be missed, or an empty list.

    The estimate is optimistic, because it assumes that no task has to wait for a worker.
    """
    lengths: dict[int, timedelta] = {}
    predecessors: dict[int, int | None] = {}
    for n in TopologicalSorter({n: task.needs for n, task in tasks.items()}).static_order():
        need = predecessors[n] = max(tasks[n].needs, key=lengths.__getitem__, default=None)
        lengths[n] = tasks[n].duration + (timedelta() if need is None else lengths[need])
    late = [n for n, task in tasks.items() if timedelta() < task.deadline_at - now < lengths[n]]
    last, path = min(late, key=lambda n: (tasks[n].deadline_at, -lengths[n]), default=None), []
    while last is not None:
        path.append(tasks[last])
        last = predecessors[last]
    return path[::-1]
