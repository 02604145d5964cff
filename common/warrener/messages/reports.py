"""From workers to schedulers: claims, and reports of attempts that ended.

Logs of attempts: pieces for the store, and whole logs on demand.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Literal

from pydantic import Field, StringConstraints

from warrener.core.errors import FailureCause
from warrener.core.field_types import Count, ExitCode, SanitizeForStorage, Seconds, SequenceNumber
from warrener.core.json_utils import Json
from warrener.messages.base import (
    AttemptModel,
    InstanceIdText,
    MessageBody,
    MessageModel,
    NameText,
    Token,
    WorkerNameText,
)
from warrener.messages.usage import ProgressReport, ResourceUsage

MAX_REPORT_BATCH_SIZE = 500
"""The most claims, or reports, of one message."""


class Claim(AttemptModel):
    """May I have this attempt? `token` is that of a direct order that took long or came again."""

    token: Token | None = None


class ClaimBatch(MessageBody):
    """Claims of one worker, to the shard of the first. `seq` counts this boot's claims messages."""

    kind: Literal["claims/1"] = "claims/1"
    worker: WorkerNameText
    boot: InstanceIdText
    site: NameText
    seq: SequenceNumber
    claims: list[Claim] = Field(min_length=1, max_length=MAX_REPORT_BATCH_SIZE)


class AttemptOutcome(StrEnum):
    """How an attempt ended, by the word of its worker."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"


class AttemptReport(AttemptModel):
    """How one attempt ended. `token` is the claim token, or the direct order's token if it was never claimed."""

    token: Token
    outcome: AttemptOutcome
    cause: FailureCause | None = None
    message: Annotated[str, Field(max_length=16_384), SanitizeForStorage] = ""
    output: Json = None
    exit_code: ExitCode | None = None
    seconds: Seconds = 0.0
    blames_host: bool = False
    """Whether the worker blames its host for a failure: the disk is full, no process can be started."""
    used: ResourceUsage | None = None
    progress: ProgressReport | None = None
    begun: bool = True
    """False: the grant came too late to begin, so the attempt had no effect."""


class ReportBatch(MessageBody):
    """Reports of one worker, to the shard of the first or the home that their orders named.

    `boot` is the life in which these attempts ran.
    """

    kind: Literal["reports/1"] = "reports/1"
    worker: WorkerNameText
    boot: InstanceIdText
    reports: list[AttemptReport] = Field(min_length=1, max_length=MAX_REPORT_BATCH_SIZE)


MAX_LOG_CHUNK_CHARS = 64 * 1024
"""Characters in the longest piece of a log."""


class LogChunk(AttemptModel):
    """A piece of an attempt's log, at an offset (in characters) of its stream.

    A late or doubled piece does no harm.

    `token` is that of the report. `at` is the offset in both streams together, in the order in which they were read.
    """

    token: Token
    stream: Literal["stdout", "stderr"]
    offset: Count
    at: Count | None = None
    text: Annotated[str, Field(max_length=MAX_LOG_CHUNK_CHARS), SanitizeForStorage]


class LogBatch(MessageBody):
    """Pieces of logs from one worker. They go to the queue of the reports of their attempts, before these."""

    kind: Literal["logs/1"] = "logs/1"
    worker: WorkerNameText
    boot: InstanceIdText
    chunks: list[LogChunk] = Field(min_length=1, max_length=MAX_REPORT_BATCH_SIZE)


class FullLogChunk(MessageModel):
    """A piece of one stream."""

    stream: Literal["stdout", "stderr"]
    text: str = Field(max_length=MAX_LOG_CHUNK_CHARS)


class FullLogRequest(MessageBody, AttemptModel):
    """A gateway asks a worker for the whole log of an attempt, page by page.

    The answer goes to the topic `whole.<token>`.
    """

    kind: Literal["ask-whole-log/1"] = "ask-whole-log/1"
    worker: WorkerNameText
    start: int = Field(ge=0, le=2**40)
    token: Annotated[str, StringConstraints(pattern=r"^[0-9a-z]{1,32}$")]


class FullLogPage(MessageBody):
    """A page of a whole log.

    `next` is where the following one starts; None after the last one.

    `kept` is false if the site has no more of this log than the store.
    """

    kind: Literal["whole-log/1"] = "whole-log/1"
    kept: bool = True
    pieces: list[FullLogChunk] = Field(default_factory=list, max_length=10_000)
    next: int | None = Field(default=None, ge=0, le=2**40)
