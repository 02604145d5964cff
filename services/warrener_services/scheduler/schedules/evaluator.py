"""Evaluates one schedule. As its cursor passes each logical time, an occurrence is started, queued or skipped."""

from __future__ import annotations

from datetime import datetime
from functools import partial
from zoneinfo import ZoneInfo

from warrener.formats.timezones import format_timestamp, get_timezone
from warrener.model.alerts import Alert, AlertKind
from warrener.scheduling.timetables.schedule import EPSILON, MAX_WAITING_OCCURRENCES, OccurrenceSkipReason, Schedule
from warrener.workflows.spec.schedule import try_load_schedule
from warrener_services.control_plane.db.rows.schedules import (
    SCHEDULE_ORIGIN,
    ScheduleOccurrenceRow,
    ScheduleRow,
    WorkflowDeploymentRow,
    new_occurrence,
)
from warrener_services.scheduler.lifecycle.admission import cancel_superseded_runs, check_quota
from warrener_services.scheduler.schedules.occurrences import (
    MAX_PER_SCHEDULE,
    RECHECK_INTERVAL,
    ScheduleOccurrenceBatch,
)


class ScheduleEvaluator:
    """Performs one evaluation of a schedule during a tick."""

    def __init__(self, batch: ScheduleOccurrenceBatch, row: ScheduleRow, schedule: Schedule) -> None:
        self._batch = batch
        self._row = row
        self._schedule = schedule
        self._tick = batch.tick
        self._now = batch.tick.now
        self._active_runs = batch.slots.get_holders(row.name, SCHEDULE_ORIGIN)
        self._unread_count = row.waiting
        """The number of waiting occurrences that are not loaded yet. They are older than those in `_waiting`."""
        self._waiting: list[ScheduleOccurrenceRow] = []
        self._newest_first = schedule.order == "newest_first"

    def evaluate(self) -> datetime | None:
        """Process the occurrences that are due, and return when to evaluate the schedule again."""
        row = self._row
        if row.cursor < row.deployed.since:
            self._apply_schedule_change()
        if row.paused_at is not None:
            row.next_at = self._schedule.timetable.seek(row.cursor)
            row.waiting = self._queued_count
            return None
        due_at = self._advance_cursor()
        recheck_at = None if self._expects_newer(due_at) else self._start_waiting()
        row.waiting = self._queued_count
        if self._schedule.is_backlog_full(row.waiting):
            due_at = self._alert_if_held_too_long()
        return min(filter(None, (due_at, recheck_at)), default=None)

    def _alert_if_held_too_long(self) -> datetime | None:
        """Alert if `max_waiting` has delayed the next occurrence beyond `misfire_after`, or return when it will."""
        late_at = self._get_next_late_time()
        if late_at is not None and late_at <= self._now:
            self._alert_lagging(
                "is falling behind: `max_waiting` has delayed its next occurrence for longer than `misfire_after`"
            )
            return None
        return late_at

    def _get_next_late_time(self) -> datetime | None:
        """Return the time at which the next occurrence, which has no row yet, becomes `misfire_after` overdue."""
        logical_time = self._schedule.timetable.seek(self._row.cursor)
        schedule = self._schedule
        return (
            None
            if logical_time is None
            else schedule.get_due_time(self._row.name, logical_time) + schedule.late + EPSILON
        )

    def _is_keeping_up(self) -> bool:
        if self._schedule.max_waiting is None:
            return 2 * self._queued_count < MAX_WAITING_OCCURRENCES
        late_at = self._get_next_late_time()
        return late_at is None or self._now < late_at

    @property
    def _queued_count(self) -> int:
        return self._unread_count + len(self._waiting)

    def _expects_newer(self, due_at: datetime | None) -> bool:
        """Return whether waiting occurrences must not start yet, because newer ones are due and go first."""
        has_capacity = self._queued_count < (self._schedule.max_waiting or MAX_WAITING_OCCURRENCES)
        return self._newest_first and due_at == self._now and has_capacity

    def _apply_schedule_change(self) -> None:
        """Switch a schedule to its newly deployed timetable, by moving its cursor to the time of the deployment.

        The next occurrence of the old timetable still runs if it was due by then and is not late. The others are
        skipped.
        """
        row = self._row
        schedule = self._schedule
        if (logical_time := _find_superseded_time(row)) is not None:
            is_in_time = schedule.classify_lateness(row.name, logical_time, self._now) is None
            previous = _load_previous_schedule(self._batch, row)
            if previous and is_in_time and row.paused_at is None and not schedule.is_backlog_full(self._queued_count):
                self._enqueue(self._build_occurrence(logical_time))
                row.next_at = previous.timetable.seek(logical_time)
            _skip_superseded_times(self._batch, row, schedule.zone)
        row.cursor = row.deployed.since

    def _advance_cursor(self) -> datetime | None:
        """Queue or skip an occurrence for each scheduled time that is due, and return when the next one is due."""
        row = self._row
        schedule = self._schedule
        remaining = MAX_PER_SCHEDULE
        while True:
            logical_time, excluded = self._batch.get_next_entry(row, schedule)
            row.next_at = None if excluded else logical_time
            if logical_time is None:
                return None
            due_at = logical_time if excluded else schedule.get_due_time(row.name, logical_time)
            if due_at > self._now or not remaining or schedule.is_backlog_full(self._queued_count):
                return max(due_at, self._now)
            reason = excluded or schedule.classify_lateness(row.name, logical_time, self._now)
            if reason is None:
                self._enqueue(self._build_occurrence(logical_time))
            elif reason is OccurrenceSkipReason.CAUGHT_UP:
                self._enqueue(self._build_occurrence(logical_time)._replace(reason=reason))
            else:
                self._batch.skip(self._build_occurrence(logical_time), reason)
            row.cursor = logical_time
            remaining = remaining - 1

    def _enqueue(self, occurrence: ScheduleOccurrenceRow) -> None:
        """Queue an occurrence, skip it, or let it replace earlier ones, according to `overlap`."""
        overlap = self._schedule.overlap
        ahead = self._queued_count
        keeps_all = occurrence.reason is OccurrenceSkipReason.CAUGHT_UP and self._schedule.misfire == "all"
        if overlap == "skip" and (self._active_runs or ahead) and not keeps_all:
            blocker = (
                f"run {self._active_runs[0]} is still active"
                if self._active_runs
                else "an earlier occurrence is still waiting"
            )
            self._batch.skip(occurrence, OccurrenceSkipReason.OVERLAP, blocker)
        elif overlap in ("replace_waiting", "cancel_running") and not keeps_all:
            self._supersede(occurrence)
        elif ahead >= MAX_WAITING_OCCURRENCES:
            self._batch.skip(occurrence, OccurrenceSkipReason.QUEUE_FULL)
            self._alert_lagging(
                f"is skipping occurrences: {MAX_WAITING_OCCURRENCES:,} are already waiting, which is the maximum"
            )
        else:
            self._waiting.append(self._batch.save(occurrence))

    def _supersede(self, occurrence: ScheduleOccurrenceRow) -> None:
        for old in (*self._read_waiting(MAX_WAITING_OCCURRENCES), *self._waiting):
            self._batch.skip(old._replace(superseded_by=occurrence.logical_time), OccurrenceSkipReason.SUPERSEDED)
        self._unread_count = 0
        self._waiting = [self._batch.save(occurrence)]
        if self._schedule.overlap == "cancel_running":
            active = self._tick.runs.read_many({*self._active_runs})
            by = f"by the occurrence at {format_timestamp(occurrence.logical_time)}"
            cancel_superseded_runs(self._tick, [active[run] for run in sorted(active)], by)

    def _start_waiting(self) -> datetime | None:
        """Start as many waiting occurrences as possible, and return when to check the remaining ones."""
        has_capacity = partial(
            self._batch.slots.has_capacity, self._row.name, SCHEDULE_ORIGIN, self._schedule.max_active
        )
        stored = self._read_waiting(MAX_PER_SCHEDULE if has_capacity(runs=2) else 1) if has_capacity() else []
        while self._unread_count or self._waiting:
            if not has_capacity():
                return self._now + RECHECK_INTERVAL
            is_stored = not self._waiting if self._newest_first else self._unread_count > 0
            if (is_stored and not stored) or self._batch.must_wait(self._row.deployed):
                return self._now
            if check_quota(self._tick, self._row.deployed.owner, self._row.deployed.project):
                return self._now + RECHECK_INTERVAL
            self._unread_count -= is_stored
            self._start(stored.pop(0) if is_stored else self._waiting.pop(-1 if self._newest_first else 0))
        return None

    def _read_waiting(self, limit: int) -> list[ScheduleOccurrenceRow]:
        occurrences = self._tick.tx.occurrences
        found = (
            [*occurrences.list_waiting(self._row.name, limit, newest_first=self._newest_first)]
            if self._unread_count
            else []
        )
        self._unread_count = len(found) if len(found) < limit else max(self._unread_count, limit)
        return found

    def _start(self, occurrence: ScheduleOccurrenceRow) -> None:
        row = self._row
        logical_time = occurrence.logical_time
        if (
            row.backfilled_until is not None
            and logical_time <= row.backfilled_until
            and self._tick.tx.occurrences.filter_with_runs(row.name, [logical_time])
        ):
            self._batch.skip(occurrence, OccurrenceSkipReason.EXISTS, "a backfill has already run it")
        elif (decided := self._batch.start(occurrence, row.deployed, self._schedule)).run is None:
            self._alert_lagging(f"is skipping occurrences: {decided.detail or ''}")
        elif row.is_lagging and self._is_keeping_up():
            row.is_lagging = False
            self._tick.alert(_build_alert(row.deployed, "has caught up", resolved=True))

    def _build_occurrence(self, logical_time: datetime) -> ScheduleOccurrenceRow:
        return new_occurrence(self._row.deployed, logical_time, self._schedule.zone, self._now)

    def _alert_lagging(self, message: str) -> None:
        if not self._row.is_lagging:
            self._row.is_lagging = True
            self._tick.alert(_build_alert(self._row.deployed, message))


