"""Deployed workflows, their stirs, and their backfills."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import fields
from datetime import datetime
from functools import lru_cache
from typing import Any

from sqlalchemy import (
    ColumnElement,
    Connection,
    Executable,
    FromClause,
    Integer,
    Select,
    Text,
    bindparam,
    false,
    func,
    insert,
    select,
    true,
    union_all,
    update,
)

from warrener.ids import RunId
from warrener.store.schedules import BackfillRow, BackfillWish, DeployedRow, OriginSlot, ScheduleRow, schedule_name
from warrener.stores.queries.shards import among, owned
from warrener.stores.rows import Rows, texts
from warrener.stores.tables import (
    INHERITS_ORIGIN,
    IS_FIRED,
    IS_GRANT,
    backfills,
    deployed,
    intents,
    runs,
    schedules,
    stirs,
)

_LIMIT = bindparam("limit", type_=Integer())
_DEPLOYED = len(DeployedRow._fields)
_OF_SCHEDULE, _OF_BACKFILL = ([field.name for field in fields(row)[1:]] for row in (ScheduleRow, BackfillRow))


class SqlSchedules:
    """Queries over `deployed`, `schedules`, `stirs` and `backfills`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def stirs(self, shards: Collection[int], limit: int, exclude_owners: Sequence[str] = ()) -> Mapping[int, str]:
        query = _stirs(owned(shards))
        if exclude_owners:
            query = query.where(schedules.c.name == stirs.c.schedule, _is_not_owned_by(exclude_owners))
        return {row[0]: row[1] for row in self._connection.execute(query, {"limit": limit})}

    def due(
        self, shards: Collection[int], by: datetime, limit: int, exclude_owners: Sequence[str] = ()
    ) -> Mapping[str, datetime]:
        query = _due(owned(shards))
        if exclude_owners:
            query = query.where(_is_not_owned_by(exclude_owners))
        return {row[0]: row[1] for row in self._connection.execute(query, {"by": by, "limit": limit})}

    def load(self, names: Collection[str]) -> dict[str, ScheduleRow]:
        query, given = _by_names(self._connection.dialect.name)
        rows = _schedule_rows(self._connection.execute(query, given.bind((one,) for one in names)))
        return {row.name: row for row in rows}

    def of_project(self, project: str, after: str, limit: int) -> Sequence[ScheduleRow]:
        ours = schedules.c.name.startswith(schedule_name(project, "")), schedules.c.name > schedule_name(project, after)
        query = _schedules(schedules).where(*ours, deployed.c.digest.is_not(None))
        return _schedule_rows(self._connection.execute(query.order_by(schedules.c.name).limit(limit)))

    def versions(self, name: str, limit: int) -> Sequence[DeployedRow]:
        query = select(deployed).where(deployed.c.schedule == name).order_by(deployed.c.version.desc()).limit(limit)
        return [DeployedRow(*row) for row in self._connection.execute(query)]

    def rule_at(self, name: str, moment: datetime) -> str | None:
        query = select(deployed.c.rule).where(deployed.c.schedule == name, deployed.c.since <= moment)
        return self._connection.scalars(query.order_by(deployed.c.version.desc()).limit(1)).first()

    def lock(self, name: str) -> None:
        self._connection.execute(select(schedules.c.name).where(schedules.c.name == name).with_for_update())

    def deploy(self, version: DeployedRow, shard: int) -> None:
        self.lock(version.schedule)
        self._connection.execute(insert(deployed), version._asdict())
        if version.version > 1:
            self._change(version.schedule, version=version.version)
            return
        row = ScheduleRow(version, version.schedule, shard, version.since)
        self._connection.execute(insert(schedules), {"version": 1, **_values(row, _OF_SCHEDULE)})

    def pause(self, name: str, at: datetime | None, why: str) -> None:
        self._change(name, paused_at=at, paused_for=why)

    def _change(self, name: str, **values: Any) -> None:
        self._connection.execute(update(schedules).where(schedules.c.name == name).values(**values))

    def going(self, names: Collection[str]) -> Mapping[tuple[str, str], Sequence[RunId]]:
        query, given = _going(self._connection.dialect.name)
        found: dict[tuple[str, str], list[RunId]] = {}
        rows = self._connection.execute(query, given.bind(one.partition("/")[::2] for one in names))
        for run, project, workflow, origin in sorted(map(tuple, rows)):
            found.setdefault((schedule_name(project, workflow), origin), []).append(run)
        return found

    def slots(self, names: Collection[str]) -> Sequence[OriginSlot]:
        query, given = _slots(self._connection.dialect.name)
        rows = self._connection.execute(query, given.bind(one.partition("/")[::2] for one in names))
        found = [OriginSlot(run, schedule_name(project, workflow), *rest) for run, project, workflow, *rest in rows]
        wanted = set(names)
        return [slot for slot in found if slot.schedule in wanted]

    def open_backfills(self, names: Collection[str]) -> Sequence[BackfillRow]:
        query, given = _open_backfills(self._connection.dialect.name)
        return _backfill_rows(self._connection.execute(query, given.bind((one,) for one in names)))

    def backfills(self, name: str, limit: int) -> Sequence[BackfillRow]:
        query = _backfills(backfills).where(backfills.c.schedule == name).limit(limit)
        order = backfills.c.finished_at.is_not(None), backfills.c.at.desc()
        return _backfill_rows(self._connection.execute(query.order_by(*order)))

    def backfill(self, backfill: str) -> BackfillRow | None:
        rows = _backfill_rows(self._connection.execute(_backfills(backfills).where(backfills.c.id == backfill)))
        return rows[0] if rows else None

    def add_backfill(self, row: BackfillRow) -> None:
        values = _values(row, _OF_BACKFILL) | _values(row.deployed, ("schedule", "version"))
        self._connection.execute(insert(backfills), values)

    def steer_backfill(self, backfill: str, wish: BackfillWish) -> None:
        self._connection.execute(update(backfills).where(backfills.c.id == backfill).values(wish=wish))


