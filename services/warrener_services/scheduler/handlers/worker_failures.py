"""Detects silent workers, and stops poison tasks from crashing one worker after another.

**Silent workers.** The attempts of a silent worker become unreachable, and an alert is raised. A worker counts as
silent only while the broker works, which the scheduler checks by receiving its own messages back. There is no alert for
a worker that shut down cleanly, is drained and has no tasks, or whose host has failed or has only just come back.

**Poison tasks.** A *crash* is the end of a worker instance while it holds an attempt. Either the lease expired while
other workers kept sending heartbeats, or the worker restarted without announcing a shutdown. Other tasks on the same
worker may be innocent, so the cause is narrowed down in three steps:

1. After one crash, a task is dispatched on its own to a specific worker and must be claimed, so its location is known.
2. After two crashes, the task is a *suspect*. No host runs two suspects at a time, so an innocent suspect is separated
  from the real cause and succeeds.
3. After crashes of three different instances, the task fails as *poison*. It does not fail if another suspect was lost
  with it, or if several workers with other tasks were lost on that host at the same time, because the host may be at
  fault.

A function call first gets an isolated retry in its own process, and is poison only if that process dies. A worker that
is killed in the meantime, by a user or with its host, proves nothing. Three restarts during one long call therefore do
not fail the call, even with a single worker. After ten crashes, the call fails without this proof.

If an instance sends another heartbeat, it did not crash, and its crashes are deleted. A broker outage, a frozen worker
or a network partition therefore never marks a task as poison. A manual retry resets the count.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta
from itertools import islice

from warrener.core.errors import FailureCause
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER
from warrener.model.alerts import Alert, AlertKind
from warrener.model.ids import InstanceId, TaskRef, WorkerName
from warrener.model.pools import get_worker_pool
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import LEASED_STATES, MONITORED_STATES, TaskTransition
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.db.rows.workers import WorkerCrashRow
from warrener_services.control_plane.rules.quarantine import SUSPECT_CRASH_COUNT
from warrener_services.scheduler.handlers.host_restrictions import count_worker_crash
from warrener_services.scheduler.state.crashes import (
    POISON_CRASH_COUNT,
)
from warrener_services.scheduler.tick.tick import Tick

MAX_CRASHES_WITHOUT_ISOLATION = 10
"""The number of worker crashes after which a function call is poison even without an isolated retry."""

_FLEET_HEARTBEAT_WINDOW = timedelta(seconds=20)
_SILENT_LEASE_FRACTION = 0.6
"""The fraction of a lease for which a worker must be silent to count as dead.

A live worker sends a heartbeat every third of the lease.
"""


def is_holder_dead(tick: Tick, row: TaskRow) -> bool:
    """Return whether the worker process that was running an attempt appears to be dead, not merely unreachable."""
    worker = tick.state.fleet.get(row.worker or "")
    if worker is not None and worker.instance_id != row.instance_id:
        return True
    silent = tick.config.get_lease(row) * _SILENT_LEASE_FRACTION
    if worker is not None and tick.now - worker.last_heartbeat_at < silent:
        return False
    last_heartbeat_at = tick.state.fleet.get_observations(row.pool).last_heartbeat_at
    return last_heartbeat_at is not None and tick.now - last_heartbeat_at < min(silent, _FLEET_HEARTBEAT_WINDOW)


def record_worker_crash(tick: Tick, row: TaskRow) -> bool:
    """Record that an attempt's worker crashed, and return whether the task has now failed as poison."""
    assert row.worker is not None
    assert row.instance_id is not None
    held_tasks = _get_instance_attempts(tick, row)
    count_worker_crash(tick, row.worker, row.instance_id, held_tasks)
    _add_crash(tick, row, row.worker, row.instance_id)
    crashes = tick.state.crashes.count_instances(row.ref)
    if crashes < POISON_CRASH_COUNT or _has_other_suspects(tick, row, held_tasks):
        return False
    if crashes < MAX_CRASHES_WITHOUT_ISOLATION and _can_isolate(tick, row):
        return False
    fail_as_poison(tick, row)
    return True


