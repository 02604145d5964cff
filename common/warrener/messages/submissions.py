"""Between clients and schedulers: submissions, and how they are answered."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from warrener.core.field_types import MessageText, SanitizeForStorage, ShortString, UtcDatetime
from warrener.core.ids import DEFAULT_PROJECT
from warrener.core.json_utils import Json
from warrener.messages.base import (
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

MAX_RUNS_PER_MESSAGE = 10_000
"""The most runs in one message."""


class RunSubmission(MessageModel):
    """One run asked for. The same `owner` and `key` always give the same run."""

    key: KeyText
    params: dict[str, Json] = Field(default_factory=dict)
    priority: int | None = Field(default=None, ge=0, le=9)
    logical_time: UtcDatetime | None = None
    tags: list[TagText] = Field(default_factory=list, max_length=MAX_TAGS)
    note: NoteText = ""
    task_class: NameText | None = None
    """The class of all its tasks."""
    not_before: UtcDatetime | None = None
    expires: UtcDatetime | None = None
    """It is cancelled if none of its tasks has started by then."""
    project: ProjectText | None = None
    """The project of this run, if it is not that of the message."""


class SubmitMessage(MessageBody):
    """Runs of one workflow. Answered by `accepted/1` on `reply_to` after the commit, if that is set."""

    kind: Literal["submit/1"] = "submit/1"
    owner: NameText
    project: ProjectText = DEFAULT_PROJECT
    workflow: dict[str, Json]
    runs: list[RunSubmission] = Field(min_length=1, max_length=MAX_RUNS_PER_MESSAGE)


class SubmissionResult(MessageModel):
    """The answer to one request: a run (new, or the one of an earlier request with this key), or the problems.

    So a client may also repeat a request to learn the state of its run.
    """

    key: ShortString
    run: RunIdText | None = None
    new: bool = True
    state: ShortString = "accepted"
    problems: list[MessageText] = Field(default_factory=list, max_length=1_000)


class SubmitReply(MessageBody):
    """The answer to `submit/1`, in the order of its runs; sent after the commit."""

    kind: Literal["accepted/1"] = "accepted/1"
    results: list[SubmissionResult] = Field(max_length=MAX_RUNS_PER_MESSAGE)


class CancelRunsMessage(MessageBody):
    """Runs that are to be cancelled. It needs the same key and authority as a submission."""

    kind: Literal["cancel/1"] = "cancel/1"
    owner: NameText
    runs: list[RunIdText] = Field(min_length=1, max_length=MAX_RUNS_PER_MESSAGE)
    reason: Annotated[str, Field(max_length=500), SanitizeForStorage] | None = None
