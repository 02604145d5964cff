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
class LogPiece:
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
class Stray:
    """A report that was not applied, kept as evidence."""

    run: RunId
    n: int
    attempt: int
    worker: str
    reason: str
    report: str
    at: datetime


@dataclass(frozen=True, slots=True)
class ParkedMessage:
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


class Evidence(Protocol):
    """Logs, reports that were not applied, and parked messages."""

    def logs(self, ref: TaskRef, attempt: int, stream: str, start: int, limit: int) -> Sequence[LogPiece]:
        """Return pieces that reach beyond `start`, in order; they may overlap."""
        ...

    def strays(self, ref: TaskRef) -> Sequence[Stray]: ...
    def parked(self, limit: int) -> Sequence[ParkedMessage]: ...
    def parked_one(self, number: int) -> ParkedMessage | None: ...
    def unpark(self, number: int) -> None: ...
    def trim_parked(self, most: int, most_bytes: int) -> int:
        """Drop the oldest parked messages beyond this number, or this many bytes; return how many.

        The change is written at once.
        """
        ...


class Mail(Protocol):
    """The inbox and the outbox."""

    def handled(self, message_ids: Sequence[str]) -> set[str]:
        """Return those of these messages that are in the inbox."""
        ...

    def unsent(self, shards: Collection[int], limit: int) -> Sequence[Message]: ...
    def forget(self, before: datetime, limit: int) -> int:
        """Drop old inbox rows; return how many."""
        ...
