"""Backfills: runs for logical times of the past, some at a time. They leave the cursor of their schedule alone."""

from __future__ import annotations

from datetime import datetime
from itertools import islice

from warrener.rules.time.days import Direction
from warrener.rules.time.timetable import FireReason
from warrener.store.schedules import BackfillRow, ScheduleRow, new_fire
from warrener.workflows.time.reading import schedule_of

from .ledger import AT_ONCE, LOOK_AGAIN, FireLedger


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
    timetable = schedule.timetable.within(backfill.begins_at, backfill.ends_at)
    direction = Direction.EARLIER if backfill.newest_first else Direction.LATER
    times = [*islice(timetable.times(backfill.cursor, direction), AT_ONCE)]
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
        elif ledger.start(fire, backfill.deployed, schedule, backfill).run is None:
            backfill.refused += 1
        else:
            backfill.started += 1
            row.filled_to = max(logical, row.filled_to or logical)
        backfill.cursor = logical
    if len(times) == AT_ONCE or slots.holders(row.name, backfill.id):
        return now if len(times) == AT_ONCE else now + LOOK_AGAIN
    backfill.finished_at = now
    return None


def _left_out(ledger: FireLedger, backfill: BackfillRow, times: list[datetime]) -> set[datetime]:
    if backfill.only_failed:
        return {*times} - ledger.with_failures(backfill.deployed.schedule, times)
    return set() if backfill.again else ledger.with_runs(backfill.deployed.schedule, times)
