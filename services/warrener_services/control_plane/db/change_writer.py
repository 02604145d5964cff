"""Writes the `ChangeSet` of a scheduler tick with as few statements as each database allows.

PostgreSQL receives a single statement that has one common table expression per kind of change
(https://www.postgresql.org/docs/current/queries-with.html, section 7.8.4). It takes one round trip and is atomic
without an explicit transaction. SQLite receives one prepared statement per kind of change. The SQL is built by hand,
because SQLAlchemy's parameter processing would cost more than the rest of a scheduler's work.

For PostgreSQL, the values of each column are sent as one array literal, such as `{1,NULL}` or `{"a","b"}`
(https://www.postgresql.org/docs/current/arrays.html#ARRAYS-IO). Given a list, asyncpg would convert each element
separately, which costs more than the rest of the write.

The database assigns a change number to the tasks in each write. PostgreSQL takes it from a sequence, and SQLite from a
counter. The tasks of a run have only one writer at a time, so their change numbers increase in commit order.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import lru_cache
from operator import attrgetter
from typing import Any, Literal, cast

from pydantic_core import to_json
from sqlalchemy import Connection, LargeBinary, Table, Text
from sqlalchemy.dialects import postgresql
from sqlalchemy.exc import DBAPIError
from sqlalchemy.types import TypeEngine

from warrener.broker.base import Message
from warrener.core.errors import FencedError
from warrener.model.alerts import Alert
from warrener.model.ids import DEFAULT_PROJECT, RunId, get_run_shard
from warrener_services.control_plane.db.changes import ChangeSet
from warrener_services.control_plane.db.rows.results import ResultUse
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import ConditionalTaskUpdate, DependencyEdge
from warrener_services.control_plane.db.scheduling_keys import encode_scheduling_key
from warrener_services.control_plane.db.tables import (
    MessageHeadersColumnType,
    TimestampColumnType,
    alerts,
    attempts,
    audit_entries,
    dead_letters,
    driver_processes,
    format_headers,
    get_field_names,
    history,
    inbox,
    inbox_items,
    items,
    logs,
    maps,
    needs,
    occurrences,
    outbox,
    pilots,
    quarantines,
    resource_suggestions,
    results,
    retained_limits,
    run_annotations,
    run_commands,
    runs,
    schedule_refreshes,
    schedules,
    share_usage,
    stale_reports,
    task_groupings,
    tasks,
    to_microseconds,
    usage,
    wakeups,
    worker_crashes,
    workflow_states,
    workflows,
)

_PLACEHOLDER = "\0"  # PostgreSQL does not allow this character in text.
_ARRAY_SEPARATOR = '","'


def format_number_array(values: Sequence[float | None]) -> str:
    """Format numbers or booleans as an array literal. PostgreSQL accepts their JSON spelling, including `null`."""
    return f"{{{to_json(values, inf_nan_mode='constants').decode()[1:-1]}}}"


def format_text_array(values: Sequence[str | None]) -> str:
    """Format strings as an array literal. Invalid strings are left for PostgreSQL to reject."""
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


_COLUMN_DEFAULTS = {"project": DEFAULT_PROJECT, "flags": 0}
"""The defaults of the sparse columns that cannot be NULL."""


@dataclass(frozen=True, slots=True, eq=False)  # Instances are hashed by identity, for use as cache keys.
class _TableWriteSpec:
    """Describes how one list of changes in a `ChangeSet` becomes an INSERT, UPDATE or DELETE on its table.

    Attributes:
        field: The path of the field in a `ChangeSet`, such as `runs.new`.
        operation: The kind of statement.
        table: The table to change.
        columns: The columns for which each row has a value.
        values: Returns the values of one item of the field, in the order of `columns`.
        guards: For an update, the number of leading columns that select the row. The other columns are set.
        ignore_conflicts: Whether an insert leaves an existing row unchanged.
        upsert: Whether an insert replaces an existing row.
        only_if_longer: For an upsert, a column whose new value must be longer than the old one.
        sparse: Groups of columns that are empty in most ticks. An empty group is not sent to the database.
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
        """Return the columns that need not be sent: those of each `sparse` group whose values are all defaults."""
        if not self.sparse:
            return frozenset()
        size = len(columns[0])
        used = {group for index, default, group in _list_sparse_columns(self) if columns[index].count(default) != size}
        return _get_unused_columns(self, frozenset(used))

    def get_change_number_column(self, number: str) -> dict[str, str]:
        """Return `{"changed": number}` if this edit writes tasks, and otherwise an empty dictionary.

        `number` is an SQL expression for the change number, by which clients find recently changed tasks.
        """
        return {"changed": number} if self.table is tasks else {}

    def extract_columns(self, rows: Iterable[Any]) -> Columns:
        """Return the rows as one sequence of database values per column, or an empty list if there are no rows."""
        columns: Columns = list(zip(*map(self.values, rows), strict=True))
        if columns:
            for index, convert in _find_converters(self.table, self.columns):
                columns[index] = [None if value is None else convert(value) for value in columns[index]]
        return columns


