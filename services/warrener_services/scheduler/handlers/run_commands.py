"""Executes run commands, such as cancel, pause, skip and approve, and records their audit entries.

A run command is a database row that the gateway or a scheduler writes. A handler returns True when the command is
complete. If it returns False, the row stays, and a later tick calls the handler again.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from warrener.core.cpu_limit import MAX_LONG_STEP_S
from warrener.core.errors import InvalidStateError, InvalidWorkflowError
from warrener.formats.field_types import sanitize_for_storage
from warrener.formats.json_utils import dump_json, parse_json_object
from warrener.messages.submissions import CancelRunsMessage
from warrener.model.ids import RunId, TaskRef
from warrener.model.run_states import FINAL_RUN_STATES, RunState, RunTransition
from warrener.model.task_states import (
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    DeferredWaitType,
    TaskState,
    TaskTransition,
)
from warrener.workflows.param_layers import merge_params
from warrener_services.control_plane.configuration.active_policy import describe_max_priority
from warrener_services.control_plane.db.rows.run_commands import (
    RunCommand,
    get_operator_cancel_detail,
)
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.run_admission import defer_if_slow, get_run_context
from warrener_services.control_plane.runs.task_specs import get_approval_fields
from warrener_services.scheduler.handlers.drivers import find_driver, handle_drive
from warrener_services.scheduler.handlers.turns import interrupt_driver
from warrener_services.scheduler.lifecycle import admission
from warrener_services.scheduler.lifecycle.commands import (
    cancel_task,
    end_pause,
    get_max_priority,
    pause_run,
    release_task,
    resume_run,
    set_priority,
)
from warrener_services.scheduler.lifecycle.dependencies import approve_task, is_idle
from warrener_services.scheduler.lifecycle.expansion import LARGE_RUN_TASKS
from warrener_services.scheduler.lifecycle.linked_runs import override_result
from warrener_services.scheduler.lifecycle.sites import rekey_ready_tasks
from warrener_services.scheduler.tick.tick import Tick

CANCEL_BATCH_SIZE = 1_000
"""The maximum number of a run's tasks that one tick loads and cancels, in addition to those already in memory."""


def handle_command(tick: Tick, command: RunCommand) -> bool:
    """Execute a run command as far as the run's state allows, and return whether it is complete and audited."""
    run = tick.runs.get_for_update(command.run)
    if run is None:
        return True
    if command.action != "cancel" and run.id in tick.runs.expanded:  # Its new tasks are not committed yet.
        tick.state.schedule_poll(tick.now)
        return False
    problem = None
    try:
        if not _COMMAND_HANDLERS[command.action](tick, run, command):
            return False
    except InvalidStateError as error:
        problem = sanitize_for_storage(str(error))  # The message may quote user input.
    if command.action not in ("rekey", "admit", "drive", "announce_end"):
        tick.audit_command(command, problem)
    return True


def handle_cancel_runs(tick: Tick, message: CancelRunsMessage) -> None:
    """Cancel the listed runs that belong to the sender. A run that cannot be cancelled in this tick gets a command."""
    for run in tick.tx.runs.load(message.runs).values():
        if run.owner != message.owner:
            continue
        detail = get_operator_cancel_detail(run)
        if tick.is_full or not tick.state.owns(run.shard) or not cancel_run(tick, run.id, message.reason, detail):
            tick.add_command(run.id, "cancel", message.reason, detail)


