"""Rows of finished runs: read for the archive, and dropped, a bounded number at a time."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from functools import lru_cache
from typing import Any

from sqlalchemy import (
    Column,
    ColumnElement,
    Connection,
    Table,
    and_,
    bindparam,
    delete,
    exists,
    func,
    select,
    text,
    tuple_,
    update,
)
from sqlalchemy.dialects import postgresql, sqlite

from warrener.core.errors import Refused
from warrener.core.field_types import storable
from warrener.core.ids import RunId, RunKey, shard_of
from warrener.core.run_states import FINAL
from warrener.core.task_states import FINAL as OVER
from warrener.db.batch_parameters import Rows, one_of
from warrener.db.queries.commands import is_wanted
from warrener.db.rows.retention import PastRow
from warrener.db.rows.schedules import schedule_name
from warrener.db.tables import (
    Moment,
    alerts,
    attempts,
    deaths,
    deployed,
    fires,
    interventions,
    items,
    letters,
    logs,
    maps,
    marks,
    needs,
    parked,
    run_outcomes,
    runs,
    shards,
    strays,
    tasks,
    usage,
    waits,
    workflows,
)

_PARTS = (tasks, needs, maps, items, attempts, usage, deaths, strays, interventions, logs, marks, waits)
"""The tables with rows of a run, in the order of dropping. Tasks go first: a run that lacks some cannot be retried."""

MAX_OUTCOMES = 10_000
"""How many outcomes are kept for each workflow after its runs have left the store."""

_PAGES_AT_ONCE = 500
"""A page has 4 KiB."""

_UNUSED = ~exists().where(runs.c.digest == workflows.c.digest) & ~exists().where(
    deployed.c.digest == workflows.c.digest
)

_FIRE_OF_RUN = update(fires).where(
    fires.c.schedule == bindparam("name"), fires.c.logical_time == bindparam("time"), fires.c.run == bindparam("id")
)

_TABLES = {table.name: table for table in (*_PARTS, runs)}
_ARCHIVED = {workflows.name: workflows, **_TABLES}
_SAME_RUN = ("owner", "project", "key", "digest", "state", "tasks", "finished_at")
_AT_REST: Mapping[str, Mapping[str, Any]] = {
    tasks.name: {"due_at": None},
    maps.name: {"is_open": False},
    waits.name: {"is_open": False, "due_at": None},
}
"""The values that keep a scheduler from acting on the rows of a finished run."""


class SqlPast:
    """Queries over the rows of finished runs."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def find(self, shard: int, before: datetime, limit: int) -> Sequence[PastRow]:
        over = self._connection.execute(
            select(runs.c.id, runs.c.finished_at, runs.c.tasks)
            .where(runs.c.shard == shard, runs.c.finished_at.is_not(None), runs.c.finished_at < before)
            .where(_has_stayed(before), ~is_wanted())
            .order_by(runs.c.finished_at, runs.c.id)
            .limit(limit)
        ).all()
        ends: dict[str, datetime] = {}
        expected = 0
        for run, finished_at, number in over:
            expected += number + 1
            if ends and expected > limit:
                break
            ends[run] = finished_at
        found: list[PastRow] = []
        for table in _PARTS:
            left = limit - len(found)
            found += self._rows(table, table.c.run, ends, left + 1)
            if len(found) > limit:
                return found[:limit]  # the rest, and the runs themselves, another time
        return [*found, *self._definitions(ends), *self._rows(runs, runs.c.id, ends, len(ends))]

    def drop(self, rows: Sequence[PastRow], before: datetime) -> None:
        over = self._still_over({row.run for row in rows}, before)
        leaving = [row.run for row in rows if row.table == runs.name and row.run in over]
        self._tell_fires(leaving)
        self._keep_outcomes(leaving)
        for name, table in _TABLES.items():
            keys = [_key_of(table, row) for row in rows if row.table == name and row.run in over]
            if keys:
                found, given = _is_one_of(table, self._connection.dialect.name)
                self._connection.execute(delete(table).where(found), given.bind(keys))

    def _tell_fires(self, leaving: Collection[RunId]) -> None:
        """Keep the ends of runs with their fires: a window may reach further back than the store keeps runs."""
        among, given = one_of(self._connection, runs.c.id, leaving)
        query = select(
            runs.c.id, runs.c.project, runs.c.workflow, runs.c.logical_time, runs.c.state, runs.c.finished_at
        )
        ends = [
            {"name": schedule_name(project, name), "time": time, "id": run, "run_state": state, "run_finished_at": end}
            for run, project, name, time, state, end in self._connection.execute(query.where(among), given)
            if time is not None
        ]
        if ends:
            self._connection.execute(_FIRE_OF_RUN, ends)

    def _keep_outcomes(self, leaving: Collection[RunId]) -> None:
        """Record how runs ended, so that a task that awaits them decides as it would have before they left."""
        among, given = one_of(self._connection, runs.c.id, leaving)
        rows = [
            {
                "run": run.id, "workflow": schedule_name(run.project, run.workflow), "state": run.state,
                "time": run.logical_time or run.accepted_at, "finished_at": run.finished_at,
            }
            for run in self._connection.execute(select(runs).where(among, runs.c.parent.is_(None)), given)
        ]  # fmt: skip
        if not rows:
            return
        among, given = one_of(self._connection, run_outcomes.c.run, leaving)
        self._connection.execute(delete(run_outcomes).where(among), given)  # a restored run leaves a second time
        self._connection.execute(run_outcomes.insert(), rows)
        for workflow in sorted({row["workflow"] for row in rows}):
            self._trim_outcomes(workflow)

    def _trim_outcomes(self, workflow: str) -> None:
        """Drop the oldest outcomes of a workflow that has too many. One row without a state marks the gap."""
        at = run_outcomes.c
        newest_first = select(at.time, at.run).where(at.workflow == workflow).order_by(at.time.desc(), at.run.desc())
        if (last := self._connection.execute(newest_first.offset(MAX_OUTCOMES).limit(1)).first()) is not None:
            self._connection.execute(update(run_outcomes).where(at.run == last.run).values(state=None))
            older = at.workflow == workflow, at.time <= last.time, (at.time < last.time) | (at.run < last.run)
            self._connection.execute(delete(run_outcomes).where(*older))

    def unused_definitions(self, limit: int) -> Sequence[str]:
        query = select(workflows.c.digest).where(_UNUSED).order_by(workflows.c.digest).limit(limit)
        return self._connection.scalars(query).all()

    def drop_definitions(self, digests: Sequence[str]) -> int:
        if self._connection.dialect.name == "postgresql":
            # A program that adds a run writes its definition first. All such transactions commit before we go on.
            self._connection.execute(text(f"LOCK TABLE {workflows.name} IN SHARE ROW EXCLUSIVE MODE"))
        among, given = one_of(self._connection, workflows.c.digest, digests)
        return self._connection.execute(delete(workflows).where(among, _UNUSED), given).rowcount

    def bring_back(self, run: RunId, rows: Sequence[Mapping[str, Any]], now: datetime) -> bool:
        by_table = _by_table(run, rows)
        (own,) = by_table[runs.name]
        self._check(run, own, by_table[tasks.name])
        stored = self._connection.execute(select(runs).where(runs.c.id == run).with_for_update()).mappings().first()
        known = stored is not None
        if stored is not None and any(stored[name] != own[name] for name in _SAME_RUN):
            return False  # the run was retried or changed since, or these rows only claim its id
        own["brought_back_at"] = now
        if known:  # else the run would go on leaving
            self._connection.execute(update(runs).where(runs.c.id == run).values(brought_back_at=now))
            if self._count_tasks(run) == own["tasks"]:
                return False  # tasks are dropped first, so nothing is missing
        written = 0
        for table in (workflows, *_PARTS, runs):
            given = by_table[table.name]
            if table in (strays, interventions):  # the store gives them their numbers
                given = [] if known else [{name: row[name] for name in row if name != "id"} for row in given]
            if given:
                written += self._insert(table, given)
        if self._count_tasks(run) != own["tasks"]:
            raise Refused(f"the tasks of run {run} in the archive do not match those in the database")
        return written > 0

    def _count_tasks(self, run: RunId) -> int:
        return self._connection.scalar(select(func.count()).select_from(tasks).where(tasks.c.run == run)) or 0

    def _check(self, run: RunId, own: Mapping[str, Any], its_tasks: Sequence[Mapping[str, Any]]) -> None:
        if (
            own["state"] not in FINAL
            or own["finished_at"] is None
            or any(row["state"] not in OVER for row in its_tasks)
        ):
            raise Refused(f"run {run} had not finished when it was archived")
        if len(its_tasks) != own["tasks"]:
            raise Refused(f"run {run} has {own['tasks']} tasks, and the archive has {len(its_tasks)} of them")
        if (
            own["shard"] != shard_of(run)
            or self._connection.scalar(select(shards.c.shard).where(shards.c.shard == own["shard"])) is None
        ):
            raise Refused(f"run {run} belongs to shard {own['shard']}, which this deployment does not have")
        parent = self._connection.execute(select(runs).where(runs.c.id == own["parent"])).mappings().first()
        if parent is not None and (parent["owner"], parent["project"]) != (own["owner"], own["project"]):
            raise Refused(f"run {run} claims to be part of run {own['parent']}, which has another owner or project")
        if parent is not None and parent["state"] not in FINAL:  # its task would take the result from this run
            raise Refused(f"run {run} is part of run {own['parent']}; import it when that run has ended")
        same = and_(*(runs.c[name] == own[name] for name in RunKey._fields))
        other = self._connection.scalar(select(runs.c.id).where(same, runs.c.id != run))
        if other is not None:
            raise Refused(f"the key {own['key']!r} of run {run} belongs to run {other} by now")

    def _insert(self, table: Table, rows: Sequence[Mapping[str, Any]]) -> int:
        """Write the missing ones of these rows; return how many."""
        insert = postgresql.insert if self._connection.dialect.name == "postgresql" else sqlite.insert
        return sum(self._connection.execute(insert(table).on_conflict_do_nothing(), row).rowcount for row in rows)

    def forget(self, before: datetime, limit: int) -> int:
        gone = 0
        for table in (strays, parked):
            # Ids grow with time, so the oldest few are enough, and no index of moments is needed.
            oldest = select(table.c.id).order_by(table.c.id).limit(limit).subquery()
            old = delete(table).where(table.c.id.in_(select(oldest.c.id)), table.c.at < before)
            gone += self._connection.execute(old).rowcount
        gone += self._forget_alerts(before, limit)
        if self._connection.dialect.name == "sqlite":
            self._give_room_back()
        return gone

    def _give_room_back(self) -> None:
        """Shorten the file by a few free pages, so that no program waits for long."""
        free = self._connection.exec_driver_sql("PRAGMA freelist_count").scalar_one()
        for _ in range(min(free, _PAGES_AT_ONCE)):
            # Python's sqlite3 takes one step of this statement, whatever its number, and a step frees one page.
            self._connection.exec_driver_sql("PRAGMA incremental_vacuum(1)")

    def _forget_alerts(self, before: datetime, limit: int) -> int:
        """Drop old alerts, also unsorted ones, and old letters that have ended."""
        gone = 0
        for table, old in (
            (alerts, alerts.c.at < before),
            (letters, (letters.c.opened_at < before) & letters.c.ended_at.is_not(None)),
        ):
            oldest = select(table.c.id).order_by(table.c.id).limit(limit).subquery()
            gone += self._connection.execute(delete(table).where(table.c.id.in_(select(oldest.c.id)), old)).rowcount
        return gone

    def _rows(self, table: Table, of: ColumnElement[Any], ends: dict[str, datetime], limit: int) -> list[PastRow]:
        if not ends:
            return []
        found, given = one_of(self._connection, of, ends)
        query = select(table).where(found).order_by(*table.primary_key.columns).limit(limit)
        place = str(of.key)
        return [
            PastRow(table.name, RunId(row[place]), ends[row[place]], _plain(table, row))
            for row in self._connection.execute(query, given).mappings()
        ]

    def _definitions(self, ends: dict[str, datetime]) -> list[PastRow]:
        """Return the definitions of these runs; the originals stay in the store."""
        if not ends:
            return []
        query = select(runs.c.id.label("run"), workflows).join(workflows, workflows.c.digest == runs.c.digest)
        found: dict[str, PastRow] = {}
        among, given = one_of(self._connection, runs.c.id, ends)
        for row in self._connection.execute(query.where(among), given).mappings():
            fields = _plain(workflows, row)
            found.setdefault(row["digest"], PastRow(workflows.name, RunId(row["run"]), ends[row["run"]], fields))
        return list(found.values())

    def _still_over(self, ids: Collection[RunId], before: datetime) -> set[str]:
        """Return those of these runs that were not retried meanwhile, and lock them until the commit."""
        among, given = one_of(self._connection, runs.c.id, ids)
        query = select(runs.c.id).where(among, runs.c.finished_at < before, _has_stayed(before), ~is_wanted())
        return set(self._connection.scalars(query.order_by(runs.c.id).with_for_update(of=runs), given))


