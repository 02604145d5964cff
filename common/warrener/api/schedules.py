"""REST models for deployed workflows, their schedule occurrences and their backfills."""

from __future__ import annotations

from pydantic import Field

from warrener.api.base import MAX_PAGE_SIZE, AttributedRequest, ResponseList, ResponseModel
from warrener.api.status import StatusView
from warrener.formats.field_types import (
    MAX_INT32,
    Int64,
    LongString,
    ShortString,
    UtcDatetime,
)
from warrener.formats.json_utils import Json
from warrener.messages.base import KeyText, NameText

MAX_UNCONFIRMED_RUNS = 1_000
"""The maximum number of runs that a backfill may start without confirmation."""


class DeployRequest(AttributedRequest):
    """A request to deploy a workflow under its name."""

    workflow: dict[str, Json] | LongString = Field(description="The definition: a JSON object, or YAML text.")
    owner: NameText | None = Field(
        default=None,
        description="The owner of the workflow's runs. The default is the caller; for admins, the previous owner.",
    )
    after: int | None = Field(
        default=None,
        ge=0,
        le=MAX_INT32 - 1,
        description="The expected current version. The request fails if the version differs.",
    )
    dry_run: bool = Field(default=False, description="Only report what would change.")


class TriggerRunRequest(AttributedRequest):
    """A request to start a run of a deployed workflow immediately."""

    key: KeyText | None = Field(
        default=None, description="An idempotency key. The same key always returns the same run."
    )
    params: dict[str, Json] = Field(
        default_factory=dict, description="Parameter values that override those of the schedule."
    )


class BackfillRequest(AttributedRequest):
    """A request to run a workflow for past logical times. Times without a UTC offset use the schedule's time zone."""

    key: NameText | None = Field(
        default=None, description="An idempotency key for `force` and `failed`. Other backfills need none."
    )
    begins: ShortString = Field(
        alias="from", description="The start of the range, as a date or a timestamp (inclusive)."
    )
    ends: ShortString = Field(
        alias="to", description="The end of the range, as a date (inclusive) or a timestamp (exclusive)."
    )
    parallel: int = Field(default=1, ge=1, le=1_000, description="The maximum number of concurrent runs.")
    force: bool = Field(default=False, description="Also run the logical times that already have a run.")
    failed: bool = Field(
        default=False, description="Run only the logical times whose latest run failed or was cancelled."
    )
    task_class: NameText | None = Field(
        default=None,
        description="The class of every task. By default, tasks keep their classes, and get a low priority.",
    )
    confirmed: bool = Field(
        default=False, description=f"Must be true to start more than {MAX_UNCONFIRMED_RUNS:,} runs."
    )
    dry_run: bool = Field(default=False, description="Only report what would run.")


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
    schedule: Json = Field(default=None, description="The schedule, as written in the workflow.")
    description: LongString = Field(default="", description="The schedule in words, such as `At 02:30 every day`.")
    zone: LongString = "UTC"
    next: list[UpcomingOccurrenceView] = Field(default=[], max_length=MAX_PAGE_SIZE)
    waiting: Int64 = Field(default=0, description="The number of due occurrences that are waiting to start.")
    overdue_since: UtcDatetime | None = Field(
        default=None, description="The time since which a due occurrence has been waiting for a scheduler."
    )
    held_back_since: UtcDatetime | None = Field(
        default=None, description="The oldest logical time that is held back by `max_waiting`."
    )
    paused_at: UtcDatetime | None = None
    pause_reason: LongString = ""
    rejection: LongString = Field(default="", description="Why every occurrence is skipped, whatever `state` is.")
    status: StatusView = Field(
        default=StatusView(), description="The state of the whole workflow, with its trigger, its owner and all pauses."
    )


class DeployResponse(ScheduleView):
    """A workflow after it was deployed or, for a dry run, as it would be."""

    changes: list[LongString] = Field(
        default=[], max_length=MAX_PAGE_SIZE, description="The changes. If there are none, no new version is created."
    )
    warnings: list[LongString] = Field(default=[], max_length=MAX_PAGE_SIZE)


class WorkflowVersionView(ResponseModel):
    """A version of a deployed workflow. A version without a digest records the workflow's removal."""

    version: Int64
    digest: LongString | None
    by: LongString
    at: UtcDatetime


class ManualRunView(ResponseModel):
    """A successful run that a user started, with the parameters that a backfill would use for `logical_time`."""

    logical_time: UtcDatetime
    run: LongString


class BackfillResponse(ResponseModel):
    """The runs that a backfill has submitted or, for a dry run, would submit."""

    workflow: LongString
    version: Int64
    deployed_at: UtcDatetime = Field(description="When that version was deployed.")
    zone: LongString = "UTC"
    tag: LongString = Field(description="The tag of the runs. Repeating the request gives the same tag.")
    total: Int64 = Field(description="The number of logical times in the range.")
    new: Int64 = Field(description="The number of logical times that get a run from this request.")
    left_failed: Int64 = Field(
        default=0, description="The number of the other logical times whose latest run has failed or was cancelled."
    )
    times: list[UtcDatetime] = Field(
        default=[], max_length=MAX_PAGE_SIZE, description="The first of the logical times that get a run."
    )
    runs: ResponseList[LongString] = Field(
        default=[], description="The IDs of the unfinished runs that already had the tag, and then of the new runs."
    )
    manual_runs: list[ManualRunView] = Field(
        default=[],
        max_length=MAX_PAGE_SIZE,
        description="In a dry run without `force`, the successful manual runs that the runs for `times` would repeat.",
    )


class ScheduleDetailView(ScheduleView):
    """A deployed workflow with its latest versions and its unfinished runs."""

    definition: Json = None
    versions: list[WorkflowVersionView] = Field(default=[], max_length=MAX_PAGE_SIZE)
    active_runs: list[LongString] = Field(default=[], max_length=MAX_PAGE_SIZE)


class ScheduleOccurrenceView(ResponseModel):
    """One scheduled time of a workflow, which is waiting, was started or was skipped."""

    logical_time: UtcDatetime
    offset_s: Int64 = Field(description="The UTC offset of the schedule's time zone at that time, in seconds.")
    tz: LongString = Field(description="The version of the tz database.")
    origin_type: LongString = Field(description="What created the occurrence: schedule, backfill or manual.")
    version: Int64
    state: LongString
    reason: LongString | None = None
    detail: LongString | None = None
    triggered_by: LongString | None = Field(default=None, description="The user who triggered or backfilled the run.")
    superseded_by: UtcDatetime | None = Field(
        default=None, description="The logical time of the occurrence that replaced this one."
    )
    run: LongString | None = None
    run_state: LongString | None = None
    at: UtcDatetime = Field(description="When the scheduler processed the occurrence.")


class DailyOccurrenceCountsView(ResponseModel):
    """The numbers of started and skipped schedule occurrences on one UTC day, which replace that day's details."""

    day: UtcDatetime
    started: Int64
    skipped: Int64


class ScheduleOccurrencePage(ResponseModel):
    """A page of a schedule's history, latest logical time first."""

    occurrences: ResponseList[ScheduleOccurrenceView]
    compacted: list[DailyOccurrenceCountsView] = Field(default=[], max_length=MAX_PAGE_SIZE)
    next: UtcDatetime | None = Field(default=None, description="Pass this value as `before` to get the next page.")
