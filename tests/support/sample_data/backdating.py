"""Spread the sample runs over the past week, and stretch each from seconds to the time that real work would take.

The order of the runs, and the proportions of the times within each run, stay as they really were.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from random import Random

from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Connection,
    Double,
    Table,
    bindparam,
    case,
    cast,
    func,
    select,
    type_coerce,
    update,
)

from warrener.messages.usage_and_progress import ResourceUsage
from warrener.model.alerts import AlertKind
from warrener.model.ids import get_creation_key
from warrener_services.control_plane.db import tables

_DURATIONS = {
    "variant-calling": timedelta(minutes=95),
    "model-sweep": timedelta(minutes=70),
    "satellite-ingest": timedelta(minutes=24),
    "daily-sales": timedelta(minutes=11),
}
_DEFAULT_DURATION = timedelta(minutes=3)
_RUN_ID_LENGTH = 16
_RUN_COLUMNS = ("root", "run")
"""The columns that say to which run a row belongs."""
_UNCHANGED_COLUMNS = ("logical_time", "due_at", "deadline_at", "not_before", "expires_at")


def backdate_runs(connection: Connection) -> None:
    """Change the times of all runs and their alerts, and make the resource usage of jobs fit the new times."""
    rng, now, runs = Random(0), datetime.now(UTC), tables.runs
    rows = sorted(connection.execute(select(runs)), key=lambda row: get_creation_key(row.id))
    finished = [row for row in rows if row.finished_at]
    unfinished = [row for row in rows if not row.finished_at]
    moves: list[Mapping[str, object]] = []
    for group, oldest, newest in (
        (finished, timedelta(days=7), timedelta(hours=3)),
        (unfinished, timedelta(minutes=55), timedelta(minutes=4)),
    ):
        for index, row in enumerate(reversed(group)):
            age = newest + (oldest - newest) * ((index + rng.random() / 3) / len(group)) ** 1.5
            duration = _DURATIONS.get(row.workflow, _DEFAULT_DURATION) * rng.uniform(0.7, 1.3)
            factor = (duration if row.finished_at else age) / ((row.finished_at or now) - row.accepted_at)
            old_us, new_us = tables.to_microseconds(row.accepted_at), tables.to_microseconds(now - age)
            moves.append({"run_id": row.id, "old_us": old_us, "new_us": new_us, "factor": factor})
            if row.logical_time and abs(row.logical_time - row.accepted_at) < timedelta(minutes=1):
                # A run that was started by hand has the time of its submission as its logical time.
                connection.execute(update(runs).where(runs.c.id == row.id).values(logical_time=now - age))
    for table in tables.metadata.tables.values():
        _move_times(connection, table, moves)
    _scale_usage(connection, rng)


def _move_times(connection: Connection, table: Table, moves: Sequence[Mapping[str, object]]) -> None:
    """In the rows of each `run_id`, move the time `old_us` to `new_us`, and multiply distances from it by `factor`."""
    run = _find_run_id(table)
    old_us, new_us = bindparam("old_us", type_=BigInteger), bindparam("new_us", type_=BigInteger)
    factor = bindparam("factor", type_=Double)
    values = {
        name: cast((type_coerce(table.c[name], BigInteger) - old_us) * factor, BigInteger) + new_us
        for name in _list_time_columns(table)
    }
    if run is not None and values:
        connection.execute(update(table).where(run == bindparam("run_id")).values(values), moves)


def _find_run_id(table: Table) -> ColumnElement[str] | None:
    """Return the expression for the run to which a table's row belongs, or `None` if the table has no such rows."""
    if table is tables.runs:
        return table.c.id
    if table is tables.alerts:
        # The subject is `RUN` or `RUN/TASK`, except that an unmet requirement names its run only in its command.
        explained_run = func.replace(table.c.suggested_command, "warrener why ", "")
        return case(
            (table.c.kind == AlertKind.NO_MATCH, explained_run), else_=func.substr(table.c.subject, 1, _RUN_ID_LENGTH)
        )
    return next((table.c[name] for name in _RUN_COLUMNS if name in table.c), None)


def _list_time_columns(table: Table) -> list[str]:
    return [
        column.name
        for column in table.c
        if isinstance(column.type, tables.TimestampColumnType) and column.name not in _UNCHANGED_COLUMNS
    ]


def _scale_usage(connection: Connection, rng: Random) -> None:
    usage, tasks = tables.usage, tables.tasks
    query = select(usage, tasks.c.started_at, tasks.c.finished_at).where(
        usage.c.run == tasks.c.run, usage.c.n == tasks.c.n, usage.c.usage.is_not(None), tasks.c.started_at.is_not(None)
    )
    for row in connection.execute(query).all():
        used = ResourceUsage.model_validate_json(row.usage)
        seconds = ((row.finished_at or datetime.now(UTC)) - row.started_at).total_seconds()
        scaled = {
            "cpu_s": round(seconds * (used.requested.cpus or 1) * rng.uniform(0.55, 0.95), 1),
            "memory_bytes": int((used.requested.memory_bytes or 2**29) * rng.uniform(0.3, 0.9)),
        }
        connection.execute(
            update(usage)
            .where(usage.c.run == row.run, usage.c.n == row.n, usage.c.attempt == row.attempt)
            .values(usage=used.model_copy(update=scaled).model_dump_json(exclude_defaults=True))
        )