@lru_cache
def _list_sparse_columns(edit: _TableWriteSpec) -> list[tuple[int, object, int]]:
    """Return the index, the default and the group number of each sparse column."""
    groups = enumerate(edit.sparse)
    return [(edit.columns.index(name), _COLUMN_DEFAULTS.get(name), n) for n, group in groups for name in group]


@lru_cache
def _get_unused_columns(edit: _TableWriteSpec, used_groups: frozenset[int]) -> frozenset[str]:
    return frozenset(name for n, group in enumerate(edit.sparse) if n not in used_groups for name in group)


def _build_insert_edit(
    field: str, table: Table, values: Callable[[Any], tuple[Any, ...]] | None = None, **options: Any
) -> _TableWriteSpec:
    """Describe an INSERT of a `ChangeSet` field into a table, with all columns except an auto-incremented ID."""
    names = tuple(column.name for column in table.c if column.autoincrement is not True)
    return _TableWriteSpec(field, "insert", table, names, values or attrgetter(*names), **options)


# Runs

_RUN_COLUMNS = get_field_names(RunRow)
_RUN_RULE_COLUMNS = (
    "final_task_count",
    "on_failure",
    "halted",
    "outcome",
    "blocked",
    "cancelled_by_operator",
    "has_files",
    "hidden_tasks",
    "copied_bytes",
)
_SUBMISSION_COLUMNS = (
    "task_class",
    "when_full",
    "is_backfill",
    "is_application",
    "results_url",
    "notify_ended",
    "notify_failed",
    "notify_late",
    "notify_to",
)
_CONCURRENCY_COLUMNS = ("concurrency", "max_runs", "origin_type", "origin_id", "origin_max")
_TIMER_COLUMNS = ("deadline_base_at", "not_before", "expires_at")
_ADMISSION_COLUMNS = ("waits_for", "queue_priority")
_RUN_CHANGES = (
    "state",
    "tasks",
    "unfinished",
    "failed",
    "cancelled",
    "site",
    "site_directory",
    "finished_at",
    "paused_at",
    *_RUN_RULE_COLUMNS,
    *_TIMER_COLUMNS,
    *_ADMISSION_COLUMNS,
    *_CONCURRENCY_COLUMNS,
)
_REVISION_COLUMNS = ("digest", "params", "priority", "max_parallel")
"""Columns that are written only if `RunRow.revised` is set."""
_get_run_change_values = attrgetter("id", *_RUN_CHANGES)
_get_revision_values = attrgetter(*_REVISION_COLUMNS)
_NO_REVISION = (None,) * len(_REVISION_COLUMNS)


def _build_run_update(run: RunRow) -> tuple[Any, ...]:
    return (*_get_run_change_values(run), *(_get_revision_values(run) if run.revised else _NO_REVISION))


