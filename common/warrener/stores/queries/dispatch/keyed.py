"""The rows of one table, by their keys and by equal columns. Each form of statement is built once."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime
from functools import lru_cache
from operator import itemgetter
from typing import Any, Generic

from sqlalchemy import (
    ColumnElement,
    Connection,
    Executable,
    Integer,
    Select,
    Table,
    any_,
    bindparam,
    delete,
    func,
    select,
    tuple_,
)
from sqlalchemy.dialects import postgresql, sqlite

from warrener.store.dispatch import R
from warrener.stores.rows import Rows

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
