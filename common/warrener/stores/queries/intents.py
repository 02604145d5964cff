"""Intents: the wishes of people for runs."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import fields
from functools import lru_cache
from typing import Any

from sqlalchemy import ColumnElement, Connection, Integer, Select, bindparam, exists, select

from warrener.ids import RunId, shard_of
from warrener.store.intents import Intent, Intervention
from warrener.stores.queries.shards import among, owned
from warrener.stores.tables import intents, interventions, runs


class SqlIntents:
    """Queries over `intents`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def pending(self, shards: Collection[int], limit: int) -> Sequence[Intent]:
        return [Intent(*row) for row in self._connection.execute(_pending(owned(shards)), {"limit": limit})]

    def of_run(self, run: RunId) -> Sequence[Intent]:
        return [Intent(*row) for row in self._connection.execute(_of_run(), {"shard": shard_of(run), "run": run})]

    def interventions(self, run: RunId) -> Sequence[Intervention]:
        return [Intervention(*row) for row in self._connection.execute(_interventions(), {"run": run})]


def is_wanted() -> ColumnElement[bool]:
    """Return the condition that somebody wants something of a run that its owner has not done yet."""
    return exists().where(intents.c.shard == runs.c.shard, intents.c.run == runs.c.id)


def _wanted() -> Select[Any]:
    return select(*(intents.c[field.name] for field in fields(Intent)))


@lru_cache
def _pending(shards: tuple[int, ...]) -> Select[Any]:
    limit = bindparam("limit", type_=Integer())
    return _wanted().where(among(intents.c.shard, shards)).order_by(intents.c.id).limit(limit)


@lru_cache
def _of_run() -> Select[Any]:
    ours = (intents.c.shard == bindparam("shard"), intents.c.run == bindparam("run"))
    return _wanted().where(*ours).order_by(intents.c.id)


@lru_cache
def _interventions() -> Select[Any]:
    columns = [interventions.c[field.name] for field in fields(Intervention)]
    return select(*columns).where(interventions.c.run == bindparam("run")).order_by(interventions.c.id)
