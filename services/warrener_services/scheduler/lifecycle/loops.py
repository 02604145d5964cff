"""Task loops: a task with `repeat` runs again, with access to its previous output, until its condition is true."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_states import TaskState, Transition
from warrener.db.rows.tasks import TaskRow
from warrener.workflow.planning.unresolved_spec import evaluate_until
from warrener.workflow.spec.control_flow import FIRST_ITERATION_CONTEXT
from warrener_services.scheduler.lifecycle.map_readers import is_reader, save_page
from warrener_services.scheduler.lifecycle.waits import get_approval_cause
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
    unresolved_spec, problem = json.loads(row.spec), None
    is_last = unresolved_spec["item"]["iteration"] >= unresolved_spec["repeat"]["max"]
    done = is_last and unresolved_spec["repeat"]["until"] is None
    try:
        results = tick.get_upstream_results(row.run, unresolved_spec)
        done = done or evaluate_until(
            unresolved_spec, results, json.loads(output), eval_budget=tick.new_evaluation_budget()
        )
    except TaskFailedError as error:
        problem = str(error)
    if done:
        return False
    if row.state is TaskState.CANCELLING:
        tick.transition(row, Transition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
    elif problem is not None:
        tick.transition(row, Transition.FAIL, cause=FailureCause.TEMPLATE, message=problem)
    elif is_last:
        message = (
            f"its `until` condition is still false after {unresolved_spec['repeat']['max']:,} iterations: "
            f"{unresolved_spec['repeat']['until']}"
        )
        tick.transition(row, Transition.FAIL, cause=FailureCause.ERROR, message=message, output=None)
    else:
        _start_next_iteration(tick, row, unresolved_spec, json.loads(output))
    return True


def continue_if_requested(tick: Tick, row: TaskRow, exit_code: int | None) -> bool:
    """Schedule another attempt if a job saved a checkpoint and exited with `continue_exit`. Return whether it did."""
    if not exit_code or exit_code != row.policy.continue_exit or row.state is TaskState.CANCELLING:
        return False
    tick.record_attempt(row, Transition.REPEAT, None, "it saved a checkpoint and will resume", exit_code)
    tick.transition(
        row,
        Transition.REPEAT,
        due_at=tick.now + _CONTINUE_DELAY,
        worker=None,
        instance_id=None,
        dispatched_at=None,
        started_at=None,
        cause=get_approval_cause(row),
        message=None,
        exit_code=None,
    )
    return True


def reset_iterations(tick: Tick, row: TaskRow) -> None:
    """Reset a `repeat` task to its first iteration for a manual rerun."""
    unresolved_spec = json.loads(row.spec)
    tick.replace_spec(
        row,
        dump_json({**unresolved_spec, "item": {**unresolved_spec["item"], **FIRST_ITERATION_CONTEXT}}),
        templated=True,
    )
    tick.reset_resume_point(row)


def _start_next_iteration(tick: Tick, row: TaskRow, unresolved_spec: dict[str, Any], output: Json) -> None:
    iteration = unresolved_spec["item"]["iteration"]
    unresolved_spec = {
        **unresolved_spec,
        "item": {**unresolved_spec["item"], "iteration": iteration + 1, "previous_output": output},
    }
    # Its `awaits` conditions may depend on the iteration, so they must be checked again.
    unresolved_spec.get("passed", {}).pop("met", None)
    tick.record_attempt(row, Transition.REPEAT, None, f"iteration {iteration:,}", row.exit_code)
    tick.transition(
        row,
        Transition.REPEAT,
        due_at=tick.now + timedelta(seconds=unresolved_spec["repeat"]["delay_s"]),
        tries=0,
        worker=None,
        instance_id=None,
        dispatched_at=None,
        started_at=None,
        cause=get_approval_cause(row),
        message=None,
        exit_code=None,
    )
    tick.replace_spec(row, dump_json(unresolved_spec), templated=True)
    tick.reset_resume_point(row)
