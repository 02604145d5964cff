"""New backfills: counted and checked here, and carried out by the owner of their schedule."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from datetime import datetime
from functools import partial
from itertools import islice

from warrener.api.base import LIMIT
from warrener.api.schedules import UNASKED, BackfillAsked, BackfillView
from warrener.core.errors import Conflict, InvalidWorkflow, NotFound
from warrener.core.ids import new_token
from warrener.core.timezones import SECOND, moment_in, stamp
from warrener.core.validation import printable
from warrener.db.base import Transaction
from warrener.db.rows.schedules import BACKFILL_CLASS, BackfillRow, BackfillWish
from warrener.scheduling.timetables.schedule import JUST, Schedule
from warrener.workflow.spec.schedule import awaiting_own_past, schedule_of
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.deployments import backfill_view, definition_in, known, scheduled, stir, try_run
from warrener_services.gateway.middleware.auth import Caller

_MOST_TIMES = 100_000
_MOST_OPEN = 10
_A_QUERY = 5_000


async def begin(gateway: Gateway, caller: Caller, name: str, asked: BackfillAsked) -> BackfillView:
    """Commit a backfill, or tell what it would run; raises NotFound, InvalidWorkflow, Conflict."""
    if asked.again and asked.failed:
        raise InvalidWorkflow(["`again` runs all logical times, and `failed` only the failed ones; choose one"])
    deployed, now = (await gateway.read(lambda tx: scheduled(tx, name))).deployed, gateway.clock.now()
    schedule = await asyncio.to_thread(schedule_of, deployed.rule or "")
    span = _range(schedule, asked, now)
    # A failure may have a logical time that an earlier version of the schedule had.
    recorded = await gateway.read(lambda tx: tx.fires.run_times(name, *span, _MOST_TIMES + 1)) if asked.failed else ()
    times = await asyncio.to_thread(_times, schedule, *span, recorded)
    definition = await gateway.read(lambda tx: definition_in(tx, deployed))
    await try_run(gateway, caller, deployed, definition, times[0], task_class=asked.task_class or BACKFILL_CLASS)
    row = BackfillRow(
        deployed, asked.id or new_token(gateway.rng), times[0], times[-1] + SECOND, asked.parallel, asked.newest_first,
        asked.again, asked.task_class, len(times), asked.by, now,
        cursor=times[-1] + JUST if asked.newest_first else times[0] - JUST, only_failed=asked.failed,
    )  # fmt: skip
    wanted = times if asked.again else await _wanted(gateway, row, times)
    if asked.newest_first and len(wanted) > asked.parallel and (why := awaiting_own_past(definition)):
        raise InvalidWorkflow([f"with the newest first, {why}"])
    if asked.dry_run:
        first = sorted(wanted, reverse=asked.newest_first)[:LIMIT]
        plan = {"id": "", "state": "planned", "existing": len(times) - len(wanted), "times": first}
        return backfill_view(row, {}).model_copy(update=plan)
    if len(wanted) > UNASKED and not asked.confirmed:
        raise Conflict(f"this backfill would start {len(wanted):,} runs; more than {UNASKED:,} need `confirmed`")
    return await gateway.write(lambda tx: _add(tx, row))


def status(tx: Transaction, backfill: str) -> BackfillView:
    """Return how far a backfill is; raises NotFound."""
    row = _known(tx, backfill)
    return backfill_view(row, tx.fires.ends(row))


def steer(tx: Transaction, backfill: str, wish: BackfillWish) -> None:
    """Keep a person's wish for a backfill; raises NotFound, and Conflict if the backfill is over."""
    row = _known(tx, backfill)
    if row.wish == wish == "cancelled":
        return
    if row.finished_at is not None or row.wish == "cancelled":
        raise Conflict(f"the backfill {row.id} is over; a new one runs the logical times that have no run")
    tx.schedules.steer_backfill(backfill, wish)
    stir(tx, known(tx, row.deployed.schedule))


def _known(tx: Transaction, backfill: str) -> BackfillRow:
    if (row := tx.schedules.backfill(backfill)) is None:
        raise NotFound(f"there is no backfill '{printable(backfill)}'; `warrener schedules show WORKFLOW` lists them")
    return row


def _range(schedule: Schedule, asked: BackfillAsked, now: datetime) -> tuple[datetime, datetime]:
    """Return the start and the end of the part of the requested range that has passed."""
    try:
        begins_at, ends_at = moment_in(asked.begins, schedule.zone), moment_in(asked.ends, schedule.zone, is_end=True)
    except ValueError as error:
        raise InvalidWorkflow([str(error)]) from None
    return begins_at, min(ends_at, now)


def _times(schedule: Schedule, begins_at: datetime, ends_at: datetime, recorded: Sequence[datetime]) -> list[datetime]:
    """Return the logical times of a range, with the recorded ones. The schedule's `from` and `until` are ignored."""
    scheduled_times = islice(schedule.timetable.within(begins_at, ends_at).times(begins_at - JUST), _MOST_TIMES + 1)
    times = sorted({*scheduled_times, *recorded})[: _MOST_TIMES + 1]
    span = f"from {stamp(begins_at)} to {stamp(ends_at)}"
    if not times:
        raise InvalidWorkflow([f"the schedule has no logical time {span} that has passed"])
    if len(times) > _MOST_TIMES:
        says = f"the schedule has more than {_MOST_TIMES:,} logical times {span}"
        raise InvalidWorkflow([f"{says}; let this backfill end at {stamp(times[-1])}, and another begin there"])
    return times


async def _wanted(gateway: Gateway, row: BackfillRow, times: Sequence[datetime]) -> list[datetime]:
    """Return the logical times that a backfill would run now."""

    def among(some: Sequence[datetime], tx: Transaction) -> set[datetime]:
        name = row.deployed.schedule
        return tx.fires.with_failures(name, some) if row.only_failed else {*some} - tx.fires.with_runs(name, some)

    parts = (times[n : n + _A_QUERY] for n in range(0, len(times), _A_QUERY))
    return [one for some in parts for one in await gateway.read(partial(among, some))]


def _add(tx: Transaction, row: BackfillRow) -> BackfillView:
    name = row.deployed.schedule
    tx.schedules.lock(name)
    if (same := tx.schedules.backfill(row.id)) is not None:
        if (same.deployed.schedule, same.begins_at) != (name, row.begins_at):
            raise Conflict(f"another backfill has the id {row.id}; choose a new one")
        return status(tx, row.id)
    if sum(one.wish != "cancelled" for one in tx.schedules.open_backfills([name])) >= _MOST_OPEN:
        raise Conflict(f"{row.deployed.workflow} has {_MOST_OPEN} unfinished backfills; wait for one, or cancel it")
    stir(tx, scheduled(tx, name))
    tx.schedules.add_backfill(row)
    return backfill_view(row, {})
