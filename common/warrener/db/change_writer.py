"""Writing the changes of a tick: the fewest statements that each database can do it in.

PostgreSQL gets one statement, whose parts are common table expressions over arrays: one round trip, one transaction by
itself, its rows a parameter for each column (https://www.postgresql.org/docs/current/queries-with.html, 7.8.4). SQLite
gets one prepared statement for each sort of rows. Both are written here, because SQLAlchemy's way of making parameters
costs more than the rest of a scheduler's work.

The database gives the tasks of a write their change number: PostgreSQL from a sequence, SQLite from a counter. The
tasks of a run have one writer at a time, so their numbers grow in the order of the commits.

Arrays as texts that PostgreSQL reads: `{1,NULL}`, `{"a","b"}`.

A text is one parameter, however many values it has. asyncpg would look at each value of an array by itself, which costs
more than the rest of writing a tick. https://www.postgresql.org/docs/current/arrays.html#ARRAYS-IO
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from datetime import datetime
from functools import lru_cache
from operator import attrgetter
from typing import Any, Literal

from pydantic_core import to_json
from sqlalchemy import Connection, LargeBinary, Table, Text
from sqlalchemy.dialects import postgresql
from sqlalchemy.exc import DBAPIError
from sqlalchemy.types import TypeEngine

from warrener.broker.base import Message
from warrener.core.errors import FencedError
from warrener.core.ids import DEFAULT_PROJECT, get_run_shard
from warrener.db.base import ChangeSet
from warrener.db.rows.diagnostics import DeadLetterRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskChange
from warrener.db.tables import (
    Timestamp,
    alerts,
    attempts,
    audit_entries,
    backfills,
    dead_letters,
    holds,
    inbox,
    inbox_items,
    items,
    logs,
    maps,
    needs,
    occurrences,
    outbox,
    quarantines,
    retained_limits,
    run_annotations,
    run_commands,
    runs,
    schedule_refreshes,
    schedules,
    share_usage,
    stale_reports,
    tasks,
    to_microseconds,
    usage,
    wakeups,
    worker_crashes,
    workflows,
)
from warrener.scheduling.alerts import Alert

_PLACEHOLDER = "\0"  # PostgreSQL takes no text with this character
_ARRAY_SEPARATOR = '","'


def format_number_array(values: Sequence[float | None]) -> str:
    """Write an array of numbers or truth values. PostgreSQL reads them as JSON spells them, `null` too."""
    return f"{{{to_json(values, inf_nan_mode='constants').decode()[1:-1]}}}"


def format_text_array(values: Sequence[str | None]) -> str:
    """Write an array of texts. PostgreSQL itself refuses invalid ones."""
    if None not in values:
        joined = _PLACEHOLDER.join(values)  # type: ignore[arg-type]
        if joined.count(_PLACEHOLDER) == len(values) - 1:
            return f'{{"{_escape(joined).replace(_PLACEHOLDER, _ARRAY_SEPARATOR)}"}}'
    return f"{{{','.join(['NULL' if value is None else _quote(value) for value in values])}}}"


def _quote(text: str) -> str:
    return f'"{_escape(text)}"'


def _escape(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"')


# ruff: noqa: S608 - the names of our own tables and columns; every value is a parameter


Columns = list[Sequence[Any]]
_DIVISION_BY_ZERO = "22012"
_DIALECT = postgresql.dialect()  # type: ignore[no-untyped-call]

_RUN_COLUMNS = tuple(field.name for field in fields(RunRow) if field.init)
_TASK_COLUMNS = tuple(column.name for column in tasks.c if column is not tasks.c.changed)
_RUN_RULE_COLUMNS = ("closing", "on_failure", "outcome", "blocked", "cancelled_by_operator", "stale_outputs")
_SUBMISSION_COLUMNS = ("task_class", "retry_class", "when_full", "notify")
_CONCURRENCY_COLUMNS = ("concurrency", "most_runs", "origin", "origin_max", "origin_workflow")
_TIMER_COLUMNS = ("counts_from", "not_before", "expires_at")
_ADMISSION_COLUMNS = ("waits_for", "queue_priority", "previous_state", "previous_finished_at", "rerun_pending")
_SCHEDULE_COLUMNS = ("name", "cursor", "next_at", "due_at", "waiting", "filled_to", "is_troubled")
_BACKFILL_COLUMNS = ("id", "cursor", "started", "existing", "refused", "finished_at")
_RUN_CHANGES = (
    "state",
    "tasks",
    "unfinished",
    "failed",
    "cancelled",
    "site",
    "finished_at",
    "paused_at",
    *_RUN_RULE_COLUMNS,
    *_TIMER_COLUMNS,
    *_ADMISSION_COLUMNS,
    *_CONCURRENCY_COLUMNS,
)
_TASK_CHANGES = (
    "state", "unmet", "level", "ready_at", "due_at", "attempt", "tries", "worker", "boot", "ordered_at", "started_at",
    "finished_at", "cause", "message", "exit_code", "output", "joined", "excused", "queued_at", "first_attempt",
    "requeues",
)  # fmt: skip


_WORKER_COLUMNS = ("worker", "boot")
_RESULT_COLUMNS = ("started_at", "finished_at", "output")
_FAILURE_COLUMNS = ("cause", "message", "exit_code")
_BRANCH_COLUMNS = ("joined", "excused", "first_attempt")
_MAP_CHANGES = ("size", "made", "ended", "failed", "is_open")
_SPEC_COLUMNS = (
    "section", "templated", "kind", "policy", "priority", "weight", "deadline_at", "fanout", "minus_path_s",
)  # fmt: skip
"""Written when the section of a task, or its whole form, has changed; otherwise these columns stay as they are."""
_REVISION_COLUMNS = ("digest", "params", "priority", "groups")
"""The same for a run that was revised."""
_COALESCED_COLUMNS = frozenset({"lane", *_SPEC_COLUMNS, *_REVISION_COLUMNS})


@dataclass(frozen=True, slots=True, eq=False)  # caches find it by its identity
class _TableEdit:
    """One field of `Changes`: rows of a table to insert, update, or delete.

    `columns`: those of the table that each given row has a value for; an update finds its row by the first `guards` of
    them, and sets the others. `once`: a row that is there already stays as it is. `anew`: it is replaced; with
    `longer`, only if that column is longer than before. `sparse`: groups of columns that most ticks have nothing for;
    PostgreSQL is not given a group without a single value.
    """

    field: str
    operation: Literal["insert", "update", "delete"]
    table: Table
    columns: tuple[str, ...]
    values: Callable[[Any], tuple[Any, ...]]
    guards: int = 0
    ignore_conflicts: bool = False
    upsert: bool = False
    only_if_longer: str = ""
    sparse: tuple[tuple[str, ...], ...] = ()

    def find_empty_columns(self, columns: Columns) -> frozenset[str]:
        """Return the columns of the sparse groups without any value."""
        by_name = dict(zip(self.columns, columns, strict=True))
        groups = (group for group in self.sparse if all(_is_all_default(by_name[name], name) for name in group))
        return frozenset(name for group in groups for name in group)

    def get_change_number_column(self, number: str) -> dict[str, str]:
        """Return the column of the change number with this expression, if the table has one."""
        return {"changed": number} if self.table is tasks else {}

    def extract_columns(self, changes: ChangeSet) -> Columns:
        """Return the rows by columns, in the databases' form; empty without rows."""
        columns: Columns = list(zip(*map(self.values, getattr(changes, self.field)), strict=True))
        if columns:
            for index in _find_timestamp_columns(self.table, self.columns):
                columns[index] = [None if moment is None else to_microseconds(moment) for moment in columns[index]]
        return columns


