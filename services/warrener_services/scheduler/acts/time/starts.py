"""Submitted runs whose `not_before` or `expires` has come."""

from __future__ import annotations

from datetime import datetime

from warrener.runs import RunState
from warrener.store.intents import Intent, Wish
from warrener.store.runs import RunRow
from warrener_services.scheduler.acts.flow.intents import on_intent
from warrener_services.scheduler.acts.submissions import expiry
from warrener_services.scheduler.tick.tick import Tick

_AT_ONCE = 500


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
