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
from warrener.core.errors import Fenced
from warrener.core.ids import DEFAULT_PROJECT, shard_of
from warrener.db.base import Changes
from warrener.db.rows.diagnostics import ParkedMessage
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskChange
from warrener.db.tables import (
    Moment,
    alerts,
    attempts,
    backfills,
    charges,
    deaths,
    fires,
    holds,
    inbox,
    intents,
    interventions,
    items,
    kept_limits,
    logs,
    maps,
    marks,
    memos,
    needs,
    outbox,
    parked,
    penalties,
    runs,
    schedules,
    stirs,
    strays,
    tasks,
    to_microseconds,
    usage,
    wakeups,
    workflows,
)
from warrener.scheduling.alerts import Alert

_GAP = "\0"  # PostgreSQL takes no text with this character
_BETWEEN = '","'


def numbers_text(values: Sequence[float | None]) -> str:
    """Write an array of numbers or truth values. PostgreSQL reads them as JSON spells them, `null` too."""
    return f"{{{to_json(values, inf_nan_mode='constants').decode()[1:-1]}}}"


def texts_text(values: Sequence[str | None]) -> str:
    """Write an array of texts. PostgreSQL itself refuses invalid ones."""
    if None not in values:
        joined = _GAP.join(values)  # type: ignore[arg-type]
        if joined.count(_GAP) == len(values) - 1:
            return f'{{"{_escaped(joined).replace(_GAP, _BETWEEN)}"}}'
    return f"{{{','.join(['NULL' if value is None else _quoted(value) for value in values])}}}"


def _quoted(text: str) -> str:
    return f'"{_escaped(text)}"'


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"')


# ruff: noqa: S608 - the names of our own tables and columns; every value is a parameter


Columns = list[Sequence[Any]]
_DIVISION_BY_ZERO = "22012"
_DIALECT = postgresql.dialect()  # type: ignore[no-untyped-call]

_RUN = tuple(field.name for field in fields(RunRow) if field.init)
_TASK = tuple(column.name for column in tasks.c if column is not tasks.c.changed)
_RULED = ("closing", "on_failure", "outcome", "blocked", "cancelled_by_operator", "stale_outputs")
_SUBMITTED = ("task_class", "retry_class", "when_full", "notify")
_BOUNDS = ("concurrency", "most_runs", "origin", "origin_max", "origin_workflow")
_TIMED = ("counts_from", "not_before", "expires_at")
_QUEUED = ("waits_for", "queue_priority", "previous_state", "previous_finished_at", "rerun_pending")
_SCHEDULE = ("name", "cursor", "next_at", "due_at", "waiting", "filled_to", "is_troubled")
_BACKFILL = ("id", "cursor", "started", "existing", "refused", "finished_at")
_RUN_CHANGES = (
    "state", "tasks", "unfinished", "failed", "cancelled", "site", "finished_at", "paused_at", *_RULED, *_TIMED,
    *_QUEUED, *_BOUNDS,
)  # fmt: skip
_TASK_CHANGES = (
    "state", "unmet", "level", "ready_at", "due_at", "attempt", "tries", "worker", "boot", "ordered_at", "started_at",
    "finished_at", "cause", "message", "exit_code", "output", "joined", "excused", "queued_at", "first_attempt",
    "requeues",
)  # fmt: skip


_HELD = ("worker", "boot")
_ENDED = ("started_at", "finished_at", "output")
_FAILED = ("cause", "message", "exit_code")
_BRANCHED = ("joined", "excused", "first_attempt")
_MAP_CHANGES = ("size", "made", "ended", "failed", "is_open")
_REWRITTEN = (
    "section", "templated", "kind", "policy", "priority", "weight", "deadline_at", "fanout", "minus_path_s",
)  # fmt: skip
"""Written when the section of a task, or its whole form, has changed; otherwise these columns stay as they are."""
_REVISED = ("digest", "params", "priority", "groups")
"""The same for a run that was revised."""
_KEPT = frozenset({"lane", *_REWRITTEN, *_REVISED})


