"""Executes run commands, such as cancel, rerun, skip and approve, and records their audit entries.

A run command is a database row that the gateway or a scheduler writes. A handler returns True when the command is
complete. If it returns False, the row stays, and a later tick calls the handler again.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from warrener.core.errors import FailureCause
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
    REOPENING_ACTIONS,
    RunCommand,
    get_operator_cancel_detail,
)
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow, has_active_child_run
from warrener.messages.submissions import CancelRunsMessage
from warrener.workflows.planning.unresolved_spec import list_switch_cases
from warrener_services.scheduler.lifecycle import admission
from warrener_services.scheduler.lifecycle.cancellation import cancel_task
from warrener_services.scheduler.lifecycle.child_runs import halt_child, resume_child
from warrener_services.scheduler.lifecycle.drivers import find_driver, handle_drive
from warrener_services.scheduler.lifecycle.environments import pin_environment
from warrener_services.scheduler.lifecycle.expansion import LARGE_RUN_TASKS
from warrener_services.scheduler.lifecycle.pausing import (
    end_pause,
    pause_run,
    release_held_tasks,
    release_task,
    resume_run,
    start_pause,
)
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
from warrener_services.scheduler.lifecycle.revision import (
    apply_latest_specs,
    build_generated_revision,
    reject_large_run,
    remove_outdated_tasks,
    revise_run,
    revise_unstarted,
)
from warrener_services.scheduler.lifecycle.run_completion import propagate_task_results
from warrener_services.scheduler.lifecycle.site_pinning import rekey_ready_tasks
from warrener_services.scheduler.lifecycle.successors import approve_task, is_idle
from warrener_services.scheduler.lifecycle.temporary_outputs import IRREPRODUCIBLE_FIELD
from warrener_services.scheduler.state.scheduler_state import SchedulerState
from warrener_services.scheduler.tick.tick import Tick

CANCEL_BATCH_SIZE = 1_000
"""The maximum number of a run's tasks that one tick loads and cancels, in addition to those already in memory."""
_WITHDRAWN_MESSAGE = "the run was cancelled before it could resume"

_TASK_REOPENING_ACTIONS = frozenset({"rerun", "skip", "change", "add"})
"""Commands that may reopen finished tasks. The results of the current tick must be propagated before they execute."""


def handle_command(tick: Tick, command: RunCommand) -> bool:
    """Execute a run command as far as the run's state allows, and return whether the command is complete."""
    run = tick.runs.get_for_update(command.run)
    if run is None:
        return True
    if _must_wait_for_commit(tick, run, command):
        tick.state.schedule_poll(tick.now)
        return False
    if command.action in _TASK_REOPENING_ACTIONS and (driver := find_driver(tick, run)) is not None:
        tick.audit_command(command, f"{driver.name} decides which of its tasks run; start that program again instead")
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
            run.queue_priority = priority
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
        return run.id in tick.runs.revised_edges or run.id in tick.changes.workers.cleared_crash_counts
    return run.id in tick.runs.revised_edges or run.id in tick.runs.expanded


def _needs_chunked_reopen(run: RunRow, command: RunCommand) -> bool:
    is_large = run.state in FINAL_RUN_STATES and run.tasks > LARGE_RUN_TASKS
    return is_large and command.action in REOPENING_ACTIONS and "digest" not in json.loads(command.detail or "{}")


