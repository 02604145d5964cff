"""SQL queries for map tasks and their items.

A map can have millions of items, and a run's progress is read about once a second. Therefore nothing reads all items to
count them. The map's row counts the succeeded, skipped and cached ones. Those that are ready, in flight, deferred or
unsuccessful are found through partial indexes, and the rest are waiting. Queries for the other tasks of a run skip the
ranges of task numbers that belong to items.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from functools import cache
from typing import Any

from sqlalchemy import (
    ColumnElement,
    Executable,
    Select,
    Text,
    and_,
    bindparam,
    exists,
    func,
    literal_column,
    select,
    true,
    union_all,
)

from warrener.model.ids import RunId, TaskRef, get_creation_key
from warrener.model.task_states import (
    FILE_REQUEST_ROLES,
    FINAL_TASK_STATES,
    HELPER_ROLES,
    HIDDEN_ROLES,
    DeferredWaitType,
    TaskFlag,
    TaskRole,
    TaskState,
)
from warrener_services.control_plane.db.queries.base import (
    BaseQueries,
    SqlRowListParameter,
    build_task_refs_parameter,
    build_text_parameter,
)
from warrener_services.control_plane.db.rows.map_tasks import MapItemChunkRow, MapItemCounts, MapTaskRow
from warrener_services.control_plane.db.tables import (
    IS_DELAYED,
    IS_IN_FLIGHT,
    IS_OPEN,
    IS_READY,
    IS_UNSUCCESSFUL,
    build_creation_key,
    items,
    maps,
    tasks,
)


def _has_role(roles: Collection[TaskRole]) -> ColumnElement[bool]:
    """Return the condition that a task has one of some roles. It has no parameters to expand for each query."""
    return tasks.c.role.in_([literal_column(f"'{role}'") for role in sorted(roles)])


IS_REPLACED = (
    exists().where(maps.c.run == tasks.c.run, maps.c.n == tasks.c.parent, maps.c.first > tasks.c.n).correlate(tasks)
)
"""The condition that a task is an item from a map's earlier list. Each new list gets higher task numbers."""
IS_FILE_REQUEST = _has_role(FILE_REQUEST_ROLES)
IS_HELPER = _has_role(HELPER_ROLES)
IS_HIDDEN = _has_role(HIDDEN_ROLES)
IS_CACHE_HIT = tasks.c.flags.bitwise_and(int(TaskFlag.CACHE_HIT)) != 0
IS_COUNTED = tasks.c.flags.bitwise_and(int(TaskFlag.UNCOUNTED)) == 0
VISIBLE_STATE = literal_column(
    f"CASE WHEN tasks.wait_type = '{DeferredWaitType.CACHE}' THEN '{TaskState.WAITING}' ELSE tasks.state END",
    Text,
)
"""`TaskRow.visible_state` in SQL. It has no bound parameters, so that PostgreSQL accepts it in GROUP BY."""
_IS_CURRENT_ITEM = (
    exists()
    .where(maps.c.run == tasks.c.run, maps.c.n == tasks.c.parent)
    .where(tasks.c.n.between(maps.c.first, maps.c.first + maps.c.size - 1))
    .correlate(tasks)
)
_UNSUCCESSFUL_STATES = sorted(FINAL_TASK_STATES - {TaskState.SUCCEEDED, TaskState.SKIPPED})
_SELECT_WITH_ITEMS = select(maps).where(maps.c.run.in_(bindparam("runs", expanding=True)), maps.c.size > 0)
_SELECT_LAST_NUMBERS = select(
    select(func.max(tasks.c.n)).where(tasks.c.run == bindparam("run")).scalar_subquery(),
    select(func.max(maps.c.first + maps.c.size - 1)).where(maps.c.run == bindparam("run")).scalar_subquery(),
)


@cache
def _build_select_by_refs(dialect: str) -> tuple[Executable, SqlRowListParameter]:
    bound = build_task_refs_parameter(dialect)
    return select(maps).join(bound.table, and_(maps.c.run == bound.table.c.run, maps.c.n == bound.table.c.n)), bound


@cache
def _build_count_other_items() -> Executable:
    """Return a query that counts the items that are not waiting, succeeded or skipped, by run, map and state."""
    in_runs = tasks.c.run.in_(bindparam("runs", expanding=True))
    # A comparison of the runs' IDs would make the database read all of their tasks by their primary key.
    in_shards = and_(
        tasks.c.shard.in_(bindparam("shards", expanding=True)),
        build_creation_key(tasks.c.run).in_(bindparam("keys", expanding=True)),
    )
    key = (tasks.c.run, tasks.c.parent, VISIBLE_STATE)
    counts = select(*key, func.count()).where(_IS_CURRENT_ITEM).group_by(*key)
    return union_all(
        counts.where(IS_READY, in_shards),
        counts.where(IS_IN_FLIGHT, in_shards),
        counts.where(IS_DELAYED, in_runs),
        counts.where(IS_UNSUCCESSFUL, in_runs, tasks.c.state.in_(_UNSUCCESSFUL_STATES)),
    )


