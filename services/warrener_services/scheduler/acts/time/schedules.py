"""The look at the schedules that are due, or stirred. None stays in memory, so their number costs nothing."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from datetime import timedelta
from itertools import chain, zip_longest
from operator import attrgetter

from warrener.store.schedules import BackfillRow, ScheduleRow, home_shard, schedule_name
from warrener.workflows.time.reading import schedule_of
from warrener_services.scheduler.acts.store_news import LOOK_EVERY
from warrener_services.scheduler.tick.tick import Tick

from .backfills import fill
from .fires import Firing, wind_up
from .ledger import LOOK_AGAIN, FireLedger

_AT_ONCE = 500
_GATHER = timedelta(seconds=0.25)
"""The least time between two looks that keep up. Longer: fewer ticks for many schedules, and later fires."""
_progress = attrgetter("cursor", "next_at", "due_at", "waiting", "filled_to", "is_troubled")


def fire_due(tick: Tick) -> bool:
    """Look at schedules if it is time; return whether any was looked at."""
    book, now = tick.book, tick.now
    if not book.epochs or (book.fire_at is not None and now < book.fire_at <= now + LOOK_EVERY):
        return False
    stirs = tick.tx.schedules.stirs(book.epochs, _AT_ONCE)
    coming = tick.tx.schedules.due(book.epochs, now + 2 * LOOK_EVERY, _AT_ONCE)
    due = [name for name, due_at in coming.items() if due_at <= now]
    # In turns, so that neither sort starves the other.
    names = [*dict.fromkeys(filter(None, chain(*zip_longest(due, stirs.values()))))]
    rows = tick.tx.schedules.load(names) if names else {}
    left = _visit_all(tick, [rows[name] for name in names if name in rows]) if rows else set()
    tick.changes.heeded += [stir for stir, name in stirs.items() if name not in left]
    moments = {**coming, **{name: row.due_at for name, row in rows.items()}}.values()
    first = min(filter(None, moments), default=now + LOOK_AGAIN)
    if left or first <= now or _AT_ONCE in (len(stirs), len(due)):
        book.fire_at, book.is_firing = now, True
    else:
        book.fire_at = min(max(first, now + _GATHER * bool(rows)), now + LOOK_EVERY)
        book.is_firing = first <= now + 2 * LOOK_EVERY
    return bool(rows)


def stir_schedules(tick: Tick) -> None:
    """Stir the schedules of the runs that this tick has ended, and be awake for the next fire."""
    book = tick.book
    if names := {schedule_name(run.project, run.workflow) for run in tick.runs.ended if run.origin is not None}:
        tick.changes.stirred = [(home_shard(name, tick.terms.shards), name) for name in sorted(names)]
        book.fire_at, book.is_firing = min(book.fire_at or tick.now, tick.now + _GATHER), True
    if book.is_firing:
        book.look_by(book.fire_at)


def _visit_all(tick: Tick, rows: Collection[ScheduleRow]) -> set[str]:
    """Look at schedules; return those that have to wait for the next tick."""
    ledger, left = FireLedger(tick, rows), set()
    backfills = defaultdict(list)
    for backfill in tick.tx.schedules.open_backfills([row.name for row in rows]):
        backfills[backfill.deployed.schedule].append(backfill)
    for row in rows:
        if ledger.is_full:
            left.add(row.name)
        elif tick.owns(row.shard):
            tick.doing, before = ("schedule", row.name), _progress(row)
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
    if row.deployed.rule is None:
        wind_up(ledger, row)
    else:
        moments.append(Firing(ledger, row, schedule_of(row.deployed.rule)).go_on())
    moments += [fill(ledger, row, backfill) for backfill in backfills]
    tick.changes.backfills += backfills
    row.due_at = min(filter(None, moments), default=None)
