"""Keeps the state of workflow functions: their histories, their processes, and the tasks that they add."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import lru_cache, partial
from typing import Any

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import find_non_json, format_path
from warrener.messages.base import AttemptScopedModel
from warrener.messages.files import parse_task_files
from warrener.messages.heartbeats import Heartbeat
from warrener.messages.turns import SHARED_FIELDS
from warrener.model.ids import RunId, get_run_shard
from warrener.model.task_kinds import GENERATED_TASK_PREFIX, TaskKind
from warrener.model.task_states import (
    FINAL_TASK_STATES,
    DeferredWaitType,
    TaskFlag,
    TaskRole,
    TaskState,
    TaskTransition,
)
from warrener.scheduling.drivers import get_driver_memory_mib
from warrener.scheduling.wait_state import DriverState
from warrener.sdk.encoding import parse_output
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan, TaskPlan, get_spec_size_error
from warrener.workflows.spec.overrides import OVERRIDES_FIELD, apply_overrides
from warrener.workflows.templates import TEMPLATE_OPEN
from warrener_services.control_plane.db.rows.drivers import DriverProcessRow, HistoryEntryRow, WorkflowStateRow
from warrener_services.control_plane.db.rows.run_commands import CANCEL_ALL_DETAIL, CommandAction
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import DependencyEdge, TaskRow
from warrener_services.control_plane.events.workflow_links import list_run_windows, validate_run_windows
from warrener_services.control_plane.runs.run_admission import get_run_context
from warrener_services.scheduler.lifecycle.admission import check_limits
from warrener_services.scheduler.lifecycle.expansion import build_task_row
from warrener_services.scheduler.state.run_times import get_planned_duration_s
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.tick.scheduling_keys import compute_scheduling_key
from warrener_services.scheduler.tick.tick import Tick

# ── The history ─────────────────────────────────────────────────────────────────────────────────────────────
# Keeps the history of a Python workflow's run, and wakes its driver. `warrener.sdk.workflow_function.driver` explains
# the design.
#
# The driver is the run's first task. It is deferred between its turns, and its `DriverState` says how long the history
# is, how much of it the driver's worker has, and how many calls must end before the next turn.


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
    driver = tick.tasks.find(row.run, 0)
    if driver is None or not driver.policy.is_workflow_function or driver.state in FINAL_TASK_STATES:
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
    if row.policy.is_dynamic and row.spec.body.get("state"):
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
    driver = tick.tasks.find(row.run, 0)
    if driver is None or not driver.policy.is_workflow_function:
        return
    update_driver(tick, driver, holds_state=True)
    if driver.state is TaskState.READY:  # It no longer waits for memory.
        tick.update_task(driver, scheduling_key=compute_scheduling_key(tick.state, driver))


def commit_state(tick: Tick, row: TaskRow) -> None:
    """Save the state that a workflow function has left, if this task is the last that its run needs to succeed."""
    is_last = row.role is TaskRole.PUBLISH or (row.policy.is_workflow_function and not row.fanout)
    driver = tick.tasks.find(row.run, 0) if is_last and row.state is TaskState.SUCCEEDED else None
    if driver is not None and (value := get_driver_state(driver).state) is not None:
        tick.changes.drivers.saved_states.append(WorkflowStateRow(row.project, row.workflow, row.run, value))


# ── Processes ───────────────────────────────────────────────────────────────────────────────────────────────
# Records which worker keeps the process of each workflow function.
#
# A turn that ends with a live process creates the record. While it exists, every turn goes to that worker, and the
# process counts against that worker's memory; see `dispatch/drivers.py`. Heartbeats list the processes that a worker
# keeps, and the reply names those without a record. A process therefore ends even if a message is lost.


def record_process(tick: Tick, driver: TaskRow) -> None:
    """Record that the worker of a driver's current turn keeps its process."""
    assert driver.worker is not None
    assert driver.instance_id is not None
    memory_mib = get_driver_memory_mib(driver.scheduling_key.need)
    process = DriverProcessRow(driver.run, driver.shard, driver.worker, driver.instance_id, memory_mib)
    if process != tick.state.driver_processes.get(driver.run):
        tick.state.driver_processes.add(process)
        tick.driver_processes[driver.run] = process


def forget_process(tick: Tick, run: RunId) -> DriverProcessRow | None:
    """Delete and return the record of a run's process, if there is one."""
    process = tick.state.driver_processes.remove(run)
    if process is not None and tick.owns(process.shard):
        tick.driver_processes[run] = None
        tick.state.fleet.has_changed = True  # Its worker may now have room for another function.
    return process


def drop_process(tick: Tick, driver: TaskRow) -> None:
    """Make the worker that keeps a driver's process end it, if there is such a worker."""
    if (process := forget_process(tick, driver.run)) is not None:
        turn = AttemptScopedModel(run=driver.run, n=driver.n, attempt=driver.attempt)
        tick.outbox.get_replies(process.worker, process.instance_id).dropped_drivers.append(turn)


