"""Sites: where a run has its folder, where each of its tasks may work, and which attempts are guests."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection

from warrener.core.kinds import SITE_BOUND_KINDS
from warrener.core.run_states import parse_site_name
from warrener.core.task_queues import SITE_BOUND_QUEUES, TaskQueue, parse_queue_site, parse_task_queue
from warrener.db.rows.tasks import TaskRow
from warrener.messages.dispatches import RunSite
from warrener.workflow.spec.policy import has_flag, parse_policy
from warrener_services.scheduler.state.workers.site_directories import build_stable_location
from warrener_services.scheduler.tick.tick import Tick


def uses_run_directory(row: TaskRow) -> bool:
    """Tell whether a task may use the folder of its run."""
    return row.lane in SITE_BOUND_QUEUES or has_flag(row.policy, "portable")


def get_required_location(tick: Tick, row: TaskRow) -> str | None:
    """Return the place where a task has to work; None if any will do."""
    location = tick.state.sites.get(row.run)
    if location is None:
        return row.site or None
    location = tick.state.fleet.site_directories.resolve_location(location)
    if row.site == parse_site_name(location) or (not row.site and row.lane in SITE_BOUND_QUEUES):
        return location
    return (
        location if has_flag(row.policy, "portable") and _must_stay_at_site(tick, row, location) else row.site or None
    )


def _must_stay_at_site(tick: Tick, row: TaskRow, location: str) -> bool:
    """Tell whether a job that could be a guest waits for the place of its run.

    It does if its target has a worker there. It also does while that place is silent, unless it would wait for it in
    any case: only a ready task can be stranded.
    """
    fleet, now = tick.state.fleet, tick.now
    if not row.site and any(worker.site == location for worker in fleet.list_available(row.lane, now)):
        return True
    site_workers = (worker for worker in fleet if worker.site == location and worker.kind in SITE_BOUND_KINDS)
    return parse_policy(row.policy).on_site_lost != "wait" and not any(
        fleet.is_alive(worker.name, now) for worker in site_workers
    )


def check_site_conflict(tick: Tick, row: TaskRow) -> str | None:
    """Return why a task would miss the folder of its run: a later form of its workflow names another site for it."""
    site = parse_site_name(tick.state.sites.get(row.run)) if row.site else ""
    if site in ("", row.site) or parse_policy(row.policy).run_site != row.site:
        return None
    return f"its run has its folder at site {site}, and cannot move to site {row.site}; submit a new run for that"


def pin_run_to_site(tick: Tick, row: TaskRow, location: str) -> None:
    """Give a run its site, as its first task with files is granted at a place."""
    if row.run in tick.state.sites or not uses_run_directory(row) or (run := tick.runs.get_for_update(row.run)) is None:
        return
    if named := parse_policy(row.policy).run_site:
        location = (
            location
            if named == parse_site_name(location)
            else build_stable_location(named, tick.state.fleet.site_directories.get_directory_suffix(named))
        )
    elif row.site or row.lane not in SITE_BOUND_QUEUES:  # the other tasks may have no workers there
        task_queues = SITE_BOUND_QUEUES.intersection(
            parse_task_queue(ready_queue)
            for ready_queue in tick.tx.tasks.list_run_ready_queues(run.id)
            if not parse_queue_site(ready_queue)
        )
        eligible = _list_serving_locations(tick, task_queues)
        location = eligible[0] if eligible and location not in eligible else location
    run.site = tick.state.sites[row.run] = sys.intern(location)  # few texts, for many runs


def _list_serving_locations(tick: Tick, task_queues: Collection[TaskQueue]) -> list[str]:
    """Return, sorted, the places that have a worker for each of these lanes."""
    fleet, served = tick.state.fleet, Counter[str]()
    for task_queue in task_queues:
        eligible = (
            worker for worker in fleet.list_available(task_queue, tick.now) if fleet.is_alive(worker.name, tick.now)
        )
        served.update({build_stable_location(parse_site_name(worker.site), worker.directory_id) for worker in eligible})
    return sorted(location for location, count in served.items() if count == len(task_queues))


def get_cross_site_origin(tick: Tick, row: TaskRow, location: str) -> RunSite | None:
    """Return the site of a job's run if the job is a guest at a place. Two names of one folder are one site."""
    bound = tick.state.sites.get(row.run)
    if bound is None or bound == location or not has_flag(row.policy, "portable"):
        return None
    run_dir, worker_dir = map(tick.state.fleet.site_directories.get_directory_suffix, (bound, location))
    if run_dir and run_dir == worker_dir:
        return None
    waits = parse_policy(row.policy).on_site_lost == "wait"
    timeout_s = None if waits else tick.config.site_lost_after.total_seconds()
    return RunSite(name=parse_site_name(bound), folder=run_dir, patience_s=timeout_s)
