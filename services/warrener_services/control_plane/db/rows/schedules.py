"""Row types for deployed workflows, their schedules, and their occurrences.

An occurrence records the decision for one scheduled time.

No column has two writers. Gateways write the users' requests, and the leader of a schedule's shard writes its progress.
A process that changes a schedule adds a schedule refresh row in the same transaction. The leader reads the refresh rows
before anything else and deletes only those that it has read, so it never misses a change.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Literal, NamedTuple
from zoneinfo import ZoneInfo

from warrener.formats.timezones import SECOND, TZ_VERSION
from warrener.model.ids import RunId, RunIdempotencyKey, choose_shard

COMPACT_AFTER = timedelta(days=90)

OriginType = Literal["schedule", "backfill", "manual"]
RunOriginType = Literal["schedule", "trigger"]


class RunOrigin(NamedTuple):
    """The schedule or trigger of a deployed workflow whose limit on active runs applies to a run."""

    type: RunOriginType
    id: str | None = None
    """The name of the trigger. A workflow has only one schedule, which needs no ID."""


SCHEDULE_ORIGIN = RunOrigin("schedule")


def build_schedule_name(project: str, workflow: str) -> str:
    """Return the name that identifies a deployed workflow in the database, which is `PROJECT/WORKFLOW`."""
    return f"{project}/{workflow}"


def get_schedule_shard(schedule: str, shards: int) -> int:
    """Return the shard that a schedule belongs to."""
    return choose_shard(RunIdempotencyKey("", schedule), shards)


class WorkflowDeploymentRow(NamedTuple):
    """An immutable version of a deployed workflow. Versions are numbered from 1.

    A version without a `digest` removes the workflow. `rule` is the schedule as JSON, if there is one. `since` is the
    time at which the schedule's logical times last changed.
    """

    schedule: str
    version: int
    digest: str | None
    rule: str | None
    since: datetime
    owner: str
    by: str
    at: datetime

    @property
    def project(self) -> str:
        return self.schedule.partition("/")[0]

    @property
    def workflow(self) -> str:
        return self.schedule.partition("/")[2]


@dataclass(slots=True)
class ScheduleRow:
    """The newest version of a deployed workflow, and the progress of its schedule."""

    deployed: WorkflowDeploymentRow
    name: str
    shard: int
    cursor: datetime
    """The time up to which every logical time has an occurrence. It never decreases."""
    next_at: datetime | None = None
    due_at: datetime | None = None
    """The time at which the shard leader must next process the schedule."""
    waiting: int = 0
    backfilled_until: datetime | None = None
    """The latest logical time for which a backfill has submitted a run. Gateways write it."""
    is_lagging: bool = False
    paused_at: datetime | None = None
    pause_reason: str = ""


class ScheduleOccurrenceState(StrEnum):
    """The state of an occurrence. All states except `waiting` are final."""

    WAITING = "waiting"
    STARTED = "started"
    SKIPPED = "skipped"


class ScheduleOccurrenceRow(NamedTuple):
    """The record of one scheduled time of a workflow: whether it is waiting, started a run, or was skipped.

    `offset_s` is the UTC offset of the schedule's time zone, according to version `tz` of the time zone database.
    `origin` is the ID of the run if a user has triggered or backfilled it. It is part of the primary key, and
    therefore empty instead of null for the schedule's own occurrences.
    """

    schedule: str
    logical_time: datetime
    origin: str
    origin_type: OriginType
    offset_s: int
    tz: str
    version: int
    at: datetime
    state: str = ScheduleOccurrenceState.WAITING
    reason: str | None = None
    detail: str | None = None
    run: RunId | None = None
    run_state: str | None = None
    """The final state of the occurrence's run, recorded when the run is deleted from the database."""
    run_finished_at: datetime | None = None
    """The time at which that run finished."""
    triggered_by: str | None = None
    """The user who triggered or backfilled the run."""
    superseded_by: datetime | None = None
    """The logical time of the occurrence that replaced this one."""


def new_occurrence(
    deployed: WorkflowDeploymentRow,
    logical_time: datetime,
    zone: ZoneInfo,
    now: datetime,
    *,
    origin_type: OriginType = "schedule",
    origin: str = "",
) -> ScheduleOccurrenceRow:
    """Create the record of one scheduled time of a workflow, in the state `waiting`."""
    offset = logical_time.astimezone(zone).utcoffset() or timedelta()
    return ScheduleOccurrenceRow(
        deployed.schedule, logical_time, origin, origin_type, offset // SECOND, TZ_VERSION, deployed.version, now
    )


class DailyOccurrenceCounts(NamedTuple):
    """A summary that replaces one UTC day of a schedule's history: how many times started a run or were skipped."""

    day: datetime
    started: int
    skipped: int


class ActiveRunLimitSlot(NamedTuple):
    """A run that counts against the limit on active runs of its schedule or trigger, or waits to do so.

    `is_granted` is true if an `admit` command has given the run a slot that it has not taken yet.
    """

    run: RunId
    schedule: str
    origin: RunOrigin
    waits_for: str | None
    queue_priority: int | None
    is_granted: bool
