"""Pauses and resumes runs, and releases held tasks. A paused run starts no new tasks, but running tasks continue.

A task is *held* if its dependencies are met but a pause or a `max_parallel` throttle keeps it in the `waiting` state.
"""

from __future__ import annotations

from functools import partial

from warrener.core.ids import RunId, get_creation_key
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.core.task_states import TaskState, TaskTransition
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener_services.scheduler.tick.tick import Tick

_BATCH_SIZE = 2_000
"""The maximum number of a run's tasks that one tick pauses or resumes."""


def release_throttled_tasks(tick: Tick) -> None:
    """Make ready the tasks that `max_parallel` was holding back, in the runs that now have room for more tasks."""
    while tick.throttles.freed_runs:
        freed = sorted(tick.throttles.freed_runs, key=get_creation_key)
        tick.throttles.freed_runs = set()
        for run in freed:
            _release_run(tick, run)


def _release_run(tick: Tick, run: RunId) -> None:
    throttle = tick.state.runs.throttles.get(run)
    tick.state.maps.mark_all_pending(run)
    if throttle is None or throttle.get_capacity([""]) < 1:
        return
    if run in tick.state.runs.paused or not throttle.may_hold_tasks:
        return
    # The rows that this tick has changed are still in the page, so it must be longer by their number.
    free = max((limit - throttle.active[group] for group, limit in throttle.limits.items()), default=_BATCH_SIZE)
    limit = min(max(1, free) + len(tick.tasks.changed), _BATCH_SIZE)
    stored = tick.tx.tasks.list_held(run, limit, throttle.full_groups)
    has_progressed = False
    throttle.may_hold_tasks = bool(stored or tick.throttles.held[run] or throttle.full_groups)
    for row in map(tick.tasks.get_current, (*stored, *tick.throttles.held[run])):
        if not _is_held(row):
            continue
        if tick.throttles.get_capacity(row) >= 1:
            release_task(tick, row)
        has_progressed |= not _is_held(row)
    if has_progressed and len(stored) == limit:  # Other groups may have room for tasks beyond this page.
        tick.throttles.freed_runs.add(run)


def _is_held(row: TaskRow) -> bool:
    return row.state is TaskState.WAITING and not row.unmet_needs and row.due_at is None


def release_task(tick: Tick, row: TaskRow) -> None:
    """Make a task ready if only a pause or `max_parallel` was holding it back."""
    if _is_held(row):
        tick.make_ready(row, TaskTransition.NEEDS_MET)


def pause_run(tick: Tick, run: RunRow) -> bool:
    """Pause a run, move a batch of its ready tasks back to `waiting`, and return whether no ready task is left."""
    if run.state in FINAL_RUN_STATES:
        return True
    if run.paused_at is None:
        run.paused_at = tick.now
        tick.runs.mark_dirty(run)
        tick.state.runs.paused.add(run.id)
        _emit_pause_event(tick, run)
    read = partial(tick.tx.tasks.list_ready_by_run, run.id, _BATCH_SIZE)
    stored, is_complete = tick.state.runs.cursors.read_next(run.id, _BATCH_SIZE, read)
    known = [row for row in tick.state.ready_queues.rows.values() if row.run == run.id]
    for row in {row.ref: row for row in (*known, *map(tick.tasks.get_current, stored))}.values():
        if row.state is TaskState.READY:
            tick.transition(row, TaskTransition.HOLD, due_at=None)
    return _continue_next_tick(tick, is_done=is_complete)


def resume_run(tick: Tick, run: RunRow) -> bool:
    """Resume a paused run, make a batch of its paused tasks ready, and return whether that was the last batch."""
    if run.state in FINAL_RUN_STATES:
        return True
    if run.paused_at is not None:
        end_pause(tick, run)
        _emit_pause_event(tick, run)
    return _release_held_tasks(tick, run)


def _release_held_tasks(tick: Tick, run: RunRow) -> bool:
    """Make ready a batch of the tasks that a pause or `max_parallel` held back. Return whether that was the last."""
    throttle = tick.state.runs.throttles.get(run.id)
    found = tick.tx.tasks.list_held(run.id, _BATCH_SIZE, [] if throttle is None else throttle.full_groups)
    stored = [*map(tick.tasks.get_current, found)]
    # Include tasks that a pause held earlier in this tick.
    rows = {row.ref: row for row in (*stored, *tick.tasks.list_changed_in_run(run.id))}
    held = [row for row in rows.values() if _is_held(row)]
    for row in held:
        release_task(tick, row)
    # Rows that this tick has already changed still fill the page until they are committed, and can hide other rows.
    return _continue_next_tick(tick, is_done=len(found) < _BATCH_SIZE or all(map(_is_held, (*stored, *held))))


def _continue_next_tick(tick: Tick, *, is_done: bool) -> bool:
    """Return `is_done`, and request an immediate tick if work remains."""
    if not is_done:
        tick.state.schedule_poll(tick.now)
    return is_done


def _emit_pause_event(tick: Tick, run: RunRow) -> None:
    """Emit an event for a pause or a resume. A run that is still `accepted` reports its pause in its first event."""
    if run.state == RunState.RUNNING:
        tick.outbox.add_run_event(run)


def end_pause(tick: Tick, run: RunRow) -> None:
    """Mark a run as no longer paused. Unlike `resume_run`, this does not make its paused tasks ready."""
    run.paused_at = None
    tick.runs.mark_dirty(run)
    tick.state.runs.paused.discard(run.id)
    tick.state.maps.mark_all_pending(run.id)
