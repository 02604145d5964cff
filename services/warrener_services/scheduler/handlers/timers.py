"""Handles tasks whose `due_at` time has passed.

One column and one index serve all task timers: retry delays, start timeouts, dispatch timeouts and leases. The task's
state determines which timer has expired.
"""

from __future__ import annotations

from datetime import timedelta

from warrener.core.errors import FailureCause
from warrener.formats.json_utils import dump_json
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import MONITORED_STATES, DeferredWaitType, TaskFlag, TaskRole, TaskState, TaskTransition
from warrener.workflows.spec.params import parse_params, resolve_params
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.task_specs import get_approval_fields
from warrener_services.scheduler.dispatch.batches import resend_dispatch
from warrener_services.scheduler.dispatch.placement_inputs import build_placement_nodes
from warrener_services.scheduler.handlers.claims import can_be_claimed
from warrener_services.scheduler.handlers.drivers import expire_driver
from warrener_services.scheduler.handlers.reports import fail_attempt
from warrener_services.scheduler.handlers.worker_failures import is_holder_dead, record_worker_crash
from warrener_services.scheduler.lifecycle.attempts import (
    cap_to_start_deadline,
    check_next_spec,
    expire_if_late,
    get_start_deadline,
    limit_wait_for_build,
    requeue,
)
from warrener_services.scheduler.lifecycle.dependencies import approve_task, review_build, start_task
from warrener_services.scheduler.lifecycle.sites import check_site_conflict, get_required_location
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.state.workers.registry import UNRESPONSIVE_PERIOD
from warrener_services.scheduler.tick.tick import BUILD_REVIEW_DELAY, Tick

_HELD_MESSAGES = {"hold": "the task is held because of `on_lost: hold`", "retry": "its job continues on its target"}
_MAX_BUILD_REVIEW_DELAY = timedelta(seconds=30)
_RECHECK_DELAY = timedelta(seconds=5)
_RECALL_AFTER = timedelta(seconds=2)
"""The time within which a worker claims a dispatch if it has capacity for it."""


def handle_due_task(tick: Tick, loaded: TaskRow) -> None:
    """Handle a task's expired timer according to the task's state."""
    row = tick.tasks.get_current(loaded)
    if row.due_at is None or row.due_at > tick.now:
        return
    match row.state:
        case TaskState.WAITING:
            start_task(tick, row)
        case TaskState.DEFERRED if row.kind == TaskKind.DRIVER:
            expire_driver(tick, row)
        case TaskState.DEFERRED if row.wait_type is DeferredWaitType.CACHE:
            tick.transition(row, TaskTransition.UNDEFER, message=None, due_at=None)
            start_task(tick, row)
        case TaskState.DEFERRED:
            _handle_approval_timeout(tick, row)
        case TaskState.READY:
            _handle_due_ready(tick, row)
        case TaskState.DISPATCHED:
            _handle_due_dispatched(tick, row)
        case TaskState.QUEUED | TaskState.RUNNING | TaskState.SUSPENDED | TaskState.UNREACHABLE:
            _handle_lease_expiry(tick, row)
        case TaskState.CANCELLING:
            _handle_due_cancelling(tick, row)
        case _:
            tick.set_timer(row, None)


def _handle_approval_timeout(tick: Tick, row: TaskRow) -> None:
    """Apply a task's default decision after its approval has timed out."""
    approve = row.policy.approve
    if approve is not None and approve.default == "approve" and row.kind == TaskKind.APPROVE:
        specs = parse_params(get_approval_fields(row), [])
        tick.transition(row, TaskTransition.RESOLVE, message=None, output=dump_json(resolve_params(specs, {})))
    elif approve is not None and approve.default == "approve":
        approve_task(tick, row)
    else:
        tick.fail(row, FailureCause.TIMEOUT, "nobody approved it in time")


def _handle_due_ready(tick: Tick, row: TaskRow) -> None:
    if row.templated and not tick.cpu.allows(row):
        return  # The task stays due, so a later tick handles it.
    if row.templated and (fault := check_next_spec(tick, row)) is not None:
        tick.fail(row, FailureCause.TEMPLATE, fault)
        return
    if (fault := check_site_conflict(tick, row)) is not None:
        tick.fail(row, FailureCause.REJECTED, fault)
        return
    _enforce_start_timeout(tick, row)
    if row.state is TaskState.READY and row.role is TaskRole.BUILDER:
        _handle_unstarted_build(tick, row)


def _handle_unstarted_build(tick: Tick, builder: TaskRow) -> None:
    """Check the jobs of an env task that no worker has taken. They have no timers while they wait for it."""
    jobs = review_build(tick, builder)
    if builder.state is TaskState.READY:
        deadlines = [limit_wait_for_build(tick, job, builder) for job in jobs]
        delay = min((tick.now - (builder.ready_at or tick.now)) / 2, _MAX_BUILD_REVIEW_DELAY)
        due_at = min([tick.now + delay, *filter(None, [builder.due_at, *deadlines])])
        builder.due_at = max(due_at, tick.now + BUILD_REVIEW_DELAY)
        tick.state.schedule_poll(builder.due_at)


