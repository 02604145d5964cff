"""Which owners and workflows have recently used much of the scheduler's CPU time. See `tick/cpu_budget.py`."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime


@dataclass(slots=True)
class CpuUsage:
    """Recent heavy users of the scheduler's CPU time, each with the time at which its entry expires."""

    busy_owners: dict[str, datetime] = field(default_factory=dict)
    busy_workflows: dict[tuple[str, str], datetime] = field(default_factory=dict)
    """By owner and workflow name."""
    paused_owners: dict[str, datetime] = field(default_factory=dict)
    next_search_at: dict[str, datetime] = field(default_factory=dict)
    """When each table may next be searched for work that is queued behind the backlog of a busy workflow."""

    def expire(self, now: datetime) -> None:
        """Remove the entries that have expired."""
        if self.busy_owners or self.busy_workflows or self.paused_owners:
            self.busy_owners = {key: until for key, until in self.busy_owners.items() if now < until}
            self.busy_workflows = {key: until for key, until in self.busy_workflows.items() if now < until}
            self.paused_owners = {key: until for key, until in self.paused_owners.items() if now < until}
