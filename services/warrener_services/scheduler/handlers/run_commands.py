"""Executes run commands, such as cancel, rerun, skip and approve, and records their audit entries.

A run command is a database row that the gateway or a scheduler writes. A handler returns True when the command is
complete. If it returns False, the row stays, and a later tick calls the handler again.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from warrener.core.errors import FailureCause, InvalidWorkflowError
from warrener.core.field_types import sanitize_for_storage
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import dump_json, parse_json_object
from warrener.core.run_states import FINAL_RUN_STATES, RunState, RunTransition
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import (
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    DeferredWaitType,
    SkipReason,
    TaskFlag,
    TaskState,
    TaskTransition,
)
from warrener.db.rows.run_commands import (
    CHANGED_FIELD,
    REOPENING_ACTIONS,
    RunCommand,
    get_operator_cancel_detail,
)
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.messages.submissions import CancelRunsMessage
from warrener.workflows.planning.run_admission import get_run_context
from warrener.workflows.planning.unresolved_spec import list_switch_cases
from warrener.workflows.scheduling_policy import describe_max_priority
from warrener_services.scheduler.lifecycle import admission
from warrener_services.scheduler.lifecycle.cancellation import cancel_task
from warrener_services.scheduler.lifecycle.drivers import check_driver_command, handle_drive
from warrener_services.scheduler.lifecycle.expansion import LARGE_RUN_TASKS
from warrener_services.scheduler.lifecycle.file_requests import IRREPRODUCIBLE_FIELD
from warrener_services.scheduler.lifecycle.pausing import (
    end_pause,
    pause_run,
    release_held_tasks,
    release_task,
    resume_run,
    start_pause,
)
from warrener_services.scheduler.lifecycle.priorities import get_max_priority, set_priority
from warrener_services.scheduler.lifecycle.rerun import (
    InvalidStateError,
    RunGraph,
    add_parent_maps,
    load_run_graph,
    reject_active_tasks,
    reject_removed_items,
    reopen_tasks,
    select_fresh_maps,
)
from warrener_services.scheduler.lifecycle.run_completion import propagate_task_results, request_halt
from warrener_services.scheduler.lifecycle.site_pinning import rekey_ready_tasks
from warrener_services.scheduler.lifecycle.successors import approve_task, is_idle
from warrener_services.scheduler.lifecycle.turns import interrupt_driver
from warrener_services.scheduler.state.corrupt_rows import find_row_fault
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.tick.tick import Tick

CANCEL_BATCH_SIZE = 1_000
"""The maximum number of a run's tasks that one tick loads and cancels, in addition to those already in memory."""
_WITHDRAWN_MESSAGE = "the run was cancelled before it could resume"

_TASK_REOPENING_ACTIONS = frozenset({"rerun", "skip", "change"})
"""Commands that may reopen finished tasks. The results of the current tick must be propagated before they execute."""


def handle_command(tick: Tick, command: RunCommand) -> bool:
    """Execute a run command as far as the run's state allows, and return whether the command is complete."""
    run = tick.runs.get_for_update(command.run)
    if run is None:
        return True
    if _must_wait_for_commit(tick, run, command):
        tick.state.schedule_poll(tick.now)
        return False
    if command.action in _TASK_REOPENING_ACTIONS and (problem := check_driver_command(tick, run, command)):
        tick.audit_command(command, problem)
        if run.rerun_pending:  # The scheduler has asked for this rerun, and the run cannot go on without it.
            tick.runs.set_rerun_pending(run, is_pending=False)
            _fail_run(tick, run, f"{command.reason}, but {problem}")
        return True
    if command.action in _TASK_REOPENING_ACTIONS and tick.tasks.finished:
        propagate_task_results(tick)
    if command.action in REOPENING_ACTIONS and run.is_finished:
        return _restart(tick, run, command)
    if run.previous_state is not None and command.action in _TASK_REOPENING_ACTIONS:
        return _continue_restart(tick, run, command)
    return _start_command(tick, run, command)


