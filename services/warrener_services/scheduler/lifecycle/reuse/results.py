"""Records in the cache which result a task has computed or used."""

from __future__ import annotations

from contextlib import suppress
from datetime import timedelta

from warrener.core.errors import TaskFailedError
from warrener.formats.json_utils import dump_json
from warrener.messages.files import MAX_COPIED_BYTES, parse_task_files
from warrener.messages.reports import AttemptReport
from warrener.model.ids import new_token
from warrener.model.task_states import NO_RESULT_REASON, TaskState
from warrener.scheduling.wait_state import CacheHit, ExaminedInputs
from warrener_services.control_plane.cache.cache_keys import list_file_parts, may_have_trace
from warrener_services.control_plane.cache.resolve import (
    FORCED_REASON,
    Reuse,
    Work,
    explain_miss,
    resolve,
    select_result_key,
)
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow, ResultUse
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.task_specs import get_unresolved_spec
from warrener_services.scheduler.lifecycle.reuse.cached_tasks import (
    CachedTask,
    build_traced_work,
    compute_task_trace_id,
    get_work,
    load_cached_task,
)
from warrener_services.scheduler.lifecycle.waits import succeed_from_cache
from warrener_services.scheduler.state.runs import Precheck
from warrener_services.scheduler.tick.tick import Tick

_MIN_RETENTION = timedelta(hours=1)
"""The minimum time a result is kept, so that the tasks already waiting for it get it however short its `ttl` is."""


def add_trace(
    tick: Tick, task: CachedTask, result: ResultCacheEntryRow, inputs: ExaminedInputs | None
) -> ResultCacheEntryRow:
    """Return a result with the trace of the job that has just computed or used it."""
    if inputs is None or not inputs.trace or not may_have_trace(task.spec):
        return result._replace(trace_id=None, trace=None)
    return result._replace(trace_id=compute_task_trace_id(tick, task, inputs.layers_digest), trace=inputs.trace)


def use_result(tick: Tick, task: CachedTask, result: ResultCacheEntryRow) -> None:
    """Let a task succeed with a cached result."""
    row = task.row
    producer = {"run": result.run, "n": result.n, "attempt": result.attempt}
    message = f"cache hit, computed by {result.run}/{result.task}"
    hit = CacheHit(result.output or "null", producer, result.ticket, message, result.files)
    succeed_from_cache(tick, row, hit, is_announced="produces" not in task.spec["data"])  # This saves parsing its spec.
    tick.update_wait_state(row, cache_key=result.key)
    use = ResultUse(result.key, result.ticket, result.task_id, tick.now, row.run, result.trace_id, result.trace)
    tick.results.record_use(use)


def find_traced_result(tick: Tick, task: CachedTask, precheck: Precheck) -> ResultCacheEntryRow | None:
    """Return the result whose trace a worker has confirmed, if `resolve` agrees that a job reuses it."""
    result = tick.results.get(precheck.result.key) if precheck.holds else None
    if result is None:
        return None
    resolution = resolve(build_traced_work(tick, task, result), precheck.inputs, [result], tick.now)
    return result if isinstance(resolution, Reuse) else None


def store_result(tick: Tick, row: TaskRow) -> None:
    """Store the result of a task that has just finished, if it has computed one for the cache."""
    state = row.wait_state
    if state.miss is None or row.ref not in tick.results.released:
        return
    lease = tick.results.released[row.ref]
    tick.update_wait_state(row, miss=None, inputs=None)
    if row.state is not TaskState.SUCCEEDED or state.is_uncacheable or (lease is not None and lease.is_invalidated):
        return
    with suppress(TaskFailedError):
        task = load_cached_task(tick, row, get_unresolved_spec(row))
        work = get_work(tick, task)
        if work.key.digest == state.miss.work_key:  # With `join: any`, a dependency may have finished meanwhile.
            _save_result(tick, task, work, state.inputs)
            _compare_with_previous(tick, row, work, state.inputs if state.miss.key is None else None)


def _save_result(tick: Tick, task: CachedTask, work: Work, inputs: ExaminedInputs | None) -> None:
    row = task.row
    key = work.key.add_inputs(parse_task_files(row.files).input_digest if work.key.reads_files else "")
    key = select_result_key(key, tick.results.load([key]).get(key), work.scope)
    files = list_file_parts(inputs.parts) if inputs is not None and work.key.has_inputs else {}
    result = build_entry(tick, row, key, work.key.digest)._replace(
        output=row.output,
        due_at=None if work.ttl is None else tick.now + max(work.ttl, _MIN_RETENTION),
        attempt=row.attempt,
        task_id=work.key.task_id,
        parts=dump_json(work.key.parts | files),
        files=row.files,
        owner=work.scope.owner,
        pool=work.scope.pool,
    )
    tick.results.save(add_trace(tick, task, result, inputs))
    tick.update_wait_state(row, cache_key=key, leader_ticket=result.ticket)


def _compare_with_previous(tick: Tick, row: TaskRow, work: Work, new_inputs: ExaminedInputs | None) -> None:
    """Note whether a job has changed its outputs. Complete the reason for its miss if its inputs were not known."""
    has_previous = row.cache_miss not in (NO_RESULT_REASON, FORCED_REASON)
    previous = tick.tx.events.get_latest_result(work.key.task_id) if has_previous else None
    output_digest = parse_task_files(row.files).output_digest
    if output_digest and (previous is None or parse_task_files(previous.files).output_digest != output_digest):
        tick.results.changed_outputs.add(row.ref)
    if previous is not None and new_inputs is not None:
        row.cache_miss = explain_miss(work.key, new_inputs, previous)


def build_entry(tick: Tick, row: TaskRow, key: str, work_key: str) -> ResultCacheEntryRow:
    """Return a cache entry without an output, which names a task as its source."""
    return ResultCacheEntryRow(
        key=key,
        project=row.project,
        workflow=row.workflow,
        task=row.name,
        run=row.run,
        n=row.n,
        ticket=new_token(tick.config.rng),
        at=tick.now,
        used_at=tick.now,
        holder_run=row.run,
        work_key=work_key,
    )


def record_reported_inputs(tick: Tick, row: TaskRow, report: AttemptReport) -> None:
    """Keep what a successful attempt says about its inputs for `store_result`, and count what was copied for it."""
    if row.wait_state.miss is None:
        return
    tick.update_wait_state(
        row, inputs=report.inputs and report.inputs.to_examined(), is_uncacheable=report.is_uncacheable
    )
    copied_bytes = report.inputs.copied_bytes if report.inputs else 0
    if copied_bytes and (run := tick.runs.get_for_update(row.run)) is not None:
        run.copied_bytes = min((run.copied_bytes or 0) + copied_bytes, MAX_COPIED_BYTES)
        tick.runs.mark_dirty(run)