def close_removed_schedule(batch: ScheduleOccurrenceBatch, row: ScheduleRow) -> None:
    """Skip the waiting occurrences of a workflow whose schedule was removed."""
    for occurrence in batch.tick.tx.occurrences.list_waiting(row.name, MAX_WAITING_OCCURRENCES) if row.waiting else ():
        batch.skip(occurrence, OccurrenceSkipReason.CHANGED, "its schedule was removed")
    if _find_superseded_time(row):
        previous = _load_previous_schedule(batch, row)
        _skip_superseded_times(batch, row, previous.zone if previous else get_timezone("UTC"))
    if row.is_lagging:
        batch.tick.alert(_build_alert(row.deployed, "was removed", resolved=True))
    row.waiting = 0
    row.next_at = None
    row.is_lagging = False


def _find_superseded_time(row: ScheduleRow) -> datetime | None:
    """Return the first logical time of the old timetable that was still unprocessed when the timetable changed."""
    return row.next_at if row.next_at is not None and row.cursor < row.next_at <= row.deployed.since else None


def _skip_superseded_times(batch: ScheduleOccurrenceBatch, row: ScheduleRow, zone: ZoneInfo) -> None:
    """Record a single skipped occurrence for all unprocessed times of the old timetable."""
    if (logical_time := _find_superseded_time(row)) is not None:
        occurrence = new_occurrence(row.deployed, logical_time, zone, batch.tick.now)
        batch.skip(
            occurrence,
            OccurrenceSkipReason.CHANGED,
            f"also applies to all later occurrences until {format_timestamp(row.deployed.since)}",
        )
        row.cursor = logical_time


def _load_previous_schedule(batch: ScheduleOccurrenceBatch, row: ScheduleRow) -> Schedule | None:
    """Return the schedule version that was in effect at the cursor, or None if it is corrupt."""
    return try_load_schedule(batch.tick.tx.schedules.get_rule_at(row.name, row.cursor))


def _build_alert(deployed: WorkflowDeploymentRow, message: str, *, resolved: bool = False) -> Alert:
    return Alert(
        AlertKind.SCHEDULE_LAGGING,
        deployed.schedule,
        f"The schedule of {deployed.workflow} {message}.",
        resolved=resolved,
        owner=deployed.owner,
        project=deployed.project,
        suggested_command=f"warrener workflows schedules history {deployed.workflow} --project {deployed.project}",
    )