def _values(row: object, names: Iterable[str]) -> dict[str, Any]:
    return {name: getattr(row, name) for name in names}


def _schedule_rows(rows: Iterable[Sequence[Any]]) -> list[ScheduleRow]:
    return [ScheduleRow(DeployedRow(*row[:_DEPLOYED]), *row[_DEPLOYED:]) for row in rows]


def _backfill_rows(rows: Iterable[Sequence[Any]]) -> list[BackfillRow]:
    return [BackfillRow(DeployedRow(*row[:_DEPLOYED]), *row[_DEPLOYED:]) for row in rows]


def _is_version(name: ColumnElement[str], version: ColumnElement[int]) -> ColumnElement[bool]:
    return (deployed.c.schedule == name) & (deployed.c.version == version)


def _schedules(source: FromClause) -> Select[Any]:
    query = select(deployed, *(schedules.c[name] for name in _OF_SCHEDULE))
    return query.select_from(source.join(deployed, _is_version(schedules.c.name, schedules.c.version)))


def _backfills(source: FromClause) -> Select[Any]:
    query = select(deployed, *(backfills.c[name] for name in _OF_BACKFILL))
    return query.select_from(source.join(deployed, _is_version(backfills.c.schedule, backfills.c.version)))


@lru_cache
def _stirs(shards: tuple[int, ...]) -> Select[Any]:
    return select(stirs.c.id, stirs.c.schedule).where(among(stirs.c.shard, shards)).order_by(stirs.c.id).limit(_LIMIT)


@lru_cache
def _due(shards: tuple[int, ...]) -> Select[Any]:
    ours = schedules.c.due_at <= bindparam("by"), among(schedules.c.shard, shards)
    return select(schedules.c.name, schedules.c.due_at).where(*ours).order_by(schedules.c.due_at).limit(_LIMIT)


def _is_not_owned_by(owners: Sequence[str]) -> ColumnElement[bool]:
    """Return the condition that the current version of a schedule belongs to none of these owners."""
    is_current = deployed.c.schedule == schedules.c.name, deployed.c.version == schedules.c.version
    return select(deployed.c.owner).where(*is_current, deployed.c.owner.not_in(owners)).exists()


@lru_cache
def _by_names(dialect: str) -> tuple[Select[Any], Rows]:
    given = texts(dialect)
    return _schedules(given.table.join(schedules, schedules.c.name == given.table.c.text)), given


@lru_cache
def _open_backfills(dialect: str) -> tuple[Select[Any], Rows]:
    given = texts(dialect)
    query = _backfills(given.table.join(backfills, backfills.c.schedule == given.table.c.text))
    return query.where(backfills.c.finished_at.is_(None)).order_by(backfills.c.at, backfills.c.id), given


@lru_cache
def _slots(dialect: str) -> tuple[Executable, Rows]:
    going, given = _going(dialect)
    more = runs.c.waits_for, runs.c.queue_priority
    # Grants and inner runs with an origin are few, so those of all workflows are read.
    slot = runs.c.id, runs.c.project, func.coalesce(runs.c.origin_workflow, runs.c.workflow), runs.c.origin, *more
    grants = select(*slot, true()).select_from(intents.join(runs, runs.c.id == intents.c.run)).where(IS_GRANT)
    return union_all(going.add_columns(*more, false()), grants, select(*slot, false()).where(INHERITS_ORIGIN)), given


@lru_cache
def _going(dialect: str) -> tuple[Select[Any], Rows]:
    given = Rows(dialect, {"project": Text(), "workflow": Text()})
    named = (runs.c.project == given.table.c.project) & (runs.c.workflow == given.table.c.workflow)
    query = select(runs.c.id, runs.c.project, runs.c.workflow, runs.c.origin)
    return query.select_from(given.table.join(runs, named)).where(IS_FIRED, runs.c.parent.is_(None)), given
