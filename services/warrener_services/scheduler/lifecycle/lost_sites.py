"""Stranded tasks are ready, but their run's site is lost. Those with `on_site_lost: fail` are failed here.

Each scheduler checks its own runs at lost sites in turn, a few at a time. Decision 040 has the reasons.

Runs whose site is out of reach: another site may take a run of which no task has finished.

The first task that works with files binds its run to the place where it runs. When that task is lost with its host, and
no other task has finished there, the run needs nothing of that place. The same holds once all of them run again.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from warrener.core.errors import Cause
from warrener.core.kinds import SITE_BOUND
from warrener.core.run_states import site_name
from warrener.core.task_queues import BOUND
from warrener.core.task_states import IN_FLIGHT, Move, State
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.spec.policy import policy_of
from warrener_services.scheduler.dispatch.limits import reline_soon
from warrener_services.scheduler.dispatch.sites import uses_folder
from warrener_services.scheduler.state.validation import sound
from warrener_services.scheduler.tick.tick import Tick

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


def leave_lost_sites(tick: Tick) -> None:
    """Free the runs that lost an attempt in this tick from their sites, unless a finished task binds them."""
    lost = tick.adrift & tick.book.sites.keys()
    if not lost:
        return
    kept = {row.run for row in tick.book.in_flight.values() if row.run in lost and uses_folder(row)}
    kept |= {row.run for row in tick.finished if row.state is State.SUCCEEDED and uses_folder(row)}
    kept |= tick.tx.tasks.done_by_kind(lost - kept, SITE_BOUND)
    for run_id in sorted(lost - kept):
        run = tick.runs.get(run_id)
        if run is not None:
            run.site = None
            del tick.book.sites[run_id]
            reline_soon(tick, run_id)


def leave_if_lost(tick: Tick, run: RunRow, rows: Iterable[TaskRow]) -> None:
    """Free a run from its site if no worker is there, and none of its tasks has left anything there."""
    place = tick.book.sites.get(run.id)
    if place is None or any(uses_folder(row) and row.state in (State.SUCCEEDED, *IN_FLIGHT) for row in rows):
        return
    site = tick.book.fleet.folders.called(place)
    if not any(worker.site == site for lane in BOUND for worker in tick.book.fleet.of_lane(lane, tick.now)):
        run.site = None
        del tick.book.sites[run.id]
        reline_soon(tick, run.id)
