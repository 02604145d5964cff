"""Pause and resume: a paused run begins nothing new, and what runs goes on."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from warrener.core.ids import RunId
from warrener.core.kinds import TaskKind
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.core.task_states import TaskState, Transition
from warrener.db.rows.commands import CommandAction, NewRunCommand
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.corrupt_tasks import fail_if_corrupt
from warrener_services.scheduler.tick.tick import Tick

_BATCH_SIZE = 2_000
"""How many tasks of a run a tick takes out of their line, or puts back."""


def release_throttled_tasks(tick: Tick, start_task: Callable[[Tick, TaskRow], None]) -> None:
    """Let held tasks of throttled runs go on, as far as there is room now; `begin` those with runs of their own."""
    while tick.unthrottled_runs:
        freed, tick.unthrottled_runs = (
            sorted(tick.unthrottled_runs, reverse=True),
            set(),
        )  # inner runs before the runs that started them
        for run in freed:
            _release_run(tick, run, start_task)


def _release_run(tick: Tick, run: RunId, start_task: Callable[[Tick, TaskRow], None]) -> None:
    throttle = tick.state.throttles.get(run)
    tick.state.maps.mark_all_pending(run)
    if throttle is None or tick.get_run_capacity(run) < 1:
        return
    for inner in [*throttle.borrowers]:
        if tick.get_run_capacity(run) < 1:
            return
        del throttle.borrowers[inner]
        _release_run(tick, inner, start_task)
    if run in tick.state.paused:
        return
    for row in map(
        tick.get_current, (*tick.tx.tasks.list_held(run, _BATCH_SIZE, throttle.full_groups), *tick.held[run])
    ):
        if not _is_held(row) or fail_if_corrupt(tick, row) or tick.get_throttle_capacity(row) < 1:
            continue
        if row.kind == TaskKind.WORKFLOW:
            start_task(tick, row)
        else:
            release_task(tick, row)


def _is_held(row: TaskRow) -> bool:
    return row.state is TaskState.WAITING and not row.unmet and row.due_at is None


def release_task(tick: Tick, row: TaskRow) -> None:
    """Let a task go on if it is held. One that has an inner run has no line to stand in."""
    if not _is_held(row) or fail_if_corrupt(tick, row):
        return
    if row.kind == TaskKind.WORKFLOW:
        tick.mark_dirty(row)
        row.due_at = tick.now
        tick.state.schedule_poll(tick.now)
    else:
        tick.make_ready(row, Transition.NEEDS_MET)


def pause_run(tick: Tick, run: RunRow) -> bool:
    """Pause a run; return whether all of its ready tasks are held."""
    if run.state in FINAL_RUN_STATES:
        return True
    if run.paused_at is None:
        start_pause(tick, run)
        _emit_pause_event(tick, run)
        _forward_to_children(tick, run, "pause")
    read = partial(tick.tx.tasks.list_ready_by_run, run.id, _BATCH_SIZE)
    stored, is_complete = tick.state.run_cursors.read_next(run.id, _BATCH_SIZE, read)
    known = [row for row in tick.state.ready.values() if row.run == run.id]
    for row in {row.ref: row for row in (*known, *map(tick.get_current, stored))}.values():
        if row.state is TaskState.READY:
            tick.transition(row, Transition.HOLD, due_at=None)
    return _continue_next_tick(tick, is_done=is_complete)


def resume_run(tick: Tick, run: RunRow) -> bool:
    """Let a paused run go on; return whether all of its held tasks are ready again, or wait for others to end."""
    if run.state in FINAL_RUN_STATES:
        return True
    if run.paused_at is not None:
        end_pause(tick, run)
        _emit_pause_event(tick, run)
        _forward_to_children(tick, run, "resume")
    return release_held_tasks(tick, run)


def release_held_tasks(tick: Tick, run: RunRow) -> bool:
    """Let held tasks of a run go on, unless it is paused; return whether none is left that could."""
    if run.paused_at is not None:
        return True
    throttle = tick.state.throttles.get(run.id)
    read = partial(tick.tx.tasks.list_held, run.id, _BATCH_SIZE, [] if throttle is None else throttle.full_groups)
    found, is_complete = tick.state.run_cursors.read_next(run.id, _BATCH_SIZE, read)
    stored = [*map(tick.get_current, found)]
    rows = {row.ref: row for row in (*stored, *tick.list_changed_in_run(run.id))}  # a pause of this very tick, too
    held = [row for row in rows.values() if _is_held(row)]
    for row in held:
        release_task(tick, row)
    # Also rows that this tick had moved before hide others behind them, until the store knows.
    return _continue_next_tick(tick, is_done=is_complete or all(map(_is_held, (*stored, *held))))


def _continue_next_tick(tick: Tick, *, is_done: bool) -> bool:
    """Return whether all tasks are dealt with; if not, the next tick follows at once."""
    if not is_done:
        tick.state.schedule_poll(tick.now)
    return is_done


def _emit_pause_event(tick: Tick, run: RunRow) -> None:
    """Tell watchers of a pause, or of its end. A run that is only accepted tells of its pause with its first event."""
    if run.state == RunState.RUNNING:
        tick.outbox.add_run_event(run)


def _forward_to_children(tick: Tick, run: RunRow, action: CommandAction) -> None:
    """Have the runs within a run paused or resumed, too."""
    commanded = tick.runs.read_many(
        {command.run for command in tick.changes.forwarded_commands}
    )  # they may be about to go on
    new = [child.id for child in (*tick.runs.new.values(), *commanded.values()) if child.parent == run.id]
    children = dict.fromkeys((*tick.tx.runs.list_active_children(run.id), *new))
    reason = f"the run that it works for was {action}d"
    tick.changes.forwarded_commands += [NewRunCommand(child, action, tick.now, reason) for child in children]
    tick.state.schedule_poll(tick.now)


def start_pause(tick: Tick, run: RunRow) -> None:
    """Let no new tasks of a run begin; those in line stay there."""
    run.paused_at = tick.now
    tick.runs.mark_dirty(run)
    tick.state.paused.add(run.id)


def end_pause(tick: Tick, run: RunRow) -> None:
    """Let new tasks of a run begin; those that are held stay so."""
    if run.is_reopening:
        tick.runs.ended.append(run)  # it has held its slots while it was being reopened
    run.paused_at = None
    tick.runs.mark_dirty(run)
    tick.state.paused.discard(run.id)
    tick.state.maps.mark_all_pending(run.id)