def execute_command(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Call a command's handler, record the result in the audit log, and return whether the command is complete."""
    problem = None
    try:
        if not _COMMAND_HANDLERS[command.action](tick, run, command):
            return False
    except InvalidStateError as error:
        problem = sanitize_for_storage(str(error))  # The message may quote user input.
    remove_outdated_tasks(tick, run)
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
    # Cancelling ends a pause, so that `finally` tasks can start. A pause of the parent run still applies.
    if run.paused_at is not None and (by_operator or cancel_all or run.parent not in tick.state.runs.paused):
        end_pause(tick, run)
    is_expanded = run.state != RunState.ACCEPTED
    if is_expanded:
        tick.runs.transition(run, RunTransition.CANCEL)
    rows, is_complete = _list_cancellable_tasks(tick, run, CANCEL_BATCH_SIZE)
    for row in rows:
        # Even a second cancellation spares `finally` tasks that are still waiting for the other tasks.
        waits = run.final_task_count is not None and row.policy.is_finally
        if waits or (row.policy.is_teardown and not cancel_all):
            release_task(tick, row)  # The pause may have held this task.
        else:
            cancel_task(tick, row, reason, include_teardown=cancel_all)
        if has_active_child_run(row) and run.paused_at is None:
            resume_child(tick, row)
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
    rows, is_complete = _list_cancellable_tasks(
        tick, run, CANCEL_BATCH_SIZE + busy + len(tick.tx.runs.list_active_children(run.id))
    )
    rows = [row for row in rows if not row.policy.is_teardown]
    if not cancel_all:
        for row in filter(has_active_child_run, rows):
            halt_child(tick, row, command.reason)
        rows = [
            row
            for row in rows
            if row.state not in IN_FLIGHT_STATES
            and not has_active_child_run(row)
            and row.wait_type is not DeferredWaitType.CALLBACK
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


def _load_complete_graph(tick: Tick, run: RunRow) -> RunGraph | None:
    """Return a run's task graph, or None if tasks are missing because it is being archived or expanded."""
    graph = load_run_graph(tick, run)
    return None if len(graph.rows) < run.tasks else graph


def _handle_rerun(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Rerun a run's unsuccessful tasks or the named tasks, with or without their downstream tasks."""
    detail = json.loads(command.detail or "{}")
    if run.state in (RunState.ACCEPTED, RunState.CANCELLING):
        raise InvalidStateError(f"the run is {run.state}")
    has_failed = run.state in (RunState.FAILED, RunState.CANCELLED)
    if "digest" in detail:
        reject_large_run(run)
    elif has_failed and not run.tasks:  # The run finished before it was expanded into tasks.
        run.blocked = None if run.concurrency is None else False  # The run has already passed admission for this rerun.
        tick.runs.transition(run, RunTransition.REPLAN)
        return True
    _reject_large_active_run(run)
    graph = _load_complete_graph(tick, run)
    if graph is None:
        raise InvalidStateError("the run is being archived or deleted")
    named = _resolve_task_numbers(graph, detail.get("tasks", []))
    if detail.get(IRREPRODUCIBLE_FIELD):
        return _rerun_irreproducible(tick, run, graph)
    if "digest" in detail:
        revise_run(tick, run, graph, detail, rerun=named or graph.retry_roots)
        return True
    reject_removed_items(tick, graph, named)
    skip_downstream = bool(detail.get("skip_downstream"))
    roots = named or graph.retry_roots or (graph.result_setters if has_failed else set())
    rerun = named if skip_downstream else graph.collect_downstream(roots)
    rerun, partial_maps = (
        add_parent_maps(graph, rerun, skip_downstream=skip_downstream) if named else (rerun, set[int]())
    )
    if not rerun:
        raise InvalidStateError("the run has no failed tasks; name the tasks to rerun, for example with `--from TASK`")
    if skip_downstream:
        rerun = _expand_isolated_rerun(graph, rerun, named)
    fresh = select_fresh_maps(graph, rerun, named) if detail.get("fresh_items") else ()
    busy = graph.list_active(rerun)
    if not detail.get("cancel"):
        reject_active_tasks(busy, "wait for it to finish, or stop it first with `--cancel`")
    if not _stop_for_rerun(tick, run, graph, rerun, busy):
        return False  # Try again after the active tasks have stopped.
    respecified = apply_latest_specs(tick, run, graph, rerun, fresh)
    # A cancelled run continues as it would have, with cached results.
    is_resumed = not named and RunState.CANCELLED in (run.state, run.previous_state)
    reopen_tasks(
        tick, run, graph, rerun, respecified=respecified, partial_maps=partial_maps, named=named, force=not is_resumed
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
    respecified = apply_latest_specs(tick, run, graph, rerun, ())
    reopen_tasks(tick, run, graph, rerun, respecified=respecified, partial_maps=partial_maps, named=named)
    return True


def _expand_isolated_rerun(graph: RunGraph, rerun: set[int], named: set[int]) -> set[int]:
    """Return the tasks to rerun without their downstream tasks, adding the `finally` tasks.

    Raises:
        InvalidStateError: If a downstream task is still active.
    """
    rerun = rerun if graph.are_all_final_tasks(rerun) else rerun | graph.final_tasks
    downstream = graph.collect_downstream(named) - rerun
    if using := graph.list_active(downstream):
        advice = "wait for it to finish, or rerun both with `--from` and `--cancel`"
        raise InvalidStateError(
            f"{using[0].name} is {using[0].state}, and is downstream of a task that would be rerun; {advice}"
        )
    return rerun


def _handle_change(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Apply a new definition, new parameters or a new priority to an unfinished run."""
    if run.state == RunState.ACCEPTED and not run.tasks and run.id not in tick.state.runs.expansions:
        revise_unstarted(tick, run, json.loads(command.detail or "{}"))
        return True
    reject_large_run(run)
    graph = _load_complete_graph(tick, run)
    if graph is None or run.state != RunState.RUNNING:
        raise InvalidStateError(f"the run is {run.state}")
    revise_run(tick, run, graph, json.loads(command.detail or "{}"))
    return True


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


def _handle_rescue(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Mark the tasks that an earlier run completed as succeeded in this new run, and start the remaining tasks."""
    if run.state in FINAL_RUN_STATES:
        return True
    if run.state == RunState.ACCEPTED:
        return _defer_command(tick, command) if run.blocked else False
    if run.state == RunState.RUNNING and run.paused_at is None:
        # An earlier tick has copied the results and released the first batch of tasks.
        return release_held_tasks(tick, run)
    rows = {row.name: tick.tasks.get_current(row) for row in tick.tx.tasks.list_by_run(run.id)}
    if len(rows) < run.tasks:
        return False  # Some of the run's tasks are not in the database yet.
    detail = json.loads(command.detail or "{}")
    for name in rows.keys() & detail.get("pinned", ()):
        pin_environment(tick, rows[name], detail["pinned"][name])
    for name, output in detail["done"].items():
        row = rows.get(name)
        # A map or an approval may already be open. That has had no effect, because the run is paused.
        if row is not None and row.state in (TaskState.WAITING, TaskState.DEFERRED) and not row.policy.is_finally:
            _skip_task(tick, row, {"output": dump_json(output), "message": None})
    return resume_run(tick, run)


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
    revision = build_generated_revision(tick, run, row, detail.get("output")) if as_succeeded else None
    if row.state in FINAL_TASK_STATES:
        _reject_large_active_run(run)
        graph = _load_complete_graph(tick, run)
        if graph is None:
            raise InvalidStateError("the run is being archived or deleted")
        reject_removed_items(tick, graph, [row.n])
        ended, (rerun, partial_maps) = graph.rows[row.n], add_parent_maps(graph, graph.collect_downstream({row.n}))
        reject_active_tasks(graph.list_active(rerun))
        if graph.depends_on_cancelling(rerun):
            return False
        overrides = {row.n: lambda: _skip_task(tick, ended, as_succeeded)}
        if revision is None:
            respecified = apply_latest_specs(tick, run, graph, rerun, skipped=row.n)
            reopen_tasks(
                tick, run, graph, rerun, overrides=overrides, respecified=respecified, partial_maps=partial_maps
            )
        else:
            revise_run(tick, run, graph, revision, rerun, overrides=overrides)
    else:
        if revision is not None:
            tick.tasks.mark_dirty(row)  # This makes the graph use this row object instead of loading a copy.
            revise_run(tick, run, load_run_graph(tick, run), revision)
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


def _reject_large_active_run(run: RunRow) -> None:
    """Raise `InvalidStateError` if a run is unfinished and too large for its tasks to be reopened in one tick."""
    if run.state not in FINAL_RUN_STATES and run.tasks > LARGE_RUN_TASKS:
        raise InvalidStateError(
            f"the run has {run.tasks:,} tasks; in a run with more than {LARGE_RUN_TASKS:,}, "
            "tasks can be rerun only after the run has finished"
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
    "add": _handle_change,
    "rescue": _handle_rescue,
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
