"""The base class of the query classes, and the parts of statements that several of them use.

A list of values is passed to a statement as parameters whose number does not depend on the length of the list. On
PostgreSQL, the list becomes a derived table over `unnest`, with one array per column. On SQLite, it becomes a derived
table over `json_each` of one JSON array. The statement's text stays constant, which keeps the statement cache small,
and a batch of a thousand rows needs only one round trip.

Building a statement can take longer than running it. The statements that a scheduler runs in its ticks are therefore
built once, and take their lists through a `SqlRowListParameter`. Other statements can use `BaseQueries._is_in`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime
from functools import cache, lru_cache
from typing import Any, NamedTuple, TypeAlias, TypeVar

from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Connection,
    Executable,
    FromClause,
    Insert,
    Integer,
    Row,
    Select,
    Table,
    Text,
    any_,
    bindparam,
    column,
    delete,
    func,
    literal,
    literal_column,
    select,
    tuple_,
)
from sqlalchemy.dialects import postgresql, sqlite
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.types import TypeEngine

from warrener.formats.json_utils import dump_json
from warrener_services.control_plane.db.tables import (
    TimestampColumnType,
    get_field_names,
    installation,
    to_microseconds,
)

R = TypeVar("R")
AnySelect: TypeAlias = "Select[*tuple[Any, ...]]"
AnyRow: TypeAlias = "Row[*tuple[Any, ...]]"
Parameters = Mapping[str, Any] | None

LIMIT_PARAMETER = bindparam("limit", type_=Integer())


class OwnRuns(NamedTuple):
    """The runs that one owner has started as applications in some projects."""

    owner: str
    projects: frozenset[str]


class BaseQueries:
    """A group of queries that run on the connection of one transaction."""

    visible_projects: frozenset[str] | None = None
    """The projects to which lookups and lists are limited, or `None` for all. See `Transaction.limit_to_projects`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def is_visible(self, project: str) -> bool:
        """Return whether the objects of a project may be shown to the user for whom this transaction runs."""
        return self.visible_projects is None or project in self.visible_projects

    def _filter_visible(self, query: AnySelect, project: ColumnElement[str]) -> AnySelect:
        """Limit a query to the rows whose `project` is visible."""
        if self.visible_projects is None:
            return query
        # No index has this expression, so the query keeps using the index for which it was written.
        return query.where(literal_column("''", Text).concat(project).in_(sorted(self.visible_projects)))

    @property
    def _dialect(self) -> str:
        return self._connection.dialect.name

    def _fetch_all(self, row_type: Callable[..., R], query: Executable, parameters: Parameters = None) -> list[R]:
        """Return the rows of a query whose columns are the fields of `row_type`, in the same order."""
        return [row_type(*row) for row in self._connection.execute(query, parameters)]

    def _fetch_first(self, row_type: Callable[..., R], query: AnySelect) -> R | None:
        """Return the first row of a query as `_fetch_all` would, or `None` if it has no rows."""
        row = self._connection.execute(query.limit(1)).first()
        return None if row is None else row_type(*row)

    def _fetch_dict(self, query: Executable, parameters: Parameters = None) -> dict[Any, Any]:
        """Return the result of a query with two columns, as a mapping from the first column to the second."""
        return {row[0]: row[1] for row in self._connection.execute(query, parameters)}

    def _count(self, query: AnySelect, parameters: Parameters = None) -> int:
        """Return the number of rows that a query returns."""
        return self._connection.execute(select(func.count()).select_from(query.subquery()), parameters).scalar_one()

    def _delete(self, table: Table, *conditions: ColumnElement[bool]) -> int:
        """Delete the rows that meet all conditions, and return their number."""
        return self._connection.execute(delete(table).where(*conditions)).rowcount

    def _upsert(self, table: Table, rows: Sequence[Mapping[str, Any]]) -> None:
        """Insert rows in the given order, replacing those with the same primary keys. Each row needs every column."""
        if rows:
            self._connection.execute(build_upsert(table, self._dialect), rows)

    def _is_in(self, column_: ColumnElement[Any], values: Iterable[str] | Iterable[datetime]) -> ColumnElement[bool]:
        """Return the condition that a text or timestamp column holds one of any number of values."""
        is_timestamp = isinstance(column_.type, TimestampColumnType)
        stored = [to_microseconds(value) if isinstance(value, datetime) else value for value in values]
        if self._dialect == "postgresql":
            array = literal(stored, ARRAY(BigInteger) if is_timestamp else ARRAY(Text))
            return column_.in_(select(func.unnest(array).column_valued()))
        return column_.in_(select(func.json_each(dump_json(stored)).table_valued("value")))

    def _lock_installation(self) -> None:
        """Take an installation-wide lock until the commit, by locking the only row of the `installation` table.

        SQLite needs no lock, because it has only one writer.
        """
        self._connection.execute(_LOCK_INSTALLATION)


_LOCK_INSTALLATION = select(installation.c.id).with_for_update()


def select_fields(table: Table, row_type: type) -> AnySelect:
    """Return a query for those columns of a table that are the fields of a row class."""
    return select(*table.c[get_field_names(row_type)])