def _is_all_default(column: Sequence[Any], name: str) -> bool:
    return column.count(DEFAULT_PROJECT if name == "project" else None) == len(column)


def _build_outbox_values(entry: tuple[int, Message]) -> tuple[Any, ...]:
    shard, message = entry
    return (
        message.message_id, shard, message.exchange, message.routing_key, message.kind, message.body, message.priority,
        message.mandatory, message.correlation_id, json.dumps(dict(message.headers)),
    )  # fmt: skip


_get_task_change_values = attrgetter(
    "row.run", "row.n", "was", "was_attempt", *(f"row.{name}" for name in _TASK_CHANGES)
)


def _build_task_getter(columns: Iterable[str]) -> Callable[[Any], tuple[Any, ...]]:
    """Return what reads the columns of a task; `lane` has its whole line."""
    return attrgetter(*("ready_queue" if name == "lane" else name for name in columns))


_get_spec_values = attrgetter(*_SPEC_COLUMNS)
_NO_SPEC = (None,) * len(_SPEC_COLUMNS)


def _build_task_update(change: TaskChange) -> tuple[Any, ...]:
    ready_queue = change.row.ready_queue if change.rewritten or change.relined else None
    return (
        *_get_task_change_values(change),
        ready_queue,
        *(_get_spec_values(change.row) if change.rewritten else _NO_SPEC),
    )


