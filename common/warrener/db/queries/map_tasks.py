"""SQL queries for map tasks and their items."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import cache

from sqlalchemy import ColumnElement, Executable, Text, and_, bindparam, case, exists, func, literal_column, select

from warrener.core.ids import RunId, TaskRef
from warrener.core.task_states import (
    FILE_REQUEST_ROLES,
    HELPER_ROLES,
    HIDDEN_ROLES,
    DeferredWaitType,
    TaskFlag,
    TaskRole,
    TaskState,
)
from warrener.db.queries.base import BaseQueries, SqlRowListParameter, build_task_refs_parameter
from warrener.db.rows.map_tasks import MapItemChunkRow, MapItemCounts, MapTaskRow
from warrener.db.tables import IS_OPEN, items, maps, tasks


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
_IS_CURRENT_ITEM = and_(
    maps.c.run == tasks.c.run,
    maps.c.n == tasks.c.parent,
    tasks.c.n.between(maps.c.first, maps.c.first + maps.c.size - 1),
)
_SELECT_PROGRESS = (
    select(maps.c.n, maps.c.size, VISIBLE_STATE, func.count(), func.count(case((IS_CACHE_HIT, 1))))
    .select_from(maps)
    .outerjoin(tasks, _IS_CURRENT_ITEM)
    .where(maps.c.run == bindparam("run"), maps.c.size > 0)
    .group_by(maps.c.n, maps.c.size, VISIBLE_STATE)
)
_SELECT_LAST_NUMBERS = select(
    select(func.max(tasks.c.n)).where(tasks.c.run == bindparam("run")).scalar_subquery(),
    select(func.max(maps.c.first + maps.c.size - 1)).where(maps.c.run == bindparam("run")).scalar_subquery(),
)


@cache
def _build_select_by_refs(dialect: str) -> tuple[Executable, SqlRowListParameter]:
    bound = build_task_refs_parameter(dialect)
    return select(maps).join(bound.table, and_(maps.c.run == bound.table.c.run, maps.c.n == bound.table.c.n)), bound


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

    def list_with_items(self, run: RunId) -> Sequence[MapTaskRow]:
        """Return the maps of a run that have items."""
        return self._fetch_all(MapTaskRow, select(maps).where(maps.c.run == run, maps.c.size > 0))

    def get_progress(self, run: RunId, only: Collection[int] | None = None) -> dict[int, MapItemCounts]:
        """Count the items of a run's maps, or `only` of those with these task numbers. The keys are task numbers."""
        query = _SELECT_PROGRESS
        if only is not None:
            query = query.where(maps.c.n.in_(sorted(only)))
        found: dict[int, MapItemCounts] = {}
        for n, size, state, number, cached in self._connection.execute(query, {"run": run}):
            previous = found.setdefault(n, MapItemCounts(size))
            if state is not None:
                found[n] = MapItemCounts(size, previous.counts | {state: number}, previous.cached + cached)
        return found
