"""The ledger of fires, and the days that its old rows are folded into.

Deployed workflows, their stirs, and their backfills.
"""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import fields
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Connection,
    Executable,
    FromClause,
    Integer,
    Select,
    Text,
    bindparam,
    delete,
    false,
    func,
    insert,
    select,
    true,
    union_all,
    update,
)

from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.core.timezones import DAY, SECOND
from warrener.db.batch_parameters import Rows, texts
from warrener.db.queries.shards import among, owned
from warrener.db.rows.schedules import (
    CLOCK,
    HAND,
    BackfillRow,
    BackfillWish,
    DeployedRow,
    FireRow,
    FireState,
    FoldedDay,
    OriginSlot,
    ScheduleRow,
    schedule_name,
)
from warrener.db.tables import (
    INHERITS_ORIGIN,
    IS_FIRED,
    IS_GRANT,
    IS_WAITING,
    backfills,
    deployed,
    fires,
    folded_fires,
    intents,
    runs,
    schedules,
    stirs,
    to_microseconds,
)
from warrener.scheduling.timetables.schedule import NEVER_DUE

_BYTES_A_DAY = DAY // SECOND // 8
_KEY = ("schedule", "logical_time", "origin")
_RUN_STATE = func.coalesce(runs.c.state, fires.c.run_state)
_WITH_RUNS = fires.outerjoin(runs, runs.c.id == fires.c.run)
_WAITING = (
    select(fires)
    .where(fires.c.schedule == bindparam("name"), IS_WAITING)
    .order_by(fires.c.logical_time)
    .limit(bindparam("limit"))
)
_NEWEST_WAITING = _WAITING.order_by(None).order_by(fires.c.logical_time.desc())


