"""Logs, reports that were not applied, and parked messages.

The inbox and the outbox.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Any

from sqlalchemy import Connection, Row, delete, func, select

from warrener.broker.base import Message
from warrener.core.ids import TaskRef
from warrener.db.batch_parameters import texts
from warrener.db.rows.diagnostics import LogPiece, ParkedMessage, Stray
from warrener.db.tables import inbox, logs, outbox, parked, strays
from warrener.messages.reports import MAX_PIECE


def read_headers(text: str) -> dict[str, str]:
    """Return the headers of a row; none if they are damaged, because one message must not hide the others."""
    try:
        found = json.loads(text)
    except (ValueError, RecursionError):  # lists nested without end
        found = None
    return {str(name): str(value) for name, value in found.items()} if isinstance(found, dict) else {}


class SqlMail:
    """Queries over `inbox` and `outbox`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def handled(self, message_ids: Sequence[str]) -> set[str]:
        given = texts(self._connection.dialect.name)
        query = select(inbox.c.message_id).where(inbox.c.message_id.in_(select(given.table.c.text)))
        return set(self._connection.scalars(query, given.bind((one,) for one in message_ids)))

    def unsent(self, shards: Collection[int], limit: int) -> Sequence[Message]:
        rows = self._connection.execute(select(outbox).where(outbox.c.shard.in_(sorted(shards))).limit(limit))
        return [
            Message(
                exchange=row.exchange,
                routing_key=row.routing_key,
                kind=row.kind,
                body=bytes(row.body),
                message_id=row.message_id,
                priority=row.priority,
                mandatory=row.mandatory,
                correlation_id=row.correlation_id,
                headers=read_headers(row.headers),
            )
            for row in rows
        ]

    def forget(self, before: datetime, limit: int) -> int:
        old = select(inbox.c.message_id).where(inbox.c.at < before).limit(limit)
        return self._connection.execute(delete(inbox).where(inbox.c.message_id.in_(old))).rowcount


_STRAY_NAMES = ("run", "n", "attempt", "worker", "reason", "report", "at")


class SqlEvidence:
    """Queries over `logs`, `strays` and `parked`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def logs(self, ref: TaskRef, attempt: int, stream: str, start: int, limit: int) -> Sequence[LogPiece]:
        rows = self._connection.execute(
            select(logs.c.run, logs.c.n, logs.c.attempt, logs.c.stream, logs.c.start, logs.c.text, logs.c.at)
            .where(logs.c.run == ref.run, logs.c.n == ref.n, logs.c.attempt == attempt)
            .where(logs.c.stream == stream, logs.c.start > start - MAX_PIECE)  # the index serves this condition
            .where(logs.c.start + func.length(logs.c.text) > start)
            .order_by(logs.c.start)
            .limit(limit)
        )
        return [LogPiece(*row) for row in rows]

    def strays(self, ref: TaskRef) -> Sequence[Stray]:
        rows = self._connection.execute(
            select(*(strays.c[name] for name in _STRAY_NAMES))
            .where(strays.c.run == ref.run, strays.c.n == ref.n)
            .order_by(strays.c.id)
        )
        return [Stray(*row) for row in rows]

    def parked(self, limit: int) -> Sequence[ParkedMessage]:
        rows = self._connection.execute(select(parked).order_by(parked.c.id.desc()).limit(limit))
        return [_parked(row) for row in rows]

    def parked_one(self, number: int) -> ParkedMessage | None:
        row = self._connection.execute(select(parked).where(parked.c.id == number)).one_or_none()
        return None if row is None else _parked(row)

    def unpark(self, number: int) -> None:
        self._connection.execute(delete(parked).where(parked.c.id == number))

    def trim_parked(self, most: int, most_bytes: int) -> int:
        newest = select(parked.c.id, func.length(parked.c.body)).order_by(parked.c.id.desc()).limit(most + 1)
        kept, size = 0, 0
        for number, length in self._connection.execute(newest):
            kept, size = kept + 1, size + length
            if kept > most or size > most_bytes:
                return self._connection.execute(delete(parked).where(parked.c.id <= number)).rowcount
        return 0


def _parked(row: Row[Any]) -> ParkedMessage:
    return ParkedMessage(
        id=row.id,
        message_id=row.message_id,
        reason=row.reason,
        exchange=row.exchange,
        routing_key=row.routing_key,
        kind=row.kind,
        body=bytes(row.body),
        headers=read_headers(row.headers),
        at=row.at,
        project=row.project,
    )
