"""Row types and queries for deployed workflows, their schedules and backfills, and their occurrences.

An occurrence records the decision for one scheduled time.

No column has two writers. Gateways write the users' requests, and the leader of a schedule's shard writes its progress.
A process that changes a schedule adds a schedule refresh row in the same transaction. The leader reads the refresh rows
before anything else and deletes only those that it has read, so it never misses a change.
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
"""The origin of the occurrences that a schedule creates itself. A backfill uses its ID as the origin."""
MANUAL_ORIGIN_PREFIX = "manual:"
"""The origin of a manually triggered occurrence is this prefix followed by the ID of its run."""
BACKFILL_CLASS = "batch"

BackfillDesiredState = Literal["running", "paused", "cancelled"]


def build_schedule_name(project: str, workflow: str) -> str:
    """Return the name that identifies a deployed workflow in the database."""
    return f"{project}/{workflow}"


def get_schedule_shard(schedule: str, shards: int) -> int:
    """Return the shard that a schedule belongs to."""
    return choose_shard(RunKey("", schedule), shards)


class DeploymentRow(NamedTuple):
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

    deployed: DeploymentRow
    name: str
    shard: int
    cursor: datetime
    """The time up to which every logical time has an occurrence. It never decreases."""
    next_at: datetime | None = None
    due_at: datetime | None = None
    """The time at which the shard leader must next process the schedule."""
    waiting: int = 0
    backfilled_until: datetime | None = None
    """The latest logical time for which a backfill has started a run."""
    is_lagging: bool = False
    paused_at: datetime | None = None
    pause_reason: str = ""


class OccurrenceState(StrEnum):
    """The state of an occurrence. All states except `waiting` are final."""

    WAITING = "waiting"
    STARTED = "started"
    SKIPPED = "skipped"


class OccurrenceRow(NamedTuple):
    """The decision for one logical time of a schedule.

    `offset_s` is the UTC offset of the schedule's time zone, according to version `tz` of the time zone database.
    """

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
    """The final state of the occurrence's run, recorded when the run is deleted from the database."""
    run_finished_at: datetime | None = None
    """The time at which that run finished."""


