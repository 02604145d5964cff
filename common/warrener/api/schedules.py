"""REST models for deployed workflows, their schedule occurrences and their backfills."""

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
"""The maximum number of runs that a backfill may start without confirmation."""


class ActorRequest(RequestModel):
    """The base of requests that are recorded with the name of the user who made them."""

    by: Annotated[str, SanitizeForStorage] = Field(
        default="somebody", min_length=1, max_length=100, description="The person."
    )


class DeployRequest(ActorRequest):
    """A request to deploy a workflow under its name."""

    workflow: dict[str, Json] | LongString = Field(description="The definition: a JSON object, or YAML text.")
    owner: NameText | None = Field(default=None, description="The owner of its runs; default: as before, else `by`.")
    after: int | None = Field(default=None, ge=0, le=MAX_INT32 - 1, description="The version that it must follow.")
    dry_run: bool = Field(default=False, description="Only tell what would change.")


class PauseScheduleRequest(ActorRequest):
    """A request to pause a schedule."""

    reason: Annotated[str, SanitizeForStorage] = Field(default="", max_length=500, description="Why.")


class TriggerRequest(ActorRequest):
    """A request to start a run of a deployed workflow immediately."""

    key: KeyText | None = Field(default=None, description="Idempotency key: the same key, the same run.")
    params: dict[str, Json] = Field(default_factory=dict, description="They override those of the schedule.")


class BackfillRequest(ActorRequest):
    """A request to run a workflow for past logical times. Times without a UTC offset use the schedule's time zone."""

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
    """A future occurrence of a schedule. `due_at` is its logical time plus jitter."""

    logical_time: UtcDatetime
    due_at: UtcDatetime


class ScheduleView(ResponseModel):
    """A deployed workflow and the state of its schedule."""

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
    """A workflow after it was deployed or, for a dry run, as it would be."""

    changes: list[LongString] = Field(default=[], max_length=MAX_PAGE_SIZE, description="Empty: it keeps its version.")
    warnings: list[LongString] = Field(default=[], max_length=MAX_PAGE_SIZE)


class WorkflowVersionView(ResponseModel):
    """A version of a deployed workflow. A version without a digest records the workflow's removal."""

    version: Int64
    digest: LongString | None
    by: LongString
    at: UtcDatetime


class BackfillView(ResponseModel):
    """A backfill. Each of its `total` logical times is eventually counted in `started`, `existing` or `refused`."""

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
    """A deployed workflow with its latest versions, its latest backfills and its unfinished runs."""

    definition: Json = None
    versions: list[WorkflowVersionView] = Field(default=[], max_length=MAX_PAGE_SIZE)
    backfills: list[BackfillView] = Field(default=[], max_length=MAX_PAGE_SIZE)
    going: list[LongString] = Field(default=[], max_length=MAX_PAGE_SIZE)


class OccurrenceView(ResponseModel):
    """One scheduled time of a workflow, which is waiting, was started or was skipped."""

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
    """The numbers of started and skipped occurrences on one UTC day whose history has been compacted."""

    day: UtcDatetime
    started: Int64
    skipped: Int64


class OccurrencePage(ResponseModel):
    """A page of a schedule's history, latest logical time first."""

    fires: list[OccurrenceView] = Field(max_length=MAX_RESPONSE_ITEMS)
    folded: list[CompactedDayView] = Field(default=[], max_length=MAX_PAGE_SIZE)
    next: UtcDatetime | None = Field(default=None, description="`before` of the next page.")
