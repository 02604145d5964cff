"""Runs whose site is out of reach: another site may take a run of which no task has finished.

The first task that works with files binds its run to the place where it runs. When that task is lost with its host, and
no other task has finished there, the run needs nothing of that place. The same holds once all of them run again.
"""

from __future__ import annotations

from collections.abc import Iterable

from warrener.kinds import SITE_BOUND
from warrener.lanes import BOUND
from warrener.states import IN_FLIGHT, State
from warrener.store.runs import RunRow
from warrener.store.tasks import TaskRow
from warrener_services.scheduler.acts.placing.keeping import reline_soon
from warrener_services.scheduler.acts.sites import uses_folder
from warrener_services.scheduler.tick.tick import Tick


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
