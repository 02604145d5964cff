"""SQL queries for logs, stale reports and dead letters, and for the message inbox and outbox."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime

from sqlalchemy import ColumnElement, and_, bindparam, func, or_, select, true

from warrener.broker.base import Message
from warrener.formats.field_types import MAX_INT32
from warrener.messages.reports import MAX_LOG_CHUNK_CHARS
from warrener.model.ids import RunId, TaskRef
from warrener_services.control_plane.db.queries.base import BaseQueries, build_text_parameter, select_fields
from warrener_services.control_plane.db.rows.logs_and_messages import (
    DeadLetterReasonCount,
    DeadLetterRow,
    LogChunkRow,
    StaleReportRow,
)
from warrener_services.control_plane.db.tables import dead_letters, inbox, logs, outbox, stale_reports

_STREAMS = ("stdout", "stderr")
_LOG_SIZES = select(
    *(
        select(logs.c.start + func.length(logs.c.text))
        .where(*(logs.c[name] == bindparam(name) for name in ("run", "n", "attempt")), logs.c.stream == stream)
        .order_by(logs.c.start.desc())
        .limit(1)
        .scalar_subquery()
        for stream in _STREAMS
    )
)
"""This query is built only once, because it runs ten times a second for each log that someone follows."""
_TOTAL_LOG_SIZES = select(
    *(
        select(logs.c.start + func.length(logs.c.text))
        .where(logs.c.run == bindparam("run"), logs.c.n == bindparam("n"), logs.c.attempt <= bindparam("attempt"))
        .where(logs.c.stream.concat("") == stream)  # With a plain comparison, the database would sort all chunks.
        .order_by(logs.c.attempt.desc(), logs.c.stream.desc(), logs.c.start.desc())
        .limit(1)
        .scalar_subquery()
        for stream in _STREAMS
    )
)


def _has_word(words: Sequence[str]) -> ColumnElement[bool]:
    return or_(*map(logs.c.text.icontains, words)) if words else true()


class InboxOutboxQueries(BaseQueries):
    """Queries for the inbox of handled message IDs and the outbox of unsent messages."""

    def filter_handled(self, message_ids: Sequence[str]) -> set[str]:
        """Return those of the message IDs that are in the inbox, which means that they were already handled."""
        bound = build_text_parameter(self._dialect)
        query = select(inbox.c.message_id).where(inbox.c.message_id.in_(select(bound.table.c.text)))
        return set(self._connection.scalars(query, bound.bind_values(message_ids)))

    def list_unsent(self, shards: Collection[int], limit: int) -> Sequence[Message]:
        query = select(*(column for column in outbox.c if column is not outbox.c.shard))
        rows = self._connection.execute(query.where(outbox.c.shard.in_(sorted(shards))).limit(limit))
        return [Message(**row) for row in rows.mappings()]

    def purge_inbox(self, before: datetime, limit: int) -> int:
        """Delete up to `limit` inbox rows that are older than `before`, and return their number."""
        old = select(inbox.c.message_id).where(inbox.c.at < before).limit(limit)
        return self._delete(inbox, inbox.c.message_id.in_(old))


class LogAndDeadLetterQueries(BaseQueries):
    """Queries for logs, stale reports and dead letters."""

    def list_log_chunks(
        self, ref: TaskRef, attempt: int | None, stream: str, start: int, limit: int
    ) -> Sequence[LogChunkRow]:
        """Return the chunks that extend beyond the offset `start`, in order. Chunks may overlap.

        `attempt` is None for the log of a workflow function, whose offsets continue from one attempt to the next.
        """
        query = (
            select(logs)
            .where(logs.c.run == ref.run, logs.c.n == ref.n, true() if attempt is None else logs.c.attempt == attempt)
            .where(logs.c.stream == stream, logs.c.start > start - MAX_LOG_CHUNK_CHARS)  # Uses the index.
            .where(logs.c.start + func.length(logs.c.text) > start)
            .order_by(logs.c.start)
            .limit(limit)
        )
        return self._fetch_all(LogChunkRow, query)

    def list_run_log(self, run: RunId, words: Sequence[str], offset: int, limit: int) -> Sequence[LogChunkRow]:
        """Return a page of the chunks of all tasks, oldest first. With `words`, a chunk must contain one of them."""
        order = logs.c["received_at", "n", "attempt", "at", "stream", "start"]
        # Only the keys are sorted, because the texts can be long.
        page = select(*logs.primary_key).where(logs.c.run == run, _has_word(words)).order_by(*order)
        keys = page.offset(offset).limit(limit).subquery()
        query = select(logs).join(keys, and_(*(logs.c[key.name] == key for key in keys.c)))
        return self._fetch_all(LogChunkRow, query.order_by(*order))

    def count_run_log(self, run: RunId, words: Sequence[str]) -> int:
        """Return how many chunks `list_run_log` has in all."""
        return self._connection.scalar(select(func.count()).where(logs.c.run == run, _has_word(words))) or 0

    def get_log_sizes(self, ref: TaskRef, attempt: int) -> dict[str, int]:
        """Return the offset at which the last chunk of each stream ends, or 0 if the stream has none."""
        row = self._connection.execute(_LOG_SIZES, {"run": ref.run, "n": ref.n, "attempt": attempt}).one()
        return {stream: size or 0 for stream, size in zip(_STREAMS, row, strict=True)}

    def get_total_log_sizes(self, ref: TaskRef, last_attempt: int = MAX_INT32) -> dict[str, int]:
        """Like `get_log_sizes`, for the log of a workflow function up to one of its attempts."""
        row = self._connection.execute(_TOTAL_LOG_SIZES, {"run": ref.run, "n": ref.n, "attempt": last_attempt}).one()
        return {stream: size or 0 for stream, size in zip(_STREAMS, row, strict=True)}

    def list_stale_reports(self, ref: TaskRef) -> Sequence[StaleReportRow]:
        query = (
            select_fields(stale_reports, StaleReportRow)
            .where(stale_reports.c.run == ref.run, stale_reports.c.n == ref.n)
            .order_by(stale_reports.c.id)
        )
        return self._fetch_all(StaleReportRow, query)

    def list_dead_letters(
        self, limit: int, reason: str | None = None, before: int | None = None
    ) -> Sequence[DeadLetterRow]:
        """Return the newest dead letters, optionally only those with a reason and with an ID below `before`."""
        query = select(dead_letters).order_by(dead_letters.c.id.desc()).limit(limit)
        query = query if reason is None else query.where(dead_letters.c.reason == reason)
        return self._fetch_all(DeadLetterRow, query if before is None else query.where(dead_letters.c.id < before))

    def count_dead_letters(self) -> int:
        return self._count(select(dead_letters.c.id))

    def count_dead_letters_by_reason(self, limit: int) -> Sequence[DeadLetterReasonCount]:
        """Return the most frequent reasons of the dead letters."""
        reason, at = dead_letters.c["reason", "at"]
        query = select(reason, func.count(), func.min(at), func.max(at)).group_by(reason)
        return self._fetch_all(
            DeadLetterReasonCount, query.order_by(func.count().desc(), func.max(at).desc()).limit(limit)
        )

    def get_dead_letter(self, dead_letter_id: int) -> DeadLetterRow | None:
        return self._fetch_first(DeadLetterRow, select(dead_letters).where(dead_letters.c.id == dead_letter_id))

    def delete_dead_letter(self, dead_letter_id: int) -> None:
        self._delete(dead_letters, dead_letters.c.id == dead_letter_id)

    def trim_dead_letters(self, max_count: int, max_bytes: int) -> int:
        """Delete the oldest dead letters until both limits are met, and return the number deleted.

        The deletion is executed immediately, not as part of a `ChangeSet`.
        """
        newest = (
            select(dead_letters.c.id, func.length(dead_letters.c.body))
            .order_by(dead_letters.c.id.desc())
            .limit(max_count + 1)
        )
        count = 0
        size = 0
        for number, length in self._connection.execute(newest):
            count = count + 1
            size = size + length
            if count > max_count or size > max_bytes:
                return self._delete(dead_letters, dead_letters.c.id <= number)
        return 0
