"""Carries out what users ask of running work: pausing, changing priorities, and cancelling."""

from __future__ import annotations

from datetime import datetime, timedelta
from functools import partial
from operator import attrgetter

from warrener.core.errors import FailureCause
from warrener.model.ids import RunId, get_creation_key
from warrener.model.run_states import FINAL_RUN_STATES, RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import get_queue_app
from warrener.model.task_states import TaskState, TaskTransition
from warrener.scheduling.ordering import get_aged_level, get_initial_level
from warrener.workflows.scheduling_policy import DEFAULT_CLASS
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.waits import stop_external_job
from warrener_services.scheduler.tick.tick import Tick

# ── Pausing ─────────────────────────────────────────────────────────────────────────────────────────────────
# Pauses and resumes runs, and releases held tasks. A paused run starts no new tasks, but running tasks continue.
#
# A task is *held* if its dependencies are met but a pause or a `max_parallel` throttle keeps it in the `waiting` state.


_BATCH_SIZE = 2_000
"""The maximum number of a run's tasks that one tick pauses or resumes."""


def release_throttled_tasks(tick: Tick) -> bool:
    """Give free slots to the most urgent tasks that `max_parallel` holds back. Return whether any run was examined."""
    has_freed_runs = bool(tick.throttles.freed_runs)
    while tick.throttles.freed_runs:
        freed = sorted(tick.throttles.freed_runs, key=get_creation_key)
        tick.throttles.freed_runs = set()
        for run in freed:
            _release_run(tick, run)
    return has_freed_runs


def _release_run(tick: Tick, run: RunId) -> None:
    throttle = tick.state.runs.throttles.get(run)
    tick.state.maps.mark_all_pending(run)
    if throttle is None or throttle.get_capacity([""]) < 1:
        return
    if run in tick.state.runs.paused or not throttle.may_hold_tasks:
        return
    # The rows that this tick has changed are still in the page, so it must be longer by their number.
    free = max((limit - throttle.active[group] for group, limit in throttle.limits.items()), default=_BATCH_SIZE)
    limit = min(max(1, free) + len(tick.tasks.changed), _BATCH_SIZE)
    stored = tick.tx.tasks.list_held(run, limit, throttle.full_groups)
    has_progressed = False
    throttle.may_hold_tasks = bool(stored or tick.throttles.held[run] or throttle.full_groups)
    candidates = map(tick.tasks.get_current, (*stored, *tick.throttles.held[run]))
    for row in sorted(candidates, key=attrgetter("held_sort_key")):
        if _is_held(row) and tick.throttles.get_capacity(row) >= 1:
            tick.enqueue(row, TaskTransition.NEEDS_MET)
            has_progressed |= not _is_held(row)
    if has_progressed and len(stored) == limit:  # Other groups may have room for tasks beyond this page.
        tick.throttles.freed_runs.add(run)


def _is_held(row: TaskRow) -> bool:
    return row.state is TaskState.WAITING and not row.unmet_needs and row.due_at is None


def release_task(tick: Tick, row: TaskRow) -> None:
    """Make a task ready if only a pause or `max_parallel` was holding it back."""
    if _is_held(row):
        tick.make_ready(row, TaskTransition.NEEDS_MET)


def pause_run(tick: Tick, run: RunRow) -> bool:
    """Pause a run, move a batch of its ready tasks back to `waiting`, and return whether no ready task is left."""
    if run.state in FINAL_RUN_STATES:
        return True
    if run.paused_at is None:
        run.paused_at = tick.now
        tick.runs.mark_dirty(run)
        tick.state.runs.paused.add(run.id)
        _emit_pause_event(tick, run)
        _tell_workers_of_pause(tick, run)
    read = partial(tick.tx.tasks.list_ready_by_run, run.id, _BATCH_SIZE)
    stored, is_complete = tick.state.runs.cursors.read_next(run.id, _BATCH_SIZE, read)
    known = [row for row in tick.state.ready_queues.rows.values() if row.run == run.id]
    for row in {row.ref: row for row in (*known, *map(tick.tasks.get_current, stored))}.values():
        if row.state is TaskState.READY:
            tick.transition(row, TaskTransition.HOLD, due_at=None)
    return _continue_next_tick(tick, is_done=is_complete)


def _tell_workers_of_pause(tick: Tick, run: RunRow) -> None:
    """Have the workers give back the short jobs that they have claimed in advance."""
    holders = {
        (row.worker, row.instance_id)
        for row in tick.state.attempts.in_flight.values()
        if row.run == run.id and row.kind == TaskKind.JOB and row.worker and row.instance_id
    }
    for worker, instance_id in sorted(holders):
        tick.outbox.get_replies(worker, instance_id).paused_runs.append(run.id)


def resume_run(tick: Tick, run: RunRow) -> bool:
    """Resume a paused run, make a batch of its paused tasks ready, and return whether that was the last batch."""
    if run.state in FINAL_RUN_STATES:
        return True
    if run.paused_at is not None:
        end_pause(tick, run)
        _emit_pause_event(tick, run)
    return _release_held_tasks(tick, run)


