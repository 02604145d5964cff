"""Pause and resume: a paused run begins nothing new, and what runs goes on."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from warrener.core.ids import RunId
from warrener.core.kinds import Kind
from warrener.core.run_states import FINAL, RunState
from warrener.core.task_states import Move, State
from warrener.db.rows.commands import What, Wish
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.corrupt_tasks import fail_damaged
from warrener_services.scheduler.tick.tick import Tick

_AT_ONCE = 2_000
"""How many tasks of a run a tick takes out of their line, or puts back."""


def release_held(tick: Tick, begin: Callable[[Tick, TaskRow], None]) -> None:
    """Let held tasks of throttled runs go on, as far as there is room now; `begin` those with runs of their own."""
    while tick.freed:
        freed, tick.freed = sorted(tick.freed, reverse=True), set()  # inner runs before the runs that started them
        for run in freed:
            _release(tick, run, begin)


def _release(tick: Tick, run: RunId, begin: Callable[[Tick, TaskRow], None]) -> None:
    throttle = tick.book.throttles.get(run)
    tick.book.maps.look_at_all(run)
    if throttle is None or tick.shared_room(run) < 1:
        return
    for inner in [*throttle.borrowers]:
        if tick.shared_room(run) < 1:
            return
        del throttle.borrowers[inner]
        _release(tick, inner, begin)
    if run in tick.book.paused:
        return
    for row in map(tick.row, (*tick.tx.tasks.held_of_run(run, _AT_ONCE, throttle.full), *tick.held[run])):
        if not _is_held(row) or fail_damaged(tick, row) or tick.room_for(row) < 1:
            continue
        if row.kind == Kind.WORKFLOW:
            begin(tick, row)
        else:
            go_on(tick, row)


def _is_held(row: TaskRow) -> bool:
    return row.state is State.WAITING and not row.unmet and row.due_at is None


def go_on(tick: Tick, row: TaskRow) -> None:
    """Let a task go on if it is held. One that has an inner run has no line to stand in."""
    if not _is_held(row) or fail_damaged(tick, row):
        return
    if row.kind == Kind.WORKFLOW:
        tick.note(row)
        row.due_at = tick.now
        tick.book.look_by(tick.now)
    else:
        tick.make_ready(row, Move.NEEDS_MET)


def pause(tick: Tick, run: RunRow) -> bool:
    """Pause a run; return whether all of its ready tasks are held."""
    if run.state in FINAL:
        return True
    if run.paused_at is None:
        begin_pause(tick, run)
        _tell(tick, run)
        _pass_down(tick, run, "pause")
    read = partial(tick.tx.tasks.ready_of_run, run.id, _AT_ONCE)
    stored, are_all = tick.book.bookmarks.next_of(run.id, _AT_ONCE, read)
    known = [row for row in tick.book.ready.values() if row.run == run.id]
    for row in {row.ref: row for row in (*known, *map(tick.row, stored))}.values():
        if row.state is State.READY:
            tick.move(row, Move.HOLD, due_at=None)
    return _or_next_tick(tick, is_done=are_all)


def resume(tick: Tick, run: RunRow) -> bool:
    """Let a paused run go on; return whether all of its held tasks are ready again, or wait for others to end."""
    if run.state in FINAL:
        return True
    if run.paused_at is not None:
        end_pause(tick, run)
        _tell(tick, run)
        _pass_down(tick, run, "resume")
    return let_go(tick, run)


def let_go(tick: Tick, run: RunRow) -> bool:
    """Let held tasks of a run go on, unless it is paused; return whether none is left that could."""
    if run.paused_at is not None:
        return True
    throttle = tick.book.throttles.get(run.id)
    read = partial(tick.tx.tasks.held_of_run, run.id, _AT_ONCE, [] if throttle is None else throttle.full)
    found, are_all = tick.book.bookmarks.next_of(run.id, _AT_ONCE, read)
    stored = [*map(tick.row, found)]
    rows = {row.ref: row for row in (*stored, *tick.touched(run.id))}  # a pause of this very tick, too
    held = [row for row in rows.values() if _is_held(row)]
    for row in held:
        go_on(tick, row)
    # Also rows that this tick had moved before hide others behind them, until the store knows.
    return _or_next_tick(tick, is_done=are_all or all(map(_is_held, (*stored, *held))))


def _or_next_tick(tick: Tick, *, is_done: bool) -> bool:
    """Return whether all tasks are dealt with; if not, the next tick follows at once."""
    if not is_done:
        tick.book.look_by(tick.now)
    return is_done


def _tell(tick: Tick, run: RunRow) -> None:
    """Tell watchers of a pause, or of its end. A run that is only accepted tells of its pause with its first event."""
    if run.state == RunState.RUNNING:
        tick.out.run_event(run)


def _pass_down(tick: Tick, run: RunRow, what: What) -> None:
    """Have the runs within a run paused or resumed, too."""
    wanted = tick.runs.named({wish.run for wish in tick.changes.wanted})  # they may be about to go on
    new = [one.id for one in (*tick.runs.new.values(), *wanted.values()) if one.parent == run.id]
    within = dict.fromkeys((*tick.tx.runs.children_of(run.id), *new))
    reason = f"the run that it works for was {what}d"
    tick.changes.wanted += [Wish(one, what, tick.now, reason) for one in within]
    tick.book.look_by(tick.now)


def begin_pause(tick: Tick, run: RunRow) -> None:
    """Let no new tasks of a run begin; those in line stay there."""
    run.paused_at = tick.now
    tick.runs.touch(run)
    tick.book.paused.add(run.id)


def end_pause(tick: Tick, run: RunRow) -> None:
    """Let new tasks of a run begin; those that are held stay so."""
    if run.reopens:
        tick.runs.ended.append(run)  # it has held its slots while it was being reopened
    run.paused_at = None
    tick.runs.touch(run)
    tick.book.paused.discard(run.id)
    tick.book.maps.look_at_all(run.id)
