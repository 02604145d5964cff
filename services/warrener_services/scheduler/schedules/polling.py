"""Polls the database for schedules that are due or need a refresh, and for runs whose timer has expired.

A submitted run has a timer if it sets `not_before` or `expires`. Schedules are not kept in memory, so idle schedules
cost nothing, however many there are.

This poll runs when the next item is due, and at least once a second. It is separate from the general database poll,
which every submission to a gateway triggers.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime, timedelta
from itertools import chain, zip_longest
from operator import attrgetter

from warrener.model.ids import get_creation_key
from warrener.model.run_states import RunState
from warrener.workflows.spec.schedule import load_schedule
from warrener_services.control_plane.db.rows.run_commands import RunCommand
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.schedules import ScheduleRow, get_schedule_shard
from warrener_services.scheduler.handlers.run_commands import handle_command
from warrener_services.scheduler.handlers.submissions import format_expiry_reason
from warrener_services.scheduler.schedules.evaluator import ScheduleEvaluator, close_removed_schedule
from warrener_services.scheduler.schedules.occurrences import ScheduleOccurrenceBatch
from warrener_services.scheduler.state.schedule_poll_timer import LOOKAHEAD
from warrener_services.scheduler.tick.tick import Tick

_DUE_PER_REFRESH = 10
"""The number of due schedules per refresh request while there is a backlog. Most refreshes find nothing to do."""
_SEARCH_INTERVAL = timedelta(seconds=1)
"""The time between searches for other owners' schedules behind a backlog. One search of 10,000 takes a whole tick."""
_get_schedule_progress = attrgetter("cursor", "next_at", "due_at", "waiting", "is_lagging")


def process_due_schedules(tick: Tick, horizon: datetime) -> datetime | None:
    """Evaluate the schedules that are due or need a refresh, and return the next known due time.

    Due times are read from the database only up to `horizon`.
    """
    limit = tick.state.schedules.page_size
    upcoming = tick.tx.schedules.list_due(tick.state.epochs, horizon, limit)
    due = [name for name, due_at in upcoming.items() if due_at <= tick.now]
    refresh_limit = max(limit - len(due), 1 + limit // _DUE_PER_REFRESH)
    refreshes = tick.tx.schedules.list_refreshes(tick.state.epochs, refresh_limit)
    is_page_full = len(due) == limit or len(refreshes) == refresh_limit
    for exclusion in tick.cpu.get_exclusions("schedules", _SEARCH_INTERVAL) if is_page_full else ():
        if exclusion.owners:  # Schedules of owners who use little CPU go first, even if they are beyond this page.
            refreshes = {
                **tick.tx.schedules.list_refreshes(tick.state.epochs, limit, exclusion.owners),
                **refreshes,
            }
            due = [
                *tick.tx.schedules.list_due(tick.state.epochs, tick.now, limit, exclusion.owners),
                *due,
            ]
    # Alternate between due schedules and refresh requests, so that neither starves the other.
    names = [*dict.fromkeys(filter(None, chain(*zip_longest(due, refreshes.values()))))]
    rows = tick.tx.schedules.load(names) if names else {}
    postponed = _evaluate_schedules(tick, [rows[name] for name in names if name in rows]) if rows else set()
    tick.state.schedules.adapt_page_size(len(rows) - len(postponed), has_postponed=bool(postponed))
    tick.changes.schedules.done_refreshes += [
        refresh_id for refresh_id, name in refreshes.items() if name not in postponed
    ]
    if postponed or is_page_full:
        return tick.now if tick.changes.schedules.updated or tick.cpu.retry_at is None else tick.cpu.retry_at
    return min(filter(None, {**upcoming, **{name: row.due_at for name, row in rows.items()}}.values()), default=None)


def _evaluate_schedules(tick: Tick, rows: Collection[ScheduleRow]) -> set[str]:
    """Evaluate schedules, and return the names of those that must wait for the next tick."""
    batch = ScheduleOccurrenceBatch(tick, rows)
    postponed = set()
    for row in rows:
        if batch.is_full or not tick.cpu.allows(row.deployed):
            postponed.add(row.name)
        elif tick.owns(row.shard):
            before = _get_schedule_progress(row)
            with tick.cpu.step(row.deployed):
                _evaluate_schedule(batch, row)
            if _get_schedule_progress(row) != before:
                tick.changes.schedules.updated.append(row)
    tick.changes.schedules.occurrences += batch.occurrences.values()
    return postponed


def _evaluate_schedule(batch: ScheduleOccurrenceBatch, row: ScheduleRow) -> None:
    batch.slots.admit_waiting(row)
    if row.deployed.rule is None:
        close_removed_schedule(batch, row)
        row.due_at = None
    else:
        row.due_at = ScheduleEvaluator(batch, row, load_schedule(row.deployed.rule)).evaluate()


_RUN_TIMER_BATCH_SIZE = 500


def process_run_timers(tick: Tick, horizon: datetime) -> datetime | None:
    """Unblock runs that have reached `not_before`, cancel expired runs, and return the next timer before `horizon`."""
    upcoming = tick.tx.runs.list_timers(tick.state.epochs, horizon, _RUN_TIMER_BATCH_SIZE)
    due = sorted({run for moment, run in upcoming if moment <= tick.now}, key=get_creation_key)
    tick.runs.fetch({*due})
    for run in map(tick.runs.__getitem__, due):
        if run.not_before is not None and run.not_before <= tick.now:
            run.not_before = run.blocked = None
            tick.state.schedule_poll(tick.now)
        if run.expires_at is not None and run.expires_at <= tick.now:
            reason = format_expiry_reason(run.expires_at)
            run.expires_at = None
            if not _has_started(tick, run):
                _cancel_expired_run(tick, run, reason)
    return (
        tick.now
        if len(due) >= _RUN_TIMER_BATCH_SIZE
        else next((moment for moment, _ in upcoming if moment > tick.now), None)
    )


def _has_started(tick: Tick, run: RunRow) -> bool:
    """Return whether any task of a run may have started.

    A dispatched function call counts, because a worker can start it without telling the scheduler.
    """
    if not run.tasks:
        return False
    dispatched = [row for row in tick.tasks.list_changed_in_run(run.id) if row.attempt]
    return tick.tx.runs.has_started(run.id) or any(row.started_at or row.instance_id or row.tries for row in dispatched)


def _cancel_expired_run(tick: Tick, run: RunRow, reason: str) -> None:
    if run.state == RunState.CANCELLING:
        return
    if tick.is_full or not handle_command(tick, RunCommand(0, run.id, "cancel", reason)):
        tick.add_command(run.id, "cancel", reason)


def run_due_schedules(tick: Tick) -> bool:
    """Poll for due schedules and run timers if it is time to, and return whether the poll ran."""
    if not tick.state.epochs or not tick.state.schedules.is_due(tick.now):
        return False
    horizon = tick.now + LOOKAHEAD
    first = min(filter(None, (process_run_timers(tick, horizon), process_due_schedules(tick, horizon), horizon)))
    tick.state.schedules.record_poll(first, tick.now)
    return True


def request_schedule_refreshes(tick: Tick) -> None:
    """Request an evaluation of the schedules whose runs have finished or await admission, and set the poll timer."""
    state = tick.state
    ended = {run.origin_schedule for run in tick.runs.ended if run.origin is not None}
    if names := ended | tick.runs.schedules_to_refresh:
        tick.changes.schedules.refreshes = [
            (get_schedule_shard(name, tick.config.shards), name) for name in sorted(names)
        ]
        state.schedules.request_poll(tick.now)
    state.schedule_poll(state.schedules.wake_at)
