"""Backfills create runs for past logical times, a few at a time, without moving the schedule's cursor."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from itertools import islice

from warrener.db.rows.schedules import BackfillRow, ScheduleRow, new_occurrence
from warrener.scheduling.timetables.cron import SearchDirection
from warrener.scheduling.timetables.schedule import EPSILON, OccurrenceReason, Schedule
from warrener.workflow.spec.schedule import load_schedule, try_load_schedule
from warrener_services.scheduler.schedules.occurrences import MAX_PER_SCHEDULE, RECHECK_INTERVAL, OccurrenceBatch

_MAX_VERSIONS = 100


def advance_backfill(batch: OccurrenceBatch, row: ScheduleRow, backfill: BackfillRow) -> datetime | None:
    """Start a backfill's next runs or finish the backfill, and return when to check it again."""
    now, slots = batch.tick.now, batch.slots
    if backfill.desired_state == "cancelled":
        backfill.finished_at = now
    if backfill.desired_state != "running":
        return None
    if not slots.has_capacity(row.name, backfill.id, backfill.parallel):
        return now + RECHECK_INTERVAL
    schedule = load_schedule(backfill.deployed.rule or "")
    times = _list_next_times(batch, backfill, schedule)
    excluded = _find_excluded_times(batch, backfill, times)
    for logical_time in times:
        occurrence = new_occurrence(backfill.deployed, logical_time, backfill.id, schedule.zone, now)
        if logical_time in excluded:
            # Record nothing with `only_failed`, or a wait on a time window would treat a time without a run as skipped.
            if not backfill.only_failed:
                batch.skip(occurrence, OccurrenceReason.EXISTS)
            backfill.existing += 1
        elif batch.must_wait(backfill.deployed):
            return now
        elif not slots.has_capacity(row.name, backfill.id, backfill.parallel) or not batch.reserve_quota(
            backfill.deployed.owner
        ):
            return now + RECHECK_INTERVAL
        elif (
            batch.start(
                occurrence, backfill.deployed, _get_schedule_at(batch, row, schedule, logical_time), backfill
            ).run
            is None
        ):
            backfill.refused += 1
        else:
            backfill.started += 1
            row.backfilled_until = max(logical_time, row.backfilled_until or logical_time)
        backfill.cursor = logical_time
    if len(times) == MAX_PER_SCHEDULE or slots.get_holders(row.name, backfill.id):
        return now if len(times) == MAX_PER_SCHEDULE else now + RECHECK_INTERVAL
    backfill.finished_at = now
    return None


def _list_next_times(batch: OccurrenceBatch, backfill: BackfillRow, schedule: Schedule) -> list[datetime]:
    """Return a backfill's next logical times. With `only_failed`, times from earlier schedule versions are included."""
    timetable = schedule.timetable.with_bounds(backfill.begins_at, backfill.ends_at)
    is_backwards, cursor = backfill.newest_first, backfill.cursor
    times = {
        *islice(
            timetable.iter_times(cursor, SearchDirection.EARLIER if is_backwards else SearchDirection.LATER),
            MAX_PER_SCHEDULE,
        )
    }
    if backfill.only_failed:
        rest = (backfill.begins_at, cursor) if is_backwards else (cursor + EPSILON, backfill.ends_at)
        times.update(
            batch.tick.tx.occurrences.list_times_with_runs(
                backfill.deployed.schedule, *rest, MAX_PER_SCHEDULE, newest_first=is_backwards
            )
        )
    return sorted(times, reverse=is_backwards)[:MAX_PER_SCHEDULE]


def _get_schedule_at(batch: OccurrenceBatch, row: ScheduleRow, schedule: Schedule, logical_time: datetime) -> Schedule:
    """Return the schedule with the timetable that contains a logical time, so that `previous` and `next` are right."""

    def has_time(entry: Schedule) -> bool:
        return entry.timetable.with_bounds().seek(logical_time - EPSILON) == logical_time

    if has_time(schedule):
        return schedule
    rules = dict.fromkeys(entry.rule for entry in batch.tick.tx.schedules.list_versions(row.name, _MAX_VERSIONS))
    earlier = next(filter(has_time, filter(None, map(try_load_schedule, rules))), schedule)
    return replace(schedule, timetable=earlier.timetable, zone=earlier.zone)


def _find_excluded_times(batch: OccurrenceBatch, backfill: BackfillRow, times: list[datetime]) -> set[datetime]:
    if backfill.only_failed:
        return {*times} - batch.filter_failed(backfill.deployed.schedule, times)
    return set() if backfill.force else batch.filter_with_runs(backfill.deployed.schedule, times)
