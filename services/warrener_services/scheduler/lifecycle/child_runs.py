"""Child runs (sub-workflows): a `workflow` task starts another run, waits for it, and takes its result."""

from __future__ import annotations

import json
from datetime import timedelta

from warrener.core.errors import FailureCause, InvalidWorkflowError, TaskFailedError
from warrener.core.ids import TaskRef, new_run_id
from warrener.core.json_utils import dump_json
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.core.task_kinds import MAX_OUTPUT_BYTES
from warrener.core.task_states import TaskState, TaskTransition
from warrener.db.rows.run_commands import CANCEL_ALL_DETAIL, CommandAction, NewRunCommand, RunCommand
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.messages.base import MAX_PARALLEL
from warrener.messages.submissions import RunSubmission
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.scheduling.retries import compute_retry_delay
from warrener.workflows.planning.definition import MAX_TOTAL_TASKS, WorkflowDefinition
from warrener.workflows.planning.generated_tasks import is_extension_of
from warrener.workflows.planning.run_admission import SubmissionPlanner, build_run_row, get_run_context
from warrener.workflows.planning.task_results import PREVIEW_ALLOWANCE
from warrener_services.scheduler.lifecycle.attempt_specs import build_attempt_policy, render_next_spec
from warrener_services.scheduler.lifecycle.datasets import succeed_task
from warrener_services.scheduler.lifecycle.expansion import expand_run, is_large_plan
from warrener_services.scheduler.lifecycle.linked_runs import find_continued_child
from warrener_services.scheduler.lifecycle.loops import repeat_if_needed
from warrener_services.scheduler.lifecycle.waits import is_forced
from warrener_services.scheduler.tick.tick import Tick

_COST_PER_RUN, _COST_PER_TASK = 1_500_000, 50_000
"""The evaluation cost of creating a run and a task. One unit of cost is the time to scan one character."""
PARENT_RERUN_REASON = "its parent task is being rerun"
_RECHECK_DELAY = timedelta(seconds=1)
_RETRYABLE_STATES = frozenset({RunState.FAILED, RunState.CANCELLED})
_ACTIVE_STATES = frozenset({RunState.ACCEPTED, RunState.RUNNING})


def start_child_run(tick: Tick, row: TaskRow) -> None:
    """Start the child run of a task. A retry of the same work resumes the previous child run.

    Raises:
        TaskFailedError: If the child run cannot be planned.
    """
    loaded = tick.tx.runs.get_child(row.ref)
    previous = None if loaded is None else tick.runs.get_current(loaded)
    resumes = row.policy.retries.child != "fresh"
    if previous is None:
        _create_child_run(tick, row)
    elif row.can_resume and previous.state in _ACTIVE_STATES:
        _defer_to_child(tick, row, previous)  # An operator has already retried the child run.
    elif _find_active_child(tick, row) is not None and not (row.can_resume and previous.state in FINAL_RUN_STATES):
        # An operator has restarted the previous child run. It must finish first, or its `finally` tasks could interfere
        # with the new run.
        _request_cancel(tick, previous, PARENT_RERUN_REASON)
        tick.set_timer(row, tick.now + _RECHECK_DELAY)
    elif not row.can_resume:
        _create_child_run(tick, row, previous)
    elif previous.state in _RETRYABLE_STATES and resumes and _has_same_work(tick, row, previous):
        tick.add_command(previous.id, "rerun", PARENT_RERUN_REASON)
        if _get_child_priority(tick, row) not in (None, previous.priority):
            propagate_priority_to_child(tick, row)
        _defer_to_child(tick, row, previous)
    elif previous.state == RunState.SUCCEEDED and (row.tries or _has_same_work(tick, row, previous)):
        # An operator has repaired the child run. It may be one iteration of a loop, so finish the task through the
        # usual path.
        _defer_to_child(tick, row, previous)
        finish_parent_task(tick, previous)
    else:
        _create_child_run(tick, row, previous)


def _defer_to_child(tick: Tick, row: TaskRow, child: RunRow) -> None:
    """Start a new attempt of a sub-workflow task, which stays deferred until its child run ends or it times out."""
    timeout_s = build_attempt_policy(tick, row).timeout_s
    due_at = None if timeout_s is None else tick.now + timedelta(seconds=timeout_s)
    tick.transition(
        row,
        TaskTransition.DEFER,
        child_run=child.id,
        cause=None,
        message=_format_child_message(child),
        due_at=due_at,
        attempt=row.attempt + 1,
        dispatched_at=tick.now,
        started_at=tick.now,
    )


