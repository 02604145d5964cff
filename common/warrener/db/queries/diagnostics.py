"""SQL queries for logs, stale reports and dead letters, and for the message inbox and outbox."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime

from sqlalchemy import Connection, delete, func, select

from warrener.broker.base import Message
from warrener.core.ids import TaskRef
from warrener.db.queries.base import build_text_parameter
from warrener.db.rows.diagnostics import DeadLetterRow, LogChunkRow, StaleReportRow
from warrener.db.tables import dead_letters, inbox, logs, outbox, stale_reports
from warrener.messages.reports import MAX_LOG_CHUNK_CHARS


class MessageQueries:
    """Queries for the inbox of handled message IDs and the outbox of unsent messages."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def filter_handled(self, message_ids: Sequence[str]) -> set[str]:
        """Return those of the message IDs that are in the inbox, which means that they were already handled."""
        bound = build_text_parameter(self._connection.dialect.name)
        query = select(inbox.c.message_id).where(inbox.c.message_id.in_(select(bound.table.c.text)))
        return set(self._connection.scalars(query, bound.bind((message_id,) for message_id in message_ids)))

    def list_unsent(self, shards: Collection[int], limit: int) -> Sequence[Message]:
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
                headers=row.headers,
            )
            for row in rows
        ]

    def purge_inbox(self, before: datetime, limit: int) -> int:
        """Delete up to `limit` inbox rows that are older than `before`, and return their number."""
        old = select(inbox.c.message_id).where(inbox.c.at < before).limit(limit)
        return self._connection.execute(delete(inbox).where(inbox.c.message_id.in_(old))).rowcount


_STALE_REPORT_COLUMNS = ("run", "n", "attempt", "worker", "reason", "report", "at")


class DiagnosticQueries:
    """Queries for logs, stale reports and dead letters."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def list_log_chunks(self, ref: TaskRef, attempt: int, stream: str, start: int, limit: int) -> Sequence[LogChunkRow]:
        """Return the chunks that extend beyond the offset `start`, in order. Chunks may overlap."""
        rows = self._connection.execute(
            select(logs.c.run, logs.c.n, logs.c.attempt, logs.c.stream, logs.c.start, logs.c.text, logs.c.at)
            .where(logs.c.run == ref.run, logs.c.n == ref.n, logs.c.attempt == attempt)
            .where(logs.c.stream == stream, logs.c.start > start - MAX_LOG_CHUNK_CHARS)  # Uses the index.
            .where(logs.c.start + func.length(logs.c.text) > start)
            .order_by(logs.c.start)
            .limit(limit)
        )
        return [LogChunkRow(*row) for row in rows]

    def list_stale_reports(self, ref: TaskRef) -> Sequence[StaleReportRow]:
        rows = self._connection.execute(
            select(*(stale_reports.c[name] for name in _STALE_REPORT_COLUMNS))
            .where(stale_reports.c.run == ref.run, stale_reports.c.n == ref.n)
            .order_by(stale_reports.c.id)
        )
        return [StaleReportRow(*row) for row in rows]

    def list_dead_letters(self, limit: int) -> Sequence[DeadLetterRow]:
        rows = self._connection.execute(select(dead_letters).order_by(dead_letters.c.id.desc()).limit(limit))
        return [DeadLetterRow(*row) for row in rows]

    def get_dead_letter(self, dead_letter_id: int) -> DeadLetterRow | None:
        row = self._connection.execute(select(dead_letters).where(dead_letters.c.id == dead_letter_id)).one_or_none()
        return None if row is None else DeadLetterRow(*row)

    def delete_dead_letter(self, dead_letter_id: int) -> None:
        self._connection.execute(delete(dead_letters).where(dead_letters.c.id == dead_letter_id))

    def trim_dead_letters(self, max_count: int, max_bytes: int) -> int:
        """Delete the oldest dead letters until both limits are met, and return the number deleted.

        The deletion is executed immediately, not as part of a `ChangeSet`.
        """
        newest = (
            select(dead_letters.c.id, func.length(dead_letters.c.body))
            .order_by(dead_letters.c.id.desc())
            .limit(max_count + 1)
        )
        count, size = 0, 0
        for number, length in self._connection.execute(newest):
            count, size = count + 1, size + length
            if count > max_count or size > max_bytes:
                return self._connection.execute(delete(dead_letters).where(dead_letters.c.id <= number)).rowcount
        return 0
