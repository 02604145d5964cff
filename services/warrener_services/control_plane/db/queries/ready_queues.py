"""SQL statements that read the head of a ready queue, list the ready queues, and raise priorities by ageing.

The cost of each statement depends on the number of rows that it returns, not on the number of ready tasks. The index
`tasks_ready` starts with the shard, so each leader finds its own first rows however many rows of other shards precede
them. The heads of several shards are merged from one index scan per shard, and each scan is read only as far as the
merge needs.

The statements are built as text and cached per set of shards. With 64 branches, building a statement would cost more
than running it.
"""

# ruff: noqa: S608 - the names of our own tables and columns, and numbers of shards

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache

from sqlalchemy import BigInteger, ColumnElement, Text, TextClause, TextualSelect, bindparam, text

from warrener.scheduling.ordering import AGEING_INTERVAL, BOTTOM_LEVEL, MAX_AGEING_LEVELS, TaskSortKey
from warrener_services.control_plane.db.queries.base import LIMIT_PARAMETER
from warrener_services.control_plane.db.tables import AGEING_EXPRESSION, TASK_SORT_COLUMNS, to_microseconds

_ORDER_BY = ", ".join(TaskSortKey._fields)
_SORT_COLUMNS = {name: f"{sql} AS {name}" for name, sql in zip(TaskSortKey._fields, TASK_SORT_COLUMNS, strict=True)}
_READY_CONDITION = "state = 'ready' AND shard = {0} AND scheduling_key = :key"
_UNION = " UNION ALL "
_POSTGRESQL_MERGE_WIDTH = 16
"""The number of branches in one PostgreSQL merge. Planning time grows faster than quadratically with this number."""
_MAX_SQLITE_BRANCHES = 400
"""The maximum number of shards that are merged on SQLite. With more, SQLite sorts the entire ready queue.

SQLite allows 500 branches in a compound query (https://www.sqlite.org/limits.html, item 5).
"""

_STEP_US = AGEING_INTERVAL // AGEING_INTERVAL.resolution


@lru_cache
def build_select_first_ready(
    dialect: str, shards: tuple[int, ...], columns: tuple[ColumnElement[object], ...]
) -> TextualSelect:
    """Return a query for the first `:limit` tasks of the ready queue `:key`, in dispatch order."""
    merge = _build_postgresql_merge if dialect == "postgresql" else _build_sqlite_merge
    query = text(merge(shards, [column.name for column in columns]))
    return query.bindparams(bindparam("key", type_=Text()), LIMIT_PARAMETER).columns(*columns)


def _build_postgresql_merge(shards: Sequence[int], names: Sequence[str]) -> str:
    # Each branch repeats the outer ORDER BY and LIMIT. Otherwise PostgreSQL would sort all rows of all branches.
    order_and_limit = f" ORDER BY {_ORDER_BY} LIMIT :limit"
    selected = ", ".join([*names, *(sql for name, sql in _SORT_COLUMNS.items() if name not in names)])
    parts = [
        f"SELECT {selected} FROM tasks WHERE {_READY_CONDITION.format(shard)}{order_and_limit}" for shard in shards
    ]
    while len(parts) > 1:
        parts = [
            f"SELECT * FROM ({_UNION.join(f'({part})' for part in parts[at : at + _POSTGRESQL_MERGE_WIDTH])}) "
            f"AS merged{order_and_limit}"
            for at in range(0, len(parts), _POSTGRESQL_MERGE_WIDTH)
        ]
    return f"SELECT {', '.join(names)} FROM ({parts[0]}) AS merged ORDER BY {_ORDER_BY}"


def _build_sqlite_merge(shards: Sequence[int], names: Sequence[str]) -> str:
    if len(shards) > _MAX_SQLITE_BRANCHES:
        condition = f"state = 'ready' AND scheduling_key = :key AND shard IN ({', '.join(map(str, shards))})"
        return (
            f"SELECT {', '.join(names)} FROM tasks WHERE {condition} ORDER BY {', '.join(TASK_SORT_COLUMNS)} "
            "LIMIT :limit"
        )
    # On average a row is passed through half of the branches, so it carries only the columns needed for merging.
    branches = _UNION.join(
        f"SELECT rowid AS place, {', '.join(_SORT_COLUMNS.values())} FROM tasks WHERE {_READY_CONDITION.format(shard)}"
        for shard in shards
    )
    order = ", ".join(f"merged.{name}" for name in _ORDER_BY.split(", "))
    return (
        f"SELECT {', '.join(f'tasks.{name}' for name in names)}"
        f" FROM ({branches} ORDER BY {_ORDER_BY} LIMIT :limit) AS merged JOIN tasks ON tasks.rowid = merged.place"
        f" ORDER BY {order}"
    )


@lru_cache
def build_select_ready_queues(shards: tuple[int, ...]) -> TextualSelect:
    """Return a query for the non-empty ready queues. It needs one index lookup per shard and queue, not per task."""
    next_queue = (
        "SELECT scheduling_key FROM tasks WHERE state = 'ready' AND shard = {0}.shard{1} ORDER BY "
        "scheduling_key LIMIT 1"
    )
    owned = ", ".join(f"({shard})" for shard in shards)
    query = text(
        f"WITH RECURSIVE owned(shard) AS (VALUES {owned}), found(shard, scheduling_key) AS ("
        f"SELECT shard, ({next_queue.format('owned', '')}) FROM owned"
        f" UNION ALL "
        f"SELECT shard, ({next_queue.format('found', ' AND scheduling_key > found.scheduling_key')}) FROM found WHERE "
        "scheduling_key IS NOT NULL"
        f") SELECT DISTINCT scheduling_key FROM found WHERE scheduling_key IS NOT NULL"
    )
    return query.columns(scheduling_key=Text())


@lru_cache
def build_age_priorities(dialect: str, shards: tuple[int, ...]) -> TextClause:
    """Return an UPDATE that raises the priority of ready tasks that have waited too long by one level.

    It changes the `:limit` most overdue tasks, and returns the keys of their ready queues.
    """
    row = "ctid" if dialect == "postgresql" else "rowid"
    # The unary plus on `shard` keeps SQLite from choosing a different index.
    due = (
        f"SELECT {row} FROM tasks WHERE state = 'ready' AND level > 0 AND priority + level > "
        f"{BOTTOM_LEVEL - MAX_AGEING_LEVELS}"
        f" AND {AGEING_EXPRESSION} <= :before AND +shard IN ({', '.join(map(str, shards))}) ORDER BY "
        f"{AGEING_EXPRESSION} LIMIT :limit"
    )
    # Select rows by their physical address. A join on the key would be replanned, and badly while statistics are
    # immature.
    condition = f"ctid = ANY(ARRAY({due}))" if dialect == "postgresql" else f"rowid IN ({due})"
    query = text(f"UPDATE tasks SET level = level - 1 WHERE {condition} RETURNING scheduling_key")
    return query.bindparams(bindparam("before", type_=BigInteger()), LIMIT_PARAMETER)


def compute_ageing_cutoff(now: datetime) -> int:
    """Return the `:before` parameter of `build_age_priorities`, which selects tasks that have waited too long.

    It is the highest `AGEING_EXPRESSION` value of a task that is due for a higher priority (see `get_aged_level`).
    """
    return to_microseconds(now) - (BOTTOM_LEVEL + 1) * _STEP_US
