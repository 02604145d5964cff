"""Decides whether a cached task must run. For a likely miss, the worker that gets its job has the last word."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import TypeVar

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.messages.files import MAX_KNOWN_INPUTS, TouchRequest, hash_layers, parse_task_files
from warrener.messages.reports import AttemptOutcome, AttemptReport
from warrener.model.task_states import TaskRole, TaskState
from warrener.scheduling.wait_state import CacheMiss, ExaminedInputs
from warrener_services.control_plane.cache.cache_keys import compute_task_id, may_have_trace
from warrener_services.control_plane.cache.resolve import (
    FORCED_REASON,
    Examine,
    Execute,
    Follow,
    Reuse,
    Work,
    build_touch_request,
    explain_miss,
    resolve,
)
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.task_specs import get_unresolved_spec
from warrener_services.scheduler.lifecycle.files.preparation import provide_layers
from warrener_services.scheduler.lifecycle.reuse.cached_tasks import (
    CachedTask,
    compute_task_trace_id,
    get_work,
    get_work_key,
    is_task_forced,
    load_cached_task,
    render_body,
)
from warrener_services.scheduler.lifecycle.reuse.entries import find_likely_result, hash_entries, load_entries
from warrener_services.scheduler.lifecycle.reuse.input_queries import (
    list_trace_queries,
    request_input_digests,
    wait_for_answer,
)
from warrener_services.scheduler.lifecycle.reuse.leases import follow_lease, repeat_attempt
from warrener_services.scheduler.lifecycle.reuse.results import add_trace, find_traced_result, use_result
from warrener_services.scheduler.tick.tick import Tick

T = TypeVar("T")

_LOOKUP_GROUP_SIZE = 25


def iter_looked_up(tick: Tick, items: Sequence[T], get_row: Callable[[T], TaskRow]) -> Iterator[T]:
    """Yield some items whose tasks may be about to start. Groups of them share the reads of `check_cache`."""
    for start in range(0, len(items), _LOOKUP_GROUP_SIZE):
        group = items[start : start + _LOOKUP_GROUP_SIZE]
        rows = [row for row in map(get_row, group) if _is_plain_item(row)] if len(group) > 1 else []
        if len(rows) > 1 and tick.cpu.allows(rows[0]):
            _look_up_together(tick, [row for row in rows if row.run == rows[0].run])
        yield from group


def _is_plain_item(row: TaskRow) -> bool:
    """Return whether a task is a waiting item of a cached map, whose key depends on nothing but its spec."""
    if row.parent is None or row.state is not TaskState.WAITING or not row.templated or row.unmet_needs > 1:
        return False
    spec = row.spec
    if spec.cache is None or spec.when is not None or spec.gathers_files or spec.awaits:
        return False
    return not (spec.fields["task_numbers"] or spec.fields["data"]["cache"].get("after"))


def _look_up_together(tick: Tick, rows: Sequence[TaskRow]) -> None:
    """Find the tasks that have never had a result, and read the entries for their keys. The others may have traces."""
    run = tick.runs.read(rows[0].run)
    task_ids = [compute_task_id(row.spec.fields, run) for row in rows]
    known = tick.tx.events.list_known_tasks(task_ids)
    work_keys = []
    for row, task_id in zip(rows, task_ids, strict=True):
        if task_id not in known:
            tick.results.without_results.add(row.ref)
            if not tick.cpu.allows(row):
                break
            with suppress(TaskFailedError):  # The task reports the error when it starts.
                work_keys.append(get_work_key(tick, CachedTask(row, row.spec.fields, {}, {})).digest)
    tick.results.preload_work(work_keys)


def check_cache(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task should be dispatched, as far as the result cache is concerned.

    If not, the task has succeeded with a cached result, is waiting, or has failed because its key cannot be computed.
    """
    if row.spec.cache is None or row.role is TaskRole.RECREATE or row.wait_state.is_uncacheable:
        return True
    if row.wait_state.miss is not None:
        tick.update_wait_state(row, miss=None)
        tick.throttles.review(row)  # `recall` gives up its slot after the tick has released the held tasks.
    try:
        task = load_cached_task(tick, row, get_unresolved_spec(row))
        return _check_without_rendering(tick, task) and _check_rendered(tick, task)
    except TaskFailedError as error:
        tick.fail(row, FailureCause.TEMPLATE, str(error))
        return False


