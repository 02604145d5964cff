"""Backfills: runs for logical times of the past, some at a time. They leave the cursor of their schedule alone."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from itertools import islice

from warrener.db.rows.schedules import BackfillRow, ScheduleRow, new_fire
from warrener.scheduling.timetables.cron import Direction
from warrener.scheduling.timetables.schedule import JUST, FireReason, Schedule
from warrener.workflow.spec.schedule import readable_schedule, schedule_of
from warrener_services.scheduler.schedules.occurrences import AT_ONCE, LOOK_AGAIN, FireLedger

_MAX_VERSIONS = 100


def fill(ledger: FireLedger, row: ScheduleRow, backfill: BackfillRow) -> datetime | None:
    """Start the next runs of a backfill, or end it; return when to look again."""
    now, slots = ledger.tick.now, ledger.slots
    if backfill.wish == "cancelled":
        backfill.finished_at = now
    if backfill.wish != "running":
        return None
    if not slots.has_room(row.name, backfill.id, backfill.parallel):
        return now + LOOK_AGAIN
    schedule = schedule_of(backfill.deployed.rule or "")
    times = _next_times(ledger, backfill, schedule)
    left_out = _left_out(ledger, backfill, times)
    for logical in times:
        fire = new_fire(backfill.deployed, logical, backfill.id, schedule.zone, now)
        if logical in left_out:
            if not backfill.only_failed:  # a window would take a time without a run for skipped
                ledger.skip(fire, FireReason.EXISTS)
            backfill.existing += 1
        elif ledger.must_wait(backfill.deployed):
            return now
        elif not slots.has_room(row.name, backfill.id, backfill.parallel) or not ledger.has_quota(
            backfill.deployed.owner
        ):
            return now + LOOK_AGAIN
        elif ledger.start(fire, backfill.deployed, _schedule_at(ledger, row, schedule, logical), backfill).run is None:
            backfill.refused += 1
        else:
            backfill.started += 1
            row.filled_to = max(logical, row.filled_to or logical)
        backfill.cursor = logical
    if len(times) == AT_ONCE or slots.holders(row.name, backfill.id):
        return now if len(times) == AT_ONCE else now + LOOK_AGAIN
    backfill.finished_at = now
    return None


def _next_times(ledger: FireLedger, backfill: BackfillRow, schedule: Schedule) -> list[datetime]:
    """Return the next logical times of a backfill. With `only_failed`, these include the times of earlier versions."""
    timetable = schedule.timetable.within(backfill.begins_at, backfill.ends_at)
    is_backwards, cursor = backfill.newest_first, backfill.cursor
    times = {*islice(timetable.times(cursor, Direction.EARLIER if is_backwards else Direction.LATER), AT_ONCE)}
    if backfill.only_failed:
        rest = (backfill.begins_at, cursor) if is_backwards else (cursor + JUST, backfill.ends_at)
        times.update(
            ledger.tick.tx.fires.run_times(backfill.deployed.schedule, *rest, AT_ONCE, newest_first=is_backwards)
        )
    return sorted(times, reverse=is_backwards)[:AT_ONCE]


def _schedule_at(ledger: FireLedger, row: ScheduleRow, schedule: Schedule, logical: datetime) -> Schedule:
    """Return a schedule with the timetable that a logical time belongs to, so that `previous` and `next` fit it."""

    def has_time(one: Schedule) -> bool:
        return one.timetable.within().seek(logical - JUST) == logical

    if has_time(schedule):
        return schedule
    rules = dict.fromkeys(one.rule for one in ledger.tick.tx.schedules.versions(row.name, _MAX_VERSIONS))
    earlier = next(filter(has_time, filter(None, map(readable_schedule, rules))), schedule)
    return replace(schedule, timetable=earlier.timetable, zone=earlier.zone)


def _left_out(ledger: FireLedger, backfill: BackfillRow, times: list[datetime]) -> set[datetime]:
    if backfill.only_failed:
        return {*times} - ledger.with_failures(backfill.deployed.schedule, times)
    return set() if backfill.again else ledger.with_runs(backfill.deployed.schedule, times)