def _get_child_priority(tick: Tick, row: TaskRow) -> int | None:
    """Return the priority for a task's child run, or None if the child's tasks keep their own priorities."""
    parent = tick.runs.read_many({row.run})[row.run]
    return None if parent.priority is None and row.priority == DEFAULT_PRIORITY else row.priority


def propagate_priority_to_child(tick: Tick, row: TaskRow) -> None:
    """Send a command that applies a task's current priority to its child run."""
    if (child := _find_active_child(tick, row)) is not None:
        detail = dump_json({"priority": row.priority, "is_inherited": True})
        tick.add_command(child.id, "change", "the priority of its parent task was changed", detail)


def on_parent_due(tick: Tick, row: TaskRow) -> None:
    """Handle the expired timer of a sub-workflow task: finish the task if that was postponed, or apply its timeout.

    After a timeout, the child run is cancelled, and the task fails once that run has finished.
    """
    loaded = tick.tx.runs.get_child(row.ref)
    assert loaded is not None, "the timer is set only when the child run is created"
    child = tick.runs.get_current(loaded)
    if child.state == RunState.SUCCEEDED and not tick.cpu.allows(row):
        return  # The task stays due, so a later tick handles it.
    tick.tasks.mark_dirty(row)
    # Restore the message, because due tasks are loaded without it.
    row.due_at, row.message = None, _format_child_message(child)
    if child.state == RunState.SUCCEEDED:
        finish_parent_task(tick, child)
        return
    timeout_s = build_attempt_policy(tick, row).timeout_s
    if timeout_s is None or row.dispatched_at is None:
        return  # An operator restarted the child run while the task's completion was postponed.
    if (timeout_at := row.dispatched_at + timedelta(seconds=timeout_s)) > tick.now:
        row.due_at = timeout_at
        return
    _request_cancel(tick, child, "its parent task timed out")
    if row.cause != FailureCause.CANCELLED:
        row.cause = FailureCause.TIMEOUT


def _has_same_work(tick: Tick, row: TaskRow, previous: RunRow) -> bool:
    """Return whether a previous child run matches the task's current spec.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if the task's spec cannot be rendered.
    """
    body = json.loads(render_next_spec(tick, row))
    has_same_params = json.loads(previous.params) == body.get("params", {})
    return has_same_params and _has_base_definition(tick, previous, _get_child_definition(tick, row, body["name"]))


def _has_base_definition(tick: Tick, run: RunRow, definition: WorkflowDefinition) -> bool:
    """Return whether a run uses this definition, ignoring the tasks that its own tasks have generated."""
    if definition.digest == run.digest:
        return True
    current = tick.runs.get_definition(run.digest)
    return current is not None and is_extension_of(json.loads(current), definition.definition)


def _get_child_definition(tick: Tick, row: TaskRow, workflow: str) -> WorkflowDefinition:
    """Return the workflow definition for a task's child run.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if the definition is missing or invalid.
    """
    parent = tick.runs.get_for_update(row.run)
    text = None if parent is None else tick.runs.get_definition(parent.digest)
    if parent is None or text is None:
        raise TaskFailedError(
            FailureCause.TEMPLATE, f"task '{row.name}': the definition of its run is missing from the database"
        )
    task = row.name.partition("[")[0]
    try:
        return tick.runs.load_definition(parent.digest, text).build_sub_workflow(
            task, workflow, json.loads(parent.params), get_run_context(parent), tick.cost.new_evaluation_budget()
        )
    except InvalidWorkflowError as error:
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}': {error}") from error


def _format_child_message(child: RunRow) -> str:
    """Return the status message of a task that is waiting for this child run."""
    return f"run {child.id}"