@dataclass(frozen=True, slots=True, eq=False)  # caches find it by its identity
class _Edit:
    """One field of `Changes`: rows of a table to insert, update, or delete.

    `columns`: those of the table that each given row has a value for; an update finds its row by the first `guards` of
    them, and sets the others. `once`: a row that is there already stays as it is. `anew`: it is replaced; with
    `longer`, only if that column is longer than before. `sparse`: groups of columns that most ticks have nothing for;
    PostgreSQL is not given a group without a single value.
    """

    field: str
    how: Literal["insert", "update", "delete"]
    table: Table
    columns: tuple[str, ...]
    values: Callable[[Any], tuple[Any, ...]]
    guards: int = 0
    once: bool = False
    anew: bool = False
    longer: str = ""
    sparse: tuple[tuple[str, ...], ...] = ()

    def empty(self, columns: Columns) -> frozenset[str]:
        """Return the columns of the sparse groups without any value."""
        by_name = dict(zip(self.columns, columns, strict=True))
        groups = (group for group in self.sparse if all(_holds_nothing(by_name[name], name) for name in group))
        return frozenset(name for group in groups for name in group)

    def numbered(self, number: str) -> dict[str, str]:
        """Return the column of the change number with this expression, if the table has one."""
        return {"changed": number} if self.table is tasks else {}

    def given(self, changes: Changes) -> Columns:
        """Return the rows by columns, in the databases' form; empty without rows."""
        columns: Columns = list(zip(*map(self.values, getattr(changes, self.field)), strict=True))
        if columns:
            for place in _moments(self.table, self.columns):
                columns[place] = [None if moment is None else to_microseconds(moment) for moment in columns[place]]
        return columns


def _holds_nothing(column: Sequence[Any], name: str) -> bool:
    return column.count(DEFAULT_PROJECT if name == "project" else None) == len(column)


def _outgoing(posted: tuple[int, Message]) -> tuple[Any, ...]:
    shard, message = posted
    return (
        message.message_id, shard, message.exchange, message.routing_key, message.kind, message.body, message.priority,
        message.mandatory, message.correlation_id, json.dumps(dict(message.headers)),
    )  # fmt: skip


_moved = attrgetter("row.run", "row.n", "was", "was_attempt", *(f"row.{name}" for name in _TASK_CHANGES))


def _attributes(columns: Iterable[str]) -> Callable[[Any], tuple[Any, ...]]:
    """Return what reads the columns of a task; `lane` has its whole line."""
    return attrgetter(*("line" if name == "lane" else name for name in columns))


_form = attrgetter(*_REWRITTEN)
_NO_FORM = (None,) * len(_REWRITTEN)


def _change(change: TaskChange) -> tuple[Any, ...]:
    line = change.row.line if change.rewritten or change.relined else None
    return (*_moved(change), line, *(_form(change.row) if change.rewritten else _NO_FORM))


_moved_run = attrgetter("id", *_RUN_CHANGES)
_revision = attrgetter(*_REVISED)
_NO_REVISION = (None,) * len(_REVISED)


def _changed_run(run: RunRow) -> tuple[Any, ...]:
    return (*_moved_run(run), *(_revision(run) if run.revised else _NO_REVISION))


def _parked(row: ParkedMessage) -> tuple[Any, ...]:
    return (
        row.message_id, row.reason, row.exchange, row.routing_key, row.kind, row.body, json.dumps(dict(row.headers)),
        row.at, row.project,
    )  # fmt: skip


_ALERT = ("episode", *(field.name for field in fields(Alert)), "at")
_alert_fields = attrgetter(*_ALERT[:-1])


def _alerted(one: tuple[Alert, datetime]) -> tuple[Any, ...]:
    alert, at = one
    return (*_alert_fields(alert), at)


def _rows(field: str, table: Table, values: Callable[[Any], tuple[Any, ...]] | None = None, **how: Any) -> _Edit:
    """Insert rows; the database gives an id that counts up."""
    names = tuple(column.name for column in table.c if column.autoincrement is not True)
    return _Edit(field, "insert", table, names, values or attrgetter(*names), **how)


