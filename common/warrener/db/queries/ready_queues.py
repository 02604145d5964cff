"""The line of ready tasks: the first of each lane, the lanes themselves, and the tasks that age lifts.

The cost of each statement depends on the number of returned rows, and not on that of waiting ones. The index
`tasks_ready` begins with the shard: every owner finds its own first rows, however many of others' stand before them.
The first rows of many shards are merged from as many index scans, each read only as far as the merge needs it.

The statements are text, made once for a set of shards: with 64 branches, building them anew would cost more than
running them.
"""

# ruff: noqa: S608 - the names of our own tables and columns, and numbers of shards

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache

from sqlalchemy import BigInteger, ColumnElement, Integer, Text, TextClause, TextualSelect, bindparam, text

from warrener.db.tables import AGEING_EXPRESSION, to_microseconds
from warrener.scheduling.ordering import AGEING_INTERVAL, BOTTOM_LEVEL, MAX_AGEING_LEVELS, TaskSortKey

_ORDER_BY = ", ".join(TaskSortKey._fields)
_READY_CONDITION = "state = 'ready' AND shard = {0} AND lane = :lane"
_UNION = " UNION ALL "
_POSTGRESQL_MERGE_WIDTH = 16
"""How many branches PostgreSQL merges at a time: the planning of one merge grows with more than their square."""
_MAX_SQLITE_BRANCHES = 400
"""SQLite takes 500 branches (https://www.sqlite.org/limits.html, 5). With more shards it sorts all ready tasks of the
lane."""

_STEP_US = AGEING_INTERVAL // AGEING_INTERVAL.resolution


@lru_cache
def build_select_first_ready(
    dialect: str, shards: tuple[int, ...], columns: tuple[ColumnElement[object], ...]
) -> TextualSelect:
    """Select the first `limit` ready tasks of a `lane`, in their order."""
    merge = _build_postgresql_merge if dialect == "postgresql" else _build_sqlite_merge
    query = text(merge(shards, [column.name for column in columns]))
    return query.bindparams(bindparam("lane", type_=Text()), bindparam("limit", type_=Integer())).columns(*columns)


def _build_postgresql_merge(shards: Sequence[int], names: Sequence[str]) -> str:
    # Each branch has the order and the limit of the whole: without them all rows of all branches are sorted.
    order_and_limit = f" ORDER BY {_ORDER_BY} LIMIT :limit"
    parts = [
        f"SELECT {', '.join(names)} FROM tasks WHERE {_READY_CONDITION.format(shard)}{order_and_limit}"
        for shard in shards
    ]
    while len(parts) > 1:
        parts = [
            f"SELECT * FROM ({_UNION.join(f'({part})' for part in parts[at : at + _POSTGRESQL_MERGE_WIDTH])}) "
            f"AS merged{order_and_limit}"
            for at in range(0, len(parts), _POSTGRESQL_MERGE_WIDTH)
        ]
    return parts[0]


def _build_sqlite_merge(shards: Sequence[int], names: Sequence[str]) -> str:
    if len(shards) > _MAX_SQLITE_BRANCHES:
        condition = f"state = 'ready' AND lane = :lane AND shard IN ({', '.join(map(str, shards))})"
        return f"SELECT {', '.join(names)} FROM tasks WHERE {condition} ORDER BY {_ORDER_BY} LIMIT :limit"
    # A row passes half of all branches, so it carries only the columns for merging.
    branches = _UNION.join(
        f"SELECT rowid AS place, {_ORDER_BY} FROM tasks WHERE {_READY_CONDITION.format(shard)}" for shard in shards
    )
    order = ", ".join(f"merged.{name}" for name in _ORDER_BY.split(", "))
    return (
        f"SELECT {', '.join(f'tasks.{name}' for name in names)}"
        f" FROM ({branches} ORDER BY {_ORDER_BY} LIMIT :limit) AS merged JOIN tasks ON tasks.rowid = merged.place"
        f" ORDER BY {order}"
    )


@lru_cache
def build_select_ready_queues(shards: tuple[int, ...]) -> TextualSelect:
    """Select the lanes that have ready tasks: one step of the index for each shard and lane, not for each task."""
    next_queue = "SELECT lane FROM tasks WHERE state = 'ready' AND shard = {0}.shard{1} ORDER BY lane LIMIT 1"
    owned = ", ".join(f"({shard})" for shard in shards)
    query = text(
        f"WITH RECURSIVE owned(shard) AS (VALUES {owned}), found(shard, lane) AS ("
        f"SELECT shard, ({next_queue.format('owned', '')}) FROM owned"
        f" UNION ALL "
        f"SELECT shard, ({next_queue.format('found', ' AND lane > found.lane')}) FROM found WHERE lane IS NOT NULL"
        f") SELECT DISTINCT lane FROM found WHERE lane IS NOT NULL"
    )
    return query.columns(lane=Text())


@lru_cache
def build_age_priorities(dialect: str, shards: tuple[int, ...]) -> TextClause:
    """Lift the `limit` ready tasks that have waited longest for it by one level; returns their lanes."""
    row = "ctid" if dialect == "postgresql" else "rowid"
    # With a plus the shard cannot tempt SQLite to another index.
    due = (
        f"SELECT {row} FROM tasks WHERE state = 'ready' AND level > 0 AND priority + level > "
        f"{BOTTOM_LEVEL - MAX_AGEING_LEVELS}"
        f" AND {AGEING_EXPRESSION} <= :before AND +shard IN ({', '.join(map(str, shards))}) ORDER BY "
        f"{AGEING_EXPRESSION} LIMIT :limit"
    )
    # Rows are found by their place: a join by key is planned anew, and badly, while statistics are young.
    condition = f"ctid = ANY(ARRAY({due}))" if dialect == "postgresql" else f"rowid IN ({due})"
    query = text(f"UPDATE tasks SET level = level - 1 WHERE {condition} RETURNING lane")
    return query.bindparams(bindparam("before", type_=BigInteger()), bindparam("limit", type_=Integer()))


def compute_ageing_cutoff(now: datetime) -> int:
    """Return the largest `AGEING` of a task that stands below its `ordering.get_aged_level`."""
    return to_microseconds(now) - (BOTTOM_LEVEL + 1) * _STEP_US