_get_run_change_values = attrgetter("id", *_RUN_CHANGES)
_get_revision_values = attrgetter(*_REVISION_COLUMNS)
_NO_REVISION = (None,) * len(_REVISION_COLUMNS)


def _build_run_update(run: RunRow) -> tuple[Any, ...]:
    return (*_get_run_change_values(run), *(_get_revision_values(run) if run.revised else _NO_REVISION))


def _build_dead_letter_values(row: DeadLetterRow) -> tuple[Any, ...]:
    return (
        row.message_id, row.reason, row.exchange, row.routing_key, row.kind, row.body, json.dumps(dict(row.headers)),
        row.at, row.project,
    )  # fmt: skip


_ALERT_FIELDS = tuple(field.name for field in fields(Alert))
_ALERT_COLUMNS = ("episode", *_ALERT_FIELDS, "at")
_get_alert_values = attrgetter("incident", *_ALERT_FIELDS)


def _build_alert_values(entry: tuple[Alert, datetime]) -> tuple[Any, ...]:
    alert, at = entry
    return (*_get_alert_values(alert), at)


def _build_insert_edit(
    field: str, table: Table, values: Callable[[Any], tuple[Any, ...]] | None = None, **options: Any
) -> _TableEdit:
    """Insert rows; the database gives an id that counts up."""
    names = tuple(column.name for column in table.c if column.autoincrement is not True)
    return _TableEdit(field, "insert", table, names, values or attrgetter(*names), **options)


