"""Runs whose tasks are supplied by an outside program, such as Snakemake.

The definition of such a run has a single task, the *driver*, which stands for the program. It is deferred, so it keeps
the run open without a worker. Its `due_at` is a lease, which every `drive` command renews.

The program resolves dependencies itself, and sends only tasks that can start. Each batch is planned on its own, and its
tasks exist only as rows. Storing the whole definition again for every batch would be too slow. Because the definition
does not describe these tasks, the run cannot be rerun.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import timedelta

from warrener.core.errors import FailureCause, InvalidStateError, InvalidWorkflowError
from warrener.formats.field_types import sanitize_for_storage
from warrener.formats.json_utils import Json, dump_json, parse_json_object
from warrener.model.run_states import RunState
from warrener.model.task_states import TaskState, TaskTransition
from warrener.sdk.options import MAX_TASKS
from warrener_services.control_plane.db.rows.run_commands import RunCommand
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.completion import request_halt
from warrener_services.scheduler.lifecycle.python import CallAppender
from warrener_services.scheduler.tick.tick import Tick

_MAX_TIMER_DELAY = timedelta(seconds=10)
"""If a lease has been over for longer than this when its timer fires, the scheduler itself was down or suspended."""
_GRACE_PERIOD = timedelta(seconds=10)
"""The time for a late renewal. The scheduler may have come back from an outage just as the lease ended."""


def find_driver(tick: Tick, run: RunRow) -> TaskRow | None:
    """Return a run's driver task, or None if it has none or is not expanded yet."""
    row = tick.tx.tasks.find_driver(run.id)
    return None if row is None else tick.tasks.get_current(row)


def handle_drive(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Execute a `drive` command. A run can get thousands, so only rejections are recorded in its audit log."""
    detail = parse_json_object(command.detail)
    batch = parse_json_object(detail.pop("definition", None) or "{}")
    try:
        driver = _get_active_driver(tick, run)
        _renew_lease(tick, driver)
        if batch:
            _add_tasks(tick, run, batch["tasks"], batch.get("code"))
        elif detail.get("result"):
            _finish_run(tick, run, driver, RunState(detail["result"]), command.reason)
    except (InvalidStateError, InvalidWorkflowError) as error:
        tick.audit_command(replace(command, detail=dump_json(detail)), sanitize_for_storage(str(error)))
    return True


def expire_driver(tick: Tick, driver: TaskRow) -> None:
    """Fail a driver whose lease has expired. Tasks that have started may finish, because their work remains useful."""
    assert driver.due_at is not None
    if tick.now - driver.due_at > _MAX_TIMER_DELAY:
        _renew_lease(tick, driver)  # The program had no chance to renew it.
        return
    overdue = tick.state.runs.overdue_drivers
    if driver.run not in overdue:
        overdue.add(driver.run)
        tick.set_timer(driver, tick.now + _GRACE_PERIOD)
        return
    message = f"its program has not been heard from for {tick.config.get_lease(driver).total_seconds():g} s"
    tick.fail(driver, FailureCause.LOST, message)
    _halt_other_tasks(tick, driver, f"{driver.name} stopped responding", include_running=False)


def _get_active_driver(tick: Tick, run: RunRow) -> TaskRow:
    if run.state != RunState.RUNNING:
        raise InvalidStateError(f"the run is {run.state}")
    if (driver := find_driver(tick, run)) is None:
        raise InvalidStateError("it has no driver task")
    if driver.state is not TaskState.DEFERRED:
        raise InvalidStateError(f"the state of its driver task {driver.name} is {driver.state}")
    return driver


def _renew_lease(tick: Tick, driver: TaskRow) -> None:
    tick.state.runs.overdue_drivers.discard(driver.run)
    tick.set_timer(driver, tick.now + tick.config.get_lease(driver))


def _add_tasks(tick: Tick, run: RunRow, tasks: Mapping[str, Json], code: Json) -> None:
    """Add those tasks of a batch whose names the run does not have yet, or none of them."""
    known = tick.tx.tasks.get_numbers_by_name(run.id, tasks)
    appender = CallAppender(tick, run, code)
    if run.tasks + len(tasks) - len(known) > MAX_TASKS:
        raise InvalidStateError(f"a run can have at most {MAX_TASKS:,} tasks; continue in a new run")
    new = [name for name in tasks if name not in known]
    for name in new:
        try:
            appender.check(name, tasks[name])
        except InvalidWorkflowError as error:
            raise InvalidStateError(f"{name}: {error}") from None
    for name in new:
        appender.add(name, tasks[name], allow_failure=tasks[name].get("allow_failure") is True)
    appender.start()


def _finish_run(tick: Tick, run: RunRow, driver: TaskRow, result: RunState, reason: str | None) -> None:
    run.outcome = result  # Only the program knows whether it has made up for a failed task.
    if result is RunState.SUCCEEDED:
        tick.transition(driver, TaskTransition.RESOLVE, output="null")
    else:
        message = reason or "its program reported a failure"
        tick.fail(driver, FailureCause.ERROR, message)
    _halt_other_tasks(tick, driver, f"{driver.name} ended the run", include_running=True)


def _halt_other_tasks(tick: Tick, driver: TaskRow, reason: str, *, include_running: bool) -> None:
    if (run := tick.runs.get_for_update(driver.run)) is not None and run.unfinished > 1:
        request_halt(tick, run, reason, include_running=include_running)
