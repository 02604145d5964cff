"""Decides which site holds a run's directory, where each task must run, and which attempts are cross-site jobs.

A *location* is a site name, with a suffix if several directories use that name (see
`state/workers/site_directories.py`).
"""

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
    """Return whether a task may use its run's directory."""
    return row.task_queue in SITE_BOUND_QUEUES or has_flag(row.policy, "allows_cross_site")


def get_required_location(tick: Tick, row: TaskRow) -> str | None:
    """Return the location where a task must run, or None if it can run anywhere."""
    location = tick.state.sites.get(row.run)
    if location is None:
        return row.site or None
    location = tick.state.fleet.site_directories.resolve_location(location)
    if row.site == parse_site_name(location) or (not row.site and row.task_queue in SITE_BOUND_QUEUES):
        return location
    return (
        location
        if has_flag(row.policy, "allows_cross_site") and _must_stay_at_site(tick, row, location)
        else row.site or None
    )


def _must_stay_at_site(tick: Tick, row: TaskRow, location: str) -> bool:
    """Return whether a job that could run at another site must wait for its run's location instead.

    It must if its target has a worker at that location. It also must while no worker there is alive, because the
    lost-site check can fail only tasks that are still ready. The second rule does not apply with `on_site_lost: wait`.
    """
    fleet, now = tick.state.fleet, tick.now
    if not row.site and any(worker.site == location for worker in fleet.list_available(row.task_queue, now)):
        return True
    site_workers = (worker for worker in fleet if worker.site == location and worker.kind in SITE_BOUND_KINDS)
    return parse_policy(row.policy).on_site_lost != "wait" and not any(
        fleet.is_alive(worker.name, now) for worker in site_workers
    )


def check_site_conflict(tick: Tick, row: TaskRow) -> str | None:
    """Return an error if a workflow revision has moved a task away from the site of its run's directory."""
    site = parse_site_name(tick.state.sites.get(row.run)) if row.site else ""
    if site in ("", row.site) or parse_policy(row.policy).run_site != row.site:
        return None
    return f"its run's directory is at site {site}, and cannot move to site {row.site}; submit a new run instead"


def pin_run_to_site(tick: Tick, row: TaskRow, location: str) -> None:
    """Pin a run to a location when the first task that uses the run's directory is claimed."""
    if row.run in tick.state.sites or not uses_run_directory(row) or (run := tick.runs.get_for_update(row.run)) is None:
        return
    if named := parse_policy(row.policy).run_site:
        location = (
            location
            if named == parse_site_name(location)
            else build_stable_location(named, tick.state.fleet.site_directories.get_directory_suffix(named))
        )
    elif (
        row.site or row.task_queue not in SITE_BOUND_QUEUES
    ):  # The run's other tasks may have no workers at this location.
        task_queues = SITE_BOUND_QUEUES.intersection(
            parse_task_queue(ready_queue)
            for ready_queue in tick.tx.tasks.list_run_ready_queues(run.id)
            if not parse_queue_site(ready_queue)
        )
        eligible = _list_serving_locations(tick, task_queues)
        location = eligible[0] if eligible and location not in eligible else location
    run.site = tick.state.sites[row.run] = sys.intern(location)  # Many runs share a few location names.


def _list_serving_locations(tick: Tick, task_queues: Collection[TaskQueue]) -> list[str]:
    """Return the sorted locations that have a live worker for every one of these task queues."""
    fleet, served = tick.state.fleet, Counter[str]()
    for task_queue in task_queues:
        eligible = (
            worker for worker in fleet.list_available(task_queue, tick.now) if fleet.is_alive(worker.name, tick.now)
        )
        served.update({build_stable_location(parse_site_name(worker.site), worker.directory_id) for worker in eligible})
    return sorted(location for location, count in served.items() if count == len(task_queues))


def get_cross_site_origin(tick: Tick, row: TaskRow, location: str) -> RunSite | None:
    """Return the run's site if running a job at `location` makes it a cross-site job, otherwise None.

    Two site names that refer to the same directory count as one site.
    """
    bound = tick.state.sites.get(row.run)
    if bound is None or bound == location or not has_flag(row.policy, "allows_cross_site"):
        return None
    run_dir, worker_dir = map(tick.state.fleet.site_directories.get_directory_suffix, (bound, location))
    if run_dir and run_dir == worker_dir:
        return None
    waits = parse_policy(row.policy).on_site_lost == "wait"
    timeout_s = None if waits else tick.config.site_lost_after.total_seconds()
    return RunSite(name=parse_site_name(bound), site_dir_id=run_dir, unreachable_timeout_s=timeout_s)
