"""Damaged rows of the store: another program has written to them, or a disk has failed.

A scheduler reads many rows at once, and a damaged one must not spoil the others. So each row is checked when it is
read. A damaged row is left aside for a while, and an alert tells of it.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable
from datetime import datetime

import structlog
from pydantic import ValidationError
from pydantic_core import from_json

from warrener.broker.base import MAX_PRIORITY
from warrener.core.errors import in_short
from warrener.core.field_types import LARGEST, LONGEST_WORD
from warrener.core.ids import TaskRef
from warrener.core.kinds import Kind
from warrener.core.task_states import HELD, State
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.alerts import Alert, AlertKind
from warrener.scheduling.limits import uses_of
from warrener.workflow.spec.policy import policy_of
from warrener_services.scheduler.state.scheduler_state import ASIDE, Book

log = structlog.get_logger(__name__)


_WHOLE = (int,) * 5
IMPOSSIBLE = "it has a number, or a moment, that no task can have"


def sound(book: Book, rows: Iterable[TaskRow], now: datetime) -> list[TaskRow]:
    """Return the sound rows; leave the others aside."""
    found: list[TaskRow] = []
    for row in rows:
        if (fault := fault_of(row)) is None:
            found.append(row)
        else:
            set_aside(book, row.ref, fault, now)
    return found


def set_aside(book: Book, name: Hashable, fault: str, now: datetime, alert: Alert | None = None) -> None:
    """Leave a row alone for a while, and let the next tick tell the admins; without an alert, that it is damaged."""
    if not book.is_aside(name, now):
        log.error("a row of the store cannot be worked with; leaving it aside for a while", row=str(name), fault=fault)
        book.faults.append(alert or _alert(name, fault))
    book.aside[name] = now + ASIDE
    if isinstance(name, TaskRef):
        book.ready.pop(name, None)  # the row may be mended in the store meanwhile


def fault_of(row: TaskRow) -> str | None:
    """Return the fault of a task's row; None if it is sound."""
    try:
        policy_of(row.policy)
        Kind(row.kind)
        if not isinstance(from_json(row.section), dict):
            return "its section is no JSON object"
        if max(map(len, (row.name, row.workflow, row.lane))) > LONGEST_WORD:
            return "it has a name that is too long for a message"
        uses_of(row.limits)
        if row.state in HELD and (row.worker is None or row.boot is None):
            return "it runs, and nobody has it"
    except ValidationError as error:
        return f"its policy cannot be read: {error.errors()[0]['msg']}"
    except (ValueError, TypeError) as error:
        return in_short(error)
    return None if has_possible_numbers(row) else IMPOSSIBLE


def has_possible_numbers(row: TaskRow) -> bool:
    """Tell whether a task can have the numbers and moments of a row.

    SQLite keeps a text, or a fraction, also in a column for whole numbers.
    """
    kinds = type(row.priority), type(row.weight), type(row.attempt), type(row.tries), type(row.unmet)
    return (
        kinds == _WHOLE and type(row.minus_path_s) in (int, float)
        and 0 <= row.priority <= MAX_PRIORITY and 1 <= row.weight <= LARGEST and 0 <= row.attempt < LARGEST
        and type(row.requeues) is int and row.tries >= 0 and row.unmet >= 0 and math.isfinite(row.minus_path_s)
        and ((row.ready_at is not None and row.queued_at is not None) or row.state is not State.READY)
    )  # fmt: skip


def _alert(name: Hashable, fault: str) -> Alert:
    named = "/".join(map(str, name)) if isinstance(name, tuple) else str(name)
    return Alert(
        AlertKind.ROW_ASIDE, named, f"A scheduler cannot work with the row of {named} in the database: {fault}",
        cause="A person wrote to the database by hand, or the database was damaged.",
        look="warrener schedules" if named.startswith("schedule/") else f"warrener status {named.partition('/')[0]}",
    )  # fmt: skip
