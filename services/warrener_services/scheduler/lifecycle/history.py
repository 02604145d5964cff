"""Keeps the history of a Python workflow's run, and wakes its driver. `warrener.sdk.driver` explains the design.

The driver is the run's first task. It is deferred between its turns, and its `DriverState` says how long the history
is, how much of it the driver's worker has, and how many calls must end before the next turn.
"""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import timedelta
from typing import Any

from warrener.core.json_utils import Json, dump_json
from warrener.core.task_states import FINAL_TASK_STATES, DeferredWaitType, TaskFlag, TaskRole, TaskState, TaskTransition
from warrener.db.rows.drivers import HistoryEntryRow, WorkflowStateRow
from warrener.db.rows.run_commands import CANCEL_ALL_DETAIL, CommandAction
from warrener.db.rows.tasks import TaskRow
from warrener.messages.files import parse_task_files
from warrener.scheduling.wait_state import DriverState
from warrener.sdk.encoding import parse_output
from warrener_services.scheduler.lifecycle.driver_processes import drop_process
from warrener_services.scheduler.lifecycle.helper_tasks import load_task
from warrener_services.scheduler.tick.scheduling_keys import compute_scheduling_key
from warrener_services.scheduler.tick.tick import Tick

_PAGE_ENTRIES = 2_000
_PAGE_BYTES = 300 * 1024
_STATE_POLL_INTERVAL = timedelta(seconds=1)


def get_driver_state(driver: TaskRow) -> DriverState:
    """Return the state of a driver, which is empty before its first turn."""
    return driver.wait_state.driver or DriverState()


def update_driver(tick: Tick, driver: TaskRow, **fields: Any) -> None:
    """Replace fields of a driver's `DriverState`."""
    tick.update_wait_state(driver, driver=replace(get_driver_state(driver), **fields))


def add_entry(tick: Tick, driver: TaskRow, entry: dict[str, Json]) -> None:
    """Append an entry to the history of a driver's run."""
    state = get_driver_state(driver)
    text = dump_json({**entry, "time": tick.now.timestamp()})
    tick.changes.drivers.entries.append(HistoryEntryRow(driver.run, state.length, text))
    calls = state.calls + len(entry.get("calls", ()))
    ends = state.ends + ("state" in entry)
    update_driver(tick, driver, length=state.length + 1, calls=calls, ends=ends)


def serialize_page(tick: Tick, driver: TaskRow) -> str:
    """Return the `HistoryPage` for a driver's next turn, as JSON."""
    state = get_driver_state(driver)
    start = state.delivered if tick.state.driver_processes.get(driver.run) else 0
    new = [row for row in tick.changes.drivers.entries if row.run == driver.run and row.position >= start]
    stored = state.length - len(new) - start
    entries = tick.tx.drivers.list_entries(driver.run, start, min(stored, _PAGE_ENTRIES)) if stored else []
    entries += (row.entry for row in new if len(entries) >= stored)
    count = size_bytes = 0
    while count < len(entries) and size_bytes < _PAGE_BYTES:
        size_bytes = size_bytes + len(entries[count])
        count = count + 1
    fields = {
        "start": start,
        "is_last": start + count == state.length,
        "replayed": state.replayed,
        "replay_reason": "lost" if driver.tries else state.replay_reason,
    }
    return f'{dump_json(fields)[:-1]},"entries":[{",".join(entries[:count])}]}}'


def record_call_end(tick: Tick, row: TaskRow, exception: Json) -> TaskRow | None:
    """Add the end of a call to its run's history. Return the driver if that must now be started."""
    driver = load_task(tick, row.run, 0)
    if driver is None or not driver.policy.is_driver or driver.state in FINAL_TASK_STATES:
        return None
    end: dict[str, Json] = {"name": row.name, "state": row.state.value}
    if row.state is TaskState.SUCCEEDED:
        is_reused = TaskFlag.CACHE_HIT in row.flags
        files = parse_task_files(row.files)
        end |= {"output": parse_output(row.output), "manifest": files.outputs}
        end |= {"written": files.written.split("\n")} if files.written else {}
        end |= {"is_reused": True} if is_reused else {}
    else:
        end |= {"cause": row.cause, "message": row.message, "exit_code": row.exit_code}
        end |= {"exception": exception, "exception_manifest": parse_task_files(row.files).outputs}
    if row.wait_state.call is not None and row.wait_state.call.repeats == row.state:
        end["is_repeated"] = True
    add_entry(tick, driver, end)
    return driver if resume_driver(tick, driver) else None


