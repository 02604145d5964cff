"""SQL queries for the `workers` table."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache
from typing import Any

import structlog
from sqlalchemy import ColumnElement, Connection, Row, delete, insert, select

from warrener.core.kinds import TaskKind
from warrener.db.queries.base import build_in_texts_condition
from warrener.db.rows.workers import WORKER_RETENTION, WorkerRow
from warrener.db.tables import workers
from warrener.messages.heartbeats import HostAttributes

log = structlog.get_logger(__name__)

_JSON_COLUMNS = ("apps", "dedicated", "standby_hosts", "cached")


class WorkerQueries:
    """Queries for the `workers` table."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def list_recent(self, now: datetime) -> list[WorkerRow]:
        """Return the workers that sent a heartbeat within `WORKER_RETENTION`, sorted by kind and name."""
        found = []
        for row in self._connection.execute(select(workers).where(_is_recent(now))):
            try:
                found.append(_decode(row))
            except ValueError as error:  # The worker's next heartbeat replaces the row.
                log.warning("skipped a worker row that cannot be read", worker=row.name, reason=str(error))
        return sorted(found, key=lambda worker: (worker.kind, worker.name))

    def save(self, rows: Sequence[WorkerRow]) -> None:
        """Store these workers, replacing any earlier rows with the same names."""
        if rows:
            names = (row.name for row in rows)
            is_replaced, parameters = build_in_texts_condition(self._connection, workers.c.name, names)
            self._connection.execute(delete(workers).where(is_replaced), parameters)
            self._connection.execute(insert(workers), [_encode(row) for row in rows])

    def purge(self, now: datetime, max_rows: int) -> None:
        """Delete the workers that are no longer listed, and the longest-silent ones beyond `max_rows`."""
        retained = select(workers.c.name).where(_is_recent(now)).order_by(workers.c.last_heartbeat_at.desc())
        self._connection.execute(delete(workers).where(workers.c.name.not_in(retained.limit(max_rows))))


def _is_recent(now: datetime) -> ColumnElement[bool]:
    # The upper bound expires rows that were written before the clock was set back.
    return workers.c.last_heartbeat_at.between(now - WORKER_RETENTION, now + WORKER_RETENTION)


def _encode(row: WorkerRow) -> dict[str, Any]:
    values = row._asdict()
    values["attributes"] = None if row.attributes is None else row.attributes.model_dump_json()
    return values | {name: json.dumps(values[name]) for name in _JSON_COLUMNS}


def _decode(row: Row[Any]) -> WorkerRow:
    values = row._asdict()
    values["kind"] = TaskKind(row.kind)
    values["attributes"] = None if row.attributes is None else _parse_attributes(row.attributes)
    return WorkerRow(**values | {name: json.loads(values[name]) for name in _JSON_COLUMNS})


@lru_cache(maxsize=256)  # Most hosts of a large fleet are identical.
def _parse_attributes(text: str) -> HostAttributes:
    return HostAttributes.model_validate_json(text)
