"""Intents: the wishes of people for runs."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import fields
from functools import lru_cache
from typing import Any, TypeVar

from sqlalchemy import ColumnElement, Connection, Integer, Select, Table, bindparam, exists, select

from warrener.core.ids import RunId
from warrener.db.batch_parameters import texts
from warrener.db.queries.shards import among, owned
from warrener.db.rows.commands import Intent, Intervention
from warrener.db.rows.runs import Exclusion
from warrener.db.tables import IS_PENDING, intents, interventions, runs

T = TypeVar("T", Intent, Intervention)


class SqlIntents:
    """Queries over `intents`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def pending(self, shards: Collection[int], limit: int, exclude: Exclusion | None = None) -> Sequence[Intent]:
        query = _pending(owned(shards))
        if exclude is not None:
            query = query.where(is_not_excluded(intents.c.run, exclude))
        return [Intent(*row) for row in self._connection.execute(query, {"limit": limit})]

    def of_run(self, run: RunId) -> Sequence[Intent]:
        return [Intent(*row) for row in self._connection.execute(_of_run(), {"run": run})]

    def with_ticket(self, runs: Collection[RunId], ticket: str) -> tuple[Sequence[Intent], Sequence[Intervention]]:
        given = texts(self._connection.dialect.name)

        def read(table: Table, row_type: type[T]) -> list[T]:
            query = select(*(table.c[field.name] for field in fields(row_type)))
            query = query.join(given.table, table.c.run == given.table.c.text).where(table.c.detail.contains(ticket))
            return [row_type(*row) for row in self._connection.execute(query, given.bind((one,) for one in runs))]

        # Intents are read first: one that is carried out meanwhile is seen twice rather than never.
        return read(intents, Intent), read(interventions, Intervention)

    def interventions(self, run: RunId) -> Sequence[Intervention]:
        return [Intervention(*row) for row in self._connection.execute(_interventions(), {"run": run})]


def is_not_excluded(run: ColumnElement[str], exclude: Exclusion) -> ColumnElement[bool]:
    """Return the condition that a column refers to a run of none of the excluded owners and workflows."""
    return exists().where(
        runs.c.id == run, runs.c.owner.not_in(exclude.owners), runs.c.workflow.not_in(exclude.workflows)
    )


def is_wanted() -> ColumnElement[bool]:
    """Return the condition that somebody wants something of a run that its owner has not done yet."""
    return exists().where(intents.c.run == runs.c.id)


def _wanted() -> Select[Any]:
    return select(*(intents.c[field.name] for field in fields(Intent)))


@lru_cache
def _pending(shards: tuple[int, ...]) -> Select[Any]:
    limit = bindparam("limit", type_=Integer())
    return _wanted().where(IS_PENDING, among(intents.c.shard, shards)).order_by(intents.c.id).limit(limit)


@lru_cache
def _of_run() -> Select[Any]:
    return _wanted().where(intents.c.run == bindparam("run")).order_by(intents.c.id)


@lru_cache
def _interventions() -> Select[Any]:
    columns = [interventions.c[field.name] for field in fields(Intervention)]
    return select(*columns).where(interventions.c.run == bindparam("run")).order_by(interventions.c.id)