_RUN_EDITS = (
    _build_insert_edit("runs.definitions", workflows, ignore_conflicts=True),
    _TableWriteSpec(
        "runs.new",
        "insert",
        runs,
        _RUN_COLUMNS,
        attrgetter(*_RUN_COLUMNS),
        sparse=(
            ("project",),
            ("paused_at",),
            _RUN_RULE_COLUMNS,
            ("groups", "max_parallel"),
            ("force", "check_inputs", "trigger_chain", "target", "submitted_by"),
            ("continues", "first_run", "first_accepted_at", "latest_run", "has_old_names"),
            ("rerun_mode", "selected_tasks", "skip_output"),
            ("env_id", "waits_for_env"),
            ("repeats_work", "used_variables", "lacks_script_files", "has_narrow_inputs", "requests_gpus"),
            _SUBMISSION_COLUMNS,
            _TIMER_COLUMNS,
            _CONCURRENCY_COLUMNS,
            _ADMISSION_COLUMNS,
        ),
    ),
    _TableWriteSpec(
        "runs.updated",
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
    _TableWriteSpec("runs.continued", "update", runs, ("id", "latest_run"), tuple, guards=1),
    _build_insert_edit("runs.annotations", run_annotations, tuple),
)

# Tasks

_TASK_COLUMNS = tuple(column.name for column in tasks.c if column is not tasks.c.changed)
_TASK_CHANGES = (
    "state",
    "unmet_needs",
    "level",
    "ready_at",
    "due_at",
    "attempt",
    "tries",
    "worker",
    "instance_id",
    "dispatched_at",
    "started_at",
    "finished_at",
    "cause",
    "message",
    "exit_code",
    "output",
    "join_verdicts",
    "excused",
    "queued_at",
    "requeues",
    "flags",
    "wait_type",
    "wait_state",
    "files",
    "cache_miss",
    "partial_output_dir",
    "partial_output_host",
    "job_id",
    "node",
    "in_pilot",
    "auto_memory_bytes",
    "named_pool",
    "uncounted_attempts",
)
_WORKER_COLUMNS = ("worker", "instance_id")
_RESULT_COLUMNS = ("started_at", "finished_at", "output")
_FAILURE_COLUMNS = ("cause", "message", "exit_code")
_BRANCH_COLUMNS = ("join_verdicts", "excused")
_FLAG_COLUMNS = ("flags",)
_WAIT_COLUMNS = ("wait_type", "wait_state", "files", "cache_miss")
_SPEC_COLUMNS = (
    "spec", "templated", "kind", "policy", "groups", "priority", "slots", "deadline_at", "fanout", "minus_path_s",
)  # fmt: skip
"""Columns that are written only when a task's spec or its whole definition has changed."""
_TASK_ATTRIBUTES = {
    "spec": "spec.text",
    "policy": "policy.text",
    "groups": "policy.groups_text",
    "wait_state": "wait_state.text",
}
"""The attributes of `TaskRow` that hold the stored form of a column, where their names differ."""
_get_task_change_values = attrgetter(
    "row.run",
    "row.n",
    "old_state",
    "old_attempt",
    *(f"row.{_TASK_ATTRIBUTES.get(name, name)}" for name in _TASK_CHANGES),
)


def _build_task_getter(columns: Iterable[str]) -> Callable[[Any], tuple[Any, ...]]:
    """Return a getter for the values of these columns of a task."""
    return attrgetter(*(_TASK_ATTRIBUTES.get(name, name) for name in columns))


_get_spec_values = _build_task_getter(_SPEC_COLUMNS)
_NO_SPEC = (None,) * len(_SPEC_COLUMNS)


def _build_task_update(change: ConditionalTaskUpdate) -> tuple[Any, ...]:
    key = change.row.scheduling_key if change.spec_changed or change.key_changed else None
    return (
        *_get_task_change_values(change),
        key,
        *(_get_spec_values(change.row) if change.spec_changed else _NO_SPEC),
    )


def _get_edge_values(edge: DependencyEdge) -> tuple[Any, ...]:
    run, upstream, n, condition = edge
    if condition is None:
        return run, upstream, n, None, None
    return run, upstream, n, condition.on, json.dumps(condition.cases) if condition.cases else None


_TASK_EDITS = (
    _TableWriteSpec(
        "tasks.new",
        "insert",
        tasks,
        _TASK_COLUMNS,
        _build_task_getter(_TASK_COLUMNS),
        sparse=(
            _WORKER_COLUMNS + _RESULT_COLUMNS + _FAILURE_COLUMNS,
            ("project",),
            _BRANCH_COLUMNS,
            _FLAG_COLUMNS,
            _WAIT_COLUMNS,
            ("partial_output_dir", "partial_output_host"),
            ("job_id", "node", "in_pilot", "auto_memory_bytes", "named_pool"),
            ("parent",),
        ),
    ),
    _build_insert_edit("tasks.new_needs", needs, _get_edge_values, sparse=(("condition", "cases"),)),
    _TableWriteSpec(
        "tasks.updated",
        "update",
        tasks,
        ("run", "n", "state", "attempt", *_TASK_CHANGES, "scheduling_key", *_SPEC_COLUMNS),
        _build_task_update,
        guards=4,
        sparse=(
            ("scheduling_key",),
            ("worker",),
            ("instance_id",),
            _RESULT_COLUMNS,
            _FAILURE_COLUMNS,
            _BRANCH_COLUMNS,
            _FLAG_COLUMNS,
            _WAIT_COLUMNS,
            ("partial_output_dir", "partial_output_host"),
            ("job_id", "node", "in_pilot", "auto_memory_bytes", "named_pool"),
            _SPEC_COLUMNS,
        ),
    ),
    _build_insert_edit("tasks.groupings", task_groupings, upsert=True),
)

# Maps

_MAP_CHANGES = ("size", "created", "ended", "failed", "is_open", "succeeded", "skipped", "cached")

_MAP_EDITS = (
    _TableWriteSpec("maps.removed_items", "delete", items, ("run", "n", "first"), tuple),
    _build_insert_edit("maps.new_items", items, upsert=True),
    _build_insert_edit("maps.new", maps, upsert=True),
    _TableWriteSpec(
        "maps.updated", "update", maps, ("run", "n", *_MAP_CHANGES), attrgetter("run", "n", *_MAP_CHANGES), guards=2
    ),
)

# Cached results

_RESULT_EDITS = (
    _TableWriteSpec("results.deleted", "delete", results, ("key", "ticket"), tuple),
    _build_insert_edit("results.leases", results, tuple, ignore_conflicts=True),
    _build_insert_edit("results.saved", results, tuple, upsert=True),
    _TableWriteSpec("results.used", "update", results, ResultUse._fields, tuple, guards=2),
)

# Drivers

_STATE_KEY = ("project", "workflow", "holder")

_DRIVER_EDITS = (
    _build_insert_edit("drivers.entries", history),
    _TableWriteSpec("drivers.ended", "delete", history, ("run",), lambda run: (run,)),
    _build_insert_edit("drivers.processes", driver_processes, upsert=True),
    _TableWriteSpec("drivers.ended_processes", "delete", driver_processes, ("run",), lambda run: (run,)),
    _build_insert_edit("drivers.new_states", workflow_states, ignore_conflicts=True),
    _TableWriteSpec("drivers.saved_states", "update", workflow_states, (*_STATE_KEY, "value"), tuple, guards=3),
    _TableWriteSpec("drivers.claimed_states", "update", workflow_states, (*_STATE_KEY, "holder"), tuple, guards=3),
)

# Attempts


_ATTEMPT_EDITS = (
    _build_insert_edit("attempts.ended", attempts),
    _build_insert_edit("attempts.usage", usage, upsert=True),
    _build_insert_edit("attempts.pilots", pilots, tuple, upsert=True),
    _build_insert_edit("attempts.suggestions", resource_suggestions, tuple, ignore_conflicts=True),
    _build_insert_edit("attempts.logs", logs, upsert=True, only_if_longer="text"),
    _build_insert_edit("attempts.stale_reports", stale_reports),
)

# Messages


def _build_outbox_values(entry: tuple[int, Message]) -> tuple[Any, ...]:
    shard, message = entry
    return (
        message.message_id, shard, message.exchange, message.routing_key, message.kind, message.body, message.priority,
        message.mandatory, message.correlation_id, message.headers,
    )  # fmt: skip


_MESSAGE_EDITS = (
    _build_insert_edit("messages.outgoing", outbox, _build_outbox_values),
    _TableWriteSpec("messages.sent_ids", "delete", outbox, ("message_id",), lambda key: (key,)),
    _build_insert_edit("messages.handled", inbox, tuple),
    _build_insert_edit("messages.dead_letters", dead_letters, ignore_conflicts=True),
)

# Commands


_COMMAND_EDITS = (
    _build_insert_edit("commands.new", run_commands, lambda command: (get_run_shard(command.run), *command)),
    _build_insert_edit("commands.audit_entries", audit_entries),
    _TableWriteSpec("commands.done", "delete", run_commands, ("id",), lambda key: (key,)),
)

# Workers


_WORKER_EDITS = (
    _build_insert_edit("workers.crashes", worker_crashes, ignore_conflicts=True),
    _TableWriteSpec("workers.revived", "delete", worker_crashes, ("worker", "instance_id"), tuple),
    _TableWriteSpec("workers.progressed", "delete", worker_crashes, ("run", "n"), tuple),
    _build_insert_edit("workers.quarantines", quarantines, upsert=True),
    _TableWriteSpec("workers.cleared_quarantines", "delete", quarantines, ("host",), lambda key: (key,)),
)

# Limits


_LIMIT_EDITS = (
    _build_insert_edit("limits.retained", retained_limits, tuple, upsert=True),
    _TableWriteSpec("limits.released", "delete", retained_limits, ("run", "n", "name"), tuple),
    _build_insert_edit("limits.share_usage", share_usage, tuple, upsert=True),
)

# Schedules

_SCHEDULE_COLUMNS = ("name", "cursor", "next_at", "due_at", "waiting", "is_lagging")

_SCHEDULE_EDITS = (
    _TableWriteSpec(
        "schedules.updated", "update", schedules, _SCHEDULE_COLUMNS, attrgetter(*_SCHEDULE_COLUMNS), guards=1
    ),
    _build_insert_edit("schedules.occurrences", occurrences, tuple, upsert=True),
    _build_insert_edit("schedules.refreshes", schedule_refreshes, tuple),
    _TableWriteSpec("schedules.done_refreshes", "delete", schedule_refreshes, ("id",), lambda key: (key,)),
)

# Events


_EVENT_EDITS = (
    _build_insert_edit("events.inbox_items", inbox_items),
    _build_insert_edit("events.wakeups", wakeups),
    _TableWriteSpec(
        "events.remaining_wakeups",
        "update",
        wakeups,
        ("id", "n", "followers"),
        attrgetter("id", "n", "followers"),
        guards=1,
    ),
    _TableWriteSpec("events.done_wakeups", "delete", wakeups, ("id",), lambda key: (key,)),
)

# Alerts

_ALERT_FIELDS = get_field_names(Alert)
_ALERT_COLUMNS = ("incident", *_ALERT_FIELDS, "at")
_get_alert_values = attrgetter("incident", *_ALERT_FIELDS)


def _build_alert_values(entry: tuple[Alert, datetime]) -> tuple[Any, ...]:
    alert, at = entry
    return (*_get_alert_values(alert), at)


_ALERT_EDITS = (_TableWriteSpec("alerts", "insert", alerts, _ALERT_COLUMNS, _build_alert_values),)

# All changes

_EDITS = (
    *_RUN_EDITS,
    *_TASK_EDITS,
    *_MAP_EDITS,
    *_RESULT_EDITS,
    *_DRIVER_EDITS,
    *_ATTEMPT_EDITS,
    *_MESSAGE_EDITS,
    *_COMMAND_EDITS,
    *_WORKER_EDITS,
    *_LIMIT_EDITS,
    *_SCHEDULE_EDITS,
    *_EVENT_EDITS,
    *_ALERT_EDITS,
)
_COALESCED_COLUMNS = frozenset({"scheduling_key", *_SPEC_COLUMNS, *_REVISION_COLUMNS})
"""Columns that an update leaves unchanged if their new value is NULL."""
_GUARDED_FIELD = "tasks.updated"


@lru_cache
def _find_converters(table: Table, columns: tuple[str, ...]) -> list[tuple[int, Callable[[Any], int | str]]]:
    """Return the index of each column whose values are stored in another form, with the function that converts them."""
    converters: list[tuple[int, Callable[[Any], int | str]]] = []
    for index, name in enumerate(columns):
        if isinstance(table.c[name].type, TimestampColumnType):
            converters.append((index, to_microseconds))
        elif table.c[name] is tasks.c.scheduling_key:
            converters.append((index, encode_scheduling_key))
        elif isinstance(table.c[name].type, MessageHeadersColumnType):
            converters.append((index, format_headers))
    return converters


_get_edit_rows = attrgetter(*(edit.field for edit in _EDITS))


def _iter_nonempty_edits(changes: ChangeSet) -> Iterator[tuple[_TableWriteSpec, Columns]]:
    for edit, rows in zip(_EDITS, _get_edit_rows(changes), strict=True):
        if rows:
            yield edit, edit.extract_columns(rows)


def split_by_run(changes: ChangeSet) -> dict[RunId, ChangeSet]:
    """Return the changes to the rows of each run. Changes that belong to no run are left out."""
    parts: dict[RunId, ChangeSet] = {}
    for edit, rows in zip(_EDITS, _get_edit_rows(changes), strict=True):
        run_column = "id" if edit.table is runs else "run"
        if run_column not in edit.columns:
            continue
        rows_by_run: dict[RunId, list[Any]] = {}
        for row in rows:
            rows_by_run.setdefault(edit.values(row)[edit.columns.index(run_column)], []).append(row)
        group, name = edit.field.split(".")
        for run, own_rows in rows_by_run.items():
            setattr(getattr(parts.setdefault(run, ChangeSet()), group), name, own_rows)
    return parts


# PostgreSQL

_NEXT_CHANGE = "(SELECT nextval('changes'))"  # A subquery is evaluated once, not once per row.


WRITE_WAL_RECORD = "pg_logical_emit_message(true, 'warrener', '')::text"
"""An SQL expression that changes no table, but makes the commit wait for synchronous standbys."""


NOTICE_CHANNEL = "warrener_runs"
FENCED_MESSAGE = "another scheduler has taken over the shards, or another process has changed the tasks"


def write_to_postgresql(connection: Connection, changes: ChangeSet) -> None:
    """Write a change set within a transaction.

    Raises:
        FencedError: If an epoch or a task's expected state does not match. The transaction is then aborted.
    """
    statement, arguments = build_postgresql_write(changes)
    try:
        if statement:
            connection.exec_driver_sql(statement, tuple(arguments))
    except DBAPIError as error:
        if getattr(error.orig, "sqlstate", None) != _DIVISION_BY_ZERO:
            raise
        raise FencedError(FENCED_MESSAGE) from None


def build_postgresql_write(changes: ChangeSet, *, force_wal: bool = False) -> tuple[str, list[Any]]:
    """Return the single statement that writes a change set, and its arguments. It is empty if nothing is written.

    With `force_wal`, it writes a WAL record even if no row changes.
    """
    epochs = changes.epochs
    arguments: list[Any] = [format_number_array([*epochs]), format_number_array([*epochs.values()])] if epochs else []
    edits: list[tuple[_TableWriteSpec, frozenset[str]]] = []
    for edit, columns in _iter_nonempty_edits(changes):
        empty = edit.find_empty_columns(columns)
        edits.append((edit, empty))
        arguments.extend(
            encode(column)
            for name, encode, column in zip(edit.columns, _get_encoders(edit), columns, strict=True)
            if name not in empty
        )
    if not arguments:
        return f"SELECT {WRITE_WAL_RECORD}" if force_wal else "", []
    statement = _build_postgresql_statement(tuple(edits), fenced=bool(changes.epochs))
    if force_wal:
        statement += f", {WRITE_WAL_RECORD}"
    if changes.notified_shard is not None:
        arguments.append(str(changes.notified_shard))
        statement += f", pg_notify('{NOTICE_CHANNEL}', ${len(arguments)})::text"
    return statement, arguments


@lru_cache
def _get_encoders(edit: _TableWriteSpec) -> tuple[Callable[[Sequence[Any]], Any], ...]:
    """Return, for each column, the function that converts its values to a statement parameter."""
    return tuple(_get_encoder(edit.table.c[name].type) for name in edit.columns)


def _get_encoder(kind: TypeEngine[Any]) -> Callable[[Sequence[Any]], Any]:
    if isinstance(kind, LargeBinary):
        return list  # Binary values are rare, and would double in size as text.
    return format_text_array if isinstance(kind, Text | MessageHeadersColumnType) else format_number_array


def _format_array_parameter(number: int, kind: TypeEngine[Any]) -> str:
    """Format the placeholder of the numbered parameter, cast to an array of the given type."""
    as_text = "" if isinstance(kind, LargeBinary) else "::text"
    return f"${number}{as_text}::{kind.compile(_DIALECT)}[]"


@lru_cache(maxsize=256)
def _build_postgresql_statement(edits: tuple[tuple[_TableWriteSpec, frozenset[str]], ...], *, fenced: bool) -> str:
    """Build the single PostgreSQL statement that writes all of these changes.

    It deliberately fails with a division by zero if another scheduler has taken over a shard or changed a task.
    """
    expressions: list[str] = []
    checks: list[str] = []
    number = 1
    if fenced:
        # Lock the rows in shard order, as schedulers do when they acquire shards. The shared lock blocks a new leader
        # until this transaction commits, but does not block this scheduler's own lease renewal.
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
            f'"{edit.field}" AS ({_STATEMENT_BUILDERS[edit.operation](edit, given, ", ".join(arrays))} RETURNING 1)'
        )
        if edit.field == _GUARDED_FIELD:
            checks.append(f'(SELECT count(*) FROM "{edit.field}") = cardinality({arrays[0]})')
        number += len(given)
    return f"WITH {', '.join(expressions)} SELECT 1 / ({' AND '.join(checks) or 'true'})::int"


