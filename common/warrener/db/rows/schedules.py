"""Deployed workflows, their schedules, and the ledger of their fires.

Gateways write the wishes of people, and the owner of a schedule's shard writes its progress; no column has two writers.
A program that changes something of a schedule adds a stir in the same transaction. The owner reads stirs before
anything else, and removes only those that it has read, so that no change goes unseen.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Literal, NamedTuple, Protocol
from zoneinfo import ZoneInfo

from warrener.core.ids import RunId, RunKey, choose_shard
from warrener.core.timezones import SECOND, TZ_VERSION

COMPACT_AFTER = timedelta(days=90)
SCHEDULE_ORIGIN = ""
"""The origin of a schedule's own fires. Those of a backfill have its id."""
MANUAL_ORIGIN_PREFIX = "hand:"
"""The beginning of the origin of a fire that a person has triggered; the id of its run follows."""
BACKFILL_CLASS = "batch"

BackfillDesiredState = Literal["running", "paused", "cancelled"]


def build_schedule_name(project: str, workflow: str) -> str:
    """Return the name by which the store knows a deployed workflow."""
    return f"{project}/{workflow}"


def get_schedule_shard(schedule: str, shards: int) -> int:
    """Return the shard of a schedule."""
    return choose_shard(RunKey("", schedule), shards)


class DeploymentRow(NamedTuple):
    """A version of a deployed workflow, counted from 1. It never changes; one without a digest removes the workflow.

    `rule`: its schedule as JSON, if it has one. `since`: when its logical times were last changed.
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
    """A deployed workflow in its newest version, and how far its schedule is."""

    deployed: DeploymentRow
    name: str
    shard: int
    cursor: datetime
    """Every logical time up to this moment has its fire. It never goes back."""
    next_at: datetime | None = None
    due_at: datetime | None = None
    """When the owner has to look again."""
    waiting: int = 0
    filled_to: datetime | None = None
    """The latest logical time that a backfill has run."""
    is_troubled: bool = False
    paused_at: datetime | None = None
    paused_for: str = ""


class OccurrenceState(StrEnum):
    """The state of a fire. Only one that is `waiting` changes."""

    WAITING = "waiting"
    STARTED = "started"
    SKIPPED = "skipped"


class OccurrenceRow(NamedTuple):
    """The decision on one logical time. `offset_s` is that of the schedule's zone, by the tz database `tz`."""

    schedule: str
    logical_time: datetime
    origin: str
    offset_s: int
    tz: str
    version: int
    at: datetime
    state: str = OccurrenceState.WAITING
    reason: str | None = None
    detail: str | None = None
    run: RunId | None = None
    run_state: str | None = None
    """How its run had ended when it left the store."""
    run_finished_at: datetime | None = None
    """When that end was."""


