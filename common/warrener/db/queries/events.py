"""The tables of the dispatcher, and its questions that go beyond a key.

The rows of one table, by their keys and by equal columns. Each form of statement is built once.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from functools import lru_cache
from itertools import accumulate
from operator import itemgetter
from typing import Any, Generic

from sqlalchemy import (
    ColumnElement,
    Connection,
    Executable,
    Integer,
    Select,
    Table,
    Text,
    any_,
    bindparam,
    delete,
    exists,
    func,
    or_,
    select,
    text,
    tuple_,
    update,
)
from sqlalchemy.dialects import postgresql, sqlite

from warrener.core.field_types import EARLIEST
from warrener.core.ids import RunId
from warrener.core.run_states import RunState
from warrener.db.batch_parameters import Rows, one_of
from warrener.db.queries.commands import is_not_excluded
from warrener.db.queries.shards import among, owned
from warrener.db.rows.commands import REOPENING
from warrener.db.rows.events import ANY, LOAN, EntryRow, Memo, R, RunOfTime, VersionRow, Wakeup
from warrener.db.rows.runs import Exclusion
from warrener.db.tables import (
    entries,
    intents,
    interests,
    interventions,
    journal,
    loans,
    memos,
    metadata,
    run_outcomes,
    runs,
    versions,
    waits,
    wakeups,
)
from warrener.scheduling.ordering import Urgency, greatest

LIMIT = bindparam("limit", type_=Integer())
_Names = tuple[str, ...]


class SqlKeyed(Generic[R]):
    """Queries over a table that was made of a class of rows."""

    def __init__(self, connection: Connection, table: Table) -> None:
        self._connection, self._table, self._dialect = connection, table, connection.dialect.name
        self._keys = _keys_of(table)
        self._key_of: Any = itemgetter(*range(len(self._keys)))

    def one(self, key: Any) -> R | None:
        return self.get([key]).get(key)

    def get(self, keys: Iterable[Any]) -> dict[Any, R]:
        return {self._key_of(row): row for row in self._with(self._keys, self._tuples(keys), {})}

    def among(self, column: str, values: Iterable[Any], /, **equal: Any) -> list[R]:
        return sorted(self._with((column,), [(one,) for one in {*values}], equal), key=self._key_of)

    def find(self, limit: int, /, *, after: Any = None, backwards: bool = False, **equal: Any) -> list[R]:
        query = _found(self._table, (*equal,), is_bounded=after is not None, backwards=backwards)
        return self.read(query, {**equal, "after": after, "limit": limit})

    def due(
        self, by: datetime, limit: int, exclude: tuple[str, Sequence[Any]] | None = None, /, **equal: Any
    ) -> list[R]:
        query = _due(self._table, (*equal,))
        if exclude is not None:
            query = query.where(self._table.c[exclude[0]].not_in(exclude[1]))
        return self.read(query, {**equal, "until": by, "limit": limit})

    def count(self, most: int, /, *, after: Any = None, **equal: Any) -> int:
        found = _found(self._table, (*equal,), is_bounded=after is not None, backwards=False)
        query = select(func.count()).select_from(found.with_only_columns(self._table.c[0]).subquery())
        return self._connection.execute(query, {**equal, "after": after, "limit": most}).scalar_one()

    def put(self, *rows: R, keep: bool = False) -> None:
        last: list[Any] = [*{self._key_of(row): row for row in rows}.values()]
        if last:
            statement, given = _put(self._table, self._dialect, keep=keep)
            self._connection.execute(statement, given.bind(last) if given else [row._asdict() for row in last])

    def drop(self, keys: Iterable[Any]) -> None:
        if tuples := self._tuples(keys):
            statement, given = _dropped(self._table, self._dialect)
            self._connection.execute(statement, given.bind(tuples))

    def drop_all(self, **equal: Any) -> None:
        self._connection.execute(delete(self._table).where(*_equal(self._table, equal)), equal)

    def read(self, query: Select[Any], given: dict[str, Any]) -> list[R]:
        return [*map(self._table.info["row"]._make, self._connection.execute(query, given).all())]

    def _tuples(self, keys: Iterable[Any]) -> list[Any]:
        return [*{*keys}] if len(self._keys) > 1 else [(key,) for key in {*keys}]

    def _with(self, columns: _Names, values: Sequence[Any], equal: dict[str, Any]) -> list[R]:
        query, given = _among(self._table, self._dialect, columns, (*equal,))
        return self.read(query, {**equal, **given.bind(values)}) if values else []


@lru_cache
def _keys_of(table: Table) -> _Names:
    return (*table.primary_key.columns.keys(),)


def is_among(table: Table, dialect: str, columns: _Names) -> tuple[ColumnElement[bool], Rows]:
    """Return the condition that some columns have the values of one of the given rows."""
    given = Rows(dialect, {name: table.c[name].type for name in columns})
    if dialect == "postgresql" and len(columns) == 1:  # no join, which a planner could turn round
        column = table.c[columns[0]]
        return column == any_(bindparam(f"rows_{column.name}", type_=postgresql.ARRAY(column.type))), given
    ours = tuple_(*table.c[columns]) if len(columns) > 1 else table.c[columns[0]]
    return ours.in_(select(*given.table.c)), given


def _equal(table: Table, names: Iterable[str]) -> list[ColumnElement[bool]]:
    return [table.c[name] == bindparam(name) for name in names]


@lru_cache
def _among(table: Table, dialect: str, columns: _Names, equal: _Names) -> tuple[Select[Any], Rows]:
    condition, given = is_among(table, dialect, columns)
    return select(table).where(condition, *_equal(table, equal)), given


@lru_cache
def _dropped(table: Table, dialect: str) -> tuple[Executable, Rows]:
    condition, given = is_among(table, dialect, _keys_of(table))
    return delete(table).where(condition), given


@lru_cache
def _found(table: Table, equal: _Names, *, is_bounded: bool, backwards: bool) -> Select[Any]:
    keys, query = [*table.primary_key], select(table).where(*_equal(table, equal)).limit(LIMIT)
    if is_bounded:
        query = query.where(keys[-1] < bindparam("after") if backwards else keys[-1] > bindparam("after"))
    return query.order_by(*(key.desc() if backwards else key for key in keys))


@lru_cache
def _due(table: Table, equal: _Names) -> Select[Any]:
    query = select(table).where(table.c.due_at <= bindparam("until"), *_equal(table, equal))
    return query.order_by(table.c.due_at).limit(LIMIT)


@lru_cache
def _put(table: Table, dialect: str, *, keep: bool) -> tuple[Executable, Rows | None]:
    insert: Any = sqlite.insert(table)
    given, keys = None, _keys_of(table)
    if dialect == "postgresql":
        given = Rows(dialect, {column.name: column.type for column in table.c})
        insert = postgresql.insert(table).from_select([*table.c], select(given.table))
    others = {column.name: column for column in insert.excluded if column.name not in keys}
    if keep or not others:
        return insert.on_conflict_do_nothing(), given
    return insert.on_conflict_do_update(index_elements=keys, set_=others), given


_PAGE_CHARACTERS = 1_000_000
_LOCK = text('INSERT INTO journal VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET id = 1 RETURNING "offset"')
_BY_INDEX = text(
    "SELECT set_config(name, 'off', true) FROM unnest(ARRAY['enable_seqscan', 'enable_hashjoin', 'enable_mergejoin'])"
    " AS name"
)
"""These tables grow a thousandfold between two of PostgreSQL's looks at them."""
_TIMED = [metadata.tables[name] for name in ("waits", "consumers", "datasets", "results", "entries")]
_AGENDA = select(
    select(func.min(memos.c.id)).scalar_subquery(),
    *(select(func.min(one.c.due_at)).where(one.c.due_at.is_not(None)).scalar_subquery() for one in _TIMED),
)
_RESTART_REQUESTED = exists().where(
    intents.c.shard == runs.c.shard, intents.c.run == runs.c.id, intents.c.what.in_(sorted(REOPENING))
)
_WAS_RESTARTED = exists().where(
    interventions.c.run == runs.c.id, interventions.c.what.in_(sorted(REOPENING)), interventions.c.problem.is_(None)
)
# An ended run is paused while a large restart is written in parts.
_IS_RESTARTING = runs.c.finished_at.is_not(None) & (runs.c.paused_at.is_not(None) | _RESTART_REQUESTED)
_OF_RUN = runs.c.id, runs.c.state, runs.c.finished_at, _IS_RESTARTING
_OUTCOMES = select(*run_outcomes.c["time", "run", "state", "finished_at"]).where(run_outcomes.c.state.is_not(None))


