"""Handles runs whose site is unavailable. Decision record 040 explains the design.

The first task that uses files pins its run to the site where it runs. If that task is lost with its host and no other
task has succeeded there, the run needs nothing from the site. It is then unpinned, so that another site can take it.
The same applies when all tasks that succeeded there are rerun.

A run that stays pinned has ready tasks that cannot start. Those with `on_site_lost: fail` are failed here. Each
scheduler cycles through its own runs at lost sites, a few per poll.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from warrener.core.errors import FailureCause
from warrener.core.kinds import SITE_BOUND_KINDS
from warrener.core.run_states import parse_site_name
from warrener.core.task_queues import SITE_BOUND_QUEUES
from warrener.core.task_states import IN_FLIGHT_STATES, TaskState, Transition
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.spec.policy import parse_policy
from warrener_services.scheduler.dispatch.limits import request_rekey
from warrener_services.scheduler.dispatch.sites import uses_run_directory
from warrener_services.scheduler.state.validation import filter_valid_tasks
from warrener_services.scheduler.tick.tick import Tick

RUNS_PER_POLL, _TASKS_PER_POLL = 20, 1_000
"""The maximum number of runs checked per poll, and the task count at which a poll stops. More would delay submissions.
"""
_IDLE_POLL_INTERVAL = timedelta(seconds=10)


def poll_lost_sites(tick: Tick) -> None:
    """Check the next few runs whose site is lost, at most once a second."""
    state, monitor, lost_after = tick.state, tick.state.site_monitor, tick.config.site_lost_after
    if not state.sites or (monitor.next_check_at is not None and tick.now < monitor.next_check_at):
        return
    lost = monitor.find_silent(state.sites.values(), state.fleet, tick.now, lost_after)
    if not lost or not state.peers.is_broker_healthy(tick.now, lost_after):
        monitor.runs_to_check.clear()
    elif not monitor.runs_to_check:
        monitor.runs_to_check.extend(run for run, location in state.sites.items() if location in lost)
        monitor.failing.clear()
    _check_next_runs(tick, lost)
    monitor.next_check_at = tick.now + (timedelta(seconds=1) if monitor.runs_to_check else _IDLE_POLL_INTERVAL)


def _check_next_runs(tick: Tick, lost: set[str]) -> None:
    state, tasks = tick.state, 0
    for _ in range(min(RUNS_PER_POLL, len(state.site_monitor.runs_to_check))):
        if tick.is_full or tasks >= _TASKS_PER_POLL:
            break
        name = tick.current_row = state.site_monitor.runs_to_check.popleft()
        if state.sites.get(name) not in lost or name in state.paused or state.is_quarantined(name, tick.now):
            continue
        run = tick.runs.read_many({name})[name]
        tasks += run.tasks
        # Check the run again after this tick's changes to it are committed.
        if tick.list_changed_in_run(name) or _fail_blocked_tasks(tick, run):
            state.site_monitor.runs_to_check.append(name)
    tick.current_row = None


def _fail_blocked_tasks(tick: Tick, run: RunRow) -> bool:
    """Fail a run's blocked tasks that have `on_site_lost: fail`, and return whether there were any.

    If there were, their successors may become ready and need the same check.
    """
    ready = map(
        tick.get_current,
        filter_valid_tasks(tick.state, tick.tx.tasks.list_ready_by_run(run.id, _TASKS_PER_POLL), tick.now),
    )
    # An autoscaled pool may start its first worker only when a task is ready, so the task itself must also have waited
    # for the full timeout.
    cutoff = tick.now if run.id in tick.state.site_monitor.failing else tick.now - tick.config.site_lost_after
    blocked = (row for row in ready if uses_run_directory(row) and row.ready_at is not None and row.ready_at <= cutoff)
    failing = [row for row in blocked if parse_policy(row.policy).on_site_lost == "fail"]
    for row in failing:
        message = (
            f"site {parse_site_name(run.site)}, which has the run's files, is unavailable; "
            "start a worker there before retrying"
        )
        tick.transition(row, Transition.FAIL, cause=FailureCause.LOST, message=message)
    if failing:
        tick.state.site_monitor.failing.add(run.id)
    return bool(failing)


def unpin_lost_runs(tick: Tick) -> None:
    """Unpin each run that lost an attempt in this tick from its site.

    A run stays pinned if an in-flight or succeeded task has files there.
    """
    lost = tick.runs_with_lost_attempts & tick.state.sites.keys()
    if not lost:
        return
    pinned = {row.run for row in tick.state.in_flight.values() if row.run in lost and uses_run_directory(row)}
    pinned |= {row.run for row in tick.finished if row.state is TaskState.SUCCEEDED and uses_run_directory(row)}
    pinned |= tick.tx.tasks.filter_runs_with_success(lost - pinned, SITE_BOUND_KINDS)
    for run_id in sorted(lost - pinned):
        run = tick.runs.get_for_update(run_id)
        if run is not None:
            run.site = None
            del tick.state.sites[run_id]
            request_rekey(tick, run_id)


def unpin_if_site_lost(tick: Tick, run: RunRow, rows: Iterable[TaskRow]) -> None:
    """Unpin a run from its site if no worker is available there and no in-flight or succeeded task has files there."""
    location = tick.state.sites.get(run.id)
    if location is None or any(
        uses_run_directory(row) and row.state in (TaskState.SUCCEEDED, *IN_FLIGHT_STATES) for row in rows
    ):
        return
    site = tick.state.fleet.site_directories.resolve_location(location)
    if not any(
        worker.site == site
        for task_queue in SITE_BOUND_QUEUES
        for worker in tick.state.fleet.list_available(task_queue, tick.now)
    ):
        run.site = None
        del tick.state.sites[run.id]
        request_rekey(tick, run.id)