def fail_as_poison(tick: Tick, row: TaskRow, evidence: str = "") -> None:
    """Fail a task because it has crashed several worker instances."""
    crashes = tick.state.crashes.by_task.get(row.ref, ())
    names = ", ".join(dict.fromkeys(entry.worker for entry in crashes))
    message = (
        f"workers crashed {len(crashes)} times while running this task ({names}); it will not be retried automatically"
    )
    tick.fail(row, FailureCause.POISON, f"{message}; when run in isolation, {evidence}" if evidence else message)


def _can_isolate(tick: Tick, row: TaskRow) -> bool:
    return row.kind == TaskKind.CALL and any(
        worker.isolates for worker in tick.state.fleet.list_known_for(row.project, row.task_queue)
    )


def record_direct_crash(
    tick: Tick, row: TaskRow, worker: WorkerName, instance_id: InstanceId, held_tasks: Collection[TaskRef]
) -> None:
    """Record that a worker process crashed while it was running a function call that it had started without a claim.

    Repeated reports of the same crash count once. Later attempts of the call must be claimed.
    """
    if all(crash.instance_id != instance_id for crash in tick.state.crashes.by_task.get(row.ref, ())):
        _add_crash(tick, row, worker, instance_id)
        count_worker_crash(tick, worker, instance_id, held_tasks)


def _add_crash(tick: Tick, row: TaskRow, worker: WorkerName, instance_id: InstanceId) -> None:
    crash = WorkerCrashRow(row.run, row.n, row.attempt, row.shard, worker, instance_id)
    tick.state.crashes.record(crash, tick.changes.workers)


def _get_instance_attempts(tick: Tick, row: TaskRow) -> set[TaskRef]:
    """Return this scheduler's tasks that were running in the same worker process as this task."""
    assert row.instance_id is not None
    instance = row.pool, row.instance_id
    held_tasks = tick.attempts.of_dead_workers.get(instance)
    if held_tasks is None:  # Computed once per tick, because an instance may have held thousands of attempts.
        held = {
            other.ref for other in tick.state.attempts.in_flight.values() if (other.pool, other.instance_id) == instance
        }
        crashed_tasks = tick.state.crashes.list_tasks(instance)
        held_tasks = tick.attempts.of_dead_workers[instance] = held | crashed_tasks
    return held_tasks


def _get_silent_host_attempts(tick: Tick, row: TaskRow) -> set[TaskRef]:
    """Return the tasks running on other workers of this task's host, if those workers no longer send heartbeats."""
    worker = tick.state.fleet.get(row.worker or "")
    if worker is None:
        return set()
    since = tick.now - tick.config.get_lease(row) * _SILENT_LEASE_FRACTION
    silent = {
        other.name
        for other in tick.state.fleet
        if other.host == worker.host and other.name != worker.name and other.last_heartbeat_at <= since
    }
    return {
        other.ref
        for other in tick.state.attempts.in_flight.values()
        if other.state in LEASED_STATES and other.worker in silent
    }


def _has_other_suspects(tick: Tick, row: TaskRow, held_tasks: set[TaskRef]) -> bool:
    other_crashes = (tick.state.crashes.by_task.get(ref, ()) for ref in held_tasks if ref != row.ref)
    return any(
        sum(entry.instance_id != row.instance_id for entry in crashes) >= SUSPECT_CRASH_COUNT
        for crashes in other_crashes
    ) or bool(_get_silent_host_attempts(tick, row))


_MAX_HEARTBEAT_INTERVAL = timedelta(seconds=10)
"""The maximum time between two heartbeats of a worker."""
_MAX_UNREACHABLE_PER_POLL = 500
"""The maximum number of attempts marked as unreachable in one poll. More would delay submissions."""