_PARTS = (
    _rows("definitions", workflows, once=True),
    _Edit("new_runs", "insert", runs, _RUN, attrgetter(*_RUN),
          sparse=(("project",), ("paused_at",), _RULED, ("groups",), ("parent", "parent_n"), _SUBMITTED, _TIMED,
                  _BOUNDS, _QUEUED)),
    _Edit("new_tasks", "insert", tasks, _TASK, _attributes(_TASK),
          sparse=(_HELD + _ENDED + _FAILED, ("project",), _BRANCHED, ("parent",))),
    _rows("needs", needs, tuple, sparse=(("condition",),)),
    _Edit("tasks", "update", tasks, ("run", "n", "state", "attempt", *_TASK_CHANGES, "lane", *_REWRITTEN), _change,
          guards=4, sparse=(("lane",), ("worker",), ("boot",), _ENDED, _FAILED, _BRANCHED, _REWRITTEN)),
    _Edit("runs", "update", runs, ("id", *_RUN_CHANGES, *_REVISED), _changed_run, guards=1,
          sparse=(("paused_at",), _RULED, _TIMED, _QUEUED, _BOUNDS, _REVISED)),
    _Edit("cut", "delete", needs, ("run", "upstream", "n"), tuple),
    _rows("edges", needs, tuple, anew=True),
    _Edit("old_items", "delete", items, ("run", "n", "first"), tuple),
    _rows("new_items", items, anew=True),
    _rows("new_maps", maps, anew=True),
    _Edit("maps", "update", maps, ("run", "n", *_MAP_CHANGES), attrgetter("run", "n", *_MAP_CHANGES), guards=2),
    _rows("attempts", attempts),
    _rows("usage", usage, anew=True),
    _rows("marks", marks, tuple),
    _rows("posted", outbox, _outgoing),
    _Edit("sent", "delete", outbox, ("message_id",), lambda one: (one,)),
    _rows("handled", inbox, tuple),
    _rows("wanted", intents, lambda one: (shard_of(one.run), *one, None)),
    _rows("interventions", interventions),
    _Edit("done", "delete", intents, ("id",), lambda one: (one,)),
    _Edit("deferred", "update", intents, ("id", "deferred"), tuple, guards=1),
    _rows("logs", logs, anew=True, longer="text"),
    _rows("strays", strays),
    _rows("parked", parked, _parked, once=True),
    _Edit("alerts", "insert", alerts, _ALERT, _alerted),
    _rows("deaths", deaths, once=True),
    _Edit("returned", "delete", deaths, ("boot",), lambda one: (one,)),
    _Edit("pardoned", "delete", deaths, ("run",), lambda one: (one,)),
    _rows("penalties", penalties, anew=True),
    _Edit("cleared", "delete", penalties, ("host",), lambda one: (one,)),
    _rows("kept", kept_limits, tuple, anew=True),
    _Edit("given_back", "delete", kept_limits, ("run", "n", "name"), tuple),
    _Edit("lapsed", "delete", holds, ("id", "until"), attrgetter("id", "until")),
    _rows("charges", charges, tuple, anew=True),
    _Edit("schedules", "update", schedules, _SCHEDULE, attrgetter(*_SCHEDULE), guards=1),
    _Edit("backfills", "update", backfills, _BACKFILL, attrgetter(*_BACKFILL), guards=1),
    _rows("fires", fires, tuple, anew=True),
    _rows("stirred", stirs, tuple),
    _Edit("heeded", "delete", stirs, ("id",), lambda one: (one,)),
    _rows("memos", memos),
    _rows("wakeups", wakeups),
    _Edit("woken", "delete", wakeups, ("id",), lambda one: (one,)),
)  # fmt: skip
LOCKED = tuple(dict.fromkeys(["shards", *(part.table.name for part in _PARTS)]))
"""The tables in the order in which a scheduler locks them. A program that needs several tables for itself locks them in
this order."""
_GUARDED = "tasks"


