"""Task loops: a task with `repeat` runs again, with access to its previous output, until its condition is true."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import timedelta

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_states import TaskState, TaskTransition
from warrener.db.rows.tasks import TaskRow
from warrener.workflows.planning.unresolved_spec import evaluate_until, parse_unresolved_spec
from warrener.workflows.spec.control_flow import FIRST_ITERATION_CONTEXT
from warrener_services.scheduler.lifecycle.map_item_readers import is_reader, save_page
from warrener_services.scheduler.tick.tick import Tick

_CONTINUE_DELAY = timedelta(seconds=1)
"""The delay before a job that exited with `continue_exit` is started again.

It keeps a job that exits immediately from overloading the scheduler.
"""


def repeat_if_needed(tick: Tick, row: TaskRow, output: str) -> bool:
    """Start the next iteration of a `repeat` task after a successful attempt, or fail the task if it cannot continue.

    Returns:
        False if the task does not repeat or its loop is complete, in which case the caller marks it as succeeded.
    """
    if not row.policy.repeats:
        return False
    if is_reader(row):
        save_page(tick, row, output)
        return True
    unresolved_spec, problem = parse_unresolved_spec(row), None
    if "repeat" not in unresolved_spec:
        if row.state is TaskState.CANCELLING:
            return False
        message = "its database row is corrupt: its policy repeats it, but its task spec has no `repeat`"
        tick.fail(row, FailureCause.ERROR, message)
        return True
    repeat, iteration = unresolved_spec["repeat"], unresolved_spec["item"]["iteration"]
    is_last = iteration >= repeat["max"]
    done = is_last and repeat["until"] is None
    try:
        results = tick.get_upstream_results(row.run, unresolved_spec)
        done = done or evaluate_until(
            unresolved_spec, results, json.loads(output), eval_budget=tick.cost.new_evaluation_budget()
        )
    except TaskFailedError as error:
        problem = str(error)
    if done:
        return False
    if row.state is TaskState.CANCELLING:
        tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
    elif problem is not None:
        tick.fail(row, FailureCause.TEMPLATE, problem)
    elif is_last:
        message = f"its `until` condition is still false after {repeat['max']:,} iterations: {repeat['until']}"
        tick.fail(row, FailureCause.ERROR, message, output=None)
    else:
        _start_next_iteration(tick, row, repeat, iteration, json.loads(output))
    return True


def continue_if_requested(tick: Tick, row: TaskRow, exit_code: int | None) -> bool:
    """Schedule another attempt if a job saved a checkpoint and exited with `continue_exit`. Return whether it did."""
    if not exit_code or exit_code != row.policy.continue_exit or row.state is TaskState.CANCELLING:
        return False
    tick.record_attempt(row, TaskTransition.REPEAT, None, "it saved a checkpoint and will resume", exit_code)
    tick.schedule_attempt(row, TaskTransition.REPEAT, tick.now + _CONTINUE_DELAY)
    return True


def reset_iterations(tick: Tick, row: TaskRow) -> None:
    """Reset a `repeat` task to its first iteration for a manual rerun."""
    _set_iteration(tick, row, FIRST_ITERATION_CONTEXT)


def _start_next_iteration(tick: Tick, row: TaskRow, repeat: Mapping[str, Json], iteration: int, output: Json) -> None:
    tick.record_attempt(row, TaskTransition.REPEAT, None, f"iteration {iteration:,}", row.exit_code)
    tick.schedule_attempt(row, TaskTransition.REPEAT, tick.now + timedelta(seconds=repeat["delay_s"]), tries=0)
    # Its `awaits` conditions may depend on the iteration, so they must be checked again.
    tick.update_wait_state(row, conditions_met=False)
    _set_iteration(tick, row, {"iteration": iteration + 1, "previous_output": output})


def _set_iteration(tick: Tick, row: TaskRow, variables: Mapping[str, Json]) -> None:
    """Store the template variables of a task's next iteration, which starts without any checkpoint."""
    stored = json.loads(row.spec)
    tick.tasks.replace_spec(row, dump_json({**stored, "item": {**stored["item"], **variables}}), templated=True)
    tick.tasks.reset_resume_point(row)
