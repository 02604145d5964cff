"""Suspensions, with which an operator stops new work from starting. Work that is already running continues.

A suspension of a worker, a host, a target or a site applies to workers, and is also called a drain. A suspension in any
other scope applies to tasks, and is also called a pause.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Literal

from warrener.model.task_queues import get_queue_targets
from warrener_services.control_plane.db.rows.workers import WorkerRow

SuspensionScope = Literal["worker", "host", "target", "site", "workflow", "class", "kind", "owner", "project", "limit"]
WORKER_SCOPES = ("worker", "host", "target", "site")
"""The scopes in which a suspension applies to workers."""
SuspensionKey = tuple[str, str]
"""A scope and a name in that scope, such as `("host", "node1")`."""

_ACTIONS = {"worker": "drained", "host": "its host was drained"}


@dataclass(frozen=True, slots=True)
class SuspensionRow:
    """An operator's drain of workers or pause of tasks, requested by `by` at `at`, with an optional time window."""

    scope: SuspensionScope
    name: str
    by: str
    reason: str
    at: datetime
    begins_at: datetime | None = None
    ends_at: datetime | None = None

    def is_planned(self, now: datetime) -> bool:
        """Return whether the suspension is scheduled to begin in the future."""
        return self.begins_at is not None and now < self.begins_at

    def is_active(self, now: datetime) -> bool:
        """Return whether the suspension has begun and has not ended."""
        return not self.is_planned(now) and (self.ends_at is None or now < self.ends_at)

    def format_origin(self, period: str = "") -> str:
        """Return who requested the suspension and why, as in `by ada: new disks`. `period` follows the user's name."""
        return f"by {self.by}{period}" + (f": {self.reason}" if self.reason else "")

    def format_worker_note(self, period: str = "") -> str:
        """Return why a worker gets no work, as in `its target was paused by ada: new disks`."""
        return f"{_ACTIONS.get(self.scope, f'its {self.scope} was paused')} {self.format_origin(period)}"


class ActiveSuspensions:
    """The drains of workers and pauses of tasks that are active or planned at one moment, by scope and name."""

    def __init__(self, active: Iterable[SuspensionRow] = (), planned: Iterable[SuspensionRow] = ()) -> None:
        self.active: dict[SuspensionKey, SuspensionRow] = {(row.scope, row.name): row for row in active}
        self.planned: dict[SuspensionKey, SuspensionRow] = {(row.scope, row.name): row for row in planned}

    def find_active(self, keys: Iterable[SuspensionKey]) -> SuspensionRow | None:
        """Return the active suspension of the first of these keys that has one."""
        return next((self.active[key] for key in keys if key in self.active), None)

    def find_planned(self, keys: Iterable[SuspensionKey]) -> SuspensionRow | None:
        """Return the planned suspension of any of these keys that begins first."""
        found = (self.planned[key] for key in keys if key in self.planned)
        return min(found, key=lambda row: row.begins_at or row.at, default=None)

    def list_all(self) -> list[SuspensionRow]:
        """Return the active and the planned suspensions, sorted by scope and name."""
        return sorted([*self.active.values(), *self.planned.values()], key=lambda row: (row.scope, row.name))


def list_worker_suspension_keys(worker: WorkerRow) -> list[SuspensionKey]:
    """Return the (scope, name) pairs whose drain would apply to a worker: itself, its host, its targets, its site."""
    return [
        ("worker", worker.name),
        ("host", worker.host),
        *(("target", target) for target in get_queue_targets(worker.task_queues)),
        ("site", worker.site),
    ]