def _restart(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Execute a command that restarts a finished run, or queue it if a quota or run limit is full.

    Returns:
        Whether the command is complete.
    """
    admission.queue_restart(tick, run)
    if run.previous_state is None:
        return _start_command(tick, run, command)
    if admission.is_admitted(tick, run):
        done = _start_admitted_command(tick, run, command)
    elif run.is_finished:
        tick.audit_command(command, "it was superseded by a newer run with the same `concurrency` key")
        done = True
    elif problem := _dry_run(tick, run, command):
        tick.runs.unqueue(run)
        tick.audit_command(command, problem)
        done = True
    else:
        return _defer_command(tick, command)
    if run.is_finished:
        tick.runs.ended.append(run)  # Release the admission slots that the run was given.
    return done


def _continue_restart(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Handle a command for a run that is queued to restart, and return whether the command is complete.

    Such commands wait until the run is admitted, and then execute in order.
    """
    if run.blocked is not False:
        if (priority := json.loads(command.detail or "{}").get("priority")) is not None:
            run.queue_priority = min(
                priority, tick.config_files.get_user_max_priority(command.actor or run.owner, run.project)
            )
        return _defer_command(tick, command)
    if any(other.deferred and other.id < command.id for other in tick.tx.commands.list_by_run(run.id)):
        return False
    done = _start_admitted_command(tick, run, command)
    if run.is_finished:
        tick.runs.abandon_restart(run)
    return done


def _start_admitted_command(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Execute a command on a run that has left the queue to restart, and return whether the command is complete.

    A pause that was requested while the run was queued stays in effect.
    """
    was_paused = run.paused_at is not None
    tick.runs.unqueue(run)
    done = _start_command(tick, run, command)
    if was_paused and run.id in tick.state.runs.expansions:
        # Writing the last chunk ends the pause, so the run must be paused again afterwards.
        tick.add_command(run.id, "pause")
    elif run.is_reopening and run.id not in tick.state.runs.expansions:
        end_pause(tick, run)
    return done


def _defer_command(tick: Tick, command: RunCommand) -> bool:
    tick.runs.deferred_commands[command.id] = True
    tick.state.schedule_poll(tick.now)  # Later commands for this run were waiting for this one.
    return False


def _dry_run(tick: Tick, run: RunRow, command: RunCommand) -> str | None:
    """Try a restart command without committing it, and return why it would be refused, or None.

    The user then gets the error now, instead of after the run has waited in the queue.
    """
    if run.tasks > LARGE_RUN_TASKS or any(other.id == run.id for other in tick.runs.ended):
        return None  # A dry run would take too long, or the run's final state is not committed yet.
    scratch = Tick(SchedulerState(epochs=tick.state.epochs), tick.config, tick.tx, tick.now)
    scratch.current_row = tick.current_row
    stored_run = scratch.runs.get_for_update(run.id)
    if stored_run is not None:
        execute_command(scratch, stored_run, command)
    tick.cost.planning += scratch.cost.planning
    tick.cost.evaluation += scratch.cost.evaluation
    return next((other.problem for other in scratch.changes.commands.audit_entries if other.problem), None)


def _start_command(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    if _needs_chunked_reopen(run, command):
        start_pause(tick, run)  # No task may start until all chunks are written.
        tick.runs.expand_in_chunks(run, command)
        return False
    return execute_command(tick, run, command)


def _must_wait_for_commit(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Return whether a command must wait until this tick's new or reopened tasks of the run are committed."""
    if command.action == "cancel":
        return run.id in tick.changes.workers.cleared_crash_counts
    return run.id in tick.runs.expanded


def _needs_chunked_reopen(run: RunRow, command: RunCommand) -> bool:
    is_large = run.state in FINAL_RUN_STATES and run.tasks > LARGE_RUN_TASKS
    return is_large and command.action in REOPENING_ACTIONS


def execute_command(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Call a command's handler, record the result in the audit log, and return whether the command is complete."""
    problem = None
    try:
        if not _COMMAND_HANDLERS[command.action](tick, run, command):
            return False
    except InvalidStateError as error:
        problem = sanitize_for_storage(str(error))  # The message may quote user input.
    if command.action == "rerun":
        tick.runs.set_rerun_pending(run, is_pending=False)
    if command.action not in ("release", "rekey", "admit", "drive"):
        tick.audit_command(command, problem)
    return True


def handle_cancel_runs(tick: Tick, message: CancelRunsMessage) -> None:
    """Cancel the listed runs that belong to the sender. A run that cannot be cancelled in this tick gets a command."""
    for run in tick.tx.runs.load(message.runs).values():
        if run.owner != message.owner:
            continue
        detail = get_operator_cancel_detail(run)
        waits = tick.is_full or run.is_reopening or run.previous_state is not None or run.rerun_pending
        if waits or not tick.state.owns(run.shard) or not cancel_run(tick, run.id, message.reason, detail):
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
    cancel_all, by_operator = bool(options.get("everything")), bool(options.get("by_operator"))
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
        is_cleaning_up = row.policy.is_driver and not cancel_all and interrupt_driver(tick, row, reason)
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
        return run.state != RunState.ACCEPTED or run.previous_state is not None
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
    if row.wait_type is not DeferredWaitType.APPROVAL:
        raise InvalidStateError(f"{row.name} is {row.state}, and is not waiting for approval")
    if tick.fail_if_corrupt(row):
        return True
    if command.action == "approve" and row.kind == TaskKind.APPROVE:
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


def _load_complete_graph(tick: Tick, run: RunRow) -> RunGraph:
    """Load a run's graph in order to reopen some of its tasks.

    Raises:
        InvalidStateError: If the run is active and too large for one tick, or retention has deleted some of its tasks.
    """
    if run.state not in FINAL_RUN_STATES and run.tasks > LARGE_RUN_TASKS:
        raise InvalidStateError(
            f"the run has {run.tasks:,} tasks; in a run with more than {LARGE_RUN_TASKS:,}, "
            "tasks can be rerun only after the run has finished"
        )
    graph = load_run_graph(tick, run)
    if len(graph.rows) < run.tasks:
        raise InvalidStateError("the run is being deleted")
    return graph


def _handle_rerun(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Rerun a run's unsuccessful tasks or the named tasks, with or without their downstream tasks.

    The tasks whose inputs the gateway has found changed run again too. They and their downstream tasks use the cache.
    """
    detail = json.loads(command.detail or "{}")
    if run.state in (RunState.ACCEPTED, RunState.CANCELLING):
        raise InvalidStateError(f"the run is {run.state}")
    has_failed = run.state in (RunState.FAILED, RunState.CANCELLED)
    if has_failed and not run.tasks:  # The run finished before it was expanded into tasks.
        run.blocked = None if run.concurrency is None else False  # The run has already passed admission for this rerun.
        tick.runs.transition(run, RunTransition.REPLAN)
        return True
    graph = _load_complete_graph(tick, run)
    named = _resolve_task_numbers(graph, detail.get("tasks", []))
    if detail.get(IRREPRODUCIBLE_FIELD):
        return _rerun_irreproducible(tick, run, graph)
    reject_removed_items(tick, graph, named)
    skip_downstream = bool(detail.get("skip_downstream"))
    roots = named or graph.retry_roots
    rerun = named if skip_downstream else graph.collect_downstream(roots)
    rerun, partial_maps = (
        add_parent_maps(graph, rerun, skip_downstream=skip_downstream) if named else (rerun, set[int]())
    )
    # A cancelled run continues as it would have, with cached results.
    is_resumed = not named and RunState.CANCELLED in (run.state, run.previous_state)
    fresh = select_fresh_maps(graph, rerun, named) if rerun and detail.get("fresh_items") else set[int]()
    changed = {*detail.get(CHANGED_FIELD, ())} & graph.rows.keys()
    forced = set[int]() if is_resumed or (changed and not named) else rerun
    if changed:
        fresh |= {n for n in changed if graph.rows[n].for_each}
        rerun, maps = add_parent_maps(graph, rerun | graph.collect_downstream(changed))
        partial_maps |= maps
    if not rerun:
        raise InvalidStateError("the run has no failed tasks; name the tasks to rerun, for example with `--from TASK`")
    if skip_downstream:
        rerun = forced = _expand_isolated_rerun(graph, rerun, named)
    busy = graph.list_active(rerun)
    if not detail.get("cancel"):
        reject_active_tasks(busy, "wait for it to finish, or stop it first with `--cancel`")
    if not _stop_for_rerun(tick, run, graph, rerun, busy):
        return False  # Try again after the active tasks have stopped.
    reopen_tasks(
        tick, run, graph, rerun, fresh_maps=fresh, partial_maps=partial_maps, named=named | changed, forced=forced
    )
    return True


def _stop_for_rerun(tick: Tick, run: RunRow, graph: RunGraph, rerun: set[int], busy: list[TaskRow]) -> bool:
    """Cancel the active tasks among those to rerun, and return whether the rerun can begin now."""
    for row in busy:
        has_started = row.parent is None or graph.rows[row.parent].state is TaskState.DEFERRED
        if row.state is not TaskState.CANCELLING and not (row.policy.is_teardown and has_started):
            cancel_task(tick, row, "it is being rerun")
    if busy or graph.depends_on_cancelling(rerun):
        tick.runs.set_rerun_pending(run, is_pending=True)
        return False
    return True


def _rerun_irreproducible(tick: Tick, run: RunRow, graph: RunGraph) -> bool:
    """Rerun the tasks whose temporary outputs came out differently. The tasks downstream may still be cached."""
    if not (named := graph.irreproducible):
        return True  # Another command has already rerun them.
    rerun, partial_maps = add_parent_maps(graph, graph.collect_downstream(named))
    if not _stop_for_rerun(tick, run, graph, rerun, graph.list_active(rerun)):
        return False
    for n in named:
        tick.tasks.set_flag(graph.rows[n], TaskFlag.FORCED)
    reopen_tasks(tick, run, graph, rerun, partial_maps=partial_maps, named=named)
    return True


def _fail_run(tick: Tick, run: RunRow, reason: str) -> None:
    run.outcome = RunState.FAILED
    request_halt(tick, run, reason, include_running=True)


def _expand_isolated_rerun(graph: RunGraph, rerun: set[int], named: set[int]) -> set[int]:
    """Return the tasks to rerun without their downstream tasks, adding the `finally` tasks.

    Raises:
        InvalidStateError: If a downstream task is still active.
    """
    rerun = rerun if graph.are_all_final_tasks(rerun) else rerun | graph.final_tasks
    downstream = graph.collect_downstream(named) - rerun
    if using := graph.list_active(downstream) or graph.list_early_readers(rerun, downstream):
        advice = "wait for it to finish, or rerun both with `--from` and `--cancel`"
        raise InvalidStateError(
            f"{using[0].name} is {using[0].state}, and is downstream of a task that would be rerun; {advice}"
        )
    return rerun


def _handle_change(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Change the priority of an unfinished run or of one of its tasks, or the parameters of a queued run."""
    detail = json.loads(command.detail or "{}")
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
    priority, rows = detail["priority"], [row for row in current.values() if find_row_fault(row) is None]
    if detail.get("tasks"):
        task = _get_named_task(tick, run, command)
        if task.state in IN_FLIGHT_STATES or task.state in FINAL_TASK_STATES:
            raise InvalidStateError(f"{task.name} is {task.state}, so its priority no longer matters")
        rows = [row for row in rows if task.n in (row.n, row.parent)]
    for row in rows:
        if priority > (maximum := get_max_priority(tick, row)):
            raise InvalidStateError(f"{priority} exceeds the maximum priority of the class of {row.name}: {maximum}")
    if not detail.get("tasks"):
        run.priority, run.revised = priority, True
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
    params = {**json.loads(run.params), **detail.get("params", {})}
    changed = replace(run, params=dump_json(params), priority=detail.get("priority", run.priority))
    try:
        definition = tick.runs.load_definition(run.digest, text)
        budget = tick.cost.new_evaluation_budget()
        tick.prepare_plan(definition.plan(json.loads(changed.params), run=get_run_context(changed), eval_budget=budget))
        if run.concurrency is not None and "params" in detail:
            key = definition.get_concurrency_key(params, get_run_context(run), tick.cost.new_evaluation_budget())
            if f"{run.project}/{key}" != run.concurrency:
                raise InvalidStateError("this would alter its `concurrency` key; cancel it, and submit a new run")
    except InvalidWorkflowError as error:
        raise InvalidStateError(str(error)) from error
    run.params, run.priority, run.revised = changed.params, changed.priority, True
    run.queue_priority = admission.get_queue_priority(tick, run)
    tick.runs.mark_dirty(run)


def _handle_throttle(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Change the `max_parallel` with which a run was submitted. For a finished run, it applies to later reruns."""
    if run.max_parallel is None:
        raise InvalidStateError("it was submitted without `max_parallel`, so its active tasks are not counted")
    run.max_parallel, run.revised = json.loads(command.detail or "{}")["max_parallel"], True
    tick.runs.mark_dirty(run)
    if run.state in (RunState.RUNNING, RunState.CANCELLING):
        tick.throttles.update_limits(run)
    else:
        tick.state.runs.throttles.pop(run.id, None)
    return True


def _handle_skip(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Mark a task as skipped, or as succeeded with a given output, and continue the run from there."""
    detail = json.loads(command.detail or "{}")
    if run.state in (RunState.ACCEPTED, RunState.CANCELLING):
        raise InvalidStateError(f"the run is {run.state}")
    row = _get_named_task(tick, run, command)
    if row.state in (*IN_FLIGHT_STATES, TaskState.SUCCEEDED, TaskState.SKIPPED, TaskState.DEFERRED) and not is_idle(
        row
    ):
        raise InvalidStateError(f"only a waiting or failed task can be skipped; the state of {row.name} is {row.state}")
    if row.kind == TaskKind.SWITCH and detail.get("succeeded"):
        _validate_switch_case(row, detail.get("output"))
    as_succeeded = {"output": json.dumps(detail.get("output"))} if detail.get("succeeded") else None
    if row.state in FINAL_TASK_STATES:
        graph = _load_complete_graph(tick, run)
        reject_removed_items(tick, graph, [row.n])
        ended, (rerun, partial_maps) = graph.rows[row.n], add_parent_maps(graph, graph.collect_downstream({row.n}))
        reject_active_tasks(graph.list_active(rerun))
        if graph.depends_on_cancelling(rerun):
            return False
        overrides = {row.n: lambda: _skip_task(tick, ended, as_succeeded)}
        reopen_tasks(tick, run, graph, rerun, overrides=overrides, partial_maps=partial_maps)
    else:
        if run.final_task_count is not None and row.policy.is_finally:
            run.final_task_count = run.final_task_count - 1 or None
        _skip_task(tick, row, as_succeeded)
    return True


def _validate_switch_case(switch: TaskRow, output: Any) -> None:
    """Raise `InvalidStateError` if the output is not a case of the switch, as every branch would be skipped."""
    cases = list_switch_cases(json.loads(switch.spec))
    if output not in cases:
        raise InvalidStateError(
            f"{switch.name} is a switch, so its output must be one of its cases: {dump_json(cases[:20])}"
        )


def _skip_task(tick: Tick, row: TaskRow, as_succeeded: Mapping[str, Any] | None) -> None:
    if row.state is TaskState.READY:
        tick.transition(row, TaskTransition.HOLD, due_at=None)
    elif is_idle(row):
        tick.transition(row, TaskTransition.UNDEFER, cause=None, message=None)
    if as_succeeded is not None:
        tick.transition(row, TaskTransition.RESOLVE, **as_succeeded)
    else:
        tick.transition(row, TaskTransition.SKIP, cause=SkipReason.REQUESTED, message="a user skipped it")


def _get_named_task(tick: Tick, run: RunRow, command: RunCommand) -> TaskRow:
    """Return the single task that a command names.

    Raises:
        InvalidStateError: If the run has no such task.
    """
    (name,) = json.loads(command.detail or "{}")["tasks"]
    recent = [row for row in tick.tasks.list_changed_in_run(run.id) if row.name == name]
    stored = [TaskRef(run.id, n) for n in tick.tx.tasks.get_numbers_by_name(run.id, [name]).values()]
    for row in (*recent, *map(tick.tasks.get_current, tick.tx.tasks.load(stored).values())):
        return row
    raise InvalidStateError(f"it has no task {name}")


def _resolve_task_numbers(graph: RunGraph, names: list[str]) -> set[int]:
    by_name = {row.name: n for n, row in graph.rows.items()}
    if unknown := [name for name in names if name not in by_name]:
        raise InvalidStateError(f"it has no task {unknown[0]}")
    return {by_name[name] for name in names}


def _handle_cancel(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    if run.previous_state is not None:
        admission.withdraw_restart(tick, run, before=command.id)
        return True
    if run.rerun_pending:
        _reject_earlier_restarts(tick, run, command)
        tick.runs.set_rerun_pending(run, is_pending=False)
    # A cancel only gets here during a chunked reopening if planning the chunks has failed.
    if run.is_reopening and not _withdraw_reopening(tick, run, command):
        return False
    return cancel_run(tick, run.id, command.reason, command.detail)


def _reject_earlier_restarts(tick: Tick, run: RunRow, cancel: RunCommand) -> None:
    for other in tick.tx.commands.list_by_run(run.id):
        if other.id < cancel.id and other.action in REOPENING_ACTIONS and other.id not in tick.changes.commands.done:
            tick.reject_command(other, _WITHDRAWN_MESSAGE)


def _withdraw_reopening(tick: Tick, run: RunRow, cancel: RunCommand) -> bool:
    """Cancel the half-written restart of a large finished run, and return whether that is complete.

    Tasks that were already reopened are cancelled. The run keeps its final state and task counts.
    """
    _reject_earlier_restarts(tick, run, cancel)
    rows, is_complete = _list_cancellable_tasks(tick, run, CANCEL_BATCH_SIZE)
    for row in rows:
        tick.tasks.cancel_in_finished_run(row)
        row.cause, row.message, row.finished_at = FailureCause.CANCELLED, _WITHDRAWN_MESSAGE, tick.now
    if is_complete:
        end_pause(tick, run)
    return is_complete


_COMMAND_HANDLERS: Mapping[str, Callable[[Tick, RunRow, RunCommand], bool]] = {
    "cancel": _handle_cancel,
    "rerun": _handle_rerun,
    "skip": _handle_skip,
    "change": _handle_change,
    "throttle": _handle_throttle,
    "drive": handle_drive,
    "approve": _handle_approval,
    "reject": _handle_approval,
    "halt": _handle_halt,
    "rekey": rekey_ready_tasks,
    "admit": admission.handle_admit,
    "pause": lambda tick, run, _: pause_run(tick, run),
    "resume": lambda tick, run, _: resume_run(tick, run),
    "release": lambda tick, run, _: run.state in FINAL_RUN_STATES or release_held_tasks(tick, run),
}
