"""Passes many rows to a statement as parameters whose number does not depend on the number of rows.

On PostgreSQL, the rows become a derived table over `unnest`, with one array per column. On SQLite, they become a
derived table over `json_each` of one JSON array. The statement's text stays constant, which keeps the statement cache
small, and a batch of a thousand rows needs only one round trip.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any

from sqlalchemy import ColumnElement, Connection, FromClause, Text, bindparam, column, func, select
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.types import TypeEngine

from warrener.core.json_utils import dump_json


class RowsParameter:
    """A derived table with named, typed columns whose rows are bound when the statement is executed."""

    def __init__(self, dialect: str, columns: Mapping[str, TypeEngine[Any]]) -> None:
        self._dialect = dialect
        self._names = tuple(columns)
        self.table: FromClause = _build_unnest_table(columns) if dialect == "postgresql" else _build_json_table(columns)

    def bind(self, rows: Iterable[Sequence[Any]]) -> dict[str, Any]:
        """Return the statement parameters for these rows. Each row lists its values in column order."""
        if self._dialect != "postgresql":
            return {"rows": dump_json([list(row) for row in rows])}
        by_column = list(zip(*rows, strict=True)) or [()] * len(self._names)
        return {f"rows_{name}": list(values) for name, values in zip(self._names, by_column, strict=True)}


@lru_cache
def build_text_parameter(dialect: str) -> RowsParameter:
    """Return a `RowsParameter` with a single text column named `text`."""
    return RowsParameter(dialect, {"text": Text()})


def build_in_texts_condition(
    connection: Connection, column_: ColumnElement[Any], values: Iterable[str]
) -> tuple[ColumnElement[bool], dict[str, Any]]:
    """Return a condition that a column equals one of any number of strings, together with its parameters."""
    bound = build_text_parameter(connection.dialect.name)
    return column_.in_(select(bound.table.c.text)), bound.bind((value,) for value in values)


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
