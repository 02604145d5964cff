"""Messages from workers to schedulers: claims, reports of finished attempts, and log chunks.

The module also defines the request and the response with which a gateway reads a full log from a worker.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Literal

from pydantic import Field, StringConstraints

from warrener.core.errors import FailureCause
from warrener.formats.field_types import (
    MAX_INT32,
    Count,
    ExitCode,
    SanitizeForStorage,
    Seconds,
    SequenceNumber,
    UtcDatetime,
)
from warrener.formats.json_utils import Json
from warrener.messages.base import (
    AttemptScopedModel,
    InstanceIdText,
    MessageBody,
    MessageModel,
    NameText,
    Token,
    WorkerNameText,
)
from warrener.messages.files import InputDigests, TaskFiles
from warrener.messages.usage_and_progress import (
    ProgressReport,
    ResourceUsage,
    TargetJobReport,
)

MAX_REPORT_BATCH_SIZE = 500
"""The maximum number of claims or reports in one message."""
MAX_PARTIAL_OUTPUT_DIR_CHARS = 4_096


class AttemptClaim(AttemptScopedModel):
    """A worker's request for a scheduler's permission to run an attempt that it has received.

    `token` is set if the attempt was dispatched to run without such permission, but was delayed or redelivered.

    With `releases`, the worker instead gives back a grant that it will not use, and the reply is a rejection. The value
    is the grant's `dispatched_at`, so that a late copy of the request cannot end a later grant of the same attempt.
    """

    token: Token | None = None
    releases: UtcDatetime | None = None


class ClaimBatch(MessageBody):
    """A worker's requests for permission to run attempts, sent together to the shard of the first attempt.

    `seq` numbers the claim messages of one worker instance.
    """

    kind: Literal["claims/1"] = "claims/1"
    worker: WorkerNameText
    instance_id: InstanceIdText
    site: NameText
    seq: SequenceNumber
    claims: list[AttemptClaim] = Field(min_length=1, max_length=MAX_REPORT_BATCH_SIZE)


class AttemptOutcome(StrEnum):
    """The outcome of an attempt, as reported by its worker."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"


class AttemptReport(AttemptScopedModel):
    """The result of one attempt.

    `token` is the claim token, or the token from the direct dispatch if the attempt was never claimed.
    """

    token: Token
    outcome: AttemptOutcome
    cause: FailureCause | None = None
    message: Annotated[str, Field(max_length=16_384), SanitizeForStorage] = ""
    output: Json = None
    exit_code: ExitCode | None = None
    seconds: Seconds = 0.0
    blames_host: bool = False
    """Whether the host caused the failure, for example because its disk is full or it cannot start processes."""
    usage: ResourceUsage | None = None
    progress: ProgressReport | None = None
    job: TargetJobReport | None = None
    files: TaskFiles | None = None
    """What a successful job or stage task has written and read. Accepting the report commits these outputs."""
    inputs: InputDigests | None = None
    """The inputs of a cached job. A failed attempt has them only if they were among its `Dispatch.known_inputs`."""
    is_uncacheable: bool = False
    """Whether the result must not be cached, for example because an input has changed since it was hashed."""
    has_warning: bool = False
    """Whether the message of a successful attempt is a warning for the user."""
    partial_output_dir: Annotated[str, Field(max_length=MAX_PARTIAL_OUTPUT_DIR_CHARS), SanitizeForStorage] | None = None
    """The directory with the files that a failed attempt wrote."""
    partial_output_host: Annotated[str, Field(max_length=255), SanitizeForStorage] | None = None
    """The host that has this directory."""
    input_producer: int | None = Field(default=None, ge=0, le=MAX_INT32)
    """The task that made the file which the message of a failure names last. Only the scheduler knows its name."""
    started: bool = True
    """Whether the attempt started. It is false if the grant arrived too late, so that the attempt had no effect."""


class ReportBatch(MessageBody):
    """A batch of reports from one worker.

    It is sent to the `report_shard` of the dispatches, or else to the shard of the first report. `instance_id` is
    the ID of the worker instance that ran the attempts.
    """

    kind: Literal["reports/1"] = "reports/1"
    worker: WorkerNameText
    instance_id: InstanceIdText
    reports: list[AttemptReport] = Field(min_length=1, max_length=MAX_REPORT_BATCH_SIZE)


MAX_LOG_CHUNK_CHARS = 64 * 1024
"""The maximum number of characters in a log chunk."""
MAX_LOG_HEAD_CHARS = 512 * 1024
"""How many characters of both streams together a worker sends while the attempt is still running."""


class LogChunk(AttemptScopedModel):
    """A chunk of an attempt's log. Late and duplicate chunks are harmless.

    `offset` is the position in the chunk's own stream, in characters. `at` is the position in both streams combined, in
    the order in which they were read. `token` is the same token as in the attempt's report.
    """

    token: Token
    stream: Literal["stdout", "stderr"]
    offset: Count
    at: Count | None = None
    text: Annotated[str, Field(max_length=MAX_LOG_CHUNK_CHARS), SanitizeForStorage]


class LogBatch(MessageBody):
    """A batch of log chunks from one worker. It is sent to the same queue as the attempts' reports, ahead of them."""

    kind: Literal["logs/1"] = "logs/1"
    worker: WorkerNameText
    instance_id: InstanceIdText
    chunks: list[LogChunk] = Field(min_length=1, max_length=MAX_REPORT_BATCH_SIZE)


class FullLogChunk(MessageModel):
    """A chunk of stdout or stderr from a job's untruncated log."""

    stream: Literal["stdout", "stderr"]
    text: str = Field(max_length=MAX_LOG_CHUNK_CHARS)


class FullLogRequest(MessageBody, AttemptScopedModel):
    """A gateway's request to a worker for one page of an attempt's full log.

    The response is published with the routing key `reply.<token>`.
    """

    kind: Literal["full-log-request/1"] = "full-log-request/1"
    worker: WorkerNameText
    start: int = Field(ge=0, le=2**40)
    token: Annotated[str, StringConstraints(pattern=r"^[0-9a-z]{1,32}$")]


class FullLogPage(MessageBody):
    """One page of an attempt's full log.

    `next` is the start of the following page, or `None` on the last page. `available` is false if the site has no more
    of this log than the database has.
    """

    kind: Literal["full-log/1"] = "full-log/1"
    available: bool = True
    chunks: list[FullLogChunk] = Field(default_factory=list, max_length=10_000)
    next: int | None = Field(default=None, ge=0, le=2**40)
