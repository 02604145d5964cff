"""Deployed workflows, their fires and their backfills as the gateway shows them."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from warrener.api.base import MAX_PAGE_SIZE, RequestModel, ResponseModel
from warrener.core.field_types import (
    MAX_INT32,
    MAX_RESPONSE_ITEMS,
    Int64,
    LongString,
    SanitizeForStorage,
    ShortString,
    UtcDatetime,
)
from warrener.core.json_utils import Json
from warrener.messages.base import KeyText, NameText

MAX_UNCONFIRMED_RUNS = 1_000
"""The most runs of a backfill that need no confirmation."""


class ActorRequest(RequestModel):
    """A wish that is kept with a person's name."""

    by: Annotated[str, SanitizeForStorage] = Field(
        default="somebody", min_length=1, max_length=100, description="The person."
    )


class DeployRequest(ActorRequest):
    """A workflow that should be deployed under its name."""

    workflow: dict[str, Json] | LongString = Field(description="The definition: a JSON object, or YAML text.")
    owner: NameText | None = Field(default=None, description="The owner of its runs; default: as before, else `by`.")
    after: int | None = Field(default=None, ge=0, le=MAX_INT32 - 1, description="The version that it must follow.")
    dry_run: bool = Field(default=False, description="Only tell what would change.")


class PauseScheduleRequest(ActorRequest):
    """The wish to pause a schedule."""

    reason: Annotated[str, SanitizeForStorage] = Field(default="", max_length=500, description="Why.")


class TriggerRequest(ActorRequest):
    """The wish for a run of a deployed workflow, now."""

    key: KeyText | None = Field(default=None, description="Idempotency key: the same key, the same run.")
    params: dict[str, Json] = Field(default_factory=dict, description="They override those of the schedule.")


class BackfillRequest(ActorRequest):
    """The wish for runs of past logical times. Moments without an offset are wall times of the schedule's zone."""

    id: NameText | None = Field(default=None, description="The same id, the same backfill.")
    begins: ShortString = Field(alias="from", description="A date or a moment; included.")
    ends: ShortString = Field(alias="to", description="A moment, which is not included; or a date, which is.")
    parallel: int = Field(default=1, ge=1, le=1_000, description="How many of its runs go on at once.")
    newest_first: bool = False
    again: bool = Field(default=False, description="Also run the logical times that have a run.")
    failed: bool = Field(default=False, description="Only the logical times whose latest run failed or was cancelled.")
    task_class: NameText | None = Field(
        default=None, description="The class of every task. Default: batch, but with the workflow's own retries."
    )
    confirmed: bool = Field(default=False, description=f"Needed for more than {MAX_UNCONFIRMED_RUNS:,} runs.")
    dry_run: bool = Field(default=False, description="Only tell what would run.")


class UpcomingOccurrenceView(ResponseModel):
    """A fire of the future. It is due later than its logical time by its jitter."""

    logical_time: UtcDatetime
    due_at: UtcDatetime


class ScheduleView(ResponseModel):
    """A deployed workflow."""

    workflow: LongString
    project: LongString
    version: Int64
    owner: LongString
    state: LongString = Field(description="active, paused, ended, unscheduled, removed, or damaged.")
    schedule: Json = Field(default=None, description="Its schedule, as it was written.")
    zone: LongString = "UTC"
    next: list[UpcomingOccurrenceView] = Field(default=[], max_length=MAX_PAGE_SIZE)
    waiting: Int64 = Field(default=0, description="How many fires wait for their turn.")
    overdue_since: UtcDatetime | None = Field(default=None, description="Since when it waits for a scheduler.")
    held_back_since: UtcDatetime | None = Field(
        default=None, description="The oldest time that `max_waiting` holds back."
    )
    paused_at: UtcDatetime | None = None
    paused_for: LongString = ""


class DeployResponse(ScheduleView):
    """A workflow after a deploy, or as it would be."""

    changes: list[LongString] = Field(default=[], max_length=MAX_PAGE_SIZE, description="Empty: it keeps its version.")
    warnings: list[LongString] = Field(default=[], max_length=MAX_PAGE_SIZE)


class WorkflowVersionView(ResponseModel):
    """A version of a deployed workflow; one without a digest has removed it."""

    version: Int64
    digest: LongString | None
    by: LongString
    at: UtcDatetime


class BackfillView(ResponseModel):
    """A backfill. Each of its `total` logical times is `started` in the end, `existing`, or `refused`."""

    id: LongString
    workflow: LongString
    version: Int64
    zone: LongString = "UTC"
    state: LongString = Field(description="planned, running, paused, cancelled, or finished.")
    begins_at: UtcDatetime
    ends_at: UtcDatetime
    total: Int64
    started: Int64 = 0
    existing: Int64 = 0
    only_failed: bool = Field(default=False, description="Then `existing` counts the times without a failed run.")
    refused: Int64 = 0
    going: Int64 = Field(default=0, description="Its unfinished runs.")
    failed: Int64 = Field(default=0, description="Its runs that have failed, or were cancelled.")
    times: list[UtcDatetime] = Field(
        default=[], max_length=MAX_PAGE_SIZE, description="Of a dry run: the first that would run."
    )


class ScheduleDetailView(ScheduleView):
    """A deployed workflow with its latest versions and backfills, and its unfinished runs."""

    definition: Json = None
    versions: list[WorkflowVersionView] = Field(default=[], max_length=MAX_PAGE_SIZE)
    backfills: list[BackfillView] = Field(default=[], max_length=MAX_PAGE_SIZE)
    going: list[LongString] = Field(default=[], max_length=MAX_PAGE_SIZE)


class OccurrenceView(ResponseModel):
    """A fire: waiting, started, or skipped."""

    logical_time: UtcDatetime
    offset_s: Int64 = Field(description="Of the schedule's zone at that time.")
    tz: LongString = Field(description="The version of the tz database.")
    origin: LongString = Field(description="clock, hand, or backfill:ID.")
    version: Int64
    state: LongString
    reason: LongString | None = None
    detail: LongString | None = None
    run: LongString | None = None
    run_state: LongString | None = None
    at: UtcDatetime = Field(description="When it was decided.")


class CompactedDayView(ResponseModel):
    """The fires of an old day in UTC, counted."""

    day: UtcDatetime
    started: Int64
    skipped: Int64


class OccurrencePage(ResponseModel):
    """A part of the ledger, the latest logical time first."""

    fires: list[OccurrenceView] = Field(max_length=MAX_RESPONSE_ITEMS)
    folded: list[CompactedDayView] = Field(default=[], max_length=MAX_PAGE_SIZE)
    next: UtcDatetime | None = Field(default=None, description="`before` of the next page.")
