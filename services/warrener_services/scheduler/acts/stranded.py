"""Stranded tasks are ready, but their run's site is lost. Those with `on_site_lost: fail` are failed here.

Each scheduler checks its own runs at lost sites in turn, a few at a time. Decision 040 has the reasons.
"""

from __future__ import annotations

from datetime import timedelta

from warrener.errors import Cause
from warrener.runs import site_name
from warrener.states import Move
from warrener.store.runs import RunRow
from warrener.workflows.fields.policy import policy_of
from warrener_services.scheduler.book.soundness import sound
from warrener_services.scheduler.tick.tick import Tick

from .sites import uses_folder

RUNS_A_LOOK, _TASKS_A_LOOK = 20, 1_000
"""How many runs a look takes, and after how many of their tasks it stops. More would delay submissions."""
_REST = timedelta(seconds=10)


def look_at_stranded(tick: Tick) -> None:
    """Look at the next runs whose sites are lost, at most once a second."""
    book, watch, after = tick.book, tick.book.watch, tick.terms.site_lost_after
    if not book.sites or (watch.rests_until is not None and tick.now < watch.rests_until):
        return
    lost = watch.silent(book.sites.values(), book.fleet, tick.now, after)
    if not lost or not book.peers.carried(tick.now, after):
        watch.round.clear()
    elif not watch.round:
        watch.round.extend(run for run, place in book.sites.items() if place in lost)
        watch.failing.clear()
    _go_round(tick, lost)
    watch.rests_until = tick.now + (timedelta(seconds=1) if watch.round else _REST)


def _go_round(tick: Tick, lost: set[str]) -> None:
    book, tasks = tick.book, 0
    for _ in range(min(RUNS_A_LOOK, len(book.watch.round))):
        if tick.full or tasks >= _TASKS_A_LOOK:
            break
        name = tick.doing = book.watch.round.popleft()
        if book.sites.get(name) not in lost or name in book.paused or book.is_aside(name, tick.now):
            continue
        run = tick.runs.named({name})[name]
        tasks += run.tasks
        if tick.touched(name) or _look_at(tick, run):  # the store has to know first what this tick has done
            book.watch.round.append(name)
    tick.doing = None


def _look_at(tick: Tick, run: RunRow) -> bool:
    """Fail the stranded tasks of a run that ask for it; return whether any failed, so that others may follow."""
    ready = map(tick.row, sound(tick.book, tick.tx.tasks.ready_of_run(run.id, _TASKS_A_LOOK), tick.now))
    # A pool may start its first worker only once a task is ready, so the task has to wait that long, too.
    by = tick.now if run.id in tick.book.watch.failing else tick.now - tick.terms.site_lost_after
    stranded = (row for row in ready if uses_folder(row) and row.ready_at is not None and row.ready_at <= by)
    failing = [row for row in stranded if policy_of(row.policy).on_site_lost == "fail"]
    for row in failing:
        says = f"site {site_name(run.site)} is lost with the files of its run; start a worker there before a retry"
        tick.move(row, Move.FAIL, cause=Cause.LOST, message=says)
    if failing:
        tick.book.watch.failing.add(run.id)
    return bool(failing)