def detect_silent_workers(tick: Tick) -> None:
    """Raise alerts for workers that have gone silent, and resolve the alerts of those that are back."""
    state = tick.state
    fleet = tick.state.fleet
    for name in [name for name in state.fleet.alerted_lost if fleet.is_alive(name, tick.now)]:
        state.fleet.alerted_lost.remove(name)
        tick.alert(Alert(AlertKind.WORKER_LOST, name, f"Worker {name} is back.", resolved=True))
    for name in sorted(fleet.alerted_disconnected):
        if fleet.is_alive(name, tick.now) and not fleet.get_target_error(name, tick.now):
            fleet.alerted_disconnected.remove(name)
            tick.alert(Alert(AlertKind.TARGET_UNREACHABLE, name, f"Worker {name} has reconnected.", resolved=True))
    if not state.peers.is_broker_healthy(tick.now, HEARTBEAT_OVERDUE_AFTER):
        return
    silent = {name for name in state.attempts.used_slots if _is_silent(tick, name)}
    _mark_unreachable(tick, silent)
    newly_silent = (
        silent | {worker.name for worker in fleet if _is_silent(tick, worker.name)}
    ) - state.fleet.alerted_lost
    for name in sorted(newly_silent - fleet.list_lost() if newly_silent else newly_silent):
        _alert_worker_lost(tick, name)


def _is_silent(tick: Tick, name: str) -> bool:
    """Return whether a worker missed a heartbeat while the broker was still delivering this scheduler's messages."""
    worker = tick.state.fleet.get(name)
    last_heartbeat_at = tick.state.fleet.get_left_at(name) if worker is None else worker.last_heartbeat_at
    if last_heartbeat_at is None:
        return True
    return tick.now - last_heartbeat_at >= HEARTBEAT_OVERDUE_AFTER and tick.state.peers.has_echoed_since(
        last_heartbeat_at + _MAX_HEARTBEAT_INTERVAL
    )


def _mark_unreachable(tick: Tick, silent: set[str]) -> None:
    """Mark the attempts of silent workers as unreachable. The worker's next heartbeat makes them running again."""
    if not silent:
        return
    held = (
        row for row in tick.state.attempts.in_flight.values() if row.state in MONITORED_STATES and row.worker in silent
    )
    batch = list(islice(held, _MAX_UNREACHABLE_PER_POLL))
    for row in batch:
        tick.transition(row, TaskTransition.LOSE_CONTACT)
    if len(batch) == _MAX_UNREACHABLE_PER_POLL:
        tick.state.schedule_poll(tick.now)


def _has_attempts(tick: Tick, name: str) -> bool:
    return any(row.worker == name for row in tick.state.attempts.in_flight.values())


def _alert_worker_lost(tick: Tick, name: str) -> None:
    worker = tick.state.fleet.get(name)
    host, site = ("", "") if worker is None else (worker.host, worker.site)
    drained = {
        ("worker", name),
        ("host", host),
        ("site", site),
    } & tick.state.fleet.restrictions.suspensions.active.keys()
    if tick.state.fleet.get_left_at(name) is not None or (drained and not _has_attempts(tick, name)):
        return
    if worker is not None and tick.state.fleet.is_returning(worker, tick.now):
        return
    if tick.state.fleet.get_target_error(name, tick.now) is not None:  # It is alive, and has its own alert.
        return
    if not tick.reserve_storage(get_worker_pool(name), "alert"):
        return
    tick.state.fleet.alerted_lost.add(name)
    where = f" on {host}" if host else ""
    jobs_survive = worker is not None and worker.row.detached_jobs
    lost_connection = "the broker, or from its jobs" if jobs_survive else "the broker"
    consequence = (
        "its jobs continue on their target" if jobs_survive else "its tasks will be requeued when their leases expire"
    )
    text = f"Worker {name}{where} has sent no heartbeat for {HEARTBEAT_OVERDUE_AFTER.total_seconds():.0f} s"
    tick.alert(
        Alert(
            AlertKind.WORKER_LOST,
            name,
            f"{text}; {consequence}.",
            site=site,
            cause=f"Its process was killed or is hanging, or its host is disconnected from {lost_connection}.",
            suggested_command="warrener workers",
        )
    )
