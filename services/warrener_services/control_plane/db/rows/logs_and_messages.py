"""Row types for attempt logs, stale reports, dead letters, and the schedulers' inbox and outbox."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime

from warrener.model.ids import DEFAULT_PROJECT, RunId


@dataclass(frozen=True, slots=True)
class LogChunkRow:
    """A chunk of an attempt's output on one stream, beginning at the character offset `start`.

    `at` is the offset in both streams combined, in the order in which they were read. A worker may omit it.
    `received_at` is when the scheduler stored the chunk, which orders the log of a whole run.
    """

    run: RunId
    n: int
    attempt: int
    stream: str
    start: int
    text: str
    at: int | None = None
    received_at: datetime | None = None


@dataclass(frozen=True, slots=True)
class StaleReportRow:
    """A worker's report on an attempt that was ignored, for example as too late. It is kept for troubleshooting."""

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


@dataclass(frozen=True, slots=True)
class DeadLetterReasonCount:
    """The number of dead letters with one reason, and the times of the first and the last one."""

    reason: str
    count: int
    first_at: datetime
    last_at: datetime
