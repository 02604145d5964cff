"""Works out what a cached task would do, which is the first half of its key."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from warrener.formats.json_utils import Json
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_states import TaskFlag, TaskState
from warrener.sdk.encoding import parse_output
from warrener.workflows.planning.unresolved_spec import TaskResults
from warrener_services.control_plane.cache.cache_keys import (
    PickleScope,
    WorkKey,
    compute_trace_id,
    compute_work_key,
    render_cached_spec,
)
from warrener_services.control_plane.cache.resolve import Work, build_work, get_traced_key, is_forced_by_run
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.events.topics import format_task_key
from warrener_services.scheduler.lifecycle.dependency_graph import get_dependency_graph
from warrener_services.scheduler.tick.tick import Tick

_NO_RESULTS: Mapping[int, ResultCacheEntryRow] = {}


class CachedTask(NamedTuple):
    """A cached task with its unresolved spec, and with the results and tickets of other tasks that go into its key."""

    row: TaskRow
    spec: Mapping[str, Any]
    results: TaskResults
    tickets: Mapping[str, Sequence[str]]

    @property
    def options(self) -> Mapping[str, Json]:
        """Its `cache` fields."""
        options: Mapping[str, Json] = self.spec["data"]["cache"]
        return options


def load_cached_task(
    tick: Tick, row: TaskRow, spec: Mapping[str, Any], assumed: Mapping[int, ResultCacheEntryRow] = _NO_RESULTS
) -> CachedTask:
    """Load what goes into a task's key. `assumed` has results for tasks that have not finished, by task number.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if the results of the upstream tasks are too large.
    """
    results = {**tick.get_upstream_results(row.run, spec)}
    for name, n in spec["task_numbers"].items():
        if n in assumed:
            results[name] = {"state": TaskState.SUCCEEDED.value, "output": parse_output(assumed[n].output)}
    return CachedTask(row, spec, results, _load_tickets(tick, row, spec, assumed))


def _load_tickets(
    tick: Tick, row: TaskRow, spec: Mapping[str, Any], assumed: Mapping[int, ResultCacheEntryRow]
) -> dict[str, list[str]]:
    """Return the tickets of the results that the tasks in `cache.after` have computed or used, by task name.

    A map has one for each item that was not skipped. If a task follows the map item by item, only its own item counts.
    """
    tickets: dict[str, list[str]] = {}
    for name in spec["data"]["cache"].get("after", ()):
        n = ChainMap(spec["task_numbers"], get_dependency_graph(tick, row.run).numbers).get(name)
        if n is None:  # The task is not stored yet, so it cannot have a result that is known elsewhere.
            tickets[name] = [format_task_key(row.ref)]
        elif n in assumed:
            tickets[name] = [assumed[n].ticket]
        else:
            items = tick.maps.get_row(TaskRef(row.run, n))
            numbers = [n] if items is None else range(items.first, items.first + items.created)
            needs = tick.tasks.find_all(row.run, numbers)
            tickets[name] = [
                get_result_ticket(need) for need in needs if need.state is not TaskState.SKIPPED and not need.for_each
            ]
    return tickets


def get_result_ticket(row: TaskRow) -> str:
    """Return the ticket of a task's cache entry, or a value that no other run has if its result is not cached."""
    state = row.wait_state
    ticket = state.cache_hit.ticket if state.cache_hit else state.leader_ticket
    return ticket if ticket and row.state is TaskState.SUCCEEDED else str(row.attempt_ref)


def get_pickle_scope(tick: Tick, run: RunId) -> PickleScope:
    """Return which pickles a run may load."""
    first = None if run in tick.results.runs_without_function else tick.tasks.find(run, 0)
    pool = ""
    if first is not None and first.policy.is_workflow_function:
        pool = first.pool
    elif first is not None:
        tick.results.runs_without_function.add(run)
    return PickleScope(tick.runs.read(run).owner or "", pool)


def is_task_forced(tick: Tick, row: TaskRow, spec: Mapping[str, Any]) -> bool:
    """Return whether a task must run even if its result is cached, because of `force` or a rerun."""
    return TaskFlag.FORCED in row.flags or is_forced_by_run(spec, tick.runs.read(row.run))


def _build_work(tick: Tick, task: CachedTask, key: WorkKey) -> Work:
    scope = get_pickle_scope(tick, task.row.run)
    return build_work(key, scope, task.options, is_forced=is_task_forced(tick, task.row, task.spec))


def build_traced_work(tick: Tick, task: CachedTask, result: ResultCacheEntryRow) -> Work:
    """Return the work of a job that has the trace ID of a result, without rendering the job."""
    return _build_work(tick, task, get_traced_key(result))


def get_work(tick: Tick, task: CachedTask) -> Work:
    """Return a task's work. Raise `TaskFailedError` if a template cannot be rendered."""
    return _build_work(tick, task, get_work_key(tick, task))


def get_work_key(tick: Tick, task: CachedTask) -> WorkKey:
    """Return the key of a task's work, with the same errors. Its lookup and its result share one computation."""
    row = task.row
    known = tick.state.runs.work_keys
    is_fixed = not (task.results or task.tickets) and row.templated and task.spec is row.spec.fields
    if is_fixed and (key := known.get((row.ref, hash(row.spec.text)))) is not None:
        return key
    with tick.cpu.step(row):
        body = render_cached_spec(task.spec, task.results)
        key = compute_work_key(
            task.spec, body, task.results, tick.runs.read(row.run), task.tickets, claims=tick.config.keys.claims
        )
    if is_fixed:
        known[row.ref, hash(row.spec.text)] = key
    return key


def render_body(tick: Tick, task: CachedTask) -> dict[str, Json]:
    """Return a task's rendered spec, with the same errors."""
    with tick.cpu.step(task.row):
        return render_cached_spec(task.spec, task.results)


def compute_task_trace_id(tick: Tick, task: CachedTask, layers_digest: str) -> str:
    """Return the trace ID of a job whose layers have this digest."""
    return compute_trace_id(task.spec, task.results, tick.runs.read(task.row.run), task.tickets, layers_digest)