def expire_overdue(tick: Tick) -> bool:
    """Expire the tasks that became ready after their start deadline, and return whether there were any.

    This runs before the dispatch pass, so that such tasks never start.
    """
    overdue, tick.tasks.overdue = tick.tasks.overdue, {}
    for row, need in overdue.values():
        if row.state is TaskState.READY:
            _enforce_start_timeout(tick, row, need)
    return bool(overdue)


def _enforce_start_timeout(tick: Tick, row: TaskRow, need: str | None = None) -> None:
    """Expire a ready task if its start deadline has passed, and otherwise set its timer to that deadline.

    `need` is the name of the dependency that finished too late, if any.
    """
    if not expire_if_late(tick, row, need):
        tick.tasks.mark_dirty(row)
        row.due_at = get_start_deadline(tick, row)


def _handle_due_dispatched(tick: Tick, row: TaskRow) -> None:
    if expire_if_late(tick, row):
        return
    if _persist_extended_lease(tick, row) or _postpone_for_broker_outage(tick, row) or _time_out_dispatch(tick, row):
        row.due_at = cap_to_start_deadline(tick, row, row.due_at or tick.now)


def _time_out_dispatch(tick: Tick, row: TaskRow) -> bool:
    """Requeue a dispatched task no worker has claimed in time, or give it more time. Return whether it got more."""
    if can_be_claimed(tick, row) and not _is_overbooked(tick, row):  # Otherwise the worker is not at fault.
        if _extend_assigned_dispatch(tick, row):
            return True
        if _waits_behind_backlog(tick, row):
            _renew_dispatch(tick, row)
            return True
        if row.worker is not None:
            tick.state.fleet.mark_unresponsive(row.worker, tick.now)
        if _is_ignored_by_pool(tick, row):
            tick.state.attempts.queue_loads[row.pool_queue].stalled_until = tick.now + UNRESPONSIVE_PERIOD
    requeue(tick, row, counts=not _has_waited_for_busy_workers(tick, row))
    return False


def _waits_behind_backlog(tick: Tick, row: TaskRow) -> bool:
    """Return whether a dispatch is unclaimed because its workers are busy, and no other worker could take the task."""
    if not _has_timed_out(tick, row):
        return False
    fleet = tick.state.fleet
    workers = [
        worker
        for worker in fleet.list_available_for(row.project, row.task_queue, tick.now)
        if fleet.is_alive(worker.name, tick.now)
        and get_required_location(tick, row, worker.pool) in (None, worker.location)
    ]
    has_consumer = any(worker.pool == row.pool and row.worker in (None, worker.name) for worker in workers)
    return has_consumer and all(_is_busy(tick, worker, row) for worker in workers)


def _is_busy(tick: Tick, worker: WorkerRecord, row: TaskRow) -> bool:
    """Return whether a worker lacks the slots for a task, according to its last heartbeat or to its claims."""
    used = tick.state.attempts.used_slots.get(worker.name, 0) - (row.slots if row.worker == worker.name else 0)
    return min(worker.row.free, worker.slots - used) < row.slots


def _renew_dispatch(tick: Tick, row: TaskRow) -> None:
    """Keep the attempt of a task that waits behind a backlog, and restart its dispatch timeout.

    Nothing shows whether its message is still in the queue, so a copy is sent. Only the first claim is granted.
    """
    tick.tasks.mark_dirty(row)
    row.dispatched_at = tick.now
    row.due_at = tick.config.get_dispatch_due_time(tick.now, is_shared=row.worker is None)
    resend_dispatch(tick, row)


def _has_timed_out(tick: Tick, row: TaskRow) -> bool:
    return row.dispatched_at is not None and tick.now - row.dispatched_at >= tick.config.dispatch_timeout


def _is_ignored_by_pool(tick: Tick, row: TaskRow) -> bool:
    """Return whether a dispatch has timed out although its pool has live workers that should have taken it."""
    fleet = tick.state.fleet
    attempts = tick.state.attempts
    if len(fleet.pools.active) == 1 or not _has_timed_out(tick, row):
        return False
    workers = [
        worker for worker in fleet.list_available(row.pool_queue, tick.now) if fleet.is_alive(worker.name, tick.now)
    ]
    return bool(workers) and (
        row.worker is not None or not any(worker.name in attempts.used_slots for worker in workers)
    )


def _has_waited_for_busy_workers(tick: Tick, row: TaskRow) -> bool:
    """Return whether a dispatch has timed out while no worker of its task queue has enough free slots for it."""
    if not _has_timed_out(tick, row):
        return False
    return all(worker.row.free < row.slots for worker in tick.state.fleet.list_available(row.pool_queue, tick.now))


