"""Deployed workflows, their fires and their backfills as the gateway shows them."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from warrener.api.base import LIMIT, Asked, View
from warrener.core.field_types import LARGEST, MANY, Instant, Number, Storable, Text, Word
from warrener.core.json_utils import Json
from warrener.messages.base import KeyText, NameText

UNASKED = 1_000
"""The most runs of a backfill that need no confirmation."""


class ByAsked(Asked):
    """A wish that is kept with a person's name."""

    by: Annotated[str, Storable] = Field(default="somebody", min_length=1, max_length=100, description="The person.")


class DeployAsked(ByAsked):
    """A workflow that should be deployed under its name."""

    workflow: dict[str, Json] | Text = Field(description="The definition: a JSON object, or YAML text.")
    owner: NameText | None = Field(default=None, description="The owner of its runs; default: as before, else `by`.")
    after: int | None = Field(default=None, ge=0, le=LARGEST - 1, description="The version that it must follow.")
    dry_run: bool = Field(default=False, description="Only tell what would change.")


class SchedulePauseAsked(ByAsked):
    """The wish to pause a schedule."""

    reason: Annotated[str, Storable] = Field(default="", max_length=500, description="Why.")


class TriggerAsked(ByAsked):
    """The wish for a run of a deployed workflow, now."""

    key: KeyText | None = Field(default=None, description="Idempotency key: the same key, the same run.")
    params: dict[str, Json] = Field(default_factory=dict, description="They override those of the schedule.")


class BackfillAsked(ByAsked):
    """The wish for runs of past logical times. Moments without an offset are wall times of the schedule's zone."""

    id: NameText | None = Field(default=None, description="The same id, the same backfill.")
    begins: Word = Field(alias="from", description="A date or a moment; included.")
    ends: Word = Field(alias="to", description="A moment, which is not included; or a date, which is.")
    parallel: int = Field(default=1, ge=1, le=1_000, description="How many of its runs go on at once.")
    newest_first: bool = False
    again: bool = Field(default=False, description="Also run the logical times that have a run.")
    failed: bool = Field(default=False, description="Only the logical times whose latest run failed or was cancelled.")
    task_class: NameText | None = Field(
        default=None, description="The class of every task. Default: batch, but with the workflow's own retries."
    )
    confirmed: bool = Field(default=False, description=f"Needed for more than {UNASKED:,} runs.")
    dry_run: bool = Field(default=False, description="Only tell what would run.")


class ComingFire(View):
    """A fire of the future. It is due later than its logical time by its jitter."""

    logical_time: Instant
    due_at: Instant


class ScheduleView(View):
    """A deployed workflow."""

    workflow: Text
    project: Text
    version: Number
    owner: Text
    state: Text = Field(description="active, paused, ended, unscheduled, removed, or damaged.")
    schedule: Json = Field(default=None, description="Its schedule, as it was written.")
    zone: Text = "UTC"
    next: list[ComingFire] = Field(default=[], max_length=LIMIT)
    waiting: Number = Field(default=0, description="How many fires wait for their turn.")
    overdue_since: Instant | None = Field(default=None, description="Since when it waits for a scheduler.")
    held_back_since: Instant | None = Field(default=None, description="The oldest time that `max_waiting` holds back.")
    paused_at: Instant | None = None
    paused_for: Text = ""


class Deployed(ScheduleView):
    """A workflow after a deploy, or as it would be."""

    changes: list[Text] = Field(default=[], max_length=LIMIT, description="Empty: it keeps its version.")
    warnings: list[Text] = Field(default=[], max_length=LIMIT)


class VersionView(View):
    """A version of a deployed workflow; one without a digest has removed it."""

    version: Number
    digest: Text | None
    by: Text
    at: Instant


class BackfillView(View):
    """A backfill. Each of its `total` logical times is `started` in the end, `existing`, or `refused`."""

    id: Text
    workflow: Text
    version: Number
    zone: Text = "UTC"
    state: Text = Field(description="planned, running, paused, cancelled, or finished.")
    begins_at: Instant
    ends_at: Instant
    total: Number
    started: Number = 0
    existing: Number = 0
    only_failed: bool = Field(default=False, description="Then `existing` counts the times without a failed run.")
    refused: Number = 0
    going: Number = Field(default=0, description="Its unfinished runs.")
    failed: Number = Field(default=0, description="Its runs that have failed, or were cancelled.")
    times: list[Instant] = Field(default=[], max_length=LIMIT, description="Of a dry run: the first that would run.")


class ScheduleDetail(ScheduleView):
    """A deployed workflow with its latest versions and backfills, and its unfinished runs."""

    definition: Json = None
    versions: list[VersionView] = Field(default=[], max_length=LIMIT)
    backfills: list[BackfillView] = Field(default=[], max_length=LIMIT)
    going: list[Text] = Field(default=[], max_length=LIMIT)


class FireView(View):
    """A fire: waiting, started, or skipped."""

    logical_time: Instant
    offset_s: Number = Field(description="Of the schedule's zone at that time.")
    tz: Text = Field(description="The version of the tz database.")
    origin: Text = Field(description="clock, hand, or backfill:ID.")
    version: Number
    state: Text
    reason: Text | None = None
    detail: Text | None = None
    run: Text | None = None
    run_state: Text | None = None
    at: Instant = Field(description="When it was decided.")


class FoldedDayView(View):
    """The fires of an old day in UTC, counted."""

    day: Instant
    started: Number
    skipped: Number


class FirePage(View):
    """A part of the ledger, the latest logical time first."""

    fires: list[FireView] = Field(max_length=MANY)
    folded: list[FoldedDayView] = Field(default=[], max_length=LIMIT)
    next: Instant | None = Field(default=None, description="`before` of the next page.")