class SqlDispatchRows:
    """Queries of the dispatcher."""

    def __init__(self, connection: Connection) -> None:
        self._connection, self._dialect = connection, connection.dialect.name

    def __getattr__(self, table: str) -> Any:
        """Return the rows of a table. Most transactions need none, so they are made when they are asked for."""
        return SqlKeyed(self._connection, metadata.tables[table])

    def lock(self) -> int:
        if self._dialect == "postgresql":
            self._connection.execute(_BY_INDEX)
        return int(self._connection.execute(_LOCK).scalar_one())

    def advance(self, offset: int) -> None:
        self._connection.execute(update(journal), {"offset": offset})

    def last_offset(self) -> int:
        return self._connection.scalar(select(journal.c.offset)) or 0

    def agenda(self) -> dict[str, datetime]:
        memo, *moments = self._connection.execute(_AGENDA).one()
        timed = {table.name: moment for table, moment in zip(_TIMED, moments, strict=True) if moment}
        return timed if memo is None else {memos.name: EARLIEST, **timed}

    def first_memos(self, limit: int) -> tuple[Sequence[Memo], bool]:
        return self._page(memos, 0, limit)

    def wakeups_of(self, shards: Collection[int], limit: int, exclude: Exclusion | None = None) -> Sequence[Wakeup]:
        query = _wakeups(owned(shards))
        if exclude is not None:
            query = query.where(is_not_excluded(wakeups.c.run, exclude))
        return [*self.wakeups.read(query, {"limit": limit})]

    def page(self, topic: str, after: int, limit: int, key: str | None = None) -> tuple[Sequence[EntryRow], bool]:
        return self._page(entries, after, limit, topic=topic, **({} if key is None else {"key": key}))

    def _page(self, table: Table, after: int, limit: int, **equal: Any) -> tuple[list[Any], bool]:
        lengths = self._connection.scalars(_lengths(table, (*equal,)), {**equal, "after": after, "limit": limit}).all()
        fit = max(1, sum(length <= _PAGE_CHARACTERS for length in accumulate(lengths)))
        rows = SqlKeyed[Any](self._connection, table).find(fit, after=after, **equal) if lengths else []
        return rows, len(rows) == len(lengths) < limit

    def offset_before(self, topic: str, moment: datetime) -> int:
        query = select(entries.c.offset).where(entries.c.topic == topic, entries.c.at < moment)
        return self._connection.scalar(query.order_by(entries.c.offset.desc()).limit(1)) or 0

    def newest(self, partitions: Iterable[tuple[str, str]]) -> dict[tuple[str, str], VersionRow]:
        query, given = _newest(self._dialect)
        return {(row.topic, row.partition): row for row in self.versions.read(query, given.bind({*partitions}))}

    def wake(self, news: Collection[tuple[str, str]], now: datetime) -> None:
        some = {one for topic, key in news if key != ANY for one in ((topic, key), (topic, ANY))}
        for columns, values in ((("topic", "key"), some), (("topic",), {one[:1] for one in news if one[1] == ANY})):
            if values:
                statement, given = _wake(self._dialect, columns)
                self._connection.execute(statement, {"now": now, **given.bind(values)})

    def lent(self, borrowers: Collection[str]) -> dict[str, Urgency]:
        is_ours, given = one_of(self._connection, interests.c.key, borrowers)
        lenders = interests.join(waits, waits.c.name == interests.c.wait)
        query = select(interests.c.key, *_most_urgent(waits), *_most_urgent(loans)).group_by(interests.c.key)
        query = query.select_from(lenders.outerjoin(loans, loans.c.borrower == waits.c.root))
        return {
            row[0]: greatest(Urgency(*one) for one in (row[1:4], row[4:]) if one[0] is not None)
            for row in self._connection.execute(query.where(interests.c.topic == LOAN, is_ours), given)
        }

    def runs_between(self, schedule: str, begins: datetime, ends: datetime, limit: int) -> Sequence[RunOfTime]:
        return self._runs(schedule, begins, ends, limit)

    def runs_by_id(self, ids: Collection[RunId]) -> Sequence[RunOfTime]:
        among, given = one_of(self._connection, runs.c.id, ids)
        query = select(func.coalesce(runs.c.logical_time, runs.c.accepted_at), *_OF_RUN).where(among)
        found = [*map(RunOfTime._make, self._connection.execute(query, given))]
        if left := {*ids} - {one.run for one in found}:
            among, given = one_of(self._connection, run_outcomes.c.run, left)
            found += (RunOfTime(*row) for row in self._connection.execute(_OUTCOMES.where(among), given))
        return found

    def last_runs(self, schedule: str, before: datetime, states: Collection[str], limit: int) -> Sequence[RunOfTime]:
        return self._runs(schedule, EARLIEST, before, limit, sorted(states))

    def forgotten_until(self, schedule: str) -> datetime | None:
        at = run_outcomes.c
        query = select(at.time, at.state).where(at.workflow == schedule).order_by(at.time, at.run)
        oldest = self._connection.execute(query.limit(1)).first()
        return oldest.time if oldest is not None and oldest.state is None else None

    def _runs(
        self, schedule: str, begins: datetime, ends: datetime, limit: int, states: Sequence[str] = ()
    ) -> list[RunOfTime]:
        project, _, workflow = schedule.partition("/")
        ours = [runs.c.workflow == workflow, runs.c.project == project, runs.c.parent.is_(None)]
        if states:
            ours.append(or_(runs.c.state.in_(states), *([_WAS_RESTARTED] if RunState.FAILED in states else [])))
        found: list[RunOfTime] = []
        for time, *only in ([runs.c.logical_time], [runs.c.accepted_at, runs.c.logical_time.is_(None)]):
            query = select(time, *_OF_RUN).where(*ours, *only, time >= begins, time < ends)
            query = query.order_by(runs.c.logical_time.desc(), runs.c.accepted_at.desc()).limit(limit)
            found += map(RunOfTime._make, self._connection.execute(query))
        # The outcomes come second: a run that leaves meanwhile is seen twice, rather than never.
        at = run_outcomes.c
        query = _OUTCOMES.where(at.workflow == schedule, at.time >= begins, at.time < ends)
        query = query.where(~exists().where(runs.c.id == at.run), *([at.state.in_(states)] if states else []))
        query = query.order_by(at.time.desc(), at.run.desc()).limit(limit)
        found += (RunOfTime(*row) for row in self._connection.execute(query))
        return sorted({one.run: one for one in found}.values(), reverse=True)[:limit]


