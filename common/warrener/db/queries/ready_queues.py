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

from warrener.db.tables import AGEING, to_microseconds
from warrener.scheduling.ordering import BOTTOM, MOST_LIFTS, STEP, Turn

_ORDER = ", ".join(Turn._fields)
_STANDING = "state = 'ready' AND shard = {0} AND lane = :lane"
_UNION = " UNION ALL "
_AT_ONCE = 16
"""How many branches PostgreSQL merges at a time: the planning of one merge grows with more than their square."""
_SQLITE_BRANCHES = 400
"""SQLite takes 500 branches (https://www.sqlite.org/limits.html, 5). With more shards it sorts all ready tasks of the
lane."""

_STEP_US = STEP // STEP.resolution


@lru_cache
def first(dialect: str, shards: tuple[int, ...], columns: tuple[ColumnElement[object], ...]) -> TextualSelect:
    """Select the first `limit` ready tasks of a `lane`, in their order."""
    merged = _merged_by_postgresql if dialect == "postgresql" else _merged_by_sqlite
    query = text(merged(shards, [column.name for column in columns]))
    return query.bindparams(bindparam("lane", type_=Text()), bindparam("limit", type_=Integer())).columns(*columns)


def _merged_by_postgresql(shards: Sequence[int], names: Sequence[str]) -> str:
    # Each branch has the order and the limit of the whole: without them all rows of all branches are sorted.
    first = f" ORDER BY {_ORDER} LIMIT :limit"
    parts = [f"SELECT {', '.join(names)} FROM tasks WHERE {_STANDING.format(shard)}{first}" for shard in shards]
    while len(parts) > 1:
        parts = [
            f"SELECT * FROM ({_UNION.join(f'({part})' for part in parts[at : at + _AT_ONCE])}) AS merged{first}"
            for at in range(0, len(parts), _AT_ONCE)
        ]
    return parts[0]


def _merged_by_sqlite(shards: Sequence[int], names: Sequence[str]) -> str:
    if len(shards) > _SQLITE_BRANCHES:
        among = f"state = 'ready' AND lane = :lane AND shard IN ({', '.join(map(str, shards))})"
        return f"SELECT {', '.join(names)} FROM tasks WHERE {among} ORDER BY {_ORDER} LIMIT :limit"
    # A row passes half of all branches, so it carries only the columns for merging.
    branches = _UNION.join(
        f"SELECT rowid AS place, {_ORDER} FROM tasks WHERE {_STANDING.format(shard)}" for shard in shards
    )
    order = ", ".join(f"merged.{name}" for name in _ORDER.split(", "))
    return (
        f"SELECT {', '.join(f'tasks.{name}' for name in names)}"
        f" FROM ({branches} ORDER BY {_ORDER} LIMIT :limit) AS merged JOIN tasks ON tasks.rowid = merged.place"
        f" ORDER BY {order}"
    )


@lru_cache
def lanes(shards: tuple[int, ...]) -> TextualSelect:
    """Select the lanes that have ready tasks: one step of the index for each shard and lane, not for each task."""
    next_lane = "SELECT lane FROM tasks WHERE state = 'ready' AND shard = {0}.shard{1} ORDER BY lane LIMIT 1"
    owned = ", ".join(f"({shard})" for shard in shards)
    query = text(
        f"WITH RECURSIVE owned(shard) AS (VALUES {owned}), found(shard, lane) AS ("
        f"SELECT shard, ({next_lane.format('owned', '')}) FROM owned"
        f" UNION ALL "
        f"SELECT shard, ({next_lane.format('found', ' AND lane > found.lane')}) FROM found WHERE lane IS NOT NULL"
        f") SELECT DISTINCT lane FROM found WHERE lane IS NOT NULL"
    )
    return query.columns(lane=Text())


@lru_cache
def lift(dialect: str, shards: tuple[int, ...]) -> TextClause:
    """Lift the `limit` ready tasks that have waited longest for it by one level; returns their lanes."""
    row = "ctid" if dialect == "postgresql" else "rowid"
    # With a plus the shard cannot tempt SQLite to another index.
    due = (
        f"SELECT {row} FROM tasks WHERE state = 'ready' AND level > 0 AND priority + level > {BOTTOM - MOST_LIFTS}"
        f" AND {AGEING} <= :before AND +shard IN ({', '.join(map(str, shards))}) ORDER BY {AGEING} LIMIT :limit"
    )
    # Rows are found by their place: a join by key is planned anew, and badly, while statistics are young.
    found = f"ctid = ANY(ARRAY({due}))" if dialect == "postgresql" else f"rowid IN ({due})"
    query = text(f"UPDATE tasks SET level = level - 1 WHERE {found} RETURNING lane")
    return query.bindparams(bindparam("before", type_=BigInteger()), bindparam("limit", type_=Integer()))


def lifted_before(now: datetime) -> int:
    """Return the largest `AGEING` of a task that stands below its `ordering.aged_level`."""
    return to_microseconds(now) - (BOTTOM + 1) * _STEP_US