def _create_child_run(tick: Tick, row: TaskRow, previous: RunRow | None = None) -> None:
    body = json.loads(render_next_spec(tick, row))
    definition, parent = _get_child_definition(tick, row, body["name"]), tick.runs[row.run]
    request = RunSubmission(key="child", params=body.get("params", {}), priority=_get_child_priority(tick, row))
    child = build_run_row(
        parent.owner, definition, request, now=tick.now, shards=tick.config.shards, rng=tick.config.rng,
        project=parent.project,
    )  # fmt: skip
    child.submitted_by = parent.submitted_by
    child.shard = parent.shard  # The same scheduler must manage both runs.
    if previous is not None:  # The ID must increase, because a task's latest child run is the one with the greatest ID.
        child.accepted_at = max(tick.now, previous.accepted_at + timedelta(milliseconds=2))
    child.id = new_run_id(child.accepted_at, parent.shard, tick.config.rng)
    child.key, child.parent, child.parent_n = child.id, row.run, row.n
    child.logical_time, child.task_class = parent.logical_time, row.policy.task_class or None
    child.retry_class, child.target, child.check_inputs = row.policy.retry_class, parent.target, parent.check_inputs
    if parent.max_parallel is not None:  # The child shares the parent's limit, and needs no lower one of its own.
        child.max_parallel = MAX_PARALLEL
    child.force, child.continues = is_forced(tick, row) or None, find_continued_child(tick, row)
    planner = SubmissionPlanner(definition)
    try:
        plan = tick.prepare_plan(planner.plan(child, request.params))
    except InvalidWorkflowError as error:
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}': {error}") from error
    finally:
        tick.cost.evaluation += planner.cost
    tick.cost.evaluation += _COST_PER_RUN + _COST_PER_TASK * len(plan.tasks)
    if (total_tasks := _count_sibling_runs(tick, row) * len(plan.tasks)) > MAX_TOTAL_TASKS:
        message = f"if every enclosing item starts a child run of this size, the run would have {total_tasks:,} tasks"
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}': {message} (limit: {MAX_TOTAL_TASKS:,})")
    tick.runs.save_definition(definition)
    tick.runs.add(child)
    # This comes first, because the child's tasks share the slot that the parent task takes.
    _defer_to_child(tick, row, child)
    if is_large_plan(plan):
        tick.runs.expand_in_chunks(child)
    else:
        expand_run(tick, child, plan)


def _count_sibling_runs(tick: Tick, row: TaskRow) -> int:
    """Estimate how many child runs like this task's there are, by multiplying the sizes of all enclosing maps."""
    number, current = 1, row
    while True:
        if current.parent is not None:
            ref = TaskRef(current.run, current.parent)
            open_map = tick.state.maps.get(ref)
            number *= max(1, open_map.row.size if open_map is not None else tick.tx.maps.load([ref])[ref].size)
        run = tick.runs.get_for_update(current.run)
        if run is None or run.parent_task is None or number > MAX_TOTAL_TASKS:
            return number
        parent_tasks = tick.tx.tasks.load([run.parent_task])
        current = tick.tasks.get_current(*parent_tasks.values())


def finish_parent_task(tick: Tick, child: RunRow) -> None:
    """Finish the parent task of a finished child run, or retry that task if its retry policy allows."""
    ref = child.parent_task
    assert ref is not None
    row = tick.tasks.load([ref]).get(ref)
    if row is None or row.child_run != child.id:
        return  # The task is no longer waiting for this child run.
    # Like any other task, it succeeds if its work was done before the cancellation took effect.
    is_done = child.state == RunState.SUCCEEDED and not row.policy.repeats
    if row.cause == FailureCause.CANCELLED and not is_done:
        tick.transition(row, TaskTransition.CANCEL, message=f"its child run {child.id} was cancelled with it")
        return
    if tick.fail_if_corrupt(row):
        return
    if child.state == RunState.SUCCEEDED:
        _succeed_parent(tick, row, child)
        return
    cause, outcome = FailureCause.ERROR, "was cancelled" if child.state == RunState.CANCELLED else "has failed"
    if row.cause == FailureCause.TIMEOUT:
        cause, outcome = FailureCause.TIMEOUT, "exceeded this task's timeout and was cancelled"
    message = f"its child run {child.id} {outcome}"
    delay = compute_retry_delay(row.policy.retries, row.tries + 1, cause, tick.config.rng)
    if delay is None:
        tick.fail(row, cause, message, tries=row.tries + 1)
    else:
        tick.retry(row, delay, cause, message, None, worker=None)


def _succeed_parent(tick: Tick, row: TaskRow, child: RunRow) -> None:
    """Apply the result of a successful child run to its parent task.

    Many child runs can finish at the same time, so the CPU budget may postpone this to `on_parent_due`.
    """
    has_templates = row.policy.repeats or row.policy.uses_events
    if has_templates and not tick.cpu.allows(row):
        tick.tasks.mark_dirty(row)
        row.due_at = tick.now
        return
    with tick.cpu.step(row):
        output = _collect_child_outputs(tick, child)
        if not repeat_if_needed(tick, row, output):
            succeed_task(tick, row, TaskTransition.RESOLVE, cause=None, message=None, output=output)