@lru_cache
def _moments(table: Table, columns: tuple[str, ...]) -> tuple[int, ...]:
    return tuple(place for place, name in enumerate(columns) if isinstance(table.c[name].type, Moment))


def _filled(changes: Changes) -> Iterator[tuple[_Edit, Columns]]:
    for part in _PARTS:
        if getattr(changes, part.field):
            yield part, part.given(changes)


# ── PostgreSQL ───────────────────────────────────────────────────────────────────────────────────────────────────────

_NEXT_CHANGE = "(SELECT nextval('changes'))"  # as a subquery it is drawn once, not for each row


def write_to_postgresql(connection: Connection, changes: Changes) -> None:
    """Write in one statement. Raises Fenced; the statement has failed then, and the transaction with it."""
    epochs = changes.epochs
    arguments: list[Any] = [numbers_text([*epochs]), numbers_text([*epochs.values()])] if epochs else []
    parts: list[tuple[_Edit, frozenset[str]]] = []
    for part, columns in _filled(changes):
        empty = part.empty(columns)
        parts.append((part, empty))
        arguments.extend(
            given(column)
            for name, given, column in zip(part.columns, _writers(part), columns, strict=True)
            if name not in empty
        )
    if not arguments:
        return
    statement = _statement(tuple(parts), fenced=bool(changes.epochs))
    try:
        connection.exec_driver_sql(statement, tuple(arguments))
    except DBAPIError as error:
        if getattr(error.orig, "sqlstate", None) != _DIVISION_BY_ZERO:
            raise
        raise Fenced("shards belong to another scheduler by now, or tasks were changed by another program") from None


@lru_cache
def _writers(part: _Edit) -> tuple[Callable[[Sequence[Any]], Any], ...]:
    """Return the function that makes the parameter of each column."""
    return tuple(_writer(part.table.c[name].type) for name in part.columns)


def _writer(kind: TypeEngine[Any]) -> Callable[[Sequence[Any]], Any]:
    if isinstance(kind, LargeBinary):
        return list  # few, and twice as long as text
    return texts_text if isinstance(kind, Text) else numbers_text


def _array(number: int, kind: TypeEngine[Any]) -> str:
    """Write the parameter of that number as an array of values of a type."""
    as_text = "" if isinstance(kind, LargeBinary) else "::text"
    return f"${number}{as_text}::{kind.compile(_DIALECT)}[]"


@lru_cache(maxsize=256)
def _statement(parts: tuple[tuple[_Edit, frozenset[str]], ...], *, fenced: bool) -> str:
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
    for part, empty in parts:
        given = [name for name in part.columns if name not in empty]
        arrays = [_array(place, part.table.c[name].type) for place, name in enumerate(given, start=number)]
        expressions.append(f"{part.field}_ AS ({_EXPRESSIONS[part.how](part, given, ', '.join(arrays))} RETURNING 1)")
        if part.field == _GUARDED:
            checks.append(f"(SELECT count(*) FROM {part.field}_) = cardinality({arrays[0]})")
        number += len(given)
    return f"WITH {', '.join(expressions)} SELECT 1 / ({' AND '.join(checks) or 'true'})::int"


def _insert(part: _Edit, given: Sequence[str], arrays: str) -> str:
    numbered = part.numbered(_NEXT_CHANGE)
    rows = f"SELECT {', '.join(['*', *numbered.values()])} FROM unnest({arrays})"
    return f"INSERT INTO {part.table.name} ({_listed([*given, *numbered])}) {rows}{_where_there(part)}"


def _update(part: _Edit, given: Sequence[str], arrays: str) -> str:
    values = [f"v{place}" for place in range(len(given))]
    pairs = list(zip(given, values, strict=True))
    found = " AND ".join(f't."{name}" = {value}' for name, value in pairs[: part.guards])
    nothing = [(name, "NULL") for name in part.columns if name not in given and name not in _KEPT]
    changed = _set([*pairs[part.guards :], *nothing, *part.numbered(_NEXT_CHANGE).items()], "t")
    return f"UPDATE {part.table.name} AS t SET {changed} FROM unnest({arrays}) AS v ({', '.join(values)}) WHERE {found}"


