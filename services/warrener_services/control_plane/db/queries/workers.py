"""SQL queries for workers, their crashes, and the quarantines of their hosts."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection, Sequence
from datetime import datetime
from functools import lru_cache, partial
from typing import Any

import structlog
from pydantic import TypeAdapter
from sqlalchemy import ColumnElement, select

from warrener.core.caches import LatestResultCache
from warrener.messages.heartbeats import GossipAttributes, HostAttributes
from warrener.model.pools import get_worker_pool
from warrener_services.control_plane.db.queries.base import AnyRow, BaseQueries
from warrener_services.control_plane.db.queries.pools import PoolQueries
from warrener_services.control_plane.db.rows.workers import (
    MAX_CACHED_WORKERS,
    WORKER_RETENTION,
    WorkerCrashRow,
    WorkerRow,
)
from warrener_services.control_plane.db.tables import IS_IN_FLIGHT, quarantines, tasks, worker_crashes, workers
from warrener_services.control_plane.rules.quarantine import HostQuarantine

log = structlog.get_logger(__name__)

_JSON_COLUMNS = ("apps", "dedicated", "standby_hosts", "cached")
_ROW_ADAPTER = TypeAdapter(WorkerRow)
_decoded_rows = LatestResultCache[WorkerRow](MAX_CACHED_WORKERS)
# Schedulers poll with this query, so it is built once.
_SELECT_QUARANTINES = select(quarantines).order_by(quarantines.c.host)


class WorkerQueries(BaseQueries):
    """Queries for workers, their crashes, and the quarantines of their hosts."""

    def list_recent(self, now: datetime, names: Collection[str] | None = None) -> list[WorkerRow]:
        """Return the workers that sent a heartbeat within `WORKER_RETENTION`, sorted by kind and name.

        With `names`, only these workers are read. Callers share the rows, and must not modify their lists.
        """
        found = []
        query = select(workers).where(_is_recent(now))
        query = query if names is None else query.where(self._is_in(workers.c.name, names))
        for row in self._connection.execute(query).all():
            try:
                found.append(_decoded_rows.get(row.name, tuple(row), partial(_decode, row)))
            except (ValueError, RecursionError) as error:  # The worker's next heartbeat replaces the row.
                log.warning("skipped a worker row that cannot be read", worker=row.name, reason=str(error))
        if self.visible_projects is not None:
            pools = PoolQueries(self._connection).load()
            serving = {pool for project in self.visible_projects for pool in pools.list_serving(project)}
            found = [worker for worker in found if worker.pool in serving]
        return sorted(found, key=lambda worker: (worker.kind, worker.name))

    def list_serving(self, project: str, now: datetime) -> list[WorkerRow]:
        """Return those workers of `list_recent` whose pool serves a project. No others may be asked about its work."""
        pools = PoolQueries(self._connection).load().list_serving(project)
        return [worker for worker in self.list_recent(now) if worker.pool in pools]

    def list_names_by_member(self, member: str) -> Sequence[str]:
        """Return the names of the workers that use the Serf agent with this name."""
        return self._connection.scalars(select(workers.c.name).where(workers.c.member == member)).all()

    def list_affected_runs(self, name: str) -> Sequence[tuple[str, str, str]]:
        """Return the ID, project and workflow of the runs with tasks in flight on a worker, a host or a Serf member."""
        is_there = (
            (workers.c.member == name)
            | (workers.c.host == name)
            | workers.c.host.startswith(f"{name}@", autoescape=True)
        )
        is_held = (tasks.c.worker == name) | tasks.c.worker.in_(select(workers.c.name).where(is_there))
        query = select(*tasks.c["run", "project", "workflow"]).where(IS_IN_FLIGHT, is_held)
        return [
            (row.run, row.project, row.workflow)
            for row in self._connection.execute(query.distinct().order_by(tasks.c.run))
        ]

    def save(self, rows: Sequence[WorkerRow]) -> None:
        """Store these workers, replacing any earlier rows with the same names."""
        self._upsert(workers, [_encode(row) for row in rows])

    def purge(self, now: datetime, max_rows: int) -> None:
        """Delete the workers without a recent heartbeat, and all but each pool's `max_rows` with the latest ones."""
        self._delete(workers, ~_is_recent(now))
        by_pool = defaultdict[str, list[str]](list)
        for name in self._connection.scalars(select(workers.c.name).order_by(workers.c.last_heartbeat_at.desc())):
            by_pool[get_worker_pool(str(name))].append(name)
        if excess := [name for names in by_pool.values() for name in names[max_rows:]]:
            self._delete(workers, self._is_in(workers.c.name, excess))

    def list_quarantines(self) -> Sequence[HostQuarantine]:
        """Return the failure records of hosts, sorted by host."""
        return self._fetch_all(HostQuarantine, _SELECT_QUARANTINES)

    def list_crashes(self, shards: Collection[int]) -> Sequence[WorkerCrashRow]:
        """Return the worker crashes that unfinished tasks are suspected of causing, sorted by attempt."""
        query = (
            select(worker_crashes)
            .join(tasks, (tasks.c.run == worker_crashes.c.run) & (tasks.c.n == worker_crashes.c.n))
            .where(worker_crashes.c.shard.in_(sorted(shards)), tasks.c.finished_at.is_(None))
            .order_by(*worker_crashes.primary_key)
        )
        return self._fetch_all(WorkerCrashRow, query)


def _is_recent(now: datetime) -> ColumnElement[bool]:
    # The upper bound expires rows that were written before the clock was set back.
    return workers.c.last_heartbeat_at.between(now - WORKER_RETENTION, now + WORKER_RETENTION)


def _encode(row: WorkerRow) -> dict[str, Any]:
    values = row._asdict()
    values["attributes"] = None if row.attributes is None else row.attributes.model_dump_json()
    if row.gossip_attributes is not None:
        values["gossip_attributes"] = row.gossip_attributes.model_dump_json()
    return values | {name: json.dumps(values[name]) for name in _JSON_COLUMNS}


def _decode(row: AnyRow) -> WorkerRow:
    values = row._asdict()
    values["attributes"] = None if row.attributes is None else _parse_attributes(row.attributes)
    if row.gossip_attributes is not None:
        values["gossip_attributes"] = GossipAttributes.model_validate_json(row.gossip_attributes)
    return _ROW_ADAPTER.validate_python(values | {name: json.loads(values[name]) for name in _JSON_COLUMNS})


@lru_cache(maxsize=256)  # Most hosts of a large fleet are identical.
def _parse_attributes(text: str) -> HostAttributes:
    return HostAttributes.model_validate_json(text)