def cancel_run(tick: Tick, run_id: RunId, reason: str | None = None, detail: str | None = None) -> bool:
    """Cancel one batch of a run's unfinished tasks.

    Args:
        tick: The current tick.
        run_id: The run to cancel.
        reason: The message to store on the cancelled tasks.
        detail: None for an automatic cancellation, otherwise the result of `get_operator_cancel_detail`.

    Returns:
        Whether no task is left to cancel.
    """
    run = tick.runs.get_for_update(run_id)
    if run is None or run.state in FINAL_RUN_STATES:
        return True
    if run.state == RunState.ACCEPTED and not run.tasks:
        tick.runs.transition(run, RunTransition.CONFIRM_CANCEL)
        return True
    options = parse_json_object(detail)
    cancel_all = bool(options.get("everything"))
    by_operator = bool(options.get("by_operator"))
    if by_operator:
        run.cancelled_by_operator = True
    if run.paused_at is not None:  # Cancelling ends a pause, so that `finally` tasks can start.
        end_pause(tick, run)
    is_expanded = run.state != RunState.ACCEPTED
    if is_expanded:
        tick.runs.transition(run, RunTransition.CANCEL)
    rows, is_complete = _list_cancellable_tasks(tick, run, CANCEL_BATCH_SIZE)
    for row in rows:
        # Even a second cancellation spares `finally` tasks that are still waiting for the other tasks.
        waits = run.final_task_count is not None and row.policy.is_finally
        is_cleaning_up = row.policy.is_workflow_function and not cancel_all and interrupt_driver(tick, row, reason)
        if waits or is_cleaning_up or (row.policy.is_teardown and not cancel_all):
            release_task(tick, row)  # The pause may have held this task.
        else:
            cancel_task(tick, row, reason, include_teardown=cancel_all)
    return is_expanded and is_complete


def _list_cancellable_tasks(tick: Tick, run: RunRow, limit: int) -> tuple[list[TaskRow], bool]:
    """Return a batch of cancellable tasks and whether it is the last. If it is not, request an immediate tick."""
    stored, is_complete = tick.state.runs.cursors.read_next(
        run.id, limit, partial(tick.tx.tasks.list_open, run.id, limit)
    )
    if not is_complete:
        tick.state.schedule_poll(tick.now)
    return tick.tasks.list_cancellable(run, stored, limit), is_complete


