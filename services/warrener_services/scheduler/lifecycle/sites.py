"""Pins runs to sites, decides where each task must run, and handles runs whose site is unavailable.

`state/workers/site_directory_conflicts.py` describes stable and current locations.

The first task that uses files pins its run to the site where it runs. If that task is lost with its host and no other
task has succeeded there, the run needs nothing from the site. It is then unpinned, so that another site can take it.

A run that stays pinned has ready tasks that cannot start. Those with `on_site_lost: fail` are failed here. Each
scheduler cycles through its own runs at lost sites, a few per poll.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from datetime import timedelta

from warrener.core.errors import FailureCause
from warrener.messages.dispatches import RunSite
from warrener.messages.reports import AttemptReport
from warrener.model.ids import WorkerName
from warrener.model.site_location import SiteLocation
from warrener.model.task_kinds import SITE_BOUND_KINDS, TaskKind
from warrener.model.task_queues import SITE_BOUND_QUEUES, TaskQueue
from warrener.model.task_states import FILE_REQUEST_ROLES, IN_FLIGHT_STATES, TaskState
from warrener_services.control_plane.db.rows.run_commands import RunCommand
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.state.workers.site_directory_conflicts import build_stable_location
from warrener_services.scheduler.tick.scheduling_keys import compute_scheduling_key
from warrener_services.scheduler.tick.tick import Tick

RUNS_PER_POLL = 20
_TASKS_PER_POLL = 1_000
"""The maximum number of runs checked per poll, and the task count at which a poll stops. More would delay submissions.
"""
_IDLE_POLL_INTERVAL = timedelta(seconds=10)


def poll_lost_sites(tick: Tick) -> None:
    """Fail the `on_site_lost: fail` tasks of the next few runs whose site has no live worker, once a second."""
    state = tick.state
    monitor = tick.state.fleet.site_monitor
    lost_after = tick.config.site_lost_after
    if not state.runs.sites or (monitor.next_check_at is not None and tick.now < monitor.next_check_at):
        return
    pinned = {run: (state.runs.pinned_projects[run], location) for run, location in state.runs.sites.items()}
    lost = monitor.find_silent(pinned.values(), state.fleet, tick.now, lost_after)
    if not lost or not state.peers.is_broker_healthy(tick.now, lost_after):
        monitor.runs_to_check.clear()
    elif not monitor.runs_to_check:
        monitor.runs_to_check.extend(run for run, site in pinned.items() if site in lost)
        monitor.failing.clear()
    _check_next_runs(tick, lost)
    monitor.next_check_at = tick.now + (timedelta(seconds=1) if monitor.runs_to_check else _IDLE_POLL_INTERVAL)


def _check_next_runs(tick: Tick, lost: set[tuple[str, SiteLocation]]) -> None:
    state = tick.state
    tasks = 0
    for _ in range(min(RUNS_PER_POLL, len(state.fleet.site_monitor.runs_to_check))):
        if tick.is_full or tasks >= _TASKS_PER_POLL:
            break
        name = state.fleet.site_monitor.runs_to_check.popleft()
        if (state.runs.pinned_projects.get(name), state.runs.sites.get(name)) not in lost or name in state.runs.paused:
            continue
        run = tick.runs.read_many({name})[name]
        tasks += run.tasks
        # Check the run again after this tick's changes to it are committed.
        if tick.tasks.list_changed_in_run(name) or _fail_blocked_tasks(tick, run):
            state.fleet.site_monitor.runs_to_check.append(name)


def _fail_blocked_tasks(tick: Tick, run: RunRow) -> bool:
    """Fail the ready tasks with `on_site_lost: fail` of a run whose site is lost, and return whether there were any.

    If there were, their successors may become ready and need the same check.
    """
    ready = map(tick.tasks.get_current, tick.tx.tasks.list_ready_by_run(run.id, _TASKS_PER_POLL))
    # An autoscaled group may start its first worker only when a task is ready, so the task itself must also have waited
    # for the full timeout.
    cutoff = tick.now if run.id in tick.state.fleet.site_monitor.failing else tick.now - tick.config.site_lost_after
    blocked = (row for row in ready if uses_run_directory(row) and row.ready_at is not None and row.ready_at <= cutoff)
    failing = [row for row in blocked if row.policy.on_site_lost == "fail"]
    for row in failing:
        message = f"site {run.site}, which has the run's files, is unavailable; start a worker there before retrying"
        tick.fail(row, FailureCause.LOST, message)
    if failing:
        tick.state.fleet.site_monitor.failing.add(run.id)
    return bool(failing)


def unpin_lost_runs(tick: Tick) -> None:
    """Let the runs that lost an attempt in this tick continue at any site, instead of only the site they are pinned to.

    A run stays pinned if an in-flight or succeeded task has files there.
    """
    lost = tick.attempts.runs_with_losses & tick.state.runs.sites.keys()
    if not lost:
        return
    pinned = {row.run for row in tick.state.attempts.in_flight.values() if row.run in lost and _has_files_at_site(row)}
    pinned |= {row.run for row in tick.tasks.finished if _has_files_at_site(row)}
    pinned |= tick.tx.tasks.filter_runs_with_success(lost - pinned, SITE_BOUND_KINDS)
    for run_id in sorted(lost - pinned):
        run = tick.runs.get_for_update(run_id)
        if run is not None:
            _unpin(tick, run)


def _has_files_at_site(row: TaskRow) -> bool:
    return (
        row.state in (TaskState.SUCCEEDED, *IN_FLIGHT_STATES)
        and uses_run_directory(row)
        and row.role not in FILE_REQUEST_ROLES
    )


def uses_run_directory(row: TaskRow) -> bool:
    """Return whether a task may use its run's directory."""
    return row.task_queue in SITE_BOUND_QUEUES or row.policy.allows_cross_site


