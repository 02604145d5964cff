"""The views of deployed workflows, fires and backfills."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime, timedelta
from itertools import islice
from typing import Any

from warrener.client.views.schedules import (
    BackfillView,
    ComingFire,
    FirePage,
    FireView,
    FoldedDayView,
    ScheduleView,
    VersionView,
)
from warrener.rules.time.days import Direction
from warrener.rules.time.rhythms import JUST
from warrener.runs import FINAL, RunState
from warrener.store import Transaction
from warrener.store.schedules import CLOCK, HAND, BackfillRow, FireRow, ScheduleRow
from warrener.workflows.time.reading import readable_schedule
from warrener_services.gateway.shown.found import shown

from .found import definition_in

_SOME = 10
_OVERDUE = timedelta(seconds=10)


def schedule_view(row: ScheduleRow, now: datetime, count: int = 1) -> ScheduleView:
    """Show a deployed workflow with its next fires."""
    deployed = row.deployed
    view = ScheduleView(
        workflow=deployed.workflow, project=deployed.project, version=deployed.version, owner=deployed.owner,
        state="removed" if deployed.digest is None else "unscheduled" if deployed.rule is None else "damaged",
    )  # fmt: skip
    if (schedule := readable_schedule(deployed.rule)) is None:
        return view
    cursor = max(row.cursor, deployed.since)
    latest = schedule.timetable.seek(now, Direction.EARLIER)  # its jitter may still hold it back
    is_held = latest is not None and schedule.due_at(row.name, latest) > now
    times = islice(schedule.timetable.times(max(cursor, (latest if latest and is_held else now) - JUST)), count)
    coming = [ComingFire(logical_time=one, due_at=schedule.due_at(row.name, one)) for one in times]
    pending = None if row.paused_at else schedule.timetable.seek(cursor)
    is_overdue = pending is not None and schedule.due_at(row.name, pending) < now - _OVERDUE
    is_held_back = pending is not None and pending <= now and schedule.holds_back(row.waiting)
    more = {
        "state": "paused" if row.paused_at else "active" if pending or row.waiting else "ended",
        "schedule": json.loads(deployed.rule or "")["schedule"], "zone": schedule.zone.key, "next": coming,
        "waiting": row.waiting, "paused_at": row.paused_at, "paused_for": row.paused_for,
        "overdue_since": pending if is_overdue and not is_held_back else None,
        "held_back_since": pending if is_held_back else None,
    }  # fmt: skip
    return ScheduleView(**dict(view) | more)


def details_of(tx: Transaction, row: ScheduleRow) -> dict[str, Any]:
    """Return the fields that only the view of a single workflow has."""
    return {
        "definition": definition_in(tx, row.deployed),
        "versions": shown(tx.schedules.versions(row.name, _SOME), lambda one: VersionView(**one._asdict())),
        "backfills": shown(tx.schedules.backfills(row.name, _SOME), lambda one: backfill_view(one, tx.fires.ends(one))),
        "going": tx.schedules.going([row.name]).get((row.name, CLOCK), ())[:_SOME],
    }


def backfill_view(row: BackfillRow, ends: Mapping[str, int]) -> BackfillView:
    """Show a backfill; `ends` counts its runs by their states."""
    schedule = readable_schedule(row.deployed.rule)
    return BackfillView(
        id=row.id, workflow=row.deployed.workflow, version=row.deployed.version,
        zone="UTC" if schedule is None else schedule.zone.key,
        state=row.wish if row.finished_at is None or row.wish == "cancelled" else "finished",
        begins_at=row.begins_at, ends_at=row.ends_at, total=row.total, started=row.started, existing=row.existing,
        refused=row.refused, going=sum(number for state, number in ends.items() if state not in FINAL),
        failed=ends.get(RunState.FAILED, 0) + ends.get(RunState.CANCELLED, 0), only_failed=row.only_failed,
    )  # fmt: skip


def fire_page(tx: Transaction, name: str, before: datetime, limit: int) -> FirePage:
    """Show a part of the ledger. Fires and folded days end at the same moment, where the next page goes on."""
    fires, days = tx.fires.history(name, before, limit), tx.fires.folded(name, before, limit)
    ends = [*(one.logical_time for one in fires[limit - 1 :]), *(one.day for one in days[limit - 1 :])]
    if (last := max(ends, default=None)) is not None:
        fires, days = [one for one in fires if one.logical_time >= last], [one for one in days if one.day >= last]
    runs = tx.runs.load([one.run for one in fires if one.run is not None])

    def view(fire: FireRow) -> FireView:
        origin = "clock" if fire.origin == CLOCK else "hand" if fire.origin.startswith(HAND) else None
        state = runs[fire.run].state if fire.run in runs else fire.run_state
        return FireView(**fire._asdict() | {"origin": origin or f"backfill:{fire.origin}", "run_state": state})

    return FirePage(fires=shown(fires, view), folded=shown(days, lambda one: FoldedDayView(**one._asdict())), next=last)