def _handle_halt(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Cancel a run's unstarted tasks, and also its running tasks if the command's detail sets `everything`."""
    if run.state != RunState.RUNNING:
        # A large run is halted only after all of its chunks are written.
        return run.state != RunState.ACCEPTED
    cancel_all = json.loads(command.detail or "{}").get("everything")
    # In-flight tasks stay unfinished, so enlarge the batch to keep them from crowding out other tasks.
    busy = sum(row.run == run.id for row in tick.state.attempts.in_flight.values())
    rows, is_complete = _list_cancellable_tasks(tick, run, CANCEL_BATCH_SIZE + busy)
    rows = [row for row in rows if not row.policy.is_teardown]
    if not cancel_all:
        rows = [
            row for row in rows if row.state not in IN_FLIGHT_STATES and row.wait_type is not DeferredWaitType.CALLBACK
        ]
        cut_short = {row.parent for row in rows}
        rows = [row for row in rows if not is_complete or row.n in cut_short or not _has_all_items(tick, row)]
    for row in rows:
        cancel_task(tick, row, command.reason)
    return is_complete


def _has_all_items(tick: Tick, row: TaskRow) -> bool:
    open_map = tick.state.maps.get(row.ref)
    return row.state is TaskState.DEFERRED and open_map is not None and 0 < open_map.row.created == open_map.row.size


def _handle_approval(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Approve or reject a task that is waiting for manual approval."""
    if run.state in FINAL_RUN_STATES:
        raise InvalidStateError(f"the run is {run.state}")
    row = _get_named_task(tick, run, command)
    if command.action == "approve" and (items := _list_items_awaiting_approval(tick, row)):
        tick.update_wait_state(row, inherited_approval_at=None)  # The new approval covers the further items too.
        for item in items:
            approve_task(tick, item)
        return True
    if row.wait_type is not DeferredWaitType.APPROVAL:
        raise InvalidStateError(f"{row.name} is {row.state}, and is not waiting for approval")
    if command.action == "approve" and get_approval_fields(row):
        tick.transition(
            row,
            TaskTransition.RESOLVE,
            message=None,
            output=dump_json(json.loads(command.detail or "{}").get("answer")),
        )
    elif command.action == "approve":
        approve_task(tick, row)
    else:
        tick.transition(
            row,
            TaskTransition.FAIL,
            message=f"{command.actor or 'a user'} rejected it: {command.reason or 'no reason given'}",
        )
    return True


def _list_items_awaiting_approval(tick: Tick, row: TaskRow) -> list[TaskRow]:
    """Return the items of a map that ask for approval, because their work has changed since an earlier run."""
    if row.wait_state.inherited_approval_at is None or (map_row := tick.maps.get_row(row.ref)) is None:
        return []
    stored = tick.tx.tasks.list_open_items(row.ref, map_row.created + 1)
    items = tick.tasks.find_all(row.run, [item.n for item in stored])
    return [item for item in items if item.wait_type is DeferredWaitType.APPROVAL]


def _handle_change(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Change the priority of an unfinished run or of one of its tasks, or the parameters of a queued run."""
    detail = json.loads(command.detail or "{}")
    _reject_outside_driver(tick, run)
    is_queued = run.state == RunState.ACCEPTED and not run.tasks and run.id not in tick.state.runs.expansions
    # The tasks of a queued run will be planned with the maximum of its owner, whoever changes it.
    user = run.owner if is_queued else command.actor or run.owner
    maximum = tick.config_files.get_user_max_priority(user, run.project)
    if detail.get("priority", 0) > maximum:
        raise InvalidStateError(describe_max_priority(run.project, maximum))
    if is_queued:
        _change_queued_run(tick, run, detail)
        return True
    if "params" in detail:
        raise InvalidStateError(f"it has started; once it has finished, use `warrener rerun {run.id} -p NAME=VALUE`")
    if run.state != RunState.RUNNING:
        raise InvalidStateError(f"the run is {run.state}")
    if run.tasks > LARGE_RUN_TASKS:
        raise InvalidStateError(
            f"the run is too large to change: it has {run.tasks:,} tasks (limit: {LARGE_RUN_TASKS:,})"
        )
    current = {row.n: row for row in (*tick.tasks.list_by_run(run.id), *tick.tasks.list_changed_in_run(run.id))}
    priority = detail["priority"]
    rows = [*current.values()]
    if detail.get("tasks"):
        task = _get_named_task(tick, run, command)
        if task.state in IN_FLIGHT_STATES or task.state in FINAL_TASK_STATES:
            raise InvalidStateError(f"{task.name} is {task.state}, so its priority no longer matters")
        rows = [row for row in rows if task.n in (row.n, row.parent)]
    for row in rows:
        maximum = get_max_priority(tick, row)
        if priority > maximum:
            raise InvalidStateError(f"{priority} exceeds the maximum priority of the class of {row.name}: {maximum}")
    if not detail.get("tasks"):
        run.priority = priority
        run.revised = True
        tick.runs.mark_dirty(run)
    for row in rows:
        set_priority(tick, row, priority)
    tick.state.maps.invalidate_templates(run.id)
    return True


def _change_queued_run(tick: Tick, run: RunRow, detail: Mapping[str, Any]) -> None:
    """Change the parameters or the priority of a run that has no tasks yet."""
    text = tick.runs.get_definition(run.digest)
    if text is None or detail.get("tasks"):
        raise InvalidStateError("it has no tasks yet" if text else "its definition is missing from the database")
    params = merge_params(json.loads(run.params), detail.get("params", {}))
    changed = replace(run, params=dump_json(params), priority=detail.get("priority", run.priority))
    try:
        with tick.cpu.step(run, MAX_LONG_STEP_S):
            definition = tick.runs.load_definition(run.digest, text)
        with defer_if_slow(tick.config.cpu_clock):
            tick.config_files.prepare_plan(definition.plan(json.loads(changed.params), run=get_run_context(changed)))
        if run.concurrency is not None and "params" in detail:
            key = definition.get_concurrency_key(params, get_run_context(run))
            if f"{run.project}/{key}" != run.concurrency:
                raise InvalidStateError("this would alter its `concurrency` key; cancel it, and submit a new run")
    except InvalidWorkflowError as error:
        raise InvalidStateError(str(error)) from error
    run.params = changed.params
    run.priority = changed.priority
    run.revised = True
    run.queue_priority = admission.get_queue_priority(tick, run)
    tick.runs.mark_dirty(run)


def _handle_throttle(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Change the `max_parallel` with which an unfinished run was submitted."""
    if run.is_finished:
        raise InvalidStateError(f"the run is {run.state}")
    if run.max_parallel is None:
        raise InvalidStateError("it was submitted without `max_parallel`, so its active tasks are not counted")
    run.max_parallel = json.loads(command.detail or "{}")["max_parallel"]
    run.revised = True
    tick.runs.mark_dirty(run)
    if run.state in (RunState.RUNNING, RunState.CANCELLING):
        tick.throttles.update_limits(run)
    else:
        tick.state.runs.throttles.pop(run.id, None)
    return True


def _handle_skip(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Mark an unstarted task as skipped, or as succeeded with a given output, and continue the run from there."""
    detail = json.loads(command.detail or "{}")
    _reject_outside_driver(tick, run)
    if (first := tick.tasks.find(run.id, 0)) is not None and first.policy.is_workflow_function:
        raise InvalidStateError("its workflow function decides which tasks run")
    if run.state != RunState.RUNNING:
        raise InvalidStateError(f"the run is {run.state}")
    row = _get_named_task(tick, run, command)
    if row.state in FINAL_TASK_STATES and row.state not in (TaskState.SUCCEEDED, TaskState.SKIPPED):
        raise InvalidStateError(f"{row.name} has already ended ({row.state}); skip it when the run has finished")
    if row.state not in (TaskState.WAITING, TaskState.READY) and not is_idle(row):
        raise InvalidStateError(f"only a waiting or failed task can be skipped; the state of {row.name} is {row.state}")
    if run.final_task_count is not None and row.policy.is_finally:
        run.final_task_count = run.final_task_count - 1 or None
    if row.state is TaskState.READY:
        tick.transition(row, TaskTransition.HOLD, due_at=None)
    elif is_idle(row):
        tick.transition(row, TaskTransition.UNDEFER, cause=None, message=None)
    override_result(tick, row, dump_json(detail.get("output")) if detail.get("succeeded") else None)
    return True


def _handle_announce_end(tick: Tick, run: RunRow, _: RunCommand) -> bool:
    """Do what follows the end of a run that `ErrorGuard` has failed outside of a tick."""
    for row in tick.tx.tasks.list_by_run(run.id):
        if row.finished_at == run.finished_at:
            tick.outbox.add_task_event(row)
    tick.runs.announce_end(run)
    return True


def _reject_outside_driver(tick: Tick, run: RunRow) -> None:
    if (driver := find_driver(tick, run)) is not None:
        raise InvalidStateError(f"{driver.name} decides which of its tasks run; start that program again instead")


def _get_named_task(tick: Tick, run: RunRow, command: RunCommand) -> TaskRow:
    """Return the single task that a command names.

    Raises:
        InvalidStateError: If the run has no such task.
    """
    (name,) = json.loads(command.detail or "{}")["tasks"]
    name = sanitize_for_storage(name)
    recent = [row for row in tick.tasks.list_changed_in_run(run.id) if row.name == name]
    stored = [TaskRef(run.id, n) for n in tick.tx.tasks.get_numbers_by_name(run.id, [name]).values()]
    for row in (*recent, *map(tick.tasks.get_current, tick.tx.tasks.load(stored).values())):
        return row
    raise InvalidStateError(f"it has no task {name}")


_COMMAND_HANDLERS: Mapping[str, Callable[[Tick, RunRow, RunCommand], bool]] = {
    "cancel": lambda tick, run, command: cancel_run(tick, run.id, command.reason, command.detail),
    "skip": _handle_skip,
    "change": _handle_change,
    "throttle": _handle_throttle,
    "drive": handle_drive,
    "approve": _handle_approval,
    "reject": _handle_approval,
    "halt": _handle_halt,
    "rekey": rekey_ready_tasks,
    "admit": admission.handle_admit,
    "announce_end": _handle_announce_end,
    "pause": lambda tick, run, _: pause_run(tick, run),
    "resume": lambda tick, run, _: resume_run(tick, run),
}
