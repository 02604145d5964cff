"""A schedule: when each of its fires is due, and whether a late one still runs."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Literal
from zoneinfo import ZoneInfo

from warrener.rules.time.timetable import FireReason, Timetable
from warrener.values.json_text import Json
from warrener.values.zones import stamp

Misfire = Literal["skip", "latest", "all"]
Overlap = Literal["queue", "skip", "replace_waiting", "cancel_running", "allow"]
FireOrder = Literal["oldest_first", "newest_first"]

MOST_WAITING = 1_000
"""The most fires of one schedule that wait for their turn."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """A schedule that passed its checks. `params` may have templates."""

    timetable: Timetable
    zone: ZoneInfo
    misfire: Misfire
    late: timedelta
    catch_up: timedelta | None
    overlap: Overlap | int
    order: FireOrder
    max_waiting: int | None
    jitter: timedelta
    params: Mapping[str, Json]
    warnings: tuple[str, ...]

    @property
    def max_active(self) -> int | None:
        """How many runs of the schedule may be active at the same time; None if there is no bound."""
        return None if self.overlap == "allow" else self.overlap if isinstance(self.overlap, int) else 1

    def holds_back(self, waiting: int) -> bool:
        """Tell whether the next fire is made only later, because so many wait."""
        return self.max_waiting is not None and waiting >= self.max_waiting

    def due_at(self, name: str, logical: datetime) -> datetime:
        """Return when a fire is due: before the next logical time, and the same whoever asks, and whenever."""
        if not self.jitter:
            return logical
        following = self.timetable.seek(logical)
        most = self.jitter if following is None else min(self.jitter, following - logical)
        drawn = hashlib.blake2b(f"{name}@{stamp(logical)}".encode(), digest_size=4).digest()
        return logical + (most // timedelta.resolution * int.from_bytes(drawn) >> 32) * timedelta.resolution

    def lateness(self, name: str, logical: datetime, now: datetime) -> FireReason | None:
        """Judge a fire that is due: None if it is in time, else it is `missed` or `caught_up`."""
        behind = now - self.due_at(name, logical)
        if behind <= self.late:
            return None
        if self.misfire == "skip" or (self.catch_up is not None and behind > self.catch_up):
            return FireReason.MISSED
        following = self.timetable.seek(logical) if self.misfire == "latest" else None
        return FireReason.MISSED if following is not None and following <= now else FireReason.CAUGHT_UP