def _collect_child_outputs(tick: Tick, child: RunRow) -> str:
    """Return JSON with a child run's ID and its task outputs by name. The outputs are omitted if they are too large."""
    if tick.tx.tasks.get_output_length(child.id) > PREVIEW_ALLOWANCE * MAX_OUTPUT_BYTES:
        return dump_json({"run": child.id})  # Avoid loading the outputs at all.
    rows = {row.ref: row for row in tick.tx.tasks.list_by_run(child.id, collapse_maps=True)}
    rows |= {row.ref: row for row in tick.tasks.finished if row.run == child.id and row.parent is None}
    numbers = {row.name: row.n for row in rows.values() if row.state is TaskState.SUCCEEDED}
    try:
        results = tick.get_upstream_results(child.id, {"task_numbers": numbers})
    except TaskFailedError:  # The outputs of a single map are already too large.
        return dump_json({"run": child.id})
    text = dump_json({"run": child.id, "outputs": {name: result["output"] for name, result in results.items()}})
    return text if len(text) <= MAX_OUTPUT_BYTES else dump_json({"run": child.id})


def stop_child(tick: Tick, row: TaskRow, reason: str | None, *, include_teardown: bool = False) -> bool:
    """Cancel a task's active child run, and return whether there is one. The task finishes when that run does."""
    child = _find_active_child(tick, row)
    if child is not None:
        _request_cancel(tick, child, reason, CANCEL_ALL_DETAIL if include_teardown else None)
        _cancel_when_child_ends(tick, row, child)
    return child is not None


def halt_child(tick: Tick, row: TaskRow, reason: str | None) -> None:
    """Stop a task's child run from starting more tasks, for `on_failure: stop`. The task is not retried."""
    if row.cause != FailureCause.CANCELLED and (child := _find_active_child(tick, row)) is not None:
        tick.add_command(child.id, "halt", reason)
        _cancel_when_child_ends(tick, row, child)


def _cancel_when_child_ends(tick: Tick, row: TaskRow, child: RunRow) -> None:
    """Make a deferred task wait only for the end of its child run, and count as cancelled then."""
    tick.tasks.mark_dirty(row)
    row.wait_type, row.child_run = None, child.id
    row.cause, row.message = FailureCause.CANCELLED, _format_child_message(child)


def resume_child(tick: Tick, row: TaskRow) -> None:
    """Resume a task's paused child run, so that the parent run can complete its cancellation."""
    child = _find_active_child(tick, row)
    if child is not None and (child.paused_at is not None or "pause" in _list_pending_actions(tick, child)):
        tick.add_command(child.id, "resume", "its parent run was cancelled")


def cancel_child(tick: Tick, row: TaskRow) -> None:
    """Cancel the child run of a cancelled task, if it is still active."""
    if (child := _find_active_child(tick, row)) is not None:
        _request_cancel(tick, child, None)


def _find_active_child(tick: Tick, row: TaskRow) -> RunRow | None:
    """Return a task's child run if it is active or about to be rerun, including one created in this tick."""
    for new in tick.runs.new.values():
        if new.parent_task == row.ref and new.state not in FINAL_RUN_STATES:
            return new
    loaded = tick.tx.runs.get_child(row.ref)
    child = None if loaded is None else tick.runs.get_current(loaded)
    return (
        child
        if child is not None and (child.state not in FINAL_RUN_STATES or "rerun" in _list_pending_actions(tick, child))
        else None
    )


def _list_pending_actions(tick: Tick, child: RunRow) -> list[CommandAction]:
    """Return the actions of a run's pending commands, oldest first."""
    stored = [entry for entry in tick.tx.commands.list_by_run(child.id) if entry.id not in tick.changes.commands.done]
    commands: list[RunCommand | NewRunCommand] = [*stored, *tick.changes.commands.new]
    return [entry.action for entry in commands if entry.run == child.id]


def _request_cancel(tick: Tick, child: RunRow, reason: str | None, detail: str | None = None) -> None:
    """Send a cancel command to a child run, unless that would only repeat an earlier cancellation."""
    pending = _list_pending_actions(tick, child)
    is_cancelled = pending[-1] == "cancel" if pending else child.state == RunState.CANCELLING
    if detail is not None or not is_cancelled:
        tick.add_command(child.id, "cancel", reason or "its parent task was cancelled", detail)