def _is_draining(tick: Tick, worker: WorkerRecord) -> bool:
    """Return whether a worker is shutting down or has been drained. A pause of its target only delays turns."""
    drain = tick.state.fleet.restrictions.find_drain(worker)
    return worker.row.state != "up" or (drain is not None and drain.scope != "target")


def reconcile_processes(tick: Tick, heartbeat: Heartbeat) -> None:
    """Tell a worker to end those of the processes in its heartbeat that will get no further turn."""
    state = tick.state
    worker = state.fleet.get(heartbeat.worker)
    for turn in heartbeat.drivers:
        if not state.owns(shard := get_run_shard(turn.run)):
            continue
        in_flight = state.attempts.in_flight.get(turn.task)
        if in_flight is not None and in_flight.worker == heartbeat.worker:
            continue  # The report of that turn decides.
        process = state.driver_processes.get(turn.run)
        if process is not None and (process.worker, process.instance_id) == (heartbeat.worker, heartbeat.instance_id):
            if worker is None or not _is_draining(tick, worker):
                continue
            forget_process(tick, turn.run)
        if tick.owns(shard):
            tick.outbox.get_replies(heartbeat.worker, heartbeat.instance_id).dropped_drivers.append(turn)


# ── Adding calls ────────────────────────────────────────────────────────────────────────────────────────────
# Appends the tasks of a driver to its run.
#
# This is the only way in which the tasks of a started run change. Nothing is removed, and no task is redefined.


_CONTROL_FIELDS = frozenset({"needs", "for_each", "switch", "driver", "is_workflow_function"})
_CALL_NAME = "call"
_CALL_PREFIX = re.compile(rf"^tasks\.{_CALL_NAME}(?:\.|: )")