def new_occurrence(
    deployed: DeploymentRow, logical_time: datetime, origin: str, zone: ZoneInfo, now: datetime
) -> OccurrenceRow:
    """Make a fire that waits."""
    offset = logical_time.astimezone(zone).utcoffset() or timedelta()
    return OccurrenceRow(deployed.schedule, logical_time, origin, offset // SECOND, TZ_VERSION, deployed.version, now)


class CompactedDay(NamedTuple):
    """The old fires of a day in UTC, counted."""

    day: datetime
    started: int
    skipped: int


@dataclass(slots=True)
class BackfillRow:
    """Runs for the logical times from `begins_at` on and before `ends_at`, by one version of a workflow."""

    deployed: DeploymentRow
    id: str
    begins_at: datetime
    ends_at: datetime
    parallel: int
    newest_first: bool
    again: bool
    task_class: str | None
    """The class that was chosen. Without one, tasks have the class `BACKFILL_CLASS`, but keep their own retries."""
    total: int
    by: str
    at: datetime
    cursor: datetime
    wish: BackfillDesiredState = "running"
    started: int = 0
    existing: int = 0
    refused: int = 0
    finished_at: datetime | None = None
    only_failed: bool = False
    """Then `existing` counts all logical times that it leaves out."""


class OriginSlot(NamedTuple):
    """A run that holds or wants a slot of its schedule, backfill or trigger.

    `is_granted`: an `admit` intent gives it a slot, which the run has not taken yet.
    """

    run: RunId
    schedule: str
    origin: str
    waits_for: str | None
    queue_priority: int | None
    is_granted: bool


class ScheduleQueries(Protocol):
    """Deployed workflows and their backfills."""

    def list_refreshes(
        self, shards: Collection[int], limit: int, exclude_owners: Sequence[str] = ()
    ) -> Mapping[int, str]:
        """Return the schedules of the oldest stirs, by the ids of the stirs."""
        ...

    def list_due(
        self, shards: Collection[int], by: datetime, limit: int, exclude_owners: Sequence[str] = ()
    ) -> Mapping[str, datetime]:
        """Return when schedules are due, up to a moment; the earliest first."""
        ...

    def load(self, names: Collection[str]) -> dict[str, ScheduleRow]: ...
    def list_by_project(self, project: str, after: str, limit: int) -> Sequence[ScheduleRow]:
        """Return the deployed workflows behind the name of one, without those that were removed."""
        ...

    def list_versions(self, name: str, limit: int) -> Sequence[DeploymentRow]:
        """Return the newest versions."""
        ...

    def get_rule_at(self, name: str, moment: datetime) -> str | None:
        """Return the newest rule among those whose times held at a moment."""
        ...

    def lock(self, name: str) -> None:
        """Let other transactions that change this schedule wait until the commit."""
        ...

    def deploy(self, version: DeploymentRow, shard: int) -> None:
        """Let a version hold; raises StoreRefused if there is one of this number."""
        ...

    def set_paused(self, name: str, at: datetime | None, reason: str) -> None:
        """Pause a schedule; without a moment, resume it."""
        ...

    def get_active_runs(self, names: Collection[str]) -> Mapping[tuple[str, str], Sequence[RunId]]:
        """Return unfinished runs by schedule and origin; those of a person count as the clock's."""
        ...

    def list_origin_slots(self, names: Collection[str]) -> Sequence[OriginSlot]:
        """Return the slots of some deployed workflows from one snapshot. A run with a grant can appear twice."""
        ...

    def list_open_backfills(self, names: Collection[str]) -> Sequence[BackfillRow]:
        """Return the unfinished backfills of schedules, the oldest first."""
        ...

    def list_backfills(self, name: str, limit: int) -> Sequence[BackfillRow]:
        """Return backfills of a schedule: the unfinished ones, and then the newest."""
        ...

    def get_backfill(self, backfill_id: str) -> BackfillRow | None: ...
    def add_backfill(self, row: BackfillRow) -> None: ...
    def set_backfill_state(self, backfill_id: str, desired_state: BackfillDesiredState) -> None: ...


class OccurrenceQueries(Protocol):
    """The ledger."""

    def list_waiting(self, schedule: str, limit: int, *, newest_first: bool = False) -> Sequence[OccurrenceRow]:
        """Return the oldest fires that wait, or the newest."""
        ...

    def list_history(self, schedule: str, before: datetime, limit: int) -> Sequence[OccurrenceRow]:
        """Return the fires of the latest logical times before a moment: `limit`, and the others of the last time."""
        ...

    def list_between(self, schedule: str, start: datetime, end: datetime, limit: int) -> Sequence[OccurrenceRow]:
        """Return the first fires from one logical time on and before another, without those of a person."""
        ...

    def list_compacted_between(
        self, schedule: str, start: datetime, end: datetime, limit: int
    ) -> dict[datetime, OccurrenceState]:
        """Return the first logical times of folded fires in an interval, each as started or skipped.

        Times that were never due, such as holidays, are left out, and so are the fires of a person.
        """
        ...

    def get_first_scheduled_time(self, schedule: str) -> datetime | None:
        """Return the earliest logical time that the schedule itself has fired, however long ago."""
        ...

    def filter_with_runs(self, schedule: str, times: Sequence[datetime]) -> set[datetime]:
        """Return those of some logical times for which the clock or a backfill has started a run, however long ago."""
        ...

    def filter_failed(self, schedule: str, times: Sequence[datetime]) -> set[datetime]:
        """Return those of some logical times whose runs have all ended, the last one failed or cancelled.

        The runs of the clock and of backfills count, until their fires are folded.
        """
        ...

    def list_times_with_runs(
        self, schedule: str, start: datetime, end: datetime, limit: int, *, newest_first: bool = False
    ) -> Sequence[datetime]:
        """Return the first logical times from `begins` and before `ends` that have a scheduled or backfilled run."""
        ...

    def count_backfill_states(self, backfill: BackfillRow) -> Mapping[str, int]:
        """Count the runs of a backfill by their states, as far as the store still has them."""
        ...

    def list_compacted_days(self, schedule: str, before: datetime, limit: int) -> Sequence[CompactedDay]:
        """Return the latest folded days before a moment."""
        ...

    def compact(self, before: datetime, limit: int) -> int:
        """Fold fires that were decided before a moment into their days; return how many. One program at a time."""
        ...
