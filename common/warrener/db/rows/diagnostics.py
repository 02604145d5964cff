"""Row types and queries for attempt logs, stale reports, dead letters, and the schedulers' inbox and outbox."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

from warrener.broker.base import Message
from warrener.core.ids import DEFAULT_PROJECT, RunId, TaskRef


@dataclass(frozen=True, slots=True)
class LogChunkRow:
    """A chunk of an attempt's output on one stream, beginning at the character offset `start`.

    `at` is the offset in both streams combined, in the order in which they were read. A worker may omit it.
    """

    run: RunId
    n: int
    attempt: int
    stream: str
    start: int
    text: str
    at: int | None = None


@dataclass(frozen=True, slots=True)
class StaleReportRow:
    """A report that was not applied. It is kept for troubleshooting."""

    run: RunId
    n: int
    attempt: int
    worker: str
    reason: str
    report: str
    at: datetime


@dataclass(frozen=True, slots=True)
class DeadLetterRow:
    """A message that could not be processed, with the reason and its original exchange and routing key."""

    id: int
    message_id: str
    reason: str
    exchange: str
    routing_key: str
    kind: str
    body: bytes
    headers: Mapping[str, str]
    at: datetime
    project: str = DEFAULT_PROJECT


class DiagnosticQueries(Protocol):
    """Queries for logs, stale reports and dead letters."""

    def list_log_chunks(self, ref: TaskRef, attempt: int, stream: str, start: int, limit: int) -> Sequence[LogChunkRow]:
        """Return the chunks that extend beyond the offset `start`, in order. Chunks may overlap."""
        ...

    def list_stale_reports(self, ref: TaskRef) -> Sequence[StaleReportRow]: ...
    def list_dead_letters(self, limit: int) -> Sequence[DeadLetterRow]: ...
    def get_dead_letter(self, dead_letter_id: int) -> DeadLetterRow | None: ...
    def delete_dead_letter(self, dead_letter_id: int) -> None: ...
    def trim_dead_letters(self, max_count: int, max_bytes: int) -> int:
        """Delete the oldest dead letters until both limits are met, and return the number deleted.

        The deletion is executed immediately, not as part of a `ChangeSet`.
        """
        ...


class MessageQueries(Protocol):
    """Queries for the inbox of handled message IDs and the outbox of unsent messages."""

    def filter_handled(self, message_ids: Sequence[str]) -> set[str]:
        """Return those of the message IDs that are in the inbox, which means that they were already handled."""
        ...

    def list_unsent(self, shards: Collection[int], limit: int) -> Sequence[Message]: ...
    def purge_inbox(self, before: datetime, limit: int) -> int:
        """Delete up to `limit` inbox rows that are older than `before`, and return their number."""
        ...