def limit_to_outside_maps(dialect: str, query: Select[*tuple[Any, ...]]) -> tuple[Executable, SqlRowListParameter]:
    """Limit a query to the tasks of some runs outside their current item lists, and return the parameter for the runs.

    The database searches each gap between the lists. It may apply the query's grouping, order and limit to each gap
    separately, so the caller has to add up or sort the results.
    """
    bound = build_text_parameter(dialect)
    run = bound.table.c.text
    lists = union_all(
        select(maps.c.run, maps.c.first, maps.c.size).join(bound.table, maps.c.run == run).where(maps.c.size > 0),
        select(run, literal_column("-1"), literal_column("1")),  # The first gap follows this imaginary list.
    ).subquery()
    next_first = func.lead(lists.c.first).over(partition_by=lists.c.run, order_by=lists.c.first)
    start = (lists.c.first + lists.c.size).label("start")
    stop = func.coalesce(next_first, literal_column(str(2**31 - 1))).label("stop")
    gaps = select(lists.c.run.label("gap_run"), start, stop).subquery()
    in_gap = and_(tasks.c.run == gaps.c.gap_run, tasks.c.n >= gaps.c.start, tasks.c.n < gaps.c.stop)
    if dialect != "postgresql":
        return query.select_from(gaps.join(tasks, in_gap)), bound
    # For a plain join, PostgreSQL would read the whole table if a run has most of its rows. OFFSET keeps it from
    # turning the subquery into one.
    of_gap = query.where(in_gap).correlate(gaps).offset(literal_column("0")).lateral()
    return select(of_gap).select_from(gaps.join(of_gap, true())), bound


class MapTaskQueries(BaseQueries):
    """Queries for maps, which are tasks with `for_each`, and for their items."""

    def list_open(self, shards: Collection[int]) -> Sequence[MapTaskRow]:
        """Return the maps in these shards whose items are still in progress."""
        query = select(maps).where(IS_OPEN, maps.c.shard.in_(sorted(shards)))
        return self._fetch_all(MapTaskRow, query)

    def load(self, refs: Collection[TaskRef]) -> dict[TaskRef, MapTaskRow]:
        if not refs:
            return {}
        query, bound = _build_select_by_refs(self._dialect)
        return {row.ref: row for row in self._fetch_all(MapTaskRow, query, bound.bind(refs))}

    def get_last_task_number(self, run: RunId) -> int:
        """Return the highest task number in a run, including the numbers reserved for map items."""
        last, reserved = self._connection.execute(_SELECT_LAST_NUMBERS, {"run": run}).one()
        return max(last or 0, reserved or 0)

    def get_item_chunk(self, ref: TaskRef, index: int) -> MapItemChunkRow | None:
        """Return the stored chunk of a map's item list that contains the item with the given index."""
        query = select(items).where(items.c.run == ref.run, items.c.n == ref.n, items.c.first <= index)
        return self._fetch_first(MapItemChunkRow, query.order_by(items.c.first.desc()))

    def list_chunks(self, ref: TaskRef) -> Sequence[MapItemChunkRow]:
        """Return all stored chunks of a map's item list, in order."""
        query = select(items).where(items.c.run == ref.run, items.c.n == ref.n)
        return self._fetch_all(MapItemChunkRow, query.order_by(items.c.first))

    def list_chunk_starts(self, ref: TaskRef) -> Sequence[int]:
        """Return the index of the first item in each stored chunk of a map's item list."""
        return self._connection.scalars(select(items.c.first).where(items.c.run == ref.run, items.c.n == ref.n)).all()

    def list_item_results(self, map_row: MapTaskRow) -> Sequence[tuple[int, TaskState, str | None]]:
        """Return the task number, state and output of each item that has a task, in item order."""
        condition = tasks.c.n.between(map_row.first, map_row.first + map_row.created - 1)
        query = select(tasks.c.n, tasks.c.state, tasks.c.output).where(tasks.c.run == map_row.run, condition)
        return [
            (n, TaskState(state), output) for n, state, output in self._connection.execute(query.order_by(tasks.c.n))
        ]

    def list_with_items(self, *runs: RunId) -> Sequence[MapTaskRow]:
        """Return the maps of these runs that have items."""
        return self._fetch_all(MapTaskRow, _SELECT_WITH_ITEMS, {"runs": runs})

    def count_items(self, rows: Collection[MapTaskRow]) -> dict[TaskRef, MapItemCounts]:
        """Count the items of these maps, each of which must have items."""
        others = self._count_other_items([row for row in rows if row.other_count])
        found = dict[TaskRef, MapItemCounts]()
        for row in rows:
            counts = others[row.ref]
            counts[TaskState.SUCCEEDED.value] = row.succeeded
            counts[TaskState.SKIPPED.value] = row.skipped
            counts[TaskState.WAITING.value] += row.created - counts.total()
            found[row.ref] = MapItemCounts(row.size, dict(sorted((+counts).items())), row.cached)
        return found

    def _count_other_items(self, rows: Collection[MapTaskRow]) -> defaultdict[TaskRef, Counter[str]]:
        found = defaultdict[TaskRef, Counter[str]](Counter)
        if not rows:
            return found
        runs = sorted({row.run for row in rows})
        shards = sorted({row.shard for row in rows})
        parameters = {"runs": runs, "shards": shards, "keys": [*map(get_creation_key, runs)]}
        for run, n, state, number in self._connection.execute(_build_count_other_items(), parameters):
            found[TaskRef(run, n)][state] += number
        return found