def get_required_location(tick: Tick, row: TaskRow, pool: str) -> SiteLocation | None:
    """Return the site and directory where a task must run, as a pool's workers name them, or None for anywhere."""
    own = SiteLocation(row.site) if row.site else None
    pinned = tick.state.runs.sites.get(row.run)
    if pinned is None:
        return own
    location = tick.state.fleet.resolve_location(pinned, pool)
    if row.site == location.site or (not row.site and row.task_queue in SITE_BOUND_QUEUES):
        return location
    return location if row.policy.allows_cross_site and _must_stay_at_site(tick, row, pinned) else own


def _must_stay_at_site(tick: Tick, row: TaskRow, location: SiteLocation) -> bool:
    """Return whether a job that is allowed to run at another site must nevertheless run at the site of its run.

    It must if its target has a worker at that site. It also must while no worker there is alive, because the lost-site
    check can fail only tasks that are still ready. The second rule does not apply with `on_site_lost: wait`.
    """
    fleet = tick.state.fleet
    now = tick.now
    if not row.site and any(
        fleet.is_at(worker, location) for worker in fleet.list_available_for(row.project, row.task_queue, now)
    ):
        return True
    site_workers = (
        worker
        for worker in fleet
        if fleet.is_at(worker, location)
        and fleet.pools.serves(worker.pool, row.project)
        and worker.row.kind in SITE_BOUND_KINDS
    )
    return row.policy.on_site_lost != "wait" and not any(fleet.is_alive(worker.name, now) for worker in site_workers)


def check_site_conflict(tick: Tick, row: TaskRow) -> str | None:
    """Return an error if a task, such as a generated one, needs its run's directory at another site."""
    location = tick.state.runs.sites.get(row.run) if row.site else None
    if location is None or location.site == row.site or row.policy.run_site != row.site:
        return None
    return (
        f"its run's directory is at site {location.site}, and cannot move to site {row.site}; submit a new run instead"
    )


def pin_run_to_site(tick: Tick, row: TaskRow, location: SiteLocation) -> None:
    """Pin a run to a site and directory when a worker claims the first task that uses the run's files."""
    if (
        row.run in tick.state.runs.sites
        or not uses_run_directory(row)
        or (run := tick.runs.get_for_update(row.run)) is None
    ):
        return
    if named := row.policy.run_site:
        if named != location.site:
            location = tick.state.fleet.get_stable_location(SiteLocation(named), row.project)
    elif row.site or row.task_queue not in SITE_BOUND_QUEUES:
        # The run's other tasks may have no workers at this location.
        task_queues = SITE_BOUND_QUEUES.intersection(
            key.task_queue for key in tick.tx.tasks.list_run_scheduling_keys(run.id) if not key.site
        )
        eligible = _list_serving_locations(tick, row.project, task_queues)
        location = eligible[0] if eligible and location not in eligible else location
    run.location = location
    tick.state.runs.pin(run.id, run.project, location)


