"""The timer of the poll for due schedules. The schedules themselves are not kept in memory."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from warrener_services.scheduler.state.polling import IDLE_POLL_INTERVAL

_MAX_INTERVAL = timedelta(seconds=1)
_MIN_INTERVAL = timedelta(seconds=0.25)
"""The minimum time between two polls, unless there is a backlog.

A higher value means fewer ticks when there are many schedules, but later starts.
"""
LOOKAHEAD = IDLE_POLL_INTERVAL + 2 * _MAX_INTERVAL
"""How far ahead a poll reads due times. This is longer than the time until the next poll of an idle scheduler."""
_MIN_PAGE_SIZE = 20
_MAX_PAGE_SIZE = 500


@dataclass(slots=True)
class SchedulePollTimer:
    """Decides when to poll for due schedules and run timers. A new timer is due immediately."""

    _next_at: datetime | None = None
    wake_at: datetime | None = None
    """When a tick must run for the next poll, or None if the next regular poll is soon enough."""
    page_size: int = field(default_factory=lambda: _MAX_PAGE_SIZE)
    """The number of due schedules that the next poll reads."""

    def is_due(self, now: datetime) -> bool:
        """Return whether it is time to poll, or the clock was set back."""
        return self._next_at is None or not now < self._next_at <= now + _MAX_INTERVAL

    def record_poll(self, first_due_at: datetime, now: datetime) -> None:
        """Set the timer after a poll. `first_due_at` is the next due time, or the end of the lookahead."""
        work_at = now if first_due_at <= now else max(first_due_at, now + _MIN_INTERVAL)
        self.wake_at = work_at if first_due_at < now + LOOKAHEAD else None
        self._next_at = min(work_at, now + _MAX_INTERVAL)

    def adapt_page_size(self, evaluated: int, *, has_postponed: bool) -> None:
        """Make the next poll read about as many schedules as a tick can evaluate, because the rest is read in vain.

        If a tick could evaluate only a few, they are expensive, and a full page lets other schedules overtake them.
        """
        if not has_postponed:
            self.page_size = min(self.page_size * 5 // 4, _MAX_PAGE_SIZE)
        else:
            self.page_size = evaluated if _MIN_PAGE_SIZE <= evaluated < _MAX_PAGE_SIZE else _MAX_PAGE_SIZE

    def request_poll(self, now: datetime) -> None:
        """Poll again soon, because a schedule needs a refresh."""
        self._next_at = min(self._next_at or now, now + _MIN_INTERVAL)
        self.wake_at = self._next_at