_EDITS = (
    _build_insert_edit("definitions", workflows, ignore_conflicts=True),
    _TableEdit(
        "new_runs",
        "insert",
        runs,
        _RUN_COLUMNS,
        attrgetter(*_RUN_COLUMNS),
        sparse=(
            ("project",),
            ("paused_at",),
            _RUN_RULE_COLUMNS,
            ("groups",),
            ("parent", "parent_n"),
            _SUBMISSION_COLUMNS,
            _TIMER_COLUMNS,
            _CONCURRENCY_COLUMNS,
            _ADMISSION_COLUMNS,
        ),
    ),
    _TableEdit(
        "new_tasks",
        "insert",
        tasks,
        _TASK_COLUMNS,
        _build_task_getter(_TASK_COLUMNS),
        sparse=(_WORKER_COLUMNS + _RESULT_COLUMNS + _FAILURE_COLUMNS, ("project",), _BRANCH_COLUMNS, ("parent",)),
    ),
    _build_insert_edit("needs", needs, tuple, sparse=(("condition",),)),
    _TableEdit(
        "tasks",
        "update",
        tasks,
        ("run", "n", "state", "attempt", *_TASK_CHANGES, "lane", *_SPEC_COLUMNS),
        _build_task_update,
        guards=4,
        sparse=(("lane",), ("worker",), ("boot",), _RESULT_COLUMNS, _FAILURE_COLUMNS, _BRANCH_COLUMNS, _SPEC_COLUMNS),
    ),
    _TableEdit(
        "runs",
        "update",
        runs,
        ("id", *_RUN_CHANGES, *_REVISION_COLUMNS),
        _build_run_update,
        guards=1,
        sparse=(
            ("paused_at",),
            _RUN_RULE_COLUMNS,
            _TIMER_COLUMNS,
            _ADMISSION_COLUMNS,
            _CONCURRENCY_COLUMNS,
            _REVISION_COLUMNS,
        ),
    ),
    _TableEdit("removed_needs", "delete", needs, ("run", "upstream", "n"), tuple),
    _build_insert_edit("revised_needs", needs, tuple, upsert=True),
    _TableEdit("removed_items", "delete", items, ("run", "n", "first"), tuple),
    _build_insert_edit("new_items", items, upsert=True),
    _build_insert_edit("new_maps", maps, upsert=True),
    _TableEdit("maps", "update", maps, ("run", "n", *_MAP_CHANGES), attrgetter("run", "n", *_MAP_CHANGES), guards=2),
    _build_insert_edit("attempts", attempts),
    _build_insert_edit("usage", usage, upsert=True),
    _build_insert_edit("annotations", run_annotations, tuple),
    _build_insert_edit("outbox_messages", outbox, _build_outbox_values),
    _TableEdit("sent_message_ids", "delete", outbox, ("message_id",), lambda one: (one,)),
    _build_insert_edit("handled_messages", inbox, tuple),
    _build_insert_edit("forwarded_commands", run_commands, lambda one: (get_run_shard(one.run), *one, None)),
    _build_insert_edit("audit_entries", audit_entries),
    _TableEdit("done_commands", "delete", run_commands, ("id",), lambda one: (one,)),
    _TableEdit("deferred_commands", "update", run_commands, ("id", "deferred"), tuple, guards=1),
    _build_insert_edit("logs", logs, upsert=True, only_if_longer="text"),
    _build_insert_edit("stale_reports", stale_reports),
    _build_insert_edit("dead_letters", dead_letters, _build_dead_letter_values, ignore_conflicts=True),
    _TableEdit("alerts", "insert", alerts, _ALERT_COLUMNS, _build_alert_values),
    _build_insert_edit("worker_crashes", worker_crashes, ignore_conflicts=True),
    _TableEdit("revived_workers", "delete", worker_crashes, ("boot",), lambda one: (one,)),
    _TableEdit("cleared_crash_counts", "delete", worker_crashes, ("run",), lambda one: (one,)),
    _build_insert_edit("quarantines", quarantines, upsert=True),
    _TableEdit("cleared_quarantines", "delete", quarantines, ("host",), lambda one: (one,)),
    _build_insert_edit("retained_limits", retained_limits, tuple, upsert=True),
    _TableEdit("released_limits", "delete", retained_limits, ("run", "n", "name"), tuple),
    _TableEdit("expired_holds", "delete", holds, ("id", "until"), attrgetter("id", "until")),
    _build_insert_edit("share_usage", share_usage, tuple, upsert=True),
    _TableEdit("schedules", "update", schedules, _SCHEDULE_COLUMNS, attrgetter(*_SCHEDULE_COLUMNS), guards=1),
    _TableEdit("backfills", "update", backfills, _BACKFILL_COLUMNS, attrgetter(*_BACKFILL_COLUMNS), guards=1),
    _build_insert_edit("occurrences", occurrences, tuple, upsert=True),
    _build_insert_edit("schedule_refreshes", schedule_refreshes, tuple),
    _TableEdit("done_refreshes", "delete", schedule_refreshes, ("id",), lambda one: (one,)),
    _build_insert_edit("inbox_items", inbox_items),
    _build_insert_edit("wakeups", wakeups),
    _TableEdit("done_wakeups", "delete", wakeups, ("id",), lambda one: (one,)),
)
TABLE_LOCK_ORDER = tuple(dict.fromkeys(["shards", *(part.table.name for part in _EDITS)]))
"""The tables in the order in which a scheduler locks them. A program that needs several tables for itself locks them in
this order."""
_GUARDED_FIELD = "tasks"


@lru_cache
def _find_timestamp_columns(table: Table, columns: tuple[str, ...]) -> tuple[int, ...]:
    return tuple(index for index, name in enumerate(columns) if isinstance(table.c[name].type, Timestamp))


def _iter_nonempty_edits(changes: ChangeSet) -> Iterator[tuple[_TableEdit, Columns]]:
    for edit in _EDITS:
        if getattr(changes, edit.field):
            yield edit, edit.extract_columns(changes)


# ── PostgreSQL ───────────────────────────────────────────────────────────────────────────────────────────────────────

_NEXT_CHANGE = "(SELECT nextval('changes'))"  # as a subquery it is drawn once, not for each row


