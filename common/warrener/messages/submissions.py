"""Messages between clients and schedulers: submissions, their replies, and cancellations."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from warrener.formats.field_types import MessageText, SanitizeForStorage, ShortString, UtcDatetime
from warrener.formats.json_utils import Json
from warrener.messages.base import (
    MAX_PARALLEL,
    MAX_TAGS,
    KeyText,
    MessageBody,
    MessageModel,
    NameText,
    NoteText,
    ProjectText,
    RunIdText,
    TagText,
)
from warrener.model.ids import DEFAULT_PROJECT

MAX_RUNS_PER_MESSAGE = 10_000
"""The maximum number of runs in one message."""


class RunSubmission(MessageModel):
    """A request for one run. Requests with the same owner and `key` always resolve to the same run."""

    key: KeyText
    params: dict[str, Json] = Field(default_factory=dict)
    priority: int | None = Field(default=None, ge=0, le=9)
    logical_time: UtcDatetime | None = None
    tags: list[TagText] = Field(default_factory=list, max_length=MAX_TAGS)
    note: NoteText = ""
    task_class: NameText | None = None
    """The task class for all tasks of the run."""
    force: bool = False
    """Whether the run's tasks run even if their results are cached."""
    check_inputs: bool = False
    """Whether the run's jobs are traced, and fail if they use undeclared files. This implies `force`."""
    max_parallel: int | None = Field(default=None, ge=1, le=MAX_PARALLEL)
    """The maximum number of the run's tasks that are active at once."""
    not_before: UtcDatetime | None = None
    expires: UtcDatetime | None = None
    """The time at which the run is cancelled if none of its tasks has started."""
    project: ProjectText | None = None
    """The run's project, if it differs from the project of the message."""


class SubmitMessage(MessageBody):
    """A submission of one or more runs of a workflow.

    If the AMQP property `reply_to` is set, the scheduler sends an `accepted/1` reply there after the commit.
    """

    kind: Literal["submit/1"] = "submit/1"
    owner: NameText
    project: ProjectText = DEFAULT_PROJECT
    workflow: dict[str, Json]
    runs: list[RunSubmission] = Field(min_length=1, max_length=MAX_RUNS_PER_MESSAGE)


class SubmissionResult(MessageModel):
    """The result for one requested run: its ID, or the problems that caused its rejection.

    If the key was used before, the result describes the existing run. A client can therefore repeat a request to get
    the state of its run.
    """

    key: ShortString
    run: RunIdText | None = None
    new: bool = True
    state: ShortString = "accepted"
    problems: list[MessageText] = Field(default_factory=list, max_length=1_000)


class SubmitReply(MessageBody):
    """The reply to `submit/1`, with one result per run in request order. It is sent after the commit."""

    kind: Literal["accepted/1"] = "accepted/1"
    results: list[SubmissionResult] = Field(max_length=MAX_RUNS_PER_MESSAGE)


class CancelRunsMessage(MessageBody):
    """A request to cancel runs. It requires the same key and permissions as a submission."""

    kind: Literal["cancel/1"] = "cancel/1"
    owner: NameText
    runs: list[RunIdText] = Field(min_length=1, max_length=MAX_RUNS_PER_MESSAGE)
    reason: Annotated[str, Field(max_length=500), SanitizeForStorage] | None = None