def _delete(part: _Edit, given: Sequence[str], arrays: str) -> str:
    if len(given) == 1:
        return f"DELETE FROM {part.table.name} WHERE {_listed(given)} = ANY({arrays})"
    return f"DELETE FROM {part.table.name} WHERE ({_listed(given)}) IN (SELECT * FROM unnest({arrays}))"


def _set(pairs: Sequence[tuple[str, str]], table: str) -> str:
    return ", ".join(
        f'"{name}" = coalesce({value}, {table}."{name}")' if name in _KEPT else f'"{name}" = {value}'
        for name, value in pairs
    )


def _where_there(part: _Edit) -> str:
    if not part.anew:
        return " ON CONFLICT DO NOTHING" if part.once else ""
    key = [column.name for column in part.table.primary_key.columns]
    changed = ", ".join(f'"{name}" = excluded."{name}"' for name in part.columns if name not in key)
    if part.longer:
        changed += f' WHERE length(excluded."{part.longer}") > length({part.table.name}."{part.longer}")'
    return f" ON CONFLICT ({_listed(key)}) DO UPDATE SET {changed}"


def _listed(columns: Sequence[str]) -> str:
    return ", ".join(f'"{name}"' for name in columns)


_EXPRESSIONS: dict[str, Callable[[_Edit, Sequence[str], str], str]] = {
    "insert": _insert,
    "update": _update,
    "delete": _delete,
}


# ── SQLite ───────────────────────────────────────────────────────────────────────────────────────────────────────────

_THIS_CHANGE = "(SELECT changes FROM deployment)"
_COUNT_CHANGE = (
    "UPDATE deployment SET changes = coalesce(changes, 0) + 1 WHERE ? = (SELECT count(*) FROM json_each(?) AS ours"
    " CROSS JOIN shards ON shard = CAST(ours.key AS INTEGER) AND epoch = ours.value)"
)


def count_change(connection: Connection, epochs: Mapping[int, int]) -> bool:
    """Draw the next change number if these epochs hold, and tell whether they do: one statement is the fence, too."""
    return bool(connection.exec_driver_sql(_COUNT_CHANGE, (len(epochs), json.dumps(dict(epochs)))).rowcount)


def write_to_sqlite(connection: Connection, changes: Changes) -> None:
    """Write one statement for each sort of rows. Raises Fenced when a guard does not hold."""
    for part, columns in _filled(changes):
        if part.how == "update":
            columns = [*columns[part.guards :], *columns[: part.guards]]  # noqa: PLW2901 - SET stands before WHERE
        written = connection.exec_driver_sql(_statement_for_rows(part), list(zip(*columns, strict=True)))
        if part.field == _GUARDED and written.rowcount != len(changes.tasks):
            missed = len(changes.tasks) - written.rowcount
            raise Fenced(f"{missed} of {len(changes.tasks)} tasks were changed by another program")


@lru_cache
def _statement_for_rows(part: _Edit) -> str:
    pairs = [(name, "?") for name in part.columns]  # never `?1`: Python 3.12.0 to 3.12.3 warns of it
    pairs += part.numbered(_THIS_CHANGE).items()
    names, values = _listed([name for name, _ in pairs]), ", ".join(value for _, value in pairs)
    found = " AND ".join(f'"{name}" = {value}' for name, value in pairs[: part.guards or len(pairs)])
    if part.how == "insert":
        return f"INSERT INTO {part.table.name} ({names}) VALUES ({values}){_where_there(part)}"
    if part.how == "delete":
        return f"DELETE FROM {part.table.name} WHERE {found}"
    return f"UPDATE {part.table.name} SET {_set(pairs[part.guards :], part.table.name)} WHERE {found}"
