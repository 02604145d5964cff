"""Limits, and the portions that schedulers have of them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from functools import cache
from typing import Any

from sqlalchemy import ColumnElement, Connection, Insert, Row, TextClause, bindparam, delete, func, insert, select

from warrener.core.task_queues import Lane
from warrener.db.batch_parameters import Rows, one_of
from warrener.db.rows.limits import Bucket, Charge, Hold, Holder, KeptLimit, LimitRow, Standing
from warrener.db.tables import (
    IS_IN_FLIGHT,
    IS_READY,
    buckets,
    charges,
    deployment,
    holds,
    kept_limits,
    limits,
    portions,
    tasks,
)
from warrener.scheduling.limits import Portion, StartRate
from warrener.scheduling.ordering import Turn

_HAS_LIMITS = tasks.c.lane.contains("@")
_ALL = select(limits).order_by(limits.c.name)
_TURN = select(deployment).with_for_update()
_LEAVE = delete(portions).where(portions.c.scheduler.not_in(bindparam("staying", expanding=True)))
_HOLDS = select(holds).order_by(holds.c.at, holds.c.id)
_PORTION = tuple(portions.c[name] for name in Portion._fields)


class SqlLimits:
    """Queries over `limits`, `portions`, `kept_limits`, `holds`, `buckets` and `charges`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def all(self) -> Sequence[LimitRow]:
        rows = self._connection.execute(_ALL)
        return [LimitRow(row.name, row.most, row.by, row.reason, row.at, _rate(row)) for row in rows]

    def set(self, limit: LimitRow) -> None:
        self.remove(limit.name)
        values = {"name": limit.name, "most": limit.most, "by": limit.by, "reason": limit.reason, "at": limit.at}
        self._connection.execute(insert(limits), values | (limit.rate._asdict() if limit.rate else {}))

    def remove(self, name: str) -> bool:
        return bool(self._connection.execute(delete(limits).where(limits.c.name == name)).rowcount)

    def standing(self) -> Sequence[Standing]:
        return [*self._counted(IS_IN_FLIGHT, in_flight=True), *self._counted(IS_READY, in_flight=False)]

    def in_flight(self, shards: Collection[int]) -> Sequence[Standing]:
        return self._counted(IS_IN_FLIGHT, tasks.c.shard.in_(sorted(shards)), in_flight=True)

    def _counted(self, *conditions: ColumnElement[bool] | TextClause, in_flight: bool) -> Sequence[Standing]:
        query = select(tasks.c.lane, func.count()).where(*conditions, _HAS_LIMITS).group_by(tasks.c.lane)
        return [Standing(line, in_flight, number) for line, number in self._connection.execute(query)]

    def tasks(self, lines: Collection[Lane], limit: int, *, in_flight: bool) -> Sequence[Holder]:
        since = tasks.c.ordered_at if in_flight else tasks.c.ready_at
        order = (since,) if in_flight else tuple(tasks.c[name] for name in Turn._fields)
        query = select(tasks.c.run, tasks.c.name, since).where(IS_IN_FLIGHT if in_flight else IS_READY)
        among, given = one_of(self._connection, tasks.c.lane, lines)
        rows = self._connection.execute(query.where(among).order_by(*order).limit(limit), given)
        return [Holder(*row) for row in rows]

    def kept(self, shards: Collection[int] | None = None) -> Sequence[KeptLimit]:
        ours = () if shards is None else (kept_limits.c.shard.in_(sorted(shards)),)
        query = select(kept_limits).where(*ours).order_by(kept_limits.c.at)
        return [KeptLimit(*row) for row in self._connection.execute(query)]

    def holds(self) -> Sequence[Hold]:
        return [Hold(*row) for row in self._connection.execute(_HOLDS)]

    def hold(self, hold: Hold) -> None:
        self._connection.execute(insert(holds), hold._asdict())

    def release(self, hold: str) -> None:
        self._connection.execute(delete(holds).where(holds.c.id == hold))

    def buckets(self, names: Collection[str]) -> Mapping[str, Bucket]:
        among, given = one_of(self._connection, buckets.c.name, names)
        return {row.name: Bucket(*row) for row in self._connection.execute(select(buckets).where(among), given)}

    def keep_buckets(self, rows: Sequence[Bucket], /) -> None:
        if rows:
            among, given = one_of(self._connection, buckets.c.name, [row.name for row in rows])
            self._connection.execute(delete(buckets).where(among), given)
            self._connection.execute(insert(buckets), [row._asdict() for row in rows])

    def charges(self, since: datetime | None = None, *, but: str = "") -> Sequence[Charge]:
        query = select(charges).where(charges.c.scheduler != but, *(() if since is None else (charges.c.at >= since,)))
        return [Charge(*row) for row in self._connection.execute(query)]

    def forget(self, now: datetime, charged_before: datetime) -> None:
        self.turn()
        self._connection.execute(delete(buckets).where(buckets.c.full_at < now))
        self._connection.execute(delete(charges).where(charges.c.at < charged_before))

    def turn(self) -> None:
        self._connection.execute(_TURN)  # SQLite has one writer anyway

    def portions(self, names: Collection[str]) -> Mapping[str, Mapping[str, Portion]]:
        found: dict[str, dict[str, Portion]] = defaultdict(dict)
        among, given = one_of(self._connection, portions.c.name, names)
        query = select(portions.c.name, portions.c.scheduler, *_PORTION).where(among)
        for name, scheduler, *portion in self._connection.execute(query, given):
            found[name][scheduler] = Portion(*portion)
        return found

    def keep(self, scheduler: str, portions_: Mapping[str, Portion]) -> None:
        if not portions_:
            return
        among, given = one_of(self._connection, portions.c.name, portions_)
        self._connection.execute(delete(portions).where(portions.c.scheduler == scheduler, among), given)
        if rows := [(name, scheduler, *one) for name, one in sorted(portions_.items()) if one.size or one.wanted]:
            statement, new = _insertion(self._connection.dialect.name)
            self._connection.execute(statement, new.bind(rows))

    def leave(self, schedulers: Collection[str]) -> None:
        self._connection.execute(_LEAVE, {"staying": sorted(schedulers)})

    def of(self, scheduler: str) -> Mapping[str, Portion]:
        query = select(portions.c.name, *_PORTION).where(portions.c.scheduler == scheduler)
        return {name: Portion(*portion) for name, *portion in self._connection.execute(query)}


@cache
def _insertion(dialect: str) -> tuple[Insert, Rows]:
    columns = (portions.c.name, portions.c.scheduler, *_PORTION)
    new = Rows(dialect, {one.name: one.type for one in columns})
    return insert(portions).from_select(columns, select(*new.table.c)), new


def _rate(row: Row[Any]) -> StartRate | None:
    return StartRate(row.starts, row.per_s, row.burst) if row.starts and row.per_s and row.burst else None