def _build_insert(edit: _TableWriteSpec, given: Sequence[str], arrays: str) -> str:
    numbered = edit.get_change_number_column(_NEXT_CHANGE)
    rows = f"SELECT {', '.join(['*', *numbered.values()])} FROM unnest({arrays})"
    return f"INSERT INTO {edit.table.name} ({_format_columns([*given, *numbered])}) {rows}{_format_on_conflict(edit)}"


def _build_update(edit: _TableWriteSpec, given: Sequence[str], arrays: str) -> str:
    values = [f"v{index}" for index in range(len(given))]
    pairs = list(zip(given, values, strict=True))
    condition = " AND ".join(f't."{name}" = {value}' for name, value in pairs[: edit.guards])
    omitted = [(name, "DEFAULT") for name in edit.columns if name not in given and name not in _COALESCED_COLUMNS]
    changed = _format_assignments(
        [*pairs[edit.guards :], *omitted, *edit.get_change_number_column(_NEXT_CHANGE).items()], "t"
    )
    return (
        f"UPDATE {edit.table.name} AS t SET {changed} FROM unnest({arrays}) AS v ({', '.join(values)}) WHERE "
        f"{condition}"
    )


def _build_delete(edit: _TableWriteSpec, given: Sequence[str], arrays: str) -> str:
    if len(given) == 1:
        return f"DELETE FROM {edit.table.name} WHERE {_format_columns(given)} = ANY({arrays})"
    return f"DELETE FROM {edit.table.name} WHERE ({_format_columns(given)}) IN (SELECT * FROM unnest({arrays}))"


