"""Detects and quarantines corrupt database rows, such as those from a manual edit or a disk failure.

A scheduler reads many rows at a time, and one corrupt row must not affect the others. Each row is therefore validated
when it is read. A corrupt row is ignored for a while, and an alert is raised.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable
from datetime import datetime

import structlog
from pydantic_core import from_json

from warrener.broker.base import MAX_PRIORITY
from warrener.core.errors import describe_error
from warrener.core.field_types import MAX_INT32, MAX_SHORT_STRING_LENGTH
from warrener.core.ids import TaskRef
from warrener.core.kinds import TaskKind
from warrener.core.task_states import LEASED_STATES, TaskState
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.alerts import Alert, AlertKind
from warrener.scheduling.limits import parse_limit_uses
from warrener.workflow.spec.placement import validate_stored_policy
from warrener_services.scheduler.state.scheduler_state import ROW_QUARANTINE_TIME, SchedulerState

log = structlog.get_logger(__name__)


_INTEGER_TYPES = (int,) * 5


def filter_valid_tasks(state: SchedulerState, rows: Iterable[TaskRow], now: datetime) -> list[TaskRow]:
    """Return the valid rows, and quarantine the others."""
    found: list[TaskRow] = []
    for row in rows:
        if (fault := find_row_fault(row)) is None:
            found.append(row)
        else:
            quarantine_row(state, row.ref, fault, now)
    return found


def quarantine_row(
    state: SchedulerState, name: Hashable, fault: str, now: datetime, alert: Alert | None = None
) -> None:
    """Ignore a row for `ROW_QUARANTINE_TIME`, and have the next tick raise `alert` or a default corruption alert."""
    if not state.is_quarantined(name, now):
        log.error("quarantined database row that cannot be processed", row=str(name), fault=fault)
        state.pending_alerts.append(alert or _build_alert(name, fault))
    state.quarantined_rows[name] = now + ROW_QUARANTINE_TIME
    if isinstance(name, TaskRef):
        state.ready.pop(name, None)  # Drop the cached copy, because the row may be repaired in the database.


def find_row_fault(row: TaskRow) -> str | None:
    """Return what is wrong with a task's row, or None if it is valid."""
    try:
        validate_stored_policy(row.policy)
        TaskKind(row.kind)
        if not isinstance(from_json(row.spec), dict):
            return "its task spec is not a JSON object"
        if max(map(len, (row.name, row.workflow, row.task_queue))) > MAX_SHORT_STRING_LENGTH:
            return "it has a name that is too long for a message"
        parse_limit_uses(row.limits)
        if row.state in LEASED_STATES and (row.worker is None or row.instance_id is None):
            return "it is running but has no worker"
    except (ValueError, TypeError) as error:
        return describe_error(error)
    return None if has_valid_numbers(row) else "it has an invalid number or timestamp"


def has_valid_numbers(row: TaskRow) -> bool:
    """Return whether the numbers and timestamps in a task's row have valid types and ranges.

    The types need checking because SQLite also accepts text and floats in integer columns.
    """
    kinds = type(row.priority), type(row.slots), type(row.attempt), type(row.tries), type(row.unmet_needs)
    return (
        kinds == _INTEGER_TYPES and type(row.minus_path_s) in (int, float)
        and 0 <= row.priority <= MAX_PRIORITY and 1 <= row.slots <= MAX_INT32 and 0 <= row.attempt < MAX_INT32
        and type(row.requeues) is int and row.tries >= 0 and row.unmet_needs >= 0 and math.isfinite(row.minus_path_s)
        and ((row.ready_at is not None and row.queued_at is not None) or row.state is not TaskState.READY)
    )  # fmt: skip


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
