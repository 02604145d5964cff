"""Detects and quarantines corrupt database rows, such as those from a manual edit or a disk failure.

A scheduler reads many rows at a time, and one corrupt row must not affect the others. Each row is therefore validated
when it is read. A corrupt row is ignored for a while, and an alert is raised.
"""

from __future__ import annotations

import math
from collections.abc import Hashable
from datetime import datetime, timedelta

import structlog
from pydantic_core import from_json

from warrener.broker.base import MAX_PRIORITY
from warrener.core.errors import describe_error
from warrener.core.field_types import MAX_INT32, MAX_SHORT_STRING_LENGTH
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import LEASED_STATES, TaskState
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.alerts import Alert, AlertKind
from warrener.scheduling.scheduling_key import CORRUPT_LIMITS
from warrener.workflows.spec.placement import validate_stored_policy

log = structlog.get_logger(__name__)


ROW_QUARANTINE_TIME = timedelta(minutes=1)
"""How long a row that cannot be processed is ignored before it is tried again."""


class CorruptRowQuarantine:
    """The corrupt database rows that the scheduler ignores for a while, by a key such as a `TaskRef` or run ID."""

    def __init__(self) -> None:
        self._until: dict[Hashable, datetime] = {}
        self._alerts: list[Alert] = []

    def __len__(self) -> int:
        return len(self._until)

    def add(self, name: Hashable, fault: str, now: datetime, alert: Alert | None = None) -> None:
        """Ignore a row for `ROW_QUARANTINE_TIME`, and have the next tick raise `alert` or a default alert."""
        if not self.holds(name, now):
            log.error("quarantined database row that cannot be processed", row=str(name), fault=fault)
            self._alerts.append(alert or _build_alert(name, fault))
        self._until[name] = now + ROW_QUARANTINE_TIME

    def holds(self, name: Hashable, now: datetime) -> bool:
        """Return whether a corrupt database row is still quarantined, so that the scheduler must ignore it."""
        return name in self._until and now < self._until[name]

    def get_end(self, name: Hashable) -> datetime:
        """Return when a corrupt database row's quarantine ends, after which the scheduler tries it again."""
        return self._until[name]

    def remove(self, name: Hashable) -> None:
        """End the quarantine of a row that was deleted, if it has one."""
        self._until.pop(name, None)

    def remove_expired(self, now: datetime) -> bool:
        """Remove the quarantines that have ended, and return whether there were any."""
        expired = [name for name, until in self._until.items() if until <= now]
        for name in expired:
            del self._until[name]
        return bool(expired)

    def take_alerts(self) -> list[Alert]:
        """Remove and return the alerts for the rows that were quarantined since the last call."""
        alerts, self._alerts = self._alerts, []
        return alerts


def find_row_fault(row: TaskRow) -> str | None:
    """Return what is wrong with a task's row, or None if it is valid."""
    try:
        validate_stored_policy(row.policy)
        TaskKind(row.kind)
        if not isinstance(from_json(row.spec), dict):
            return "its task spec is not a JSON object"
        if max(map(len, (row.name, row.workflow, row.task_queue))) > MAX_SHORT_STRING_LENGTH:
            return "it has a name that is too long for a message"
        if row.limits == CORRUPT_LIMITS:
            return "its limits cannot be decoded"
        if row.state in LEASED_STATES and (row.worker is None or row.instance_id is None):
            return "it is running but has no worker"
    except (ValueError, TypeError) as error:
        return describe_error(error)
    return None if has_valid_numbers(row) else row.fault or "it has an invalid number or timestamp"


def has_valid_numbers(row: TaskRow) -> bool:
    """Return whether all values in a task's row could be read, and its numbers and timestamps are valid."""
    return (
        row.fault is None
        and 0 <= row.priority <= MAX_PRIORITY
        and 1 <= row.slots <= MAX_INT32
        and 0 <= row.attempt < MAX_INT32
        and row.tries >= 0
        and row.unmet_needs >= 0
        and math.isfinite(row.minus_path_s)
        and ((row.ready_at is not None and row.queued_at is not None) or row.state is not TaskState.READY)
    )


def _build_alert(name: Hashable, fault: str) -> Alert:
    named = "/".join(map(str, name)) if isinstance(name, tuple) else str(name)
    return Alert(
        AlertKind.ROW_QUARANTINED,
        named,
        f"A scheduler cannot process the database row of {named}: {fault}",
        cause="The database was edited manually, or is corrupt.",
        suggested_command="warrener workflows schedules"
        if named.startswith("schedule/")
        else f"warrener status {named.partition('/')[0]}",
    )