def _check_without_rendering(tick: Tick, task: CachedTask) -> bool:
    """Use a job's precheck, or else ask whether the trace of its last result holds. Return whether it must go on."""
    row = task.row
    precheck = tick.state.runs.prechecks.get(row.run, {}).pop(row.n, None)
    is_unlikely = row.ref in tick.results.likely_misses or row.ref in tick.results.without_results
    is_promising = not is_unlikely and not is_task_forced(tick, row, task.spec)
    if row.wait_state.inputs is not None or not (precheck or (is_promising and may_have_trace(task.spec))):
        return True
    if (layers := provide_layers(tick, row)) is None:
        return False
    trace_id = compute_task_trace_id(tick, task, hash_layers(layers))
    if precheck is not None and precheck.inputs is not None and precheck.trace_id == trace_id:
        if precheck.is_traced:
            if (result := find_traced_result(tick, task, precheck)) is not None:
                use_result(tick, task, result)
            return result is None
        if precheck.inputs.digest:
            tick.update_wait_state(row, inputs=precheck.inputs)
        return True
    queries = list_trace_queries(tick, [(task, trace_id)])
    for query in queries:
        wait_for_answer(tick, query)
    return not queries


def _check_rendered(tick: Tick, task: CachedTask) -> bool:
    """Do what `resolve` decides for a task, and return whether it should be dispatched."""
    row = task.row
    inputs = row.wait_state.inputs
    work = get_work(tick, task)
    key = _get_whole_key(work, inputs)
    entries = load_entries(tick, row, work.key.digest, key)
    resolution = resolve(work, inputs, entries, row.wait_state.first_lookup_at or tick.now)
    if isinstance(resolution, Examine) and _can_examine_in_dispatch(tick, row, work, entries):
        resolution = Execute()
    match resolution:
        case Reuse(result):
            use_result(tick, task, add_trace(tick, task, result._replace(task_id=work.key.task_id), inputs))
        case Follow(lease):
            follow_lease(tick, row, lease)
        case Examine():
            expected = find_likely_result(tick, work, resolution)
            request_input_digests(tick, row, render_body(tick, task), expected=expected)
        case Execute(reason):
            is_new = reason or row.ref in tick.results.without_results
            previous = None if is_new else tick.tx.events.get_latest_result(work.key.task_id)
            miss = CacheMiss(work.key.digest, key, work.key.has_inputs, hash_entries(entries))
            tick.update_wait_state(row, miss=miss, inputs=None)  # The inputs may change before another try.
            row.cache_miss = reason or explain_miss(work.key, inputs, previous)
    return isinstance(resolution, Execute)


def _get_whole_key(work: Work, inputs: ExaminedInputs | None) -> str | None:
    return None if work.lacks_inputs(inputs) else work.key.add_inputs(inputs.digest if inputs else "")


def _can_examine_in_dispatch(tick: Tick, row: TaskRow, work: Work, entries: Sequence[ResultCacheEntryRow]) -> bool:
    has_few_results = len(entries) <= MAX_KNOWN_INPUTS and not any(entry.is_lease for entry in entries)
    return row.ref in tick.results.likely_misses and work.key.has_inputs and has_few_results


def list_known_inputs(tick: Tick, row: TaskRow) -> list[str]:
    """Return the `Dispatch.known_inputs` of a job."""
    miss = row.wait_state.miss
    if miss is None or miss.key is not None or row.cache_miss == FORCED_REASON:
        return []
    results = [entry for entry in tick.results.list_by_work(miss.work_key) if not entry.is_lease]
    return sorted({parse_task_files(result.files).input_digest for result in results[:MAX_KNOWN_INPUTS]})


def get_touch_request(tick: Tick, row: TaskRow) -> TouchRequest | None:
    """Return the `Dispatch.touch` of a job."""
    if not row.is_touched:
        return None
    spec = get_unresolved_spec(row)
    previous = tick.tx.events.get_latest_result(compute_task_id(spec, tick.runs.read(row.run)))
    return build_touch_request(spec["touch"], previous)


def handle_known_inputs(tick: Tick, row: TaskRow, report: AttemptReport) -> bool:
    """Handle an attempt that has found its inputs among the known ones, and return whether the report says that.

    The attempt does not count against the task's retries.
    """
    miss = row.wait_state.miss
    has_declined = report.outcome is AttemptOutcome.FAILED and report.inputs is not None
    if not has_declined or miss is None or miss.key is not None or row.state is TaskState.CANCELLING:
        return False
    repeat_attempt(tick, row, "the cache had a result for its inputs")
    tick.update_wait_state(row, inputs=report.inputs and report.inputs.to_examined())
    return True