def build_insert(table: Table, dialect: str) -> postgresql.Insert | sqlite.Insert:
    """Return an insert statement to which an `ON CONFLICT` clause can be added."""
    return postgresql.insert(table) if dialect == "postgresql" else sqlite.insert(table)


@cache
def build_upsert(table: Table, dialect: str, *, keep_existing: bool = False) -> Insert:
    """Return an insert statement that replaces the row with the same primary key, unless `keep_existing` is true."""
    insert = build_insert(table, dialect)
    others = {name: insert.excluded[name] for name, column_ in table.c.items() if not column_.primary_key}
    if keep_existing or not others:
        return insert.on_conflict_do_nothing()
    return insert.on_conflict_do_update(index_elements=[*table.primary_key], set_=others)


# Shards


def to_shard_tuple(shards: Collection[int]) -> tuple[int, ...]:
    """Return the shards as a sorted tuple, for use as the cache key of a statement."""
    return tuple(sorted(shards))


def build_shard_condition(column: ColumnElement[int], shards: tuple[int, ...]) -> ColumnElement[bool]:
    """Return the condition that a column holds one of these shards, with the shards written as literals.

    A scheduler queries the same shards hundreds of times per second, and SQLAlchemy would expand a list parameter again
    on every execution.
    """
    return column.in_([literal_column(str(shard)) for shard in shards])


@lru_cache
def build_select_queued(query: AnySelect, table: Table, shards: tuple[int, ...]) -> AnySelect:
    """Restrict a query on a work queue table to the oldest `:limit` rows of these shards.

    The queue tables are `run_commands`, `wakeups` and `schedule_refreshes`. Each has an increasing `id` and a `shard`.
    A scheduler deletes the rows that it has handled by their IDs, in the same transaction as their effects.

    Args:
        query: A constant query for the table's rows. It is part of the cache key.
        table: The queue table.
        shards: The result of `to_shard_tuple`.
    """
    return query.where(build_shard_condition(table.c.shard, shards)).order_by(table.c.id).limit(LIMIT_PARAMETER)


# Lists as parameters


class SqlRowListParameter:
    """Passes a list of rows to an SQL statement as a parameter, which the statement can use like a table."""

    def __init__(self, dialect: str, columns: Mapping[str, TypeEngine[Any]]) -> None:
        self._dialect = dialect
        self._names = tuple(columns)
        self.table: FromClause = _build_unnest_table(columns) if dialect == "postgresql" else _build_json_table(columns)

    def bind_values(self, values: Iterable[Any]) -> dict[str, Any]:
        """Return the statement parameters for the values of a table with one column."""
        return self.bind((value,) for value in values)

    def bind(self, rows: Iterable[Sequence[Any]]) -> dict[str, Any]:
        """Return the statement parameters for these rows. Each row lists its values in column order."""
        if self._dialect != "postgresql":
            return {"rows": dump_json([list(row) for row in rows])}
        by_column = list(zip(*rows, strict=True)) or [()] * len(self._names)
        return {f"rows_{name}": list(values) for name, values in zip(self._names, by_column, strict=True)}


@lru_cache
def build_text_parameter(dialect: str) -> SqlRowListParameter:
    """Return a `SqlRowListParameter` with a single text column named `text`."""
    return SqlRowListParameter(dialect, {"text": Text()})


@lru_cache
def build_task_refs_parameter(dialect: str) -> SqlRowListParameter:
    """Return one parameter for many `TaskRef` values, because the number of SQL parameters is limited."""
    return SqlRowListParameter(dialect, {"run": Text(), "n": Integer()})


@lru_cache
def build_in_condition(
    table: Table, dialect: str, columns: tuple[str, ...]
) -> tuple[ColumnElement[bool], SqlRowListParameter]:
    """Return a condition that the columns match one of the bound rows, and the parameter that binds those rows."""
    bound = SqlRowListParameter(dialect, {name: table.c[name].type for name in columns})
    key = tuple_(*table.c[columns]) if len(columns) > 1 else table.c[columns[0]]
    if dialect == "postgresql" and len(columns) == 1:  # Avoid a join, which the planner could reorder.
        return key == any_(bindparam(f"rows_{columns[0]}", type_=ARRAY(key.type))), bound
    return key.in_(select(*bound.table.c)), bound


def _build_unnest_table(columns: Mapping[str, TypeEngine[Any]]) -> FromClause:
    arrays = [bindparam(f"rows_{name}", type_=ARRAY(type_)) for name, type_ in columns.items()]
    table = func.unnest(*arrays).table_valued(*(column(name, type_) for name, type_ in columns.items()), name="v")
    return table.render_derived()


def _build_json_table(columns: Mapping[str, TypeEngine[Any]]) -> FromClause:
    each = func.json_each(bindparam("rows")).table_valued("value", name="j")
    return select(
        *(
            func.json_extract(each.c.value, f"$[{index}]", type_=type_).label(name)
            for index, (name, type_) in enumerate(columns.items())
        )
    ).subquery("v")