def resume_driver(tick: Tick, driver: TaskRow) -> bool:
    """End a driver's wait if enough calls have ended, and return whether it must now be started."""
    state = get_driver_state(driver)
    if driver.wait_type is not DeferredWaitType.CALLS or state.ends < state.wake_at:
        return False
    tick.transition(driver, TaskTransition.UNDEFER, message=None)
    return True


def end_history(tick: Tick, driver: TaskRow) -> None:
    """Delete the history and the process of a driver that has ended, and stop the calls that a crash has left."""
    drop_process(tick, driver)
    state = get_driver_state(driver)
    changes = tick.changes.drivers
    changes.ended.append(driver.run)
    # On PostgreSQL, the deletion does not see the rows that the same tick inserts.
    changes.entries[:] = [row for row in changes.entries if row.run != driver.run]
    if driver.state is TaskState.FAILED and state.calls > state.ends:
        action: CommandAction = "cancel" if state.is_cancelled else "halt"
        tick.add_command(driver.run, action, "the workflow function has failed", CANCEL_ALL_DETAIL)


def finish_wait(tick: Tick, row: TaskRow) -> None:
    """Let a `wait` task succeed. One that reads its workflow's state first waits until no other run is using that."""
    output = {"time": tick.now.timestamp(), **row.wait_state.template_values}
    if row.policy.is_call and row.spec.body.get("state"):
        if (state := _acquire_state(tick, row)) is None:
            return
        output = {"state": json.loads(state)}
    tick.transition(row, TaskTransition.RESOLVE, cause=None, message=None, output=dump_json(output))


def _acquire_state(tick: Tick, row: TaskRow) -> str | None:
    """Return the state of a task's workflow if its run may use it now. Otherwise make the task try again.

    Other schedulers can claim the state at the same time, so a claim is a conditional write, and is checked afterwards.
    """
    state = tick.tx.drivers.get_state(row.project, row.workflow)
    if tick.runs.read(row.run).is_backfill:
        return "{}" if state is None else state.value
    if state is not None and state.holder == row.run:
        _mark_state_holder(tick, row)
        return state.value
    tick.tasks.mark_dirty(row)
    row.due_at = tick.now
    if state is None:
        tick.changes.drivers.new_states.append(WorkflowStateRow(row.project, row.workflow, row.run))
    elif (holder := tick.tx.runs.load([state.holder]).get(state.holder)) is None or holder.is_finished:
        tick.changes.drivers.claimed_states.append((row.project, row.workflow, state.holder, row.run))
    else:
        row.due_at = tick.now + _STATE_POLL_INTERVAL
        row.message = f"run {holder.id} is using the workflow's state"
    tick.state.schedule_poll(row.due_at)
    return None


def _mark_state_holder(tick: Tick, row: TaskRow) -> None:
    driver = load_task(tick, row.run, 0)
    if driver is None or not driver.policy.is_driver:
        return
    update_driver(tick, driver, holds_state=True)
    if driver.state is TaskState.READY:  # It no longer waits for memory.
        tick.update_task(driver, scheduling_key=compute_scheduling_key(tick.state, driver))


def commit_state(tick: Tick, row: TaskRow) -> None:
    """Save the state that a workflow function has left, if this task is the last that its run needs to succeed."""
    is_last = row.role is TaskRole.PUBLISH or (row.policy.is_driver and not row.fanout)
    driver = load_task(tick, row.run, 0) if is_last and row.state is TaskState.SUCCEEDED else None
    if driver is not None and (value := get_driver_state(driver).state) is not None:
        tick.changes.drivers.saved_states.append(WorkflowStateRow(row.project, row.workflow, row.run, value))