def _format_assignments(pairs: Sequence[tuple[str, str]], table: str) -> str:
    return ", ".join(
        f'"{name}" = coalesce({value}, {table}."{name}")' if name in _COALESCED_COLUMNS else f'"{name}" = {value}'
        for name, value in pairs
    )


def _format_on_conflict(edit: _TableWriteSpec) -> str:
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


_STATEMENT_BUILDERS: dict[str, Callable[[_TableWriteSpec, Sequence[str], str], str]] = {
    "insert": _build_insert,
    "update": _build_update,
    "delete": _build_delete,
}


# SQLite

_CURRENT_CHANGE = "(SELECT changes FROM installation)"
_INCREMENT_CHANGE = (
    "UPDATE installation SET changes = coalesce(changes, 0) + 1 WHERE ? = (SELECT count(*) FROM json_each(?) AS ours"
    " CROSS JOIN shards ON shard = CAST(ours.key AS INTEGER) AND epoch = ours.value)"
)


def execute_on_sqlite(connection: Connection, statement: str, rows: Iterable[Sequence[Any]] | None = None) -> int:
    """Execute a statement, once for each row of parameters if there are any, and return the number of changed rows.

    This bypasses SQLAlchemy, which would take longer than SQLite does, but it raises SQLAlchemy's exceptions.
    """
    driver = cast("sqlite3.Connection", connection.connection.dbapi_connection)
    try:
        return (driver.execute(statement) if rows is None else driver.executemany(statement, rows)).rowcount
    except sqlite3.Error as error:
        raise DBAPIError.instance(statement, None, error, sqlite3.Error) from error


