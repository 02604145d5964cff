"""SQL queries for the event processor's tables.

`KeyedTableAccessor` provides generic access to one table by key or by column values, and caches each form of statement.
`EventQueries` adds the queries that need more than that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from functools import lru_cache
from itertools import accumulate
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Generic

from sqlalchemy import (
    ColumnElement,
    Connection,
    Executable,
    Table,
    Text,
    bindparam,
    delete,
    exists,
    func,
    or_,
    select,
    text,
    update,
)

from warrener.formats.timezones import MIN_DATETIME
from warrener.model.ids import RunId
from warrener.model.run_states import RunState
from warrener_services.control_plane.db.queries.base import (
    LIMIT_PARAMETER,
    AnySelect,
    BaseQueries,
    R,
    SqlRowListParameter,
    build_in_condition,
    build_select_queued,
    build_upsert,
    to_shard_tuple,
)
from warrener_services.control_plane.db.queries.run_commands import is_not_excluded
from warrener_services.control_plane.db.rows.events import (
    ANY_KEY,
    DatasetReadRow,
    DatasetRow,
    DatasetVersionRow,
    EventConsumerRow,
    EventDeliveryRow,
    EventJournalEntryRow,
    EventProcessorInboxRow,
    EventSubscriptionRow,
    PendingEventBatchRow,
    RunWithLogicalTime,
    TaskWaitRow,
    TaskWaitTopicRow,
    TaskWakeupRow,
    WorkflowTopicLinkRow,
)
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.runs import RunExclusionFilter
from warrener_services.control_plane.db.tables import (
    IS_LINKED,
    build_creation_key,
    entries,
    inbox_items,
    interests,
    journal,
    metadata,
    reads,
    results,
    run_outcomes,
    runs,
    versions,
    waits,
    wakeups,
)
from warrener_services.control_plane.rules.circuits import Circuit

_ColumnNames = tuple[str, ...]


class KeyedTableAccessor(BaseQueries, Generic[R]):
    """Reads and writes the rows of one table by primary key or by column values.

    A key of several columns is a tuple. Each keyword argument in `equal` requires a column to have the given value.
    """

    def __init__(self, connection: Connection, table: Table) -> None:
        super().__init__(connection)
        self._table = table
        self._keys = _get_key_columns(table)
        self._get_key: Any = itemgetter(*range(len(self._keys)))

    def get_one(self, key: Any) -> R | None:
        return self.get([key]).get(key)

    def get(self, keys: Iterable[Any]) -> dict[Any, R]:
        return {self._get_key(row): row for row in self._select_matching(self._keys, self._to_key_tuples(keys), {})}

    def list_where_in(self, column: str, values: Iterable[Any], /, **equal: Any) -> list[R]:
        """Return the rows whose `column` holds one of the given values."""
        return sorted(self._select_matching((column,), [(value,) for value in {*values}], equal), key=self._get_key)

    def find(self, limit: int, /, *, after: Any = None, backwards: bool = False, **equal: Any) -> list[R]:
        """Return up to `limit` matching rows in key order, starting past the value `after` in the last key column."""
        query = _build_find(self._table, (*equal,), is_bounded=after is not None, backwards=backwards)
        return self.read(query, {**equal, "after": after, "limit": limit})

    def list_due(
        self, by: datetime, limit: int, exclude: tuple[str, Sequence[Any]] | None = None, /, **equal: Any
    ) -> list[R]:
        """Return the rows whose `due_at` is not later than `by`, earliest first.

        `exclude` is a column name and the values for which rows are skipped.
        """
        query = _build_select_due(self._table, (*equal,))
        if exclude is not None:
            query = query.where(self._table.c[exclude[0]].not_in(exclude[1]))
        return self.read(query, {**equal, "until": by, "limit": limit})

    def count(self, maximum: int, /, *, after: Any = None, **equal: Any) -> int:
        found = _build_find(self._table, (*equal,), is_bounded=after is not None, backwards=False)
        return self._count(found.with_only_columns(self._table.c[0]), {**equal, "after": after, "limit": maximum})

    def put(self, *rows: R, keep_existing: bool = False) -> None:
        """Insert the rows, replacing those with the same keys unless `keep_existing` is true."""
        last: list[Any] = [*{self._get_key(row): row for row in rows}.values()]
        if last:
            statement, bound = _build_batch_upsert(self._table, self._dialect, keep_existing=keep_existing)
            self._connection.execute(statement, bound.bind(last) if bound else [row._asdict() for row in last])

    def delete(self, keys: Iterable[Any]) -> None:
        if tuples := self._to_key_tuples(keys):
            statement, bound = _build_delete(self._table, self._dialect)
            self._connection.execute(statement, bound.bind(tuples))

    def delete_where(self, **equal: Any) -> None:
        self._connection.execute(delete(self._table).where(*_build_equalities(self._table, equal)), equal)

    def read(self, query: AnySelect, bound: dict[str, Any]) -> list[R]:
        return [*map(self._table.info["row"]._make, self._connection.execute(query, bound).all())]

    def _to_key_tuples(self, keys: Iterable[Any]) -> list[Any]:
        return [*{*keys}] if len(self._keys) > 1 else [(key,) for key in {*keys}]

    def _select_matching(self, columns: _ColumnNames, values: Sequence[Any], equal: dict[str, Any]) -> list[R]:
        query, bound = _build_select_in(self._table, self._dialect, columns, (*equal,))
        return self.read(query, {**equal, **bound.bind(values)}) if values else []


@lru_cache
def _get_key_columns(table: Table) -> _ColumnNames:
    return (*table.primary_key.columns.keys(),)


def _build_equalities(table: Table, names: Iterable[str]) -> list[ColumnElement[bool]]:
    return [table.c[name] == bindparam(name) for name in names]


@lru_cache
def _build_select_in(
    table: Table, dialect: str, columns: _ColumnNames, equal: _ColumnNames
) -> tuple[AnySelect, SqlRowListParameter]:
    condition, bound = build_in_condition(table, dialect, columns)
    return select(table).where(condition, *_build_equalities(table, equal)), bound


@lru_cache
def _build_select_lineage_links(dialect: str, *, is_upstream: bool) -> tuple[AnySelect, SqlRowListParameter]:
    derives_from_read = (versions.c.root == reads.c.run) & (versions.c.offset > reads.c.since)
    if is_upstream:
        known = versions
        other = versions.alias("source")
        links = versions.join(reads, derives_from_read).outerjoin(other, other.c.offset == reads.c.offset)
        query = select(versions.c.offset.label("known"), other).select_from(links)
    else:
        known = reads
        query = select(reads.c.offset.label("known"), versions).outerjoin_from(reads, versions, derives_from_read)
    is_known, bound = build_in_condition(known, dialect, ("offset",))
    return query.where(is_known).limit(LIMIT_PARAMETER), bound


@lru_cache
def _build_delete(table: Table, dialect: str) -> tuple[Executable, SqlRowListParameter]:
    condition, bound = build_in_condition(table, dialect, _get_key_columns(table))
    return delete(table).where(condition), bound


@lru_cache
def _build_find(table: Table, equal: _ColumnNames, *, is_bounded: bool, backwards: bool) -> AnySelect:
    keys = [*table.primary_key]
    query = select(table).where(*_build_equalities(table, equal)).limit(LIMIT_PARAMETER)
    if is_bounded:
        query = query.where(keys[-1] < bindparam("after") if backwards else keys[-1] > bindparam("after"))
    return query.order_by(*(key.desc() if backwards else key for key in keys))


@lru_cache
def _build_select_due(table: Table, equal: _ColumnNames) -> AnySelect:
    query = select(table).where(table.c.due_at <= bindparam("until"), *_build_equalities(table, equal))
    return query.order_by(table.c.due_at).limit(LIMIT_PARAMETER)


@lru_cache
def _build_batch_upsert(
    table: Table, dialect: str, *, keep_existing: bool
) -> tuple[Executable, SqlRowListParameter | None]:
    upsert = build_upsert(table, dialect, keep_existing=keep_existing)
    if dialect != "postgresql":
        return upsert, None
    bound = SqlRowListParameter(dialect, {column.name: column.type for column in table.c})
    return upsert.from_select([*table.c], select(bound.table)), bound


_PAGE_CHARACTERS = 1_000_000
_LOCK_JOURNAL = text('INSERT INTO journal VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET id = 1 RETURNING "offset"')
_FORCE_INDEX_SCANS = text(
    "SELECT set_config(name, 'off', true) FROM unnest(ARRAY['enable_seqscan', 'enable_hashjoin', 'enable_mergejoin'])"
    " AS name"
)
"""Forces index scans, because these tables can grow a thousandfold before PostgreSQL next analyzes them."""
_TIMED_TABLES = [metadata.tables[name] for name in ("waits", "consumers", "results", "entries")]
_SELECT_NEXT_DUE = select(
    select(func.min(inbox_items.c.id)).scalar_subquery(),
    *(select(func.min(table.c.due_at)).where(table.c.due_at.is_not(None)).scalar_subquery() for table in _TIMED_TABLES),
)
_SELECT_LATEST_RESULT = (
    select(results)
    .where(results.c.task_id == bindparam("task_id"), results.c.output.is_not(None))
    .order_by(results.c.used_at.desc(), results.c.key)
    .limit(1)
)
_SELECT_WAKEUPS = select(wakeups)
_RUN_COLUMNS = runs.c.id, runs.c.state, runs.c.finished_at
_NOMINAL_TIME = func.coalesce(runs.c.logical_time, runs.c.first_accepted_at, runs.c.accepted_at)
_TIME_SOURCES = (
    (runs.c.logical_time, ()),
    (runs.c.accepted_at, (runs.c.logical_time.is_(None), runs.c.first_run.is_(None))),
    (runs.c.first_accepted_at, (runs.c.logical_time.is_(None), IS_LINKED)),
)
"""The parts of `_NOMINAL_TIME`, each with the conditions under which it applies. An index covers each part."""
_SELECT_OUTCOMES = select(*run_outcomes.c["time", "run", "state", "finished_at"]).where(
    run_outcomes.c.state.is_not(None)
)


class EventQueries(BaseQueries):
    """The event processor's tables, and the queries that need more than a lookup by key."""

    inbox_items: KeyedTableAccessor[EventProcessorInboxRow]
    wakeups: KeyedTableAccessor[TaskWakeupRow]
    entries: KeyedTableAccessor[EventJournalEntryRow]
    datasets: KeyedTableAccessor[DatasetRow]
    versions: KeyedTableAccessor[DatasetVersionRow]
    reads: KeyedTableAccessor[DatasetReadRow]
    links: KeyedTableAccessor[WorkflowTopicLinkRow]
    consumers: KeyedTableAccessor[EventConsumerRow]
    deliveries: KeyedTableAccessor[EventDeliveryRow]
    pending_batches: KeyedTableAccessor[PendingEventBatchRow]
    waits: KeyedTableAccessor[TaskWaitRow]
    interests: KeyedTableAccessor[TaskWaitTopicRow]
    results: KeyedTableAccessor[ResultCacheEntryRow]
    circuits: KeyedTableAccessor[Circuit]
    subscriptions: KeyedTableAccessor[EventSubscriptionRow]

    if not TYPE_CHECKING:  # Type checkers would otherwise accept any attribute name.

        def __getattr__(self, table: str) -> KeyedTableAccessor[Any]:
            """Return the accessor for a table. Accessors are created on demand, because most transactions need none."""
            return KeyedTableAccessor(self._connection, metadata.tables[table])

    def lock(self) -> int:
        """Lock the event tables against other writers until the commit, and return the event journal's last offset."""
        if self._dialect == "postgresql":
            self._connection.execute(_FORCE_INDEX_SCANS)
        return int(self._connection.execute(_LOCK_JOURNAL).scalar_one())

    def get_task_waits(self, names: Iterable[str]) -> dict[str, TaskWaitRow]:
        """Return waits by name, for display. A follower of a shared wait has the current state of its leader."""
        found = self.waits.get(names)
        leaders = self.waits.get(wait.leader for wait in found.values() if wait.leader)
        return {
            name: wait.with_state_of(leaders[wait.leader]) if wait.leader in leaders else wait
            for name, wait in found.items()
        }

    def get_latest_result(self, task_id: str) -> ResultCacheEntryRow | None:
        """Return the cache entry that a task has computed or used most recently, in any run."""
        return next(iter(self.results.read(_SELECT_LATEST_RESULT, {"task_id": task_id})), None)

    def list_known_tasks(self, task_ids: Collection[str]) -> set[str]:
        """Return those of some task IDs for which `get_latest_result` finds a result."""
        query, bound = _build_select_known_tasks(self._dialect)
        return {*self._connection.scalars(query, bound.bind_values(task_ids))}

    def get_traced_results(self, trace_ids: Collection[str]) -> dict[str | None, ResultCacheEntryRow]:
        """Return the most recently used result for each of these trace IDs that has one."""
        query, bound = _build_select_traced(self._dialect)
        found = self.results.read(query, bound.bind_values(trace_ids)) if trace_ids else []
        return {result.trace_id: result for result in found}

    def get_result_tickets(self, keys: Collection[str]) -> dict[str, str]:
        """Return the tickets of the entries that have these keys."""
        query, bound = _build_select_tickets(self._dialect)
        return dict(self._connection.execute(query, bound.bind_values(keys)).all())

    def list_work_entries(self, work_keys: Collection[str], limit: int) -> list[ResultCacheEntryRow]:
        """Return up to `limit` of the results and leases that have one of some work keys."""
        query, bound = _build_select_work_entries(self._dialect)
        return self.results.read(query, {**bound.bind_values(work_keys), "limit": limit})

    def invalidate_leases(self, keys: Collection[str]) -> None:
        """Mark those of some cache leases that still exist, so that their results are not stored."""
        if keys:
            self._connection.execute(
                update(results).where(self._is_in(results.c.key, keys)).values(is_invalidated=True)
            )

    def list_lineage_links(
        self, offsets: Collection[int], limit: int, *, is_upstream: bool
    ) -> list[tuple[int, DatasetVersionRow | None]]:
        """Return the dataset versions from which some versions directly derive, or those that derive from them.

        Each result has one of the `offsets` and a related version. A read that leads to no version has `None` instead,
        so that `limit` also bounds the number of reads. The results are sorted, but the limit applies before that.
        """
        query, bound = _build_select_lineage_links(self._dialect, is_upstream=is_upstream)
        rows = self._connection.execute(query, {**bound.bind_values(offsets), "limit": limit})
        return [
            (offset, None if other[0] is None else DatasetVersionRow(*other))
            for offset, *other in sorted(rows, key=lambda row: (row[0], row[1] or 0))
        ]

    def set_offset(self, offset: int) -> None:
        self._connection.execute(update(journal), {"offset": offset})

    def get_last_offset(self) -> int:
        return self._connection.scalar(select(journal.c.offset)) or 0

    def get_next_due_times(self) -> dict[str, datetime]:
        """Return the time at which each table next needs processing, by table name. Inbox items are due immediately."""
        first_item_id, *moments = self._connection.execute(_SELECT_NEXT_DUE).one()
        timed = {table.name: moment for table, moment in zip(_TIMED_TABLES, moments, strict=True) if moment}
        return timed if first_item_id is None else {inbox_items.name: MIN_DATETIME, **timed}

    def list_inbox_items(self, limit: int) -> tuple[Sequence[EventProcessorInboxRow], bool]:
        """Return the oldest notifications from schedulers to the event processor, and whether that is all of them.

        Large items make the page shorter.
        """
        return self._read_page(inbox_items, 0, limit)

    def list_wakeups(
        self, shards: Collection[int], limit: int, exclude: RunExclusionFilter | None = None
    ) -> Sequence[TaskWakeupRow]:
        query = build_select_queued(_SELECT_WAKEUPS, wakeups, to_shard_tuple(shards))
        if exclude is not None:
            query = query.where(is_not_excluded(wakeups.c.run, exclude))
        return self._fetch_all(TaskWakeupRow, query, {"limit": limit})

    def list_entries(
        self, topic: str, after: int, limit: int, key: str | None = None
    ) -> tuple[Sequence[EventJournalEntryRow], bool]:
        """Return the event journal's entries for a topic after an offset, and whether that is all of them.

        Large entries make the page shorter.
        """
        return self._read_page(entries, after, limit, topic=topic, **({} if key is None else {"key": key}))

    def _read_page(self, table: Table, after: int, limit: int, **equal: Any) -> tuple[list[Any], bool]:
        lengths = self._connection.scalars(
            _build_select_lengths(table, (*equal,)), {**equal, "after": after, "limit": limit}
        ).all()
        fit = max(1, sum(length <= _PAGE_CHARACTERS for length in accumulate(lengths)))
        rows = KeyedTableAccessor[Any](self._connection, table).find(fit, after=after, **equal) if lengths else []
        return rows, len(rows) == len(lengths) < limit

    def get_offset_before(self, topic: str, moment: datetime) -> int:
        """Return the offset of a topic's last entry before the given time, or 0 if there is none."""
        query = select(entries.c.offset).where(entries.c.topic == topic, entries.c.at < moment)
        return self._connection.scalar(query.order_by(entries.c.offset.desc()).limit(1)) or 0

    def get_latest_versions(self, partitions: Iterable[tuple[str, str]]) -> dict[tuple[str, str], DatasetVersionRow]:
        """Return the newest version for each pair of topic and partition."""
        query, bound = _build_select_latest(self._dialect)
        return {(row.topic, row.partition): row for row in self.versions.read(query, bound.bind({*partitions}))}

    def wake_waits(self, updates: Collection[tuple[str, str]], now: datetime) -> None:
        """Make the event processor recheck the waiting tasks that depend on these updated topics and keys.

        `ANY_KEY` matches all keys of a topic.
        """
        keys = {interest for topic, key in updates if key != ANY_KEY for interest in ((topic, key), (topic, ANY_KEY))}
        for columns, values in (
            (("topic", "key"), keys),
            (("topic",), {interest[:1] for interest in updates if interest[1] == ANY_KEY}),
        ):
            if values:
                statement, bound = _build_wake(self._dialect, columns)
                self._connection.execute(statement, {"now": now, **bound.bind(values)})

    def list_runs_between(
        self, schedule: str, start: datetime, end: datetime, limit: int
    ) -> Sequence[RunWithLogicalTime]:
        """Return a workflow's latest runs from `start` up to but not including `end`.

        This method, `list_runs_by_id` and `list_latest_runs` also find the recorded outcomes of deleted runs.
        """
        return self._list_runs(schedule, start, end, limit)

    def list_runs_by_id(self, ids: Collection[RunId]) -> dict[RunId, RunWithLogicalTime]:
        """Return the latest run of the chain of each of these runs."""
        query = select(runs.c.id, func.coalesce(runs.c.latest_run, runs.c.id)).where(self._is_in(runs.c.id, ids))
        latest_ids = {run: run for run in ids} | self._fetch_dict(query)
        query = select(_NOMINAL_TIME, *_RUN_COLUMNS).where(self._is_in(runs.c.id, latest_ids.values()))
        found = self._fetch_all(RunWithLogicalTime, query)
        if left := {*latest_ids.values()} - {run.run for run in found}:
            found += self._fetch_all(RunWithLogicalTime, _SELECT_OUTCOMES.where(self._is_in(run_outcomes.c.run, left)))
        by_id = {run.run: run for run in found}
        return {run: by_id[latest] for run, latest in latest_ids.items() if latest in by_id}

    def list_latest_runs(
        self, schedule: str, before: datetime, states: Collection[str], limit: int
    ) -> Sequence[RunWithLogicalTime]:
        """Return a workflow's latest runs in the given states. `failed` also matches linked runs."""
        return self._list_runs(schedule, MIN_DATETIME, before, limit, sorted(states))

    def get_purged_until(self, schedule: str) -> datetime | None:
        """Return the time up to which nothing is known about a workflow's old runs, or `None` if nothing is lost.

        Only a limited number of outcomes is kept for runs that have been deleted.
        """
        at = run_outcomes.c
        query = select(at.time, at.state).where(at.workflow == schedule).order_by(at.time, at.run)
        oldest = self._connection.execute(query.limit(1)).first()
        return oldest.time if oldest is not None and oldest.state is None else None

    def _list_runs(
        self, schedule: str, start: datetime, end: datetime, limit: int, states: Sequence[str] = ()
    ) -> list[RunWithLogicalTime]:
        project, _, workflow = schedule.partition("/")
        conditions = [runs.c.workflow == workflow, runs.c.project == project, runs.c.latest_run.is_(None)]
        if states:
            conditions.append(or_(runs.c.state.in_(states), *([IS_LINKED] if RunState.FAILED in states else [])))
        found: list[RunWithLogicalTime] = []
        for time, only in _TIME_SOURCES:
            query = select(time, *_RUN_COLUMNS).where(*conditions, *only, time >= start, time < end)
            query = query.order_by(runs.c.logical_time.desc(), time.desc(), runs.c.accepted_at.desc()).limit(limit)
            found += self._fetch_all(RunWithLogicalTime, query)
        # Read the outcomes second, so that a run deleted in between is seen twice instead of being missed.
        at = run_outcomes.c
        query = _SELECT_OUTCOMES.where(at.workflow == schedule, at.time >= start, at.time < end)
        query = query.where(~exists().where(runs.c.id == at.run), *([at.state.in_(states)] if states else []))
        query = query.order_by(at.time.desc(), build_creation_key(at.run).desc()).limit(limit)
        found += self._fetch_all(RunWithLogicalTime, query)
        return sorted({run.run: run for run in found}.values(), key=RunWithLogicalTime.get_sort_key, reverse=True)[
            :limit
        ]


