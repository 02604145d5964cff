"""Deadlines: by a wall time, and those that will probably be missed."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import datetime, time, timedelta
from graphlib import TopologicalSorter
from typing import NamedTuple

from warrener.core.timezones import DAY, first_instant, zone_of
from warrener.core.validation import printable

_WALL_TIME = re.compile(r"([01]?\d|2[0-3]):([0-5]\d)(?: (\S+))?", re.ASCII)


def check_wall_time(text: str) -> str:
    """Return a time of day, perhaps with a zone; raises ValueError."""
    if (found := _WALL_TIME.fullmatch(text)) is None:
        raise ValueError(f"'{printable(text)}' is no time of day; write 06:00, or 06:00 Europe/Berlin")
    zone_of(found[3] or "UTC")
    return text


def next_wall_time(text: str, after: datetime) -> datetime:
    """Return when the clocks next show a checked time of day, or jump over it."""
    digits, _, name = text.partition(" ")
    wall, zone = time.fromisoformat(digits.zfill(5)), zone_of(name or "UTC")
    today = after.astimezone(zone).date()
    return next(one for n in range(3) if (one := first_instant(datetime.combine(today + n * DAY, wall), zone)) > after)


class Remaining(NamedTuple):
    """An unfinished task: how long it is still expected to take, and the unfinished tasks that it has to wait for."""

    name: str
    takes: timedelta
    deadline_at: datetime
    needs: Sequence[int] = ()


def late_path(tasks: Mapping[int, Remaining], now: datetime) -> list[Remaining]:
    """Return the longest path to the earliest coming deadline that it misses, even if no task waits for a worker."""
    lengths: dict[int, timedelta] = {}
    before: dict[int, int | None] = {}
    for n in TopologicalSorter({n: task.needs for n, task in tasks.items()}).static_order():
        need = before[n] = max(tasks[n].needs, key=lengths.__getitem__, default=None)
        lengths[n] = tasks[n].takes + (timedelta() if need is None else lengths[need])
    late = [n for n, task in tasks.items() if timedelta() < task.deadline_at - now < lengths[n]]
    last, path = min(late, key=lambda n: (tasks[n].deadline_at, -lengths[n]), default=None), []
    while last is not None:
        path.append(tasks[last])
        last = before[last]
    return path[::-1]
