"""Logs of attempts, reports that were not applied, and parked messages.

The mail of schedulers: messages that came in, and messages that must go out.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

from warrener.broker.base import Message
from warrener.core.ids import DEFAULT_PROJECT, RunId, TaskRef


@dataclass(frozen=True, slots=True)
class LogChunkRow:
    """A piece of what an attempt printed on a stream, from an offset in characters.

    `at` is the offset in both streams together, in the order in which they were read; a worker may leave it out.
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
    """A report that was not applied, kept as evidence."""

    run: RunId
    n: int
    attempt: int
    worker: str
    reason: str
    report: str
    at: datetime


@dataclass(frozen=True, slots=True)
class DeadLetterRow:
    """A parked message, with its reason and its origin."""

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
    """Logs, reports that were not applied, and parked messages."""

    def list_log_chunks(self, ref: TaskRef, attempt: int, stream: str, start: int, limit: int) -> Sequence[LogChunkRow]:
        """Return pieces that reach beyond `start`, in order; they may overlap."""
        ...

    def list_stale_reports(self, ref: TaskRef) -> Sequence[StaleReportRow]: ...
    def list_dead_letters(self, limit: int) -> Sequence[DeadLetterRow]: ...
    def get_dead_letter(self, dead_letter_id: int) -> DeadLetterRow | None: ...
    def delete_dead_letter(self, dead_letter_id: int) -> None: ...
    def trim_dead_letters(self, max_count: int, max_bytes: int) -> int:
        """Drop the oldest parked messages beyond this number, or this many bytes; return how many.

        The change is written at once.
        """
        ...


class MessageQueries(Protocol):
    """The inbox and the outbox."""

    def filter_handled(self, message_ids: Sequence[str]) -> set[str]:
        """Return those of these messages that are in the inbox."""
        ...

    def list_unsent(self, shards: Collection[int], limit: int) -> Sequence[Message]: ...
    def purge_inbox(self, before: datetime, limit: int) -> int:
        """Drop old inbox rows; return how many."""
        ...
