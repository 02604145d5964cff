"""The ledger of fires, and the days that its old rows are folded into."""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from sqlalchemy import BigInteger, Connection, Select, bindparam, delete, func, insert, select

from warrener.rules.time.timetable import NEVER_DUE
from warrener.runs import RunState
from warrener.store.schedules import CLOCK, HAND, BackfillRow, FireRow, FireState, FoldedDay
from warrener.stores.rows import Rows
from warrener.stores.tables import IS_WAITING, fires, folded_fires, runs, to_microseconds
from warrener.values.zones import DAY, SECOND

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