def new_occurrence(
    deployed: DeploymentRow, logical_time: datetime, origin: str, zone: ZoneInfo, now: datetime
) -> OccurrenceRow:
    """Create an occurrence in the `waiting` state."""
    offset = logical_time.astimezone(zone).utcoffset() or timedelta()
    return OccurrenceRow(deployed.schedule, logical_time, origin, offset // SECOND, TZ_VERSION, deployed.version, now)


class CompactedDay(NamedTuple):
    """The numbers of started and skipped occurrences on one UTC day whose rows have been compacted."""

    day: datetime
    started: int
    skipped: int


@dataclass(slots=True)
class BackfillRow:
    """A backfill, which runs one version of a workflow for the logical times in `[begins_at, ends_at)`."""

    deployed: DeploymentRow
    id: str
    begins_at: datetime
    ends_at: datetime
    parallel: int
    newest_first: bool
    force: bool
    task_class: str | None
    """The task class that the user chose. Without one, tasks get `BACKFILL_CLASS` but keep their own retries."""
    total: int
    by: str
    at: datetime
    cursor: datetime
    desired_state: BackfillDesiredState = "running"
    started: int = 0
    existing: int = 0
    refused: int = 0
    finished_at: datetime | None = None
    only_failed: bool = False
    """Whether only failed logical times are run. If so, `existing` counts all logical times that are skipped."""


class OriginSlot(NamedTuple):
    """A run that holds, or waits for, one of the active-run slots of its schedule, backfill or trigger.

    `is_granted` is true if an `admit` command has given the run a slot that it has not taken yet.
    """

    run: RunId
    schedule: str
    origin: str
    waits_for: str | None
    queue_priority: int | None
    is_granted: bool


class ScheduleQueries(Protocol):
    """Queries for deployed workflows, their schedules and their backfills."""

    def list_refreshes(
        self, shards: Collection[int], limit: int, exclude_owners: Sequence[str] = ()
    ) -> Mapping[int, str]:
        """Return the oldest schedule refreshes, as a mapping from refresh ID to schedule name."""
        ...

    def list_due(
        self, shards: Collection[int], by: datetime, limit: int, exclude_owners: Sequence[str] = ()
    ) -> Mapping[str, datetime]:
        """Return the due time of each schedule that is due up to `by`, earliest first."""
        ...

    def load(self, names: Collection[str]) -> dict[str, ScheduleRow]: ...
    def list_by_project(self, project: str, after: str, limit: int) -> Sequence[ScheduleRow]:
        """Return a project's deployed workflows whose names sort after `after`, excluding removed ones."""
        ...

    def list_versions(self, name: str, limit: int) -> Sequence[DeploymentRow]:
        """Return the versions of a deployed workflow, newest first."""
        ...

    def get_rule_at(self, name: str, moment: datetime) -> str | None:
        """Return the schedule rule of the newest version whose logical times applied at the given time."""
        ...

    def lock(self, name: str) -> None:
        """Block other transactions from changing this schedule until this transaction commits."""
        ...

    def deploy(self, version: DeploymentRow, shard: int) -> None:
        """Store a new version and make it the current one.

        Raises:
            StoreRejectedError: If a version with this number already exists.
        """
        ...

    def set_paused(self, name: str, at: datetime | None, reason: str) -> None:
        """Pause a schedule, or resume it if `at` is `None`."""
        ...

    def get_active_runs(self, names: Collection[str]) -> Mapping[tuple[str, str], Sequence[RunId]]:
        """Return the unfinished runs, by schedule and origin. Manually triggered runs count as the schedule's own."""
        ...

    def list_origin_slots(self, names: Collection[str]) -> Sequence[OriginSlot]:
        """Return the origin slots of these deployed workflows from one snapshot. A granted run can appear twice."""
        ...

    def list_open_backfills(self, names: Collection[str]) -> Sequence[BackfillRow]:
        """Return the unfinished backfills of these schedules, oldest first."""
        ...

    def list_backfills(self, name: str, limit: int) -> Sequence[BackfillRow]:
        """Return a schedule's backfills, with the unfinished ones first and otherwise newest first."""
        ...

    def get_backfill(self, backfill_id: str) -> BackfillRow | None: ...
    def add_backfill(self, row: BackfillRow) -> None: ...
    def set_backfill_state(self, backfill_id: str, desired_state: BackfillDesiredState) -> None: ...


class OccurrenceQueries(Protocol):
    """Queries for the history of schedule occurrences."""

    def list_waiting(self, schedule: str, limit: int, *, newest_first: bool = False) -> Sequence[OccurrenceRow]:
        """Return the oldest waiting occurrences, or the newest ones if `newest_first` is true."""
        ...

    def list_history(self, schedule: str, before: datetime, limit: int) -> Sequence[OccurrenceRow]:
        """Return the latest `limit` occurrences before a time, plus any others that share the last logical time."""
        ...

    def list_between(self, schedule: str, start: datetime, end: datetime, limit: int) -> Sequence[OccurrenceRow]:
        """Return the first occurrences with a logical time in `[start, end)`, except manually triggered ones."""
        ...

    def list_compacted_between(
        self, schedule: str, start: datetime, end: datetime, limit: int
    ) -> dict[datetime, OccurrenceState]:
        """Return the first logical times of compacted occurrences in `[start, end)`, each as started or skipped.

        Manually triggered occurrences are omitted, and so are times that were never due, such as holidays.
        """
        ...

    def get_first_scheduled_time(self, schedule: str) -> datetime | None:
        """Return the earliest logical time at which the schedule itself fired, including compacted history."""
        ...

    def filter_with_runs(self, schedule: str, times: Sequence[datetime]) -> set[datetime]:
        """Return the given times for which the schedule or a backfill started a run, including compacted history."""
        ...

    def filter_failed(self, schedule: str, times: Sequence[datetime]) -> set[datetime]:
        """Return the given times whose runs have all finished and whose last run failed or was cancelled.

        Runs started by the schedule or by a backfill are considered until their occurrences are compacted.
        """
        ...

    def list_times_with_runs(
        self, schedule: str, start: datetime, end: datetime, limit: int, *, newest_first: bool = False
    ) -> Sequence[datetime]:
        """Return the first logical times in `[start, end)` that have a scheduled or backfilled run."""
        ...

    def count_backfill_states(self, backfill: BackfillRow) -> Mapping[str, int]:
        """Count a backfill's runs by state, as far as the database still has records of them."""
        ...

    def list_compacted_days(self, schedule: str, before: datetime, limit: int) -> Sequence[CompactedDay]:
        """Return the latest compacted days before the given time."""
        ...

    def compact(self, before: datetime, limit: int) -> int:
        """Compact the occurrences decided before the given time into daily rows, and return their number.

        Only one process may call this method at a time.
        """
        ...