def _release_held_tasks(tick: Tick, run: RunRow) -> bool:
    """Make ready a batch of the tasks that a pause or `max_parallel` held back. Return whether that was the last."""
    throttle = tick.state.runs.throttles.get(run.id)
    found = tick.tx.tasks.list_held(run.id, _BATCH_SIZE, [] if throttle is None else throttle.full_groups)
    stored = [*map(tick.tasks.get_current, found)]
    # Include tasks that a pause held earlier in this tick.
    rows = {row.ref: row for row in (*stored, *tick.tasks.list_changed_in_run(run.id))}
    held = [row for row in rows.values() if _is_held(row)]
    for row in held:
        release_task(tick, row)
    # Rows that this tick has already changed still fill the page until they are committed, and can hide other rows.
    return _continue_next_tick(tick, is_done=len(found) < _BATCH_SIZE or all(map(_is_held, (*stored, *held))))


def _continue_next_tick(tick: Tick, *, is_done: bool) -> bool:
    """Return `is_done`, and request an immediate tick if work remains."""
    if not is_done:
        tick.state.schedule_poll(tick.now)
    return is_done


def _emit_pause_event(tick: Tick, run: RunRow) -> None:
    """Emit an event for a pause or a resume. A run that is still `accepted` reports its pause in its first event."""
    if run.state == RunState.RUNNING:
        tick.outbox.add_run_event(run)


def end_pause(tick: Tick, run: RunRow) -> None:
    """Mark a run as no longer paused. Unlike `resume_run`, this does not make its paused tasks ready."""
    run.paused_at = None
    tick.runs.mark_dirty(run)
    tick.state.runs.paused.discard(run.id)
    tick.state.maps.mark_all_pending(run.id)


# ── Priorities ──────────────────────────────────────────────────────────────────────────────────────────────
# Changes the priority of existing tasks. It decides only when they start, so it is not part of their definition.


def get_max_priority(tick: Tick, row: TaskRow) -> int:
    """Return the highest priority that a task's class allows."""
    return tick.state.scheduling.policy.get_max_priority(row.policy.task_class or DEFAULT_CLASS)


def set_priority(tick: Tick, row: TaskRow, priority: int) -> None:
    """Give a task a priority, as far as its class allows. A task that is in flight or finished keeps its own."""
    state = row.state
    priority = min(priority, get_max_priority(tick, row))
    if row.priority == priority or state not in (TaskState.WAITING, TaskState.READY, TaskState.DEFERRED):
        return
    ready_at = row.ready_at
    queued_at = row.queued_at
    if state is TaskState.READY:
        tick.transition(row, TaskTransition.HOLD, due_at=None)  # Its position in the ready queue changes.
    row.priority = priority
    row.level = get_initial_level(priority)
    tick.tasks.replace_spec(row, row.spec, templated=row.templated)  # The priority is written with the spec.
    if state is TaskState.READY:
        tick.make_ready(row, TaskTransition.NEEDS_MET)
        restore_queue_time(tick, row, ready_at, queued_at)


def restore_queue_time(tick: Tick, row: TaskRow, ready_at: datetime | None, queued_at: datetime | None) -> None:
    """Restore the original queue times of a task that was made ready again, so that it keeps its position."""
    if ready_at and row.state is TaskState.READY and (row.ready_at, row.queued_at) != (ready_at, queued_at):
        level = get_aged_level(row.priority, tick.now - ready_at)
        tick.update_task(row, ready_at=ready_at, queued_at=queued_at, level=level)


# ── Cancelling ──────────────────────────────────────────────────────────────────────────────────────────────
# Cancels a single task, whatever its state.


CANCEL_CONFIRM_TIMEOUT = timedelta(seconds=5)
"""How long a cancelled attempt that has no lease may still send its report.

Such an attempt is an unclaimed function call, or has lost its worker with `on_lost: hold`.
"""


def cancel_task(tick: Tick, row: TaskRow, reason: str | None, *, include_teardown: bool = False) -> None:
    """Cancel an unfinished task, and store the reason as its message.

    A map finishes when its items do. With `include_teardown`, the task does not wait for its external job to stop.
    """
    old_state = row.state
    open_map = tick.state.maps.get(row.ref)
    if old_state is TaskState.DEFERRED and open_map is not None and open_map.row.ended < open_map.row.created:
        tick.tasks.mark_dirty(row)
        row.cause = FailureCause.CANCELLED
        row.message = reason
        open_map.is_cancelling = True
        tick.state.maps.mark_pending(row.ref)
        return
    if old_state is TaskState.DEFERRED and not include_teardown and stop_external_job(tick, row):
        return
    if old_state in (TaskState.WAITING, TaskState.READY, TaskState.DEFERRED):
        tick.transition(row, TaskTransition.CANCEL, cause=FailureCause.CANCELLED, message=reason)
        return
    direct = old_state is TaskState.DISPATCHED and get_queue_app(row.task_queue) is not None
    # A held task (`on_lost: hold`) no longer has a lease, so its worker gets a short time to confirm.
    due_at = row.due_at if row.due_at is not None and not direct else tick.now + CANCEL_CONFIRM_TIMEOUT
    if row.instance_id is None:
        tick.state.attempts.leases.pop(row.ref, None)
    tick.transition(row, TaskTransition.CANCEL, due_at=due_at, message=reason)
    if row.instance_id is not None:
        tick.outbox.stop(row, "cancelled")
    elif direct:  # Any worker of its queue may have it, or get it next.
        for worker in tick.state.fleet.list_known(row.pool_queue):
            tick.outbox.stop_at(worker.name, worker.instance_id, row, "cancelled")
    else:  # The task cannot start any more, because its claim will be refused.
        tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