class CallAppender:
    """Adds the tasks of a driver to its run. Each is planned on its own, and can start at once.

    The cost does not depend on the size of the run, and the definition of the run stays as it is. `code` replaces
    that of the definition.
    """

    def __init__(self, tick: Tick, run: RunRow, code: Json = None) -> None:
        self._tick = tick
        self._run = run
        self._next = tick.get_last_task_number(run.id) + 1
        self._rows = dict[int, TaskRow]()
        self._edges = list[DependencyEdge]()
        definition = json.loads(tick.runs.require_definition(run.digest)) | ({"code": code} if code else {})
        self._header = {name: definition[name] for name in SHARED_FIELDS if name in definition}
        self._overrides = definition.get(OVERRIDES_FIELD, {})
        self._builders: dict[str, TaskRow] = {}
        self._plans: dict[str, list[TaskPlan]] = {}

    def check(self, name: str, fields: Mapping[str, Json]) -> None:
        """Raise now what `add` would raise for a task."""
        with self._tick.cpu.step(self._run):
            self._plans[name] = self._plan(name, fields)

    def add(
        self, name: str, fields: Mapping[str, Json], *,
        needs: Collection[int] = (), after: Sequence[str] = (), group: str = "", is_cleanup: bool = False,
        allow_failure: bool = True,
    ) -> TaskRow:  # fmt: skip
        """Add a task.

        Args:
            name: Its name.
            fields: Its fields, as in a workflow file.
            needs: The finished tasks to which it gets an edge.
            after: The names of the tasks whose results are a part of its cache key.
            group: The group in which it is shown.
            is_cleanup: Whether it runs although the run is being cancelled.
            allow_failure: Whether its failure raises no alert, because the driver may handle it.

        Raises:
            InvalidWorkflowError: If the task is invalid, or the installation cannot run it. Nothing is added then.
        """
        with self._tick.cpu.step(self._run):
            *builders, task = self._plans.pop(name, None) or self._plan(name, fields)
        spec = {**task.spec, "task": name} if task.is_unresolved else task.spec
        for builder in builders:
            row = self._get_builder(builder, is_cleanup=is_cleanup)
            spec["task_numbers"] = {builder.name: row.n}
        if after and "cache" in spec.get("data", ()):
            spec["data"] = {**spec["data"], "cache": {**spec["data"]["cache"], "after": [*after]}}
        changes = {"allow_failure": allow_failure, "survives_cancel": is_cleanup, "group": group or task.policy.group}
        call = self._insert(replace(task, name=name, spec_json=dump_json(spec)), changes)
        self._edges += ((call.run, n, call.n, None) for n in {*needs} if 0 < n < call.n and n not in self._rows)
        for row in (self._builders[builder.name] for builder in builders):
            if row.state not in FINAL_TASK_STATES:
                row.fanout = row.fanout + 1
                call.unmet_needs = 1
                self._tick.tasks.replace_spec(row, row.spec, templated=row.templated)  # The fan-out is written with it.
                self._edges = [edge for edge in self._edges if edge[1:3] != (row.n, call.n)]
                self._edges.append((call.run, row.n, call.n, next(iter(task.conditions.values()), None)))
        return call

    def start(self) -> None:
        """Start the tasks that have been added."""
        self._tick.expand(self._run, self._rows.values(), self._edges)

    def _plan(self, name: str, fields: Mapping[str, Json]) -> list[TaskPlan]:
        """Return the env task of a task if it has one, and then the task itself."""
        tick = self._tick
        run = self._run
        if name.startswith(GENERATED_TASK_PREFIX) or name.endswith("[]"):
            raise InvalidWorkflowError(["this name is reserved; choose another"])
        if unsupported := sorted(fields.keys() & _CONTROL_FIELDS):
            raise InvalidWorkflowError([f"a driver's task cannot have {unsupported[0]}; the driver decides what runs"])
        try:
            fields = apply_overrides(self._overrides, name, fields, is_dynamic=True)
            fields, arguments = _split_arguments(fields)
            document = {**self._header, "tasks": {_CALL_NAME: fields}}
            definition = _parse_call(json.dumps(document))
            windows = list_run_windows(document) if "awaits" in fields else ()
            if problems := [
                *check_limits(tick, definition),
                *(validate_run_windows(tick.tx, run, windows) if windows else ()),
            ]:
                raise InvalidWorkflowError(problems)  # noqa: TRY301 - it gets the same treatment
            plan = definition.plan({}, run=get_run_context(run))
            return [*reversed(tick.config_files.prepare_plan(_add_arguments(plan, arguments)).tasks)]
        except InvalidWorkflowError as error:
            raise InvalidWorkflowError([_CALL_PREFIX.sub("", problem) for problem in error.problems]) from None

    def _get_builder(self, task: TaskPlan, *, is_cleanup: bool) -> TaskRow:
        """Return the task that builds an environment, and add one unless an earlier call has a usable one."""
        tick = self._tick
        driver = self._tick.tasks.find(self._run.id, 0)
        assert driver is not None
        if task.name not in self._builders:
            known = get_driver_state(driver).builders or {}
            n = known.get(task.name) or tick.tx.tasks.get_numbers_by_name(driver.run, [task.name]).get(task.name)
            row = tick.tasks.find(driver.run, n)
            if row is None or (row.state in FINAL_TASK_STATES and row.state is not TaskState.SUCCEEDED):
                name = task.name if row is None else f"{task.name}-{self._next}"
                row = self._insert(replace(task, name=name), {"survives_cancel": is_cleanup})
            update_driver(tick, driver, builders={**known, task.name: row.n})
            self._builders[task.name] = row
        return self._builders[task.name]

    def _insert(self, task: TaskPlan, changes: Mapping[str, Json]) -> TaskRow:
        is_dynamic = task.kind is not TaskKind.ENV
        task = replace(
            task, n=self._next, needs=(), policy=task.policy.model_copy(update={**changes, "is_dynamic": is_dynamic})
        )
        row = build_task_row(self._run, task, 0, get_planned_duration_s(task, None), self._tick.now)
        if task.name.endswith("]"):  # A driver marks the calls of a map by their names, as in `fit[7]`.
            row.flags |= TaskFlag.MAPPED
        self._rows[task.n] = row
        self._tick.tasks.insert(row)
        self._run.tasks += 1
        self._run.unfinished += 1
        self._next += 1
        return row


@lru_cache(maxsize=32)
def _parse_call(document: str) -> WorkflowDefinition:
    # With a `locate` function of its own, it does not displace whole workflows from their cache.
    return WorkflowDefinition.parse(json.loads(document), locate=partial(format_path), is_generated=True)


def _split_arguments(fields: Mapping[str, Json]) -> tuple[Mapping[str, Json], Json]:
    """Separate arguments that are plain data from a task's fields, so that the calls of a function are parsed once."""
    call = fields.get("call")
    if isinstance(call, dict) and call.get("reference"):
        arguments = call.get("args")
        rest = {**fields, "call": {**call, "args": {}}}
    else:
        arguments = fields.get("kwargs") if fields.get("function") else None
        rest = {**fields, "kwargs": {}}
    if not isinstance(arguments, dict) or [*find_non_json(arguments, ("tasks", _CALL_NAME, "kwargs"))]:
        return fields, None
    text = dump_json(arguments)
    if TEMPLATE_OPEN in text or "{%" in text:
        return fields, None
    return rest, arguments


def _add_arguments(plan: RunPlan, arguments: Json) -> RunPlan:
    if not arguments:
        return plan
    task, *builders = plan.tasks
    body = {**task.spec.get("template", task.spec), "args" if task.kind is TaskKind.CALL else "kwargs": arguments}
    spec = {**task.spec, "template": body} if task.is_unresolved else body
    text = dump_json(spec)
    problem = get_spec_size_error(text)
    if problem:
        raise InvalidWorkflowError([problem])
    return replace(plan, tasks=(replace(task, spec=spec, spec_json=text), *builders))
