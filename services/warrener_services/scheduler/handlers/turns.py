"""Applies the report of a driver's turn, and cancels a Python workflow.

`warrener.sdk.workflow_function.driver` explains the design.
"""

from __future__ import annotations

from pydantic import ValidationError

from warrener.core.errors import FailureCause, InvalidWorkflowError
from warrener.formats.json_utils import Json, dump_json
from warrener.messages.reports import AttemptReport
from warrener.messages.turns import FunctionEnd, NewCall, TurnReport
from warrener.model.task_kinds import MAX_OUTPUT_BYTES, get_map_name
from warrener.model.task_states import (
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    DeferredWaitType,
    TaskFlag,
    TaskState,
    TaskTransition,
)
from warrener.scheduling.wait_state import CallState
from warrener.sdk.options import MAX_TASKS
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.commands import cancel_task
from warrener_services.scheduler.lifecycle.dependencies import start_task
from warrener_services.scheduler.lifecycle.python import (
    CallAppender,
    add_entry,
    forget_process,
    get_driver_state,
    record_process,
    resume_driver,
    update_driver,
)
from warrener_services.scheduler.tick.alerts import build_task_end_alerts
from warrener_services.scheduler.tick.tick import Tick

_MAX_PROBLEM_LENGTH = 1_000


def apply_turn(tick: Tick, driver: TaskRow, report: AttemptReport) -> None:
    """Add the calls of a turn to the run and make the driver wait for them, or end the driver."""
    run = tick.runs.get_for_update(driver.run)
    state = get_driver_state(driver)
    assert run is not None
    if driver.state is TaskState.CANCELLING:
        tick.transition(driver, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
        return
    try:
        turn = TurnReport.model_validate(report.output)
        if turn.position > state.length:
            raise ValueError("it has more of the history than there is")  # noqa: TRY301
    except (ValidationError, ValueError) as error:
        _fail(tick, driver, f"the report of its turn is invalid: {str(error)[:_MAX_PROBLEM_LENGTH]}")
        return
    if turn.is_kept and turn.end is None:
        record_process(tick, driver)
    else:
        forget_process(tick, driver.run)
    if turn.end is not None:
        _finish(tick, run, driver, turn.end, report)
        return
    if run.tasks + len(turn.calls) > MAX_TASKS:
        _fail(tick, driver, f"a run can have at most {MAX_TASKS:,} tasks; end the loop, or continue in a new run")
        return
    _add_calls(tick, run, driver, turn.calls)
    for row in tick.tasks.find_all(run.id, turn.cancels):
        if row.policy.is_dynamic and row.state not in (*FINAL_TASK_STATES, TaskState.CANCELLING):
            cancel_task(tick, row, "the workflow function has cancelled it")
    update_driver(tick, driver, delivered=turn.position, wake_at=turn.wake_at)
    if turn.has_run:
        update_driver(tick, driver, replayed=turn.position)
        _record_replay_reason(tick, driver, turn)
        if driver.ref in tick.state.crashes.by_task:  # Only crashes within one turn make it poison.
            tick.state.crashes.forget(driver.ref)
            tick.changes.workers.progressed.append(driver.ref)
    tick.transition(driver, TaskTransition.DEFER, wait_type=DeferredWaitType.CALLS, due_at=None, tries=0, requeues=0)
    if resume_driver(tick, driver):
        start_task(tick, driver)


def _add_calls(tick: Tick, run: RunRow, driver: TaskRow, calls: list[NewCall]) -> None:
    if not calls:
        return
    appender = CallAppender(tick, run)
    recorded = list[Json]()
    ends = list[dict[str, Json]]()
    is_cleanup = get_driver_state(driver).is_cancelled
    for call in calls:
        n = None
        problem = call.problem
        if call.task is not None:
            try:
                group = get_map_name(call.name) if "[" in call.name else ""
                row = appender.add(
                    call.name, call.task, needs=call.needs, after=call.after, group=group, is_cleanup=is_cleanup
                )
                tick.tasks.set_flag(row, TaskFlag.UNCOUNTED, value=call.is_hidden or call.task.keys() == {"wait"})
                state = CallState(
                    call.signature,
                    call.manifest,
                    call.may_reuse,
                    call.lost_file,
                    is_cleanup=call.is_cleanup,
                    changed_input=call.changed_input,
                    iteration=call.iteration,
                )
                tick.update_wait_state(row, call=state)
                n = row.n
            except InvalidWorkflowError as error:
                problem = "; ".join(error.problems)[:_MAX_PROBLEM_LENGTH]
        variables: list[Json] = [{**call.variables}] if call.variables else []
        recorded.append([call.name, call.signature, call.summary, n, *variables])
        if n is None:
            ends.append({"name": call.name, "state": "invalid" if problem else "cancelled", "message": problem})
    for entry in ({"calls": recorded}, *ends):
        add_entry(tick, driver, entry)
    if is_cleanup and not get_driver_state(driver).cleanup:
        update_driver(tick, driver, cleanup=calls[0].name)
    appender.start()


def _record_replay_reason(tick: Tick, driver: TaskRow, turn: TurnReport) -> None:
    """Decide what the user is told if the next turn replays. A polling loop must not repeat that in every round."""
    if turn.is_kept:
        update_driver(tick, driver, replay_reason="lost")
    elif get_driver_state(driver).has_released:
        update_driver(tick, driver, replay_reason=None)
    else:
        update_driver(tick, driver, replay_reason="released", has_released=True)


def _finish(tick: Tick, run: RunRow, driver: TaskRow, end: FunctionEnd, report: AttemptReport) -> None:
    state = get_driver_state(driver)
    output = dump_json(end.result)
    update_driver(tick, driver, cleanup=state.cleanup or end.cleanup)
    driver.started_at = run.deadline_base_at or run.accepted_at
    if state.is_cancelled:
        tick.transition(driver, TaskTransition.CANCEL, message=state.cancel_reason)
        tick.transition(driver, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
    elif end.error or len(output) > 2 * MAX_OUTPUT_BYTES:
        # The run fails because of the tasks whose exception it is. Until now, the function could have handled that.
        failed = [row for row in tick.tasks.find_all(run.id, end.failed_calls) if row.has_failed and row.excused]
        for row in failed:
            tick.tasks.mark_dirty(row)
            row.excused = None
            run.failed += tick.tasks.is_counted(row)
            tick.changes.alerts.extend((alert, tick.now) for alert in build_task_end_alerts(row, run))
        tick.attempts.keep_exception(driver.ref, end.exception, report.files)
        _fail(tick, driver, end.error or "its result is too large")
        driver.excused = bool(failed) or None
    else:
        tick.set_files(driver, report.files and report.files.text)
        update_driver(tick, driver, state=None if end.state is None else dump_json(end.state))
        tick.transition(driver, TaskTransition.SUCCEED, output=output, cause=None, message=None)


def _fail(tick: Tick, driver: TaskRow, message: str) -> None:
    tick.fail(driver, FailureCause.ERROR, message)


def interrupt_driver(tick: Tick, driver: TaskRow, reason: str | None) -> bool:
    """Make a workflow function raise `CancelledError` where its last accepted turn has ended.

    Returns:
        False if it has had no such turn, and so has nothing to clean up.
    """
    state = get_driver_state(driver)
    if state.replayed < 0 or driver.state is TaskState.CANCELLING:
        return False
    if state.is_cancelled:
        return True
    add_entry(tick, driver, {"cancelled_at": state.replayed})
    update_driver(tick, driver, is_cancelled=True, cancel_reason=reason, wake_at=0)
    if driver.state in IN_FLIGHT_STATES:
        tick.outbox.stop(driver, "revoked")
        tick.schedule_attempt(driver, TaskTransition.REPEAT, tick.now)
    elif resume_driver(tick, driver):
        start_task(tick, driver)
    return True