def take_change_number(connection: Connection) -> int:
    """Return a new change number, for tasks that are updated without a change set."""
    if connection.dialect.name == "postgresql":
        return int(connection.exec_driver_sql(f"SELECT {_NEXT_CHANGE}").scalar_one())
    increment_change_number(connection, {})
    return int(connection.exec_driver_sql(f"SELECT {_CURRENT_CHANGE}").scalar_one())


def increment_change_number(connection: Connection, epochs: Mapping[int, int]) -> bool:
    """Increment the counter that numbers task changes, if this scheduler still leads its shards at these epochs.

    One statement therefore serves as both the counter update and the fencing check.

    Returns:
        Whether all epochs are current.
    """
    return bool(execute_on_sqlite(connection, _INCREMENT_CHANGE, [(len(epochs), to_json(dict(epochs)).decode())]))


def write_to_sqlite(connection: Connection, changes: ChangeSet) -> None:
    """Write a change set with one statement per kind of change.

    Raises:
        FencedError: If a task is no longer in its expected state and attempt.
    """
    for edit, columns in _iter_nonempty_edits(changes):
        empty = edit.find_empty_columns(columns)
        given = [column for name, column in zip(edit.columns, columns, strict=True) if name not in empty]
        given = [*given[edit.guards :], *given[: edit.guards]]  # In an update, SET precedes WHERE.
        written = execute_on_sqlite(connection, _build_sqlite_statement(edit, empty), zip(*given, strict=True))
        if edit.field == _GUARDED_FIELD and written != len(changes.tasks.updated):
            missed = len(changes.tasks.updated) - written
            raise FencedError(f"{missed} of {len(changes.tasks.updated)} tasks were changed by another process")


def _format_default(name: str) -> str:
    return repr(_COLUMN_DEFAULTS[name]) if name in _COLUMN_DEFAULTS else "NULL"


@lru_cache(maxsize=256)
def _build_sqlite_statement(edit: _TableWriteSpec, empty: frozenset[str]) -> str:
    pairs = [(name, "?") for name in edit.columns if name not in empty]  # Python 3.12.0 to 3.12.3 warns about `?1`.
    pairs += [(name, _format_default(name)) for name in sorted(empty - _COALESCED_COLUMNS)]
    pairs += edit.get_change_number_column(_CURRENT_CHANGE).items()
    names = _format_columns([name for name, _ in pairs])
    values = ", ".join(value for _, value in pairs)
    condition = " AND ".join(f'"{name}" = {value}' for name, value in pairs[: edit.guards or len(pairs)])
    if edit.operation == "insert":
        return f"INSERT INTO {edit.table.name} ({names}) VALUES ({values}){_format_on_conflict(edit)}"
    if edit.operation == "delete":
        return f"DELETE FROM {edit.table.name} WHERE {condition}"
    return (
        f"UPDATE {edit.table.name} SET {_format_assignments(pairs[edit.guards :], edit.table.name)} WHERE {condition}"
    )