def note_stored_values(tick: Tick, row: TaskRow, report: AttemptReport, reporter: WorkerName) -> None:
    """Record at which site the only task of a run, which is a call, has stored a large result or exception."""
    worker = tick.state.fleet.get(reporter) if report.files is not None and row.kind == TaskKind.CALL else None
    if worker is not None and (run := tick.runs.get_for_update(row.run)) and run.tasks == 1 and run.location is None:
        run.location = SiteLocation(worker.site)
        tick.state.runs.pin(run.id, run.project, run.location)


def pin_like_run(tick: Tick, row: TaskRow, earlier: RunRow) -> bool:
    """Pin a task's run to the location of an earlier run if that has workers, and return False if it is elsewhere."""
    if earlier.location is None:
        return True
    if row.run not in tick.state.runs.sites and earlier.location in _list_serving_locations(
        tick, row.project, [row.task_queue]
    ):
        pin_run_to_site(tick, row, earlier.location)
    return tick.state.runs.sites.get(row.run) in (None, earlier.location)


def _list_serving_locations(tick: Tick, project: str, task_queues: Collection[TaskQueue]) -> list[SiteLocation]:
    """Return the sorted locations that have a live worker for a project in every one of these task queues."""
    fleet = tick.state.fleet
    served = Counter[SiteLocation]()
    for task_queue in task_queues:
        eligible = (
            worker
            for worker in fleet.list_available_for(project, task_queue, tick.now)
            if fleet.is_alive(worker.name, tick.now)
        )
        served.update({build_stable_location(worker.site, worker.row.site_dir_id) for worker in eligible})
    return sorted(location for location, count in served.items() if count == len(task_queues))


def get_cross_site_origin(tick: Tick, row: TaskRow, location: SiteLocation) -> RunSite | None:
    """Return the site that has a run's files if a job of the run is about to run at a different site, otherwise None.

    Two site names that refer to the same directory count as one site. A worker of functions reports no directory, so it
    is always told the site, and compares that with its own if a call needs stored values.
    """
    bound = tick.state.runs.sites.get(row.run)
    if bound is not None and row.is_worker_call:
        return RunSite(name=bound.site, site_dir_id=tick.state.fleet.get_stable_location(bound, row.project).directory)
    if bound is None or bound == location or not row.policy.allows_cross_site:
        return None
    directories = tick.state.fleet.get_observations(row.pool).site_directories
    run_dir = tick.state.fleet.get_stable_location(bound, row.project).directory
    if run_dir and run_dir == directories.get_stable_location(location).directory:
        return None
    waits = row.policy.on_site_lost == "wait"
    timeout_s = None if waits else tick.config.site_lost_after.total_seconds()
    return RunSite(name=bound.site, site_dir_id=run_dir, unreachable_timeout_s=timeout_s)


_REKEY_BATCH_SIZE = 2_000


def _unpin(tick: Tick, run: RunRow) -> None:
    """Let a run continue at any site, and queue a command that moves its ready tasks to the matching ready queues."""
    run.location = None
    tick.state.runs.unpin(run.id)
    tick.add_command(run.id, "rekey")


def rekey_ready_tasks(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Recompute the scheduling keys of one batch of a run's ready tasks, and queue a command for the next batch."""
    first = int(command.detail or 0)
    stored = tick.tx.tasks.list_ready_by_run(run.id, _REKEY_BATCH_SIZE, range(first, first + _REKEY_BATCH_SIZE))
    for row in map(tick.tasks.get_current, stored):
        if (
            row.state is TaskState.READY
            and (scheduling_key := compute_scheduling_key(tick.state, row)) != row.scheduling_key
        ):
            tick.update_task(row, scheduling_key=scheduling_key)
    if tick.tx.tasks.list_ready_by_run(run.id, 1, range(first + _REKEY_BATCH_SIZE, 2**31 - 1)):
        tick.add_command(run.id, "rekey", detail=str(first + _REKEY_BATCH_SIZE))
    return True