def recall_overbooked(tick: Tick) -> None:
    """Requeue the dispatches that are waiting for a specific worker whose slots other tasks have taken first."""
    state = tick.state
    if state.attempts.recalled_at is not None and tick.now - state.attempts.recalled_at < _RECALL_AFTER:
        return
    state.attempts.recalled_at = tick.now
    peer_usage = state.peers.get_used_slots(tick.now)
    full = {
        name
        for name, used in state.attempts.used_slots.items()
        if (worker := state.fleet.get(name)) is not None and used + peer_usage.get(name, 0) > worker.slots
    }
    waiting = (
        [row for row in state.attempts.in_flight.values() if row.state is TaskState.DISPATCHED and row.worker in full]
        if full
        else []
    )
    for row in reversed(waiting):
        if (
            row.dispatched_at is not None
            and tick.now - row.dispatched_at >= _RECALL_AFTER
            and _is_overbooked(tick, row)
        ):
            requeue(tick, row, f"other tasks took the slots of {row.worker} first")


def _is_overbooked(tick: Tick, row: TaskRow) -> bool:
    """Return whether the worker that a task was dispatched to has more work than capacity.

    Tasks from the shared queue or from another scheduler can take the capacity first.
    """
    state = tick.state
    worker = tick.state.fleet.get(row.worker or "")
    if worker is None or not state.fleet.is_alive(worker.name, tick.now):
        return False
    return any(min(node.free) < 0 for node in build_placement_nodes(tick, [worker]))


def _extend_assigned_dispatch(tick: Tick, row: TaskRow) -> bool:
    """Give a live worker more time to claim a task addressed to it, up to the dispatch timeout.

    Return whether it got any.
    """
    if row.worker is None or row.dispatched_at is None or not tick.state.fleet.is_alive(row.worker, tick.now):
        return False
    ends_at = row.dispatched_at + tick.config.dispatch_timeout
    if ends_at <= tick.now:
        return False
    tick.tasks.mark_dirty(row)
    row.due_at = min(ends_at, tick.now + HEARTBEAT_OVERDUE_AFTER)
    return True


def _handle_lease_expiry(tick: Tick, row: TaskRow) -> None:
    if _persist_extended_lease(tick, row) or _postpone_for_broker_outage(tick, row):
        return
    if row.policy.on_lost == "retry" and TaskFlag.SURVIVES_WORKER not in row.flags:
        if not is_holder_dead(tick, row) or not record_worker_crash(tick, row):
            requeue(tick, row)
            tick.attempts.runs_with_losses.add(row.run)
    elif row.policy.on_lost == "fail":
        tick.fail(row, FailureCause.LOST, _format_lost_message(row))
    elif row.state in MONITORED_STATES:
        tick.transition(
            row,
            TaskTransition.LOSE_CONTACT,
            due_at=None,
            message=f"{_format_lost_message(row)}; {_HELD_MESSAGES[row.policy.on_lost]}",
        )
    else:
        tick.tasks.mark_dirty(row)
        row.message = f"{_format_lost_message(row)}; {_HELD_MESSAGES[row.policy.on_lost]}"
        row.due_at = None


def _handle_due_cancelling(tick: Tick, row: TaskRow) -> None:
    if not _persist_extended_lease(tick, row):
        fail_attempt(
            tick,
            row,
            FailureCause.CANCELLED,
            "its worker did not confirm the cancellation in time" if row.worker else "",
        )


def _persist_extended_lease(tick: Tick, row: TaskRow) -> bool:
    """Write a lease that heartbeats have extended in memory to the task's row, and return whether there was one."""
    lease = tick.state.attempts.leases.get(row.ref)
    if lease is None or lease <= tick.now:
        return False
    tick.tasks.mark_dirty(row)
    row.due_at = lease
    return True


def _postpone_for_broker_outage(tick: Tick, row: TaskRow) -> bool:
    """Postpone a lease expiry or dispatch timeout during a broker outage, and return whether it was postponed.

    The attempt may have succeeded without being able to report. After an outage, each worker has
    `HEARTBEAT_OVERDUE_AFTER` to reconnect.
    """
    peers = tick.state.peers
    worker = tick.state.fleet.get(row.worker or "")
    if not peers.is_broker_down(tick.now):
        reconnected_at = peers.reconnected_at
        if reconnected_at is None or tick.now - reconnected_at >= HEARTBEAT_OVERDUE_AFTER:
            return False
        if row.state is not TaskState.DISPATCHED and worker is not None and worker.last_heartbeat_at >= reconnected_at:
            # The worker has reconnected, and its heartbeat would have extended the lease if it still held the attempt.
            return False
    tick.set_timer(row, tick.now + _RECHECK_DELAY)
    return True


def _format_lost_message(row: TaskRow) -> str:
    return f"its worker {row.worker} stopped responding"