def _has_stayed(before: datetime) -> ColumnElement[bool]:
    """Return the condition that a run has not come back from the archive lately."""
    return runs.c.brought_back_at.is_(None) | (runs.c.brought_back_at < before)


def _by_table(run: RunId, rows: Sequence[Mapping[str, Any]]) -> dict[str, list[dict[str, Any]]]:
    """Return archived rows in the form of the store; raises Refused unless they are those of a run."""
    found: dict[str, list[dict[str, Any]]] = {table.name: [] for table in (workflows, *_PARTS, runs)}
    for row in rows:
        if (table := _ARCHIVED.get(str(row.get("table")))) is None:
            raise Refused(f"run {run} has a row of an unknown table in the archive: {str(row.get('table'))[:40]!r}")
        try:
            found[table.name].append({column.name: _value(column, row.get(column.name)) for column in table.columns})
        except (TypeError, ValueError) as error:
            raise Refused(f"run {run} has a damaged row in the archive, of {table.name}: {error}") from error
    if [row["id"] for row in found[runs.name]] != [run] or not found[workflows.name]:
        raise Refused(f"the archive has only a part of run {run}")
    (own,) = found[runs.name]
    for name, its_rows in found.items():
        for row in its_rows:
            row.update(_AT_REST.get(name, {}))
            if not _belongs_to(own, name, row):
                raise Refused(f"run {run} has a row in the archive, of {name}, that belongs to another run")
    return found