def write_to_postgresql(connection: Connection, changes: ChangeSet) -> None:
    """Write in one statement. Raises Fenced; the statement has failed then, and the transaction with it."""
    epochs = changes.epochs
    arguments: list[Any] = [format_number_array([*epochs]), format_number_array([*epochs.values()])] if epochs else []
    edits: list[tuple[_TableEdit, frozenset[str]]] = []
    for edit, columns in _iter_nonempty_edits(changes):
        empty = edit.find_empty_columns(columns)
        edits.append((edit, empty))
        arguments.extend(
            encode(column)
            for name, encode, column in zip(edit.columns, _get_encoders(edit), columns, strict=True)
            if name not in empty
        )
    if not arguments:
        return
    statement = _build_postgresql_statement(tuple(edits), fenced=bool(changes.epochs))
    try:
        connection.exec_driver_sql(statement, tuple(arguments))
    except DBAPIError as error:
        if getattr(error.orig, "sqlstate", None) != _DIVISION_BY_ZERO:
            raise
        raise FencedError(
            "shards belong to another scheduler by now, or tasks were changed by another program"
        ) from None


@lru_cache
def _get_encoders(edit: _TableEdit) -> tuple[Callable[[Sequence[Any]], Any], ...]:
    """Return the function that makes the parameter of each column."""
    return tuple(_get_encoder(edit.table.c[name].type) for name in edit.columns)


def _get_encoder(kind: TypeEngine[Any]) -> Callable[[Sequence[Any]], Any]:
    if isinstance(kind, LargeBinary):
        return list  # few, and twice as long as text
    return format_text_array if isinstance(kind, Text) else format_number_array


def _format_array_parameter(number: int, kind: TypeEngine[Any]) -> str:
    """Write the parameter of that number as an array of values of a type."""
    as_text = "" if isinstance(kind, LargeBinary) else "::text"
    return f"${number}{as_text}::{kind.compile(_DIALECT)}[]"


@lru_cache(maxsize=256)
def _build_postgresql_statement(edits: tuple[tuple[_TableEdit, frozenset[str]], ...], *, fenced: bool) -> str:
    """Write the statement for these sorts of rows. It divides by zero when a fence or a guard does not hold."""
    expressions: list[str] = []
    checks: list[str] = []
    number = 1
    if fenced:
        # In the order of the shards, like schedulers that take them, and shared: the lock holds a new owner off until
        # our commit, but not our own beat.
        expressions.append(
            "held AS (SELECT shard, epoch FROM shards WHERE shard = ANY($1::text::smallint[])"
            " ORDER BY shard FOR KEY SHARE)"
        )
        checks.append(
            "(SELECT count(*) FROM held JOIN unnest($1::text::smallint[], $2::text::bigint[]) AS ours (shard, epoch)"
            " USING (shard, epoch)) = cardinality($1::text::smallint[])"
        )
        number = 3
    for edit, empty in edits:
        given = [name for name in edit.columns if name not in empty]
        arrays = [
            _format_array_parameter(index, edit.table.c[name].type) for index, name in enumerate(given, start=number)
        ]
        expressions.append(
            f"{edit.field}_ AS ({_STATEMENT_BUILDERS[edit.operation](edit, given, ', '.join(arrays))} RETURNING 1)"
        )
        if edit.field == _GUARDED_FIELD:
            checks.append(f"(SELECT count(*) FROM {edit.field}_) = cardinality({arrays[0]})")
        number += len(given)
    return f"WITH {', '.join(expressions)} SELECT 1 / ({' AND '.join(checks) or 'true'})::int"


def _build_insert(edit: _TableEdit, given: Sequence[str], arrays: str) -> str:
    numbered = edit.get_change_number_column(_NEXT_CHANGE)
    rows = f"SELECT {', '.join(['*', *numbered.values()])} FROM unnest({arrays})"
    return f"INSERT INTO {edit.table.name} ({_format_columns([*given, *numbered])}) {rows}{_format_on_conflict(edit)}"


def _build_update(edit: _TableEdit, given: Sequence[str], arrays: str) -> str:
    values = [f"v{index}" for index in range(len(given))]
    pairs = list(zip(given, values, strict=True))
    condition = " AND ".join(f't."{name}" = {value}' for name, value in pairs[: edit.guards])
    null_columns = [(name, "NULL") for name in edit.columns if name not in given and name not in _COALESCED_COLUMNS]
    changed = _format_assignments(
        [*pairs[edit.guards :], *null_columns, *edit.get_change_number_column(_NEXT_CHANGE).items()], "t"
    )
    return (
        f"UPDATE {edit.table.name} AS t SET {changed} FROM unnest({arrays}) AS v ({', '.join(values)}) WHERE "
        f"{condition}"
    )