class SqlFires:
    """Queries over `fires` and `folded_fires`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def waiting(self, schedule: str, limit: int, *, newest_first: bool = False) -> Sequence[FireRow]:
        return self._fires(_NEWEST_WAITING if newest_first else _WAITING, name=schedule, limit=limit)

    def history(self, schedule: str, before: datetime, limit: int) -> Sequence[FireRow]:
        query = select(fires).where(fires.c.schedule == schedule, fires.c.logical_time < before)
        query = query.order_by(fires.c.logical_time.desc(), fires.c.at.desc())
        page = self._fires(query.limit(limit))
        return page if len(page) < limit else self._fires(query.where(fires.c.logical_time >= page[-1].logical_time))

    def between(self, schedule: str, begins: datetime, ends: datetime, limit: int) -> Sequence[FireRow]:
        ours = fires.c.schedule == schedule, ~fires.c.origin.startswith(HAND)
        query = select(fires).where(*ours, fires.c.logical_time >= begins, fires.c.logical_time < ends)
        return self._fires(query.order_by(fires.c.logical_time).limit(limit))

    def folded_between(self, schedule: str, begins: datetime, ends: datetime, limit: int) -> dict[datetime, FireState]:
        at, found = folded_fires.c, dict[datetime, FireState]()
        days = select(folded_fires).where(
            at.schedule == schedule, at.day >= _day_of(begins.astimezone(UTC)), at.day < ends
        )
        for row in self._connection.execute(days.order_by(at.day).limit(limit)).all():
            started, due = _unpacked(row.seconds), _unpacked(row.seconds) | _unpacked(row.skipped_seconds)
            for second in _set_bits(due):
                if len(found) >= limit:
                    return found
                if begins <= (time := row.day + second * SECOND) < ends:
                    found[time] = FireState.STARTED if started >> second & 1 else FireState.SKIPPED
        return found

    def first_clock_time(self, schedule: str) -> datetime | None:
        ledger = select(fires.c.logical_time).where(fires.c.schedule == schedule, fires.c.origin == CLOCK)
        at = folded_fires.c
        days = select(at.first_clock_at).where(at.schedule == schedule, at.first_clock_at.is_not(None))
        queries = ledger.order_by(fires.c.logical_time).limit(1), days.order_by(at.day).limit(1)
        return min(filter(None, map(self._connection.scalar, queries)), default=None)

    def with_runs(self, schedule: str, times: Sequence[datetime]) -> set[datetime]:
        given = Rows(self._connection.dialect.name, {"moment": BigInteger()})
        moments = select(given.table.c.moment)
        ours = fires.c.schedule == schedule, fires.c.run.is_not(None), ~fires.c.origin.startswith(HAND)
        query = select(fires.c.logical_time).where(*ours, fires.c.logical_time.in_(moments))
        found = set(self._connection.scalars(query, given.bind((to_microseconds(one),) for one in times)))
        # The days come second: a fire that is folded meanwhile is seen twice, rather than never.
        by_day = defaultdict(list)
        for one in times:
            by_day[_day_of(one)].append(one)
        days = select(folded_fires).where(folded_fires.c.schedule == schedule, folded_fires.c.day.in_(moments))
        for row in self._connection.execute(days, given.bind((to_microseconds(day),) for day in by_day)):
            seconds = _unpacked(row.seconds)
            found.update(one for one in by_day[row.day] if seconds & _bit_of(one))
        return found

    def with_failures(self, schedule: str, times: Sequence[datetime]) -> set[datetime]:
        given = Rows(self._connection.dialect.name, {"moment": BigInteger()})
        ours = fires.c.schedule == schedule, fires.c.run.is_not(None), ~fires.c.origin.startswith(HAND)
        goes_on = runs.c.id.is_not(None) & runs.c.finished_at.is_(None)
        finished_at = func.coalesce(runs.c.finished_at, fires.c.run_finished_at, fires.c.at)
        by_end = goes_on, finished_at, fires.c.run  # an older run may be retried
        query = select(fires.c.logical_time, _RUN_STATE).select_from(_WITH_RUNS).order_by(*by_end)
        query = query.where(*ours, fires.c.logical_time.in_(select(given.table.c.moment)))
        rows = self._connection.execute(query, given.bind((to_microseconds(one),) for one in times))
        latest = {row[0]: row[1] for row in rows}
        return {time for time, state in latest.items() if state in (RunState.FAILED, RunState.CANCELLED)}

    def run_times(
        self, schedule: str, begins: datetime, ends: datetime, limit: int, *, newest_first: bool = False
    ) -> Sequence[datetime]:
        time = fires.c.logical_time
        ours = fires.c.schedule == schedule, fires.c.run.is_not(None), ~fires.c.origin.startswith(HAND)
        query = select(time).distinct().where(*ours, time >= begins, time < ends)
        return self._connection.scalars(query.order_by(time.desc() if newest_first else time).limit(limit)).all()

    def ends(self, backfill: BackfillRow) -> Mapping[str, int]:
        query = select(_RUN_STATE, func.count()).select_from(_WITH_RUNS)
        ours = fires.c.schedule == backfill.deployed.schedule, fires.c.origin == backfill.id, _RUN_STATE.is_not(None)
        query = query.where(*ours, fires.c.logical_time.between(backfill.begins_at, backfill.ends_at))
        return {row[0]: row[1] for row in self._connection.execute(query.group_by(_RUN_STATE))}

    def folded(self, schedule: str, before: datetime, limit: int) -> Sequence[FoldedDay]:
        query = select(*(folded_fires.c[name] for name in FoldedDay._fields)).order_by(folded_fires.c.day.desc())
        query = query.where(folded_fires.c.schedule == schedule, folded_fires.c.day < before).limit(limit)
        return [FoldedDay(*row) for row in self._connection.execute(query)]

    def fold(self, before: datetime, limit: int) -> int:
        is_old = (fires.c.at < before) & (fires.c.state != FireState.WAITING)
        folded = 0
        for oldest in self._fires(select(fires).where(is_old).order_by(fires.c.at).limit(limit // 10 + 1)):
            day = _day_of(oldest.logical_time)
            its = fires.c.schedule == oldest.schedule, fires.c.logical_time.between(day, day + DAY - DAY.resolution)
            if folded < limit and (rows := self._fires(select(fires).where(*its, is_old).limit(limit))):
                self._fold_into(oldest.schedule, day, rows)
                folded += len(rows)
        return folded

    def _fold_into(self, schedule: str, day: datetime, rows: Sequence[FireRow]) -> None:
        taken = delete(folded_fires).where(folded_fires.c.schedule == schedule, folded_fires.c.day == day)
        old = self._connection.execute(taken.returning(folded_fires)).one_or_none()
        started, skipped, seconds = (0, 0, 0) if old is None else (old.started, old.skipped, _unpacked(old.seconds))
        skipped_seconds = 0 if old is None else _unpacked(old.skipped_seconds)
        clock_times = [old and old.first_clock_at, *(row.logical_time for row in rows if row.origin == CLOCK)]
        for row in rows:
            started, skipped = started + (row.run is not None), skipped + (row.run is None)
            if row.run is not None and not row.origin.startswith(HAND):
                seconds |= _bit_of(row.logical_time)
            elif row.run is None and row.reason not in NEVER_DUE:
                skipped_seconds |= _bit_of(row.logical_time)
        packed = (zlib.compress(bits.to_bytes(_BYTES_A_DAY)) for bits in (seconds, skipped_seconds))
        first = min(filter(None, clock_times), default=None)
        self._connection.execute(insert(folded_fires).values((schedule, day, started, skipped, *packed, first)))
        gone = delete(fires).where(*(fires.c[name] == bindparam(name) for name in _KEY))
        self._connection.execute(gone, [dict(zip(_KEY, row, strict=False)) for row in rows])

    def _fires(self, query: Select[Any], **given: Any) -> list[FireRow]:
        return [FireRow(*row) for row in self._connection.execute(query, given)]


def _day_of(moment: datetime) -> datetime:
    return moment.replace(hour=0, minute=0, second=0, microsecond=0)


def _bit_of(moment: datetime) -> int:
    return 1 << (moment - _day_of(moment)) // SECOND


def _set_bits(bits: int) -> Iterator[int]:
    """Yield the positions of the bits that are set, the lowest first."""
    return (found.start() for found in re.finditer("1", f"{bits:b}"[::-1]))


def _unpacked(seconds: bytes) -> int:
    return int.from_bytes(zlib.decompress(seconds))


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