def _belongs_to(run: Mapping[str, Any], table: str, row: Mapping[str, Any]) -> bool:
    """Return whether a row agrees with its run in all the columns that they have in common."""
    if table == workflows.name:
        return bool(row["digest"] == run["digest"])
    if table == waits.name and not row["name"].startswith(f"{run['id']}/"):
        return False
    shared = {"run": run["id"], "shard": run["shard"], "project": run["project"], "owner": run["owner"]}
    return all(row.get(name) in (None, value) for name, value in shared.items())


def _value(column: Column[Any], value: Any) -> Any:
    if column is tasks.c.changed:
        return None  # the number may be of another database, and ahead of ours
    if value is None:
        if not column.nullable and not column.autoincrement:
            raise ValueError(f"{column.name} is missing")
        return None
    if not isinstance(column.type, Moment):
        wanted = column.type.python_type
        if not isinstance(value, (int, float) if wanted is float else wanted):
            raise TypeError(f"{column.name} is no {wanted.__name__}")
        if isinstance(value, int | float) and not abs(value) < 2**63:
            raise ValueError(f"{column.name} is out of range")
        if isinstance(value, str) and storable(value) != value:
            raise ValueError(f"{column.name} has characters that a database cannot store")
        return value
    moment = datetime.fromisoformat(value)
    if moment.tzinfo is None:
        raise ValueError(f"{column.name} has no offset from UTC")
    return moment


def _plain(table: Table, row: Any) -> dict[str, Any]:
    """Return a row in the form of JSON: moments as ISO 8601."""
    fields = {column.name: row[column.name] for column in table.columns}
    return {name: value.isoformat() if isinstance(value, datetime) else value for name, value in fields.items()}


def _key_of(table: Table, row: PastRow) -> tuple[Any, ...]:
    return tuple(row.fields[column.name] for column in table.primary_key.columns)


@lru_cache
def _is_one_of(table: Table, dialect: str) -> tuple[ColumnElement[bool], Rows]:
    """Return the condition that a row has one of the given keys, and its parameters."""
    columns = list(table.primary_key.columns)
    given = Rows(dialect, {column.name: column.type for column in columns})
    keys = select(*(given.table.c[column.name] for column in columns))
    return (columns[0] if len(columns) == 1 else tuple_(*columns)).in_(keys), given