def _most_urgent(table: Table) -> list[ColumnElement[Any]]:
    return [func.max(table.c.priority), func.min(table.c.deadline_at), func.max(table.c.path_s)]


@lru_cache
def _wakeups(shards: tuple[int, ...]) -> Select[Any]:
    return select(wakeups).where(among(wakeups.c.shard, shards)).order_by(wakeups.c.id).limit(LIMIT)


@lru_cache
def _lengths(table: Table, equal: tuple[str, ...]) -> Select[Any]:
    ours = table.c[0] > bindparam("after"), *(table.c[name] == bindparam(name) for name in equal)
    return select(func.length(table.c.body)).where(*ours).order_by(table.c[0]).limit(LIMIT)


@lru_cache
def _newest(dialect: str) -> tuple[Select[Any], Rows]:
    given, its = Rows(dialect, {"topic": Text(), "partition": Text()}), versions.alias()
    last = select(its.c.offset).where(its.c.topic == given.table.c.topic)
    # A range and this order leave a planner no other index than that of partitions.
    last = last.where(its.c.partition.between(given.table.c.partition, given.table.c.partition))
    last = last.order_by(its.c.partition.desc(), its.c.offset.desc()).limit(1).correlate(given.table)
    return select(versions).where(versions.c.offset.in_(select(last.scalar_subquery()).select_from(given.table))), given


@lru_cache
def _wake(dialect: str, columns: tuple[str, ...]) -> tuple[Executable, Rows]:
    condition, given = is_among(interests, dialect, columns)
    now = bindparam("now", type_=waits.c.due_at.type)
    asleep = (
        waits.c.name.in_(select(interests.c.wait).where(condition)),
        or_(waits.c.due_at.is_(None), waits.c.due_at > now),
    )
    return update(waits).where(*asleep).values(due_at=now), given