def _build_delete(edit: _TableEdit, given: Sequence[str], arrays: str) -> str:
    if len(given) == 1:
        return f"DELETE FROM {edit.table.name} WHERE {_format_columns(given)} = ANY({arrays})"
    return f"DELETE FROM {edit.table.name} WHERE ({_format_columns(given)}) IN (SELECT * FROM unnest({arrays}))"


def _format_assignments(pairs: Sequence[tuple[str, str]], table: str) -> str:
    return ", ".join(
        f'"{name}" = coalesce({value}, {table}."{name}")' if name in _COALESCED_COLUMNS else f'"{name}" = {value}'
        for name, value in pairs
    )


def _format_on_conflict(edit: _TableEdit) -> str:
    if not edit.upsert:
        return " ON CONFLICT DO NOTHING" if edit.ignore_conflicts else ""
    key = [column.name for column in edit.table.primary_key.columns]
    changed = ", ".join(f'"{name}" = excluded."{name}"' for name in edit.columns if name not in key)
    if edit.only_if_longer:
        changed += (
            f' WHERE length(excluded."{edit.only_if_longer}") > length({edit.table.name}."{edit.only_if_longer}")'
        )
    return f" ON CONFLICT ({_format_columns(key)}) DO UPDATE SET {changed}"


def _format_columns(columns: Sequence[str]) -> str:
    return ", ".join(f'"{name}"' for name in columns)


_STATEMENT_BUILDERS: dict[str, Callable[[_TableEdit, Sequence[str], str], str]] = {
    "insert": _build_insert,
    "update": _build_update,
    "delete": _build_delete,
}


# ── SQLite ───────────────────────────────────────────────────────────────────────────────────────────────────────────

_CURRENT_CHANGE = "(SELECT changes FROM deployment)"
_INCREMENT_CHANGE = (
    "UPDATE deployment SET changes = coalesce(changes, 0) + 1 WHERE ? = (SELECT count(*) FROM json_each(?) AS ours"
    " CROSS JOIN shards ON shard = CAST(ours.key AS INTEGER) AND epoch = ours.value)"
)


def increment_change_number(connection: Connection, epochs: Mapping[int, int]) -> bool:
    """Draw the next change number if these epochs hold, and tell whether they do: one statement is the fence, too."""
    return bool(connection.exec_driver_sql(_INCREMENT_CHANGE, (len(epochs), json.dumps(dict(epochs)))).rowcount)


def write_to_sqlite(connection: Connection, changes: ChangeSet) -> None:
    """Write one statement for each sort of rows. Raises Fenced when a guard does not hold."""
    for edit, columns in _iter_nonempty_edits(changes):
        if edit.operation == "update":
            columns = [*columns[edit.guards :], *columns[: edit.guards]]  # noqa: PLW2901 - SET stands before WHERE
        written = connection.exec_driver_sql(_build_sqlite_statement(edit), list(zip(*columns, strict=True)))
        if edit.field == _GUARDED_FIELD and written.rowcount != len(changes.tasks):
            missed = len(changes.tasks) - written.rowcount
            raise FencedError(f"{missed} of {len(changes.tasks)} tasks were changed by another program")


@lru_cache
def _build_sqlite_statement(edit: _TableEdit) -> str:
    pairs = [(name, "?") for name in edit.columns]  # never `?1`: Python 3.12.0 to 3.12.3 warns of it
    pairs += edit.get_change_number_column(_CURRENT_CHANGE).items()
    names, values = _format_columns([name for name, _ in pairs]), ", ".join(value for _, value in pairs)
    condition = " AND ".join(f'"{name}" = {value}' for name, value in pairs[: edit.guards or len(pairs)])
    if edit.operation == "insert":
        return f"INSERT INTO {edit.table.name} ({names}) VALUES ({values}){_format_on_conflict(edit)}"
    if edit.operation == "delete":
        return f"DELETE FROM {edit.table.name} WHERE {condition}"
    return (
        f"UPDATE {edit.table.name} SET {_format_assignments(pairs[edit.guards :], edit.table.name)} WHERE {condition}"
    )
