"""The look at the schedules that are due, or stirred. None stays in memory, so their number costs nothing.

Submitted runs whose `not_before` or `expires` has come.

The looks for schedules and runs whose time has come: when the next is due, and once a second in any case.

They are apart from the other looks into the store, which each submission to a gateway causes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from itertools import chain, zip_longest
from operator import attrgetter

from warrener.core.run_states import RunState
from warrener.db.rows.commands import Intent, Wish
from warrener.db.rows.runs import RunRow
from warrener.db.rows.schedules import BackfillRow, ScheduleRow, home_shard
from warrener.workflow.spec.schedule import schedule_of
from warrener_services.scheduler.handlers.commands import on_intent
from warrener_services.scheduler.handlers.polling import LOOK_EVERY
from warrener_services.scheduler.handlers.submissions import expiry
from warrener_services.scheduler.schedules.backfills import fill
from warrener_services.scheduler.schedules.evaluator import Firing, wind_up
from warrener_services.scheduler.schedules.occurrences import FireLedger
from warrener_services.scheduler.tick.tick import Tick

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


def start_due(tick: Tick, by: datetime) -> datetime | None:
    """Unblock the runs whose time has come, and cancel the expired; return when to look again, if before `by`."""
    limit = _AT_ONCE + len(tick.book.aside)
    coming = tick.tx.runs.timed(tick.book.epochs, by, limit)
    due = sorted({run for moment, run in coming if moment <= tick.now and not tick.book.is_aside(run, tick.now)})
    tick.runs.fetch({*due})
    for run in map(tick.runs.__getitem__, due):
        tick.doing = run.id
        if run.not_before is not None and run.not_before <= tick.now:
            run.not_before = run.blocked = None
            tick.book.look_by(tick.now)
        if run.expires_at is not None and run.expires_at <= tick.now:
            reason, run.expires_at = expiry(run.expires_at), None
            if not _has_begun(tick, run):
                _cancel(tick, run, reason)
    tick.doing = None
    return tick.now if len(due) >= _AT_ONCE else next((moment for moment, _ in coming if moment > tick.now), None)


def _has_begun(tick: Tick, run: RunRow) -> bool:
    """Tell whether a task has started. An ordered call may have: its worker need not ask first."""
    if not run.tasks:
        return False
    ordered = [row for row in tick.touched(run.id) if row.attempt]
    return tick.tx.runs.has_begun(run.id) or any(row.started_at or row.tries for row in ordered)


def _cancel(tick: Tick, run: RunRow, reason: str) -> None:
    if run.state == RunState.CANCELLING:
        return
    if tick.full or not on_intent(tick, Intent(0, run.id, "cancel", reason)):
        tick.changes.wanted.append(Wish(run.id, "cancel", tick.now, reason))
        tick.book.look_by(tick.now)


_GATHER = timedelta(seconds=0.25)
"""The least time between two looks that keep up. Longer: fewer ticks for many schedules, and later fires."""


def keep_time(tick: Tick) -> bool:
    """Look if it is time; return whether it was."""
    book, now = tick.book, tick.now
    if not book.epochs or (book.fire_at is not None and now < book.fire_at <= now + LOOK_EVERY):
        return False
    by = now + 2 * LOOK_EVERY
    first = min(filter(None, (start_due(tick, by), fire_due(tick, by), by)))
    book.is_firing = first < by
    book.fire_at = now if first <= now else min(max(first, now + _GATHER), now + LOOK_EVERY)
    return True


def stir_schedules(tick: Tick) -> None:
    """Stir the schedules of the runs that have ended or wait for a slot, and be awake for the next fire."""
    book = tick.book
    ended = {run.origin_schedule for run in tick.runs.ended if run.origin is not None}
    if names := ended | tick.runs.stirred:
        tick.changes.stirred = [(home_shard(name, tick.terms.shards), name) for name in sorted(names)]
        book.fire_at, book.is_firing = min(book.fire_at or tick.now, tick.now + _GATHER), True
    if book.is_firing:
        book.look_by(book.fire_at)