@lru_cache
def _build_select_lengths(table: Table, equal: tuple[str, ...]) -> AnySelect:
    conditions = table.c[0] > bindparam("after"), *_build_equalities(table, equal)
    return select(func.length(table.c.body)).where(*conditions).order_by(table.c[0]).limit(LIMIT_PARAMETER)


@lru_cache
def _build_select_latest(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    bound = SqlRowListParameter(dialect, {"topic": Text(), "partition": Text()})
    inner = versions.alias()
    last = select(inner.c.offset).where(inner.c.topic == bound.table.c.topic)
    # The range condition and this sort order force the planner to use the index on partitions.
    last = last.where(inner.c.partition.between(bound.table.c.partition, bound.table.c.partition))
    last = last.order_by(inner.c.partition.desc(), inner.c.offset.desc()).limit(1).correlate(bound.table)
    return select(versions).where(versions.c.offset.in_(select(last.scalar_subquery()).select_from(bound.table))), bound


@lru_cache
def _build_select_work_entries(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    query, bound = _build_select_in(results, dialect, ("work_key",), ())
    return query.limit(LIMIT_PARAMETER), bound


@lru_cache
def _build_select_tickets(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    query, bound = _build_select_in(results, dialect, ("key",), ())
    return query.with_only_columns(results.c.key, results.c.ticket), bound


@lru_cache
def _build_select_traced(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    bound = SqlRowListParameter(dialect, {"trace_id": Text()})
    inner = results.alias()
    last = select(inner.c.key).where(inner.c.trace_id == bound.table.c.trace_id)
    last = last.order_by(inner.c.used_at.desc()).limit(1).correlate(bound.table)
    return select(results).where(results.c.key.in_(select(last.scalar_subquery()).select_from(bound.table))), bound


@lru_cache
def _build_select_known_tasks(dialect: str) -> tuple[AnySelect, SqlRowListParameter]:
    bound = SqlRowListParameter(dialect, {"task_id": Text()})
    found = select(results.c.key).where(results.c.task_id == bound.table.c.task_id, results.c.output.is_not(None))
    return select(bound.table.c.task_id).where(found.correlate(bound.table).exists()), bound


@lru_cache
def _build_wake(dialect: str, columns: tuple[str, ...]) -> tuple[Executable, SqlRowListParameter]:
    condition, bound = build_in_condition(interests, dialect, columns)
    now = bindparam("now", type_=waits.c.due_at.type)
    is_sleeping = (
        waits.c.name.in_(select(interests.c.wait).where(condition)),
        or_(waits.c.due_at.is_(None), waits.c.due_at > now),
    )
    return update(waits).where(*is_sleeping).values(due_at=now), bound
