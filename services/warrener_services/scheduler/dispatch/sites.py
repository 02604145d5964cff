"""Sites: where a run has its folder, where each of its tasks may work, and which attempts are guests."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection

from warrener.core.kinds import SITE_BOUND
from warrener.core.run_states import site_name
from warrener.core.task_queues import BOUND, Lane, lane_in, site_in
from warrener.db.rows.tasks import TaskRow
from warrener.messages.dispatches import RunSite
from warrener.workflow.spec.policy import is_said, policy_of
from warrener_services.scheduler.state.workers.site_directories import lasting
from warrener_services.scheduler.tick.tick import Tick


def uses_folder(row: TaskRow) -> bool:
    """Tell whether a task may use the folder of its run."""
    return row.lane in BOUND or is_said(row.policy, "portable")


def site_of(tick: Tick, row: TaskRow) -> str | None:
    """Return the place where a task has to work; None if any will do."""
    place = tick.book.sites.get(row.run)
    if place is None:
        return row.site or None
    place = tick.book.fleet.folders.called(place)
    if row.site == site_name(place) or (not row.site and row.lane in BOUND):
        return place
    return place if is_said(row.policy, "portable") and _stays(tick, row, place) else row.site or None


def _stays(tick: Tick, row: TaskRow, place: str) -> bool:
    """Tell whether a job that could be a guest waits for the place of its run.

    It does if its target has a worker there. It also does while that place is silent, unless it would wait for it in
    any case: only a ready task can be stranded.
    """
    fleet, now = tick.book.fleet, tick.now
    if not row.site and any(one.site == place for one in fleet.of_lane(row.lane, now)):
        return True
    there = (one for one in fleet if one.site == place and one.kind in SITE_BOUND)
    return policy_of(row.policy).on_site_lost != "wait" and not any(fleet.is_heard(one.name, now) for one in there)


def astray(tick: Tick, row: TaskRow) -> str | None:
    """Return why a task would miss the folder of its run: a later form of its workflow names another site for it."""
    site = site_name(tick.book.sites.get(row.run)) if row.site else ""
    if site in ("", row.site) or policy_of(row.policy).run_site != row.site:
        return None
    return f"its run has its folder at site {site}, and cannot move to site {row.site}; submit a new run for that"


def bind(tick: Tick, row: TaskRow, place: str) -> None:
    """Give a run its site, as its first task with files is granted at a place."""
    if row.run in tick.book.sites or not uses_folder(row) or (run := tick.runs.get(row.run)) is None:
        return
    if named := policy_of(row.policy).run_site:
        place = place if named == site_name(place) else lasting(named, tick.book.fleet.folders.end_of(named))
    elif row.site or row.lane not in BOUND:  # the other tasks may have no workers there
        lanes = BOUND.intersection(lane_in(line) for line in tick.tx.tasks.lines_of_run(run.id) if not site_in(line))
        able = _places_for(tick, lanes)
        place = able[0] if able and place not in able else place
    run.site = tick.book.sites[row.run] = sys.intern(place)  # few texts, for many runs


def _places_for(tick: Tick, lanes: Collection[Lane]) -> list[str]:
    """Return, sorted, the places that have a worker for each of these lanes."""
    fleet, served = tick.book.fleet, Counter[str]()
    for lane in lanes:
        able = (one for one in fleet.of_lane(lane, tick.now) if fleet.is_heard(one.name, tick.now))
        served.update({lasting(site_name(one.site), one.folder) for one in able})
    return sorted(place for place, count in served.items() if count == len(lanes))


def run_site_for(tick: Tick, row: TaskRow, place: str) -> RunSite | None:
    """Return the site of a job's run if the job is a guest at a place. Two names of one folder are one site."""
    bound = tick.book.sites.get(row.run)
    if bound is None or bound == place or not is_said(row.policy, "portable"):
        return None
    folder, its_folder = map(tick.book.fleet.folders.end_of, (bound, place))
    if folder and folder == its_folder:
        return None
    waits = policy_of(row.policy).on_site_lost == "wait"
    patience_s = None if waits else tick.terms.site_lost_after.total_seconds()
    return RunSite(name=site_name(bound), folder=folder, patience_s=patience_s)
