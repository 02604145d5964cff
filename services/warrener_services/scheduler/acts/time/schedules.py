"""The look at the schedules that are due, or stirred. None stays in memory, so their number costs nothing."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from datetime import datetime
from itertools import chain, zip_longest
from operator import attrgetter

from warrener.store.schedules import BackfillRow, ScheduleRow
from warrener.workflows.time.reading import schedule_of
from warrener_services.scheduler.tick.tick import Tick

from .backfills import fill
from .fires import Firing, wind_up
from .ledger import FireLedger

_AT_ONCE = 500
_progress = attrgetter("cursor", "next_at", "due_at", "waiting", "filled_to", "is_troubled")


def fire_due(tick: Tick, by: datetime) -> datetime | None:
    """Look at the schedules that are due or stirred; return when to look again, as far as it is known up to `by`."""
    stirs = tick.tx.schedules.stirs(tick.book.epochs, _AT_ONCE)
    coming = tick.tx.schedules.due(tick.book.epochs, by, _AT_ONCE)
    due = [name for name, due_at in coming.items() if due_at <= tick.now]
    is_page_full = _AT_ONCE in (len(stirs), len(due))
    for exclusion in tick.cpu.exclusions("schedules") if is_page_full else ():
        if exclusion.owners:  # the schedules of other owners go first, even if they are queued behind this page
            stirs = {**tick.tx.schedules.stirs(tick.book.epochs, _AT_ONCE, exclusion.owners), **stirs}
            due = [*tick.tx.schedules.due(tick.book.epochs, tick.now, _AT_ONCE, exclusion.owners), *due]
    # In turns, so that neither sort starves the other.
    names = [*dict.fromkeys(filter(None, chain(*zip_longest(due, stirs.values()))))]
    rows = tick.tx.schedules.load(names) if names else {}
    left = _visit_all(tick, [rows[name] for name in names if name in rows]) if rows else set()
    tick.changes.heeded += [stir for stir, name in stirs.items() if name not in left]
    if left or is_page_full:
        return tick.now if tick.changes.schedules or tick.cpu.retry_at is None else tick.cpu.retry_at
    return min(filter(None, {**coming, **{name: row.due_at for name, row in rows.items()}}.values()), default=None)


def _visit_all(tick: Tick, rows: Collection[ScheduleRow]) -> set[str]:
    """Look at schedules; return those that have to wait for the next tick."""
    ledger, left = FireLedger(tick, rows), set()
    backfills = defaultdict(list)
    for backfill in tick.tx.schedules.open_backfills([row.name for row in rows]):
        backfills[backfill.deployed.schedule].append(backfill)
    for row in rows:
        if ledger.is_full or not tick.cpu.allows(row.deployed):
            left.add(row.name)
        elif tick.owns(row.shard):
            tick.doing, before = ("schedule", row.name), _progress(row)
            with tick.cpu.step(row.deployed):
                _visit(ledger, row, backfills[row.name])
            if _progress(row) != before:
                tick.changes.schedules.append(row)
    tick.doing = None
    tick.changes.fires += ledger.fires.values()
    return left


def _visit(ledger: FireLedger, row: ScheduleRow, backfills: Sequence[BackfillRow]) -> None:
    tick, moments = ledger.tick, []
    if tick.book.is_aside(tick.doing, tick.now):
        row.due_at = tick.book.aside[tick.doing]
        return
    ledger.slots.admit_waiting(row)
    if row.deployed.rule is None:
        wind_up(ledger, row)
    else:
        moments.append(Firing(ledger, row, schedule_of(row.deployed.rule)).go_on())
    moments += [fill(ledger, row, backfill) for backfill in backfills]
    tick.changes.backfills += backfills
    row.due_at = min(filter(None, moments), default=None)
