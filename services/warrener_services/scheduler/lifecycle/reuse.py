"""Carries out what `warrener.cache.resolve` decides for cached tasks: hits, misses, and waits for other tasks.

**A miss** costs nothing but its own dispatch. It takes a lease in the commit of that dispatch, and its result is stored
in the commit of its report, which has the digest of its inputs. A lease lasts only while an attempt is in flight, so a
task that cannot start never holds up another.

**A hit** needs a worker to look at the job's files. That happens in one of three ways:

- One helper task, `T[inputs][]`, answers the queries of all jobs that ask in a tick. If the last result of a job has a
  *trace* (see `job_submission/input_traces.py`), the query has only that, and the job is not even rendered.
- The same helper answers for jobs that have not asked yet. These answers are *forecasts*, and are kept in memory. They
  cover the successors that will start if the earlier jobs are hits, and the next items of a map, which are then
  inserted as succeeded.
- A job whose upstream job has just written new outputs will hardly be a hit. It is dispatched at once, with the input
  digests of its earlier results. If it has one of them after all, its worker reports that instead of starting it.
"""

from __future__ import annotations

import json
from collections import ChainMap, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from pydantic import TypeAdapter, ValidationError

from warrener.cache.cache_keys import (
    PickleScope,
    WorkKey,
    compute_task_id,
    compute_trace_id,
    compute_work_key,
    join_key,
    list_file_parts,
    may_have_trace,
    render_cached_spec,
)
from warrener.cache.resolve import (
    FORCED_REASON,
    Examine,
    Execute,
    Follow,
    Resolution,
    Reuse,
    Work,
    build_touch_request,
    build_work,
    explain_miss,
    get_traced_key,
    list_entry_keys,
    resolve,
    select_result_key,
    to_lease_key,
)
from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import RunId, TaskRef, get_run_shard, new_token
from warrener.core.json_utils import Json, dump_json
from warrener.core.run_states import COUNTS_AS_FAILED
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import (
    NO_RESULT_REASON,
    DeferredWaitType,
    TaskFlag,
    TaskRole,
    TaskState,
    TaskTransition,
)
from warrener.db.rows.results import ResultCacheEntryRow, ResultUse
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import compute_short_digest, format_task_key
from warrener.messages.base import split_into_batches
from warrener.messages.files import (
    FILES_FIELD,
    MAX_COPIED_BYTES,
    MAX_KNOWN_INPUTS,
    MAX_QUERIES,
    InputDigests,
    Layer,
    TouchRequest,
    hash_layers,
    parse_task_files,
)
from warrener.messages.reports import AttemptClaim, AttemptOutcome, AttemptReport
from warrener.scheduling.alerts import to_single_line
from warrener.scheduling.joins import JoinMode
from warrener.scheduling.stored_spec import StoredSpec
from warrener.scheduling.wait_state import CHECKING_CACHE, CacheHit, CacheMiss, ExaminedInputs
from warrener.sdk.encoding import parse_output
from warrener.workflows.planning.unresolved_spec import TaskResults, evaluate_when, get_unresolved_spec
from warrener_services.scheduler.lifecycle.attempts import render_next_spec
from warrener_services.scheduler.lifecycle.expansion import add_file_helper, build_file_helper_policy, can_add_helpers
from warrener_services.scheduler.lifecycle.files import (
    ENDED_REQUEST,
    get_dependency_graph,
    list_layers,
    postpone,
    provide_layers,
    record_missing,
)
from warrener_services.scheduler.lifecycle.waits import succeed_from_cache
from warrener_services.scheduler.state.maps import ActiveMap
from warrener_services.scheduler.state.runs import Forecast
from warrener_services.scheduler.tick.tasks import PendingQuery
from warrener_services.scheduler.tick.tick import Tick

_MAX_BATCH_BYTES = 256 * 1024
_MAX_REASON_LENGTH = 500
_MIN_RETENTION = timedelta(hours=1)
"""The minimum time a result is kept, so that the tasks already waiting for it get it however short its `ttl` is."""
_MIN_FOLLOW_DELAY = timedelta(seconds=0.5)
_MAX_FOLLOW_DELAY = timedelta(seconds=15)
"""How often a task checks a lease for which it waits. It is woken at once only if its own scheduler ends that lease."""
_ANSWERS: TypeAdapter[list[InputDigests]] = TypeAdapter(list[InputDigests], config={"defer_build": True})
_NO_RESULTS: Mapping[int, ResultCacheEntryRow] = {}


# ── What a task would do ────────────────────────────────────────────────────────────────────────────────────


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


def _load_cached_task(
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
    first = tick.tasks.find(run, 0)
    pool = first.pool if first is not None and first.policy.is_workflow_function else ""
    return PickleScope(tick.runs.read(run).owner or "", pool)


def _is_forced(tick: Tick, row: TaskRow, spec: Mapping[str, Any]) -> bool:
    """Return whether a task must run even if its result is cached, because of `force` or a rerun."""
    return TaskFlag.FORCED in row.flags or bool(tick.runs.read(row.run).force) or "is_forced" in spec


def _build_work(tick: Tick, task: CachedTask, key: WorkKey) -> Work:
    scope = get_pickle_scope(tick, task.row.run)
    return build_work(key, scope, task.options, is_forced=_is_forced(tick, task.row, task.spec))


def _render(tick: Tick, task: CachedTask) -> tuple[dict[str, Json], Work]:
    """Return a task's rendered spec and its work. Raise `TaskFailedError` if a template cannot be rendered."""
    with tick.cpu.step(task.row):
        body = render_cached_spec(task.spec, task.results)
        key = compute_work_key(task.spec, body, task.results, tick.runs.read(task.row.run), task.tickets)
    return body, _build_work(tick, task, key)


def _compute_trace_id(tick: Tick, task: CachedTask, layers_digest: str) -> str:
    return compute_trace_id(task.spec, task.results, tick.runs.read(task.row.run), task.tickets, layers_digest)


def _get_whole_key(work: Work, inputs: ExaminedInputs | None) -> str | None:
    return None if work.lacks_inputs(inputs) else work.key.add_inputs(inputs.digest if inputs else "")


def _load_entries(tick: Tick, row: TaskRow, work_key: str, key: str | None) -> list[ResultCacheEntryRow]:
    """Return the entries that `resolve` needs for a task, without its own lease. `key` is its whole key, if known."""
    if key is None:
        entries = tick.results.list_by_work(work_key)
    else:
        entries = [*tick.results.load(list_entry_keys(work_key, key, get_pickle_scope(tick, row.run))).values()]
    found = []
    for entry in entries:
        holder = _find_holder(tick, entry) if entry.is_lease else None
        if entry.is_lease and (holder is None or not holder.holds_cache_lease):
            tick.results.drop_abandoned(entry)  # It has ended since the read, or a backup was restored.
        elif holder is None or holder.ref != row.ref:
            found.append(entry)
    return found


def _find_holder(tick: Tick, lease: ResultCacheEntryRow) -> TaskRow | None:
    return tick.state.attempts.in_flight.get(TaskRef(lease.run, lease.n)) or tick.tasks.find(lease.run, lease.n)


def preload_entries(tick: Tick, attempts: Iterable[AttemptClaim | AttemptReport]) -> None:
    """Read together what the claims or the reports of one message will need from the cache."""
    keys = list[str]()
    work_keys = list[str]()
    for attempt in attempts:
        row = tick.state.attempts.get(attempt.task, attempt.attempt)
        if row is None or (miss := row.wait_state.miss) is None:
            continue
        keys.append(miss.lease)
        if miss.key is not None:
            keys += list_entry_keys(miss.work_key, miss.key, get_pickle_scope(tick, row.run))
        elif isinstance(attempt, AttemptClaim):
            work_keys.append(miss.work_key)
        elif attempt.inputs is not None:
            keys.append(join_key(miss.work_key, attempt.inputs.digest))
    tick.results.preload_work(work_keys)
    tick.results.load(keys)


def _hash_entries(entries: Iterable[ResultCacheEntryRow]) -> str:
    versions = sorted(f"{entry.key} {entry.ticket}" for entry in entries)
    return compute_short_digest(" ".join(versions)) if versions else ""


# ── Hits and misses ─────────────────────────────────────────────────────────────────────────────────────────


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
        task = _load_cached_task(tick, row, get_unresolved_spec(row))
        return _check_without_rendering(tick, task) and _check_rendered(tick, task)
    except TaskFailedError as error:
        tick.fail(row, FailureCause.TEMPLATE, str(error))
        return False


def _check_without_rendering(tick: Tick, task: CachedTask) -> bool:
    """Use a job's forecast, or else ask whether the trace of its last result holds. Return whether it must go on."""
    row = task.row
    forecast = tick.state.runs.forecasts.get(row.run, {}).pop(row.n, None)
    is_promising = row.ref not in tick.results.likely_misses and not _is_forced(tick, row, task.spec)
    if row.wait_state.inputs is not None or not (forecast or (is_promising and may_have_trace(task.spec))):
        return True
    if (layers := provide_layers(tick, row)) is None:
        return False
    trace_id = _compute_trace_id(tick, task, hash_layers(layers))
    if forecast is not None and forecast.inputs is not None and forecast.trace_id == trace_id:
        if forecast.is_traced:
            return not _reuse_traced(tick, task, forecast)
        if forecast.inputs.digest:
            tick.update_wait_state(row, inputs=forecast.inputs)
        return True
    queries = _list_trace_queries(tick, [(task, trace_id)])
    for query in queries:
        _wait_for_answer(tick, query)
    return not queries


def _reuse_traced(tick: Tick, task: CachedTask, forecast: Forecast) -> bool:
    """Give a job the result whose trace a worker has confirmed, if `resolve` agrees. Return whether it does."""
    if forecast.inputs is None or not forecast.inputs.digest:
        return False
    result = tick.results.load([forecast.key]).get(forecast.key)
    if result is None:
        return False
    if not isinstance(resolve(_build_traced_work(tick, task, result), forecast.inputs, [result], tick.now), Reuse):
        return False
    _reuse(tick, task, result)
    return True


def _build_traced_work(tick: Tick, task: CachedTask, result: ResultCacheEntryRow) -> Work:
    return _build_work(tick, task, get_traced_key(result))


def _check_rendered(tick: Tick, task: CachedTask) -> bool:
    """Do what `resolve` decides for a task, and return whether it should be dispatched."""
    row = task.row
    inputs = row.wait_state.inputs
    body, work = _render(tick, task)
    key = _get_whole_key(work, inputs)
    entries = _load_entries(tick, row, work.key.digest, key)
    resolution = resolve(work, inputs, entries, row.wait_state.first_lookup_at or tick.now)
    if isinstance(resolution, Examine) and _can_examine_in_dispatch(tick, row, work, entries):
        resolution = Execute()
    match resolution:
        case Reuse(result):
            _reuse(tick, task, _add_trace(tick, task, result._replace(task_id=work.key.task_id), inputs))
        case Follow(lease):
            _follow(tick, row, lease)
        case Examine():
            request_input_digests(tick, row, body, expected=_find_likely_result(tick, work, resolution))
        case Execute(reason):
            previous = None if reason else tick.tx.events.get_latest_result(work.key.task_id)
            miss = CacheMiss(work.key.digest, key, work.key.has_inputs, _hash_entries(entries))
            tick.update_wait_state(row, miss=miss, inputs=None)  # The inputs may change before another try.
            row.cache_miss = reason or explain_miss(work.key, inputs, previous)
    return isinstance(resolution, Execute)


def _can_examine_in_dispatch(tick: Tick, row: TaskRow, work: Work, entries: Sequence[ResultCacheEntryRow]) -> bool:
    has_few_results = len(entries) <= MAX_KNOWN_INPUTS and not any(entry.is_lease for entry in entries)
    return row.ref in tick.results.likely_misses and work.key.has_inputs and has_few_results


def _find_likely_result(tick: Tick, work: Work, resolution: Resolution) -> ResultCacheEntryRow | None:
    entries = resolution.entries if isinstance(resolution, Examine) else ()
    results = (entry for entry in entries if not entry.is_lease and not work.has_expired(entry, tick.now))
    return max(results, key=lambda entry: entry.used_at, default=None)


def _add_trace(
    tick: Tick, task: CachedTask, result: ResultCacheEntryRow, inputs: ExaminedInputs | None
) -> ResultCacheEntryRow:
    """Return a result with the trace of the job that has just computed or used it."""
    if inputs is None or not inputs.trace or not may_have_trace(task.spec):
        return result._replace(trace_id=None, trace=None)
    return result._replace(trace_id=_compute_trace_id(tick, task, inputs.layers_digest), trace=inputs.trace)


def _reuse(tick: Tick, task: CachedTask, result: ResultCacheEntryRow) -> None:
    row = task.row
    producer = {"run": result.run, "n": result.n, "attempt": result.attempt}
    message = f"cache hit, computed by {result.run}/{result.task}"
    hit = CacheHit(result.output or "null", producer, result.ticket, message, result.files)
    succeed_from_cache(tick, row, hit, is_announced="produces" not in task.spec["data"])  # This saves parsing its spec.
    tick.update_wait_state(row, cache_key=result.key)
    use = ResultUse(result.key, result.ticket, result.task_id, tick.now, row.run, result.trace_id, result.trace)
    tick.results.record_use(use)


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
        task = _load_cached_task(tick, row, get_unresolved_spec(row))
        _, work = _render(tick, task)
        if work.key.digest == state.miss.work_key:  # With `join: any`, a dependency may have finished meanwhile.
            _save_result(tick, task, work, state.inputs)
            _compare_with_previous(tick, row, work, state.inputs if state.miss.key is None else None)


def _save_result(tick: Tick, task: CachedTask, work: Work, inputs: ExaminedInputs | None) -> None:
    row = task.row
    key = work.key.add_inputs(parse_task_files(row.files).input_digest if work.key.reads_files else "")
    key = select_result_key(key, tick.results.load([key]).get(key), work.scope)
    files = list_file_parts(inputs.parts) if inputs is not None and work.key.has_inputs else {}
    result = _build_entry(tick, row, key, work.key.digest)._replace(
        output=row.output,
        due_at=None if work.ttl is None else tick.now + max(work.ttl, _MIN_RETENTION),
        attempt=row.attempt,
        task_id=work.key.task_id,
        parts=dump_json(work.key.parts | files),
        files=row.files,
        owner=work.scope.owner,
        pool=work.scope.pool,
    )
    tick.results.save(_add_trace(tick, task, result, inputs))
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


def _build_entry(tick: Tick, row: TaskRow, key: str, work_key: str) -> ResultCacheEntryRow:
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


# ── One execution for each key ──────────────────────────────────────────────────────────────────────────────


def is_still_miss(tick: Tick, row: TaskRow) -> bool:
    """Return whether the entries on which a task's miss was decided are unchanged. True if it has had no miss.

    This is asked before the dispatch, and again before the claim is granted. By then the task's lease is committed,
    or else it was lost to another task. So of the tasks to which two schedulers have given a lease at the same time,
    at most one starts.
    """
    miss = row.wait_state.miss
    if miss is None:
        return True
    if miss.lease and tick.results.get_lease(row.ref, miss.lease) is None:
        return False
    return _hash_entries(_load_entries(tick, row, miss.work_key, miss.key)) == miss.entries


def recall(tick: Tick, row: TaskRow) -> None:
    """Have the next tick decide again about a ready or dispatched task for which `is_still_miss` is False."""
    tick.update_wait_state(row, first_lookup_at=row.wait_state.first_lookup_at or row.ready_at)
    if row.state is TaskState.READY:
        tick.transition(row, TaskTransition.HOLD, due_at=tick.now)
    else:
        _repeat(tick, row, "another task was computing the same result")


def _repeat(tick: Tick, row: TaskRow, reason: str) -> None:
    tick.record_attempt(row, TaskTransition.REPEAT, None, f"it did not start, because {reason}", has_started=False)
    tick.schedule_attempt(row, TaskTransition.REPEAT, tick.now)


def take_lease(tick: Tick, row: TaskRow) -> None:
    """Make other tasks wait for the result of a task that is being dispatched, if it has had a miss."""
    if (miss := row.wait_state.miss) is not None:
        lease = _build_entry(tick, row, to_lease_key(miss.key or miss.work_key), miss.work_key)
        tick.results.save(lease)
        tick.update_wait_state(row, miss=replace(miss, lease=lease.key), first_lookup_at=None)


def narrow_lease(tick: Tick, row: TaskRow, input_digest: str) -> None:
    """Let a running job, once its worker has sent its `input_digest`, hold up only the tasks that have the same."""
    miss = row.wait_state.miss
    if not input_digest or miss is None or not miss.has_inputs or miss.lease != to_lease_key(miss.work_key):
        return
    key = to_lease_key(join_key(miss.work_key, input_digest))
    if (lease := tick.results.release(row.ref, miss.lease)) is not None:
        tick.results.save(lease._replace(key=key))
    tick.update_wait_state(row, miss=replace(miss, lease=key))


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
    _repeat(tick, row, "the cache had a result for its inputs")
    tick.update_wait_state(row, inputs=report.inputs and report.inputs.to_examined())
    return True


def _follow(tick: Tick, row: TaskRow, lease: ResultCacheEntryRow) -> None:
    since = row.wait_state.first_lookup_at or tick.now
    inputs = row.wait_state.inputs
    if inputs is not None and inputs.project_outputs is not None:
        inputs = None  # The other task is about to write those outputs.
    tick.update_wait_state(row, first_lookup_at=since, inputs=inputs)
    is_own = tick.state.owns(get_run_shard(lease.run))
    if is_own:
        tick.state.runs.followers.setdefault(lease.work_key, set()).add(row.ref)
    delay = _MAX_FOLLOW_DELAY if is_own else min(max((tick.now - since) / 4, _MIN_FOLLOW_DELAY), _MAX_FOLLOW_DELAY)
    message = f"It is waiting for the result of {lease.run}/{lease.task}, which has the same cache key."
    tick.transition(
        row, TaskTransition.DEFER, wait_type=DeferredWaitType.CACHE, message=message, due_at=tick.now + delay
    )


def wake_followers(tick: Tick) -> list[TaskRow]:
    """Return the tasks that were waiting for leases that have ended. They must be started."""
    refs = list[TaskRef]()
    while tick.results.freed_work_keys:
        refs += sorted(tick.state.runs.followers.pop(tick.results.freed_work_keys.pop(), ()))
    rows = [row for row in tick.tasks.load(refs).values() if row.wait_type is DeferredWaitType.CACHE and row.due_at]
    for row in rows:
        tick.transition(row, TaskTransition.UNDEFER, message=None, due_at=None)
    return rows


# ── Asking a worker about inputs ────────────────────────────────────────────────────────────────────────────


def request_input_digests(
    tick: Tick,
    row: TaskRow,
    job: Mapping[str, Json],
    *,
    expected: ResultCacheEntryRow | None = None,
    earlier: TaskRow | None = None,
    changed_since: datetime | None = None,
) -> None:
    """Defer a job until a worker has examined its inputs. `send_input_queries` must follow in this tick.

    Args:
        tick: The current tick.
        row: The job.
        job: Its rendered spec.
        expected: The cached result that it will probably reuse.
        earlier: The same job in an earlier run of the chain, where it has succeeded. What that has written itself is
            not a change.
        changed_since: With this, the worker only says whether a source has changed since that time.
    """
    if (layers := provide_layers(tick, row)) is None:
        return
    query = _build_full_query(row, job, layers, expected)
    if changed_since is not None:
        query.fields["time_s"] = changed_since.timestamp()
    elif earlier is not None and earlier.finished_at is not None and row.kind == TaskKind.JOB:
        query.fields["recorded"] = parse_task_files(earlier.files)
        query.fields["time_s"] = earlier.finished_at.timestamp()
        query.fields["is_linked"] = True
        if earlier.spec.cache is None and _lacks_script_files(tick, earlier):
            query.fields["lacks_script_files"] = True
    if earlier is not None:
        query.fields["chain"] = tick.runs.read(row.run).first_run
    _wait_for_answer(tick, query)


def _lacks_script_files(tick: Tick, row: TaskRow) -> bool:
    """Return `RunRow.lacks_script_files` for the run that has executed a task whose result may have been reused."""
    hit = row.wait_state.cache_hit
    if hit is None:
        return bool(tick.runs.read(row.run).lacks_script_files)
    producers = tick.tx.runs.load([RunId(hit.producer["run"])])
    return any(run.lacks_script_files for run in producers.values())


def check_input_size(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task may go on, or else defer it until a worker has measured its inputs."""
    if not row.spec.reads_input_size or row.wait_state.input_size_bytes is not None:
        return True
    try:
        job = json.loads(render_next_spec(tick, row))
    except TaskFailedError as error:
        tick.fail(row, FailureCause.TEMPLATE, str(error))
        return False
    if (layers := provide_layers(tick, row)) is not None:
        _wait_for_answer(tick, _build_query(row, job, None, {"job": job, "layers": layers, "needs_total_size": True}))
    return False


def _build_full_query(
    row: TaskRow, job: Mapping[str, Json], layers: Sequence[Layer], expected: ResultCacheEntryRow | None
) -> PendingQuery:
    return _build_query(row, job, expected, {"job": job, "layers": layers, "is_fast": row.spec.has_fast_inputs})


def _list_trace_queries(tick: Tick, tasks: Sequence[tuple[CachedTask, str]]) -> list[PendingQuery]:
    """Return a query for each job whose trace ID is that of an unexpired result, and make room for the answers."""
    results = tick.tx.events.get_traced_results([trace_id for _, trace_id in tasks])
    queries = []
    for task, trace_id in tasks:
        result = results.get(trace_id)
        if result is None:
            continue
        if "ttl" not in task.options or not _build_traced_work(tick, task, result).has_expired(result, tick.now):
            forecasts = tick.state.runs.forecasts.setdefault(task.row.run, {})
            forecasts[task.row.n] = Forecast(trace_id, result.key, is_traced=True)
            queries.append(_build_query(task.row, task.spec["template"], result, {"trace": result.trace}))
    return queries


def _build_query(
    row: TaskRow, job: Mapping[str, Json], expected: ResultCacheEntryRow | None, fields: dict[str, Json]
) -> PendingQuery:
    fields["n"] = row.n
    if expected is not None:
        fields["expected"] = parse_task_files(expected.files).expected
    # The first task that uses files decides the run's site, so the helper must go where the jobs can.
    placement = (row.run, row.task_queue, row.site, row.priority, build_file_helper_policy(row.policy))
    return PendingQuery(row, fields, expected, placement, job.get("code"), _get_gpus(job))


def _get_gpus(job: Mapping[str, Json]) -> Json:
    return (job.get("resources") or {}).get("gpus")


def _wait_for_answer(tick: Tick, query: PendingQuery) -> None:
    row = query.row
    if not can_add_helpers(tick, row.run):
        postpone(tick, row, None)
        return
    tick.tasks.input_queries[row.ref] = query
    tick.transition(row, TaskTransition.DEFER, wait_type=DeferredWaitType.CACHE, message=CHECKING_CACHE, due_at=None)


def send_input_queries(tick: Tick) -> None:
    """Add the helpers that answer this tick's queries."""
    groups: dict[object, list[PendingQuery]] = {}
    for query in tick.tasks.input_queries.values():
        if query.row.wait_type is DeferredWaitType.CACHE:
            groups.setdefault(query.group, []).append(query)
    tick.tasks.input_queries.clear()
    for queries in groups.values():
        for batch in _split_queries(queries):
            helper = _add_request(tick, batch[0].row, [*batch, *_look_ahead(tick, batch)])
            tick.update_wait_state(helper, waiters=tuple(query.row.n for query in batch))
            for query in batch:
                tick.update_wait_state(query.row, awaited_helper=helper.n)


def _split_queries(queries: Sequence[PendingQuery]) -> Iterator[list[PendingQuery]]:
    return split_into_batches(queries, _measure, max_items=MAX_QUERIES, max_size=_MAX_BATCH_BYTES)


def _measure(query: PendingQuery) -> int:
    return len(dump_json(query.fields))


def _add_request(tick: Tick, parent: TaskRow, queries: Sequence[PendingQuery]) -> TaskRow:
    spec: dict[str, Json] = {FILES_FIELD: {"queries": [query.fields for query in queries]}}
    if queries[0].code:
        spec["code"] = queries[0].code
    if queries[0].gpus:
        spec["resources"] = {"gpus": queries[0].gpus}
    return add_file_helper(tick, parent, TaskRole.INPUTS, spec)


def apply_answers(tick: Tick, helper: TaskRow, waiters: Sequence[TaskRow]) -> None:
    """Give jobs the answers of a finished helper. A job without an answer asks again, unless the helper has failed."""
    answers: dict[int, InputDigests] = {}
    problem = helper.message if helper.state in COUNTS_AS_FAILED else None
    if helper.state is TaskState.SUCCEEDED:
        with suppress(ValidationError):
            answers = {answer.n: answer for answer in _ANSWERS.validate_json(helper.output or "")}
        problem = None if answers.keys() & {*helper.wait_state.waiters} else "its inputs could not be examined"
        helper.output = "null"
    request = helper.spec
    tick.tasks.replace_spec(helper, ENDED_REQUEST, templated=False)  # It is large, and of no more use.
    forecasts = tick.state.runs.forecasts.get(helper.run, {})
    answered = answers.keys() & forecasts.keys()
    tick.results.load([forecasts[n].key for n in answered])  # This saves each job a query of its own.
    for n in answered:
        forecasts[n].inputs = answers[n].to_examined()
    for row in waiters:
        answer = answers.get(row.n)
        if row.spec.reads_input_size and _is_size_query(request, row):
            _apply_size(tick, helper, row, answer, problem)
        elif answer is None or not (row.n in forecasts or answer.is_outdated):
            _apply_answer(tick, helper, row, answer, problem)
    active_map = None if helper.parent is None else tick.state.maps.get(TaskRef(helper.run, helper.parent))
    if active_map is not None:
        active_map.awaited_helpers.discard(helper.n)
        tick.state.maps.mark_pending(active_map.row.ref)


def _is_size_query(request: StoredSpec, row: TaskRow) -> bool:
    queries = request.fields.get(FILES_FIELD, {}).get("queries", ())
    return any(query["n"] == row.n and "needs_total_size" in query for query in queries)


def _apply_size(tick: Tick, helper: TaskRow, row: TaskRow, answer: InputDigests | None, problem: str | None) -> None:
    if answer is not None and answer.missing:
        record_missing(tick, row, helper, answer.missing, "")
    elif answer is not None and answer.size_bytes is not None:
        tick.update_wait_state(row, input_size_bytes=answer.size_bytes)
    elif answer is not None or problem:
        tick.fail(row, FailureCause.ERROR, f"its inputs cannot be measured: {answer.problem if answer else problem}")


def _apply_answer(tick: Tick, helper: TaskRow, row: TaskRow, answer: InputDigests | None, problem: str | None) -> None:
    if answer is not None and (answer.digest or answer.change is not None):
        tick.update_wait_state(row, input_change=answer.change or "")
    if answer is not None and answer.missing:
        record_missing(tick, row, helper, answer.missing, "")
    elif answer is not None and answer.digest:
        tick.update_wait_state(row, inputs=answer.to_examined())
    elif problem if answer is None else answer.change is None:
        # The job runs without the cache, and reports a missing input itself.
        tick.update_wait_state(row, is_uncacheable=True)
        row.cache_miss = to_single_line(answer.problem if answer else problem or "", _MAX_REASON_LENGTH)


# ── Forecasts ───────────────────────────────────────────────────────────────────────────────────────────────


def _look_ahead(tick: Tick, batch: Sequence[PendingQuery]) -> Iterator[PendingQuery]:
    """Yield queries for the jobs that will start if those of a batch reuse the results that they are expected to.

    The worker answers one only if the answers before it were as expected. It thus looks at the same files as it would
    for one request after another, and nothing can run in between that these jobs depend on.
    """
    run = batch[0].row.run
    assumed = {query.row.n: query.expected for query in batch if query.expected and query.row.parent is None}
    if tick.runs.read(run).continues is not None:
        return
    pending = deque(assumed)
    count = len(batch)
    size_bytes = sum(map(_measure, batch))
    while pending:
        for _, _, loaded in tick.tx.tasks.list_successors([TaskRef(run, pending.popleft())]):
            row = tick.tasks.get_current(loaded)
            if count == MAX_QUERIES or not tick.cpu.allows(row):
                return
            query = _forecast_successor(tick, row, assumed) if _waits_only_for(tick, row, assumed) else None
            if query is None or query.expected is None or query.group != batch[0].group:
                continue
            count += 1
            size_bytes += _measure(query)
            if size_bytes > _MAX_BATCH_BYTES:
                return
            yield query
            assumed[row.n] = query.expected
            pending.append(row.n)


def _waits_only_for(tick: Tick, row: TaskRow, assumed: Mapping[int, ResultCacheEntryRow]) -> bool:
    """Return whether a task is a cached job that looks up its result as soon as some tasks have succeeded."""
    if row.n in assumed or row.state is not TaskState.WAITING or row.parent is not None or row.kind != TaskKind.JOB:
        return False
    is_plain = row.policy.join is JoinMode.ALL_SUCCEEDED and not row.policy.has_start_gate
    if not is_plain or row.spec.cache is None or row.spec.awaits or row.spec.gathers_files:
        return False
    edges = tick.tx.tasks.list_needs(row.ref)
    open_conditions = [condition for n, condition in edges if n in assumed]
    return len(open_conditions) == row.unmet_needs and not any(open_conditions)


def _forecast_successor(tick: Tick, row: TaskRow, assumed: Mapping[int, ResultCacheEntryRow]) -> PendingQuery | None:
    """Return the query that a job would send after some tasks had reused these results, if it would send one."""
    layers, merges = list_layers(tick, row, {n: result.files or "" for n, result in assumed.items()})
    try:
        with tick.cpu.step(row):
            task = _load_cached_task(tick, row, get_unresolved_spec(row), assumed)
            if merges or _is_forced(tick, row, task.spec) or not evaluate_when(task.spec, task.results):
                return None
            query = _forecast(tick, task, layers)
    except TaskFailedError:
        return None  # The task reports the error when it starts.
    query.fields["after"] = [n for n in get_dependency_graph(tick, row.run).needs[row.n] if n in assumed]
    return query


def _forecast(tick: Tick, task: CachedTask, layers: Sequence[Layer]) -> PendingQuery:
    row = task.row
    trace_id = _compute_trace_id(tick, task, hash_layers(layers))
    if may_have_trace(task.spec) and (queries := _list_trace_queries(tick, [(task, trace_id)])):
        return queries[0]
    body, work = _render(tick, task)
    result = _find_likely_result(tick, work, resolve(work, None, tick.results.list_by_work(work.key.digest), tick.now))
    if result is not None:
        tick.state.runs.forecasts.setdefault(row.run, {})[row.n] = Forecast(trace_id, result.key, is_traced=False)
    return _build_full_query(row, body, layers, result)


def forecast_items(tick: Tick, active_map: ActiveMap, items: Iterable[tuple[TaskRow, Mapping[str, Any]]]) -> None:
    """Ask whether the traces of some items hold, before those items are added to their run.

    Args:
        tick: The current tick.
        active_map: Their map. It must wait while it has `awaited_helpers`.
        items: A row and an unresolved spec for each of them. All their dependencies have succeeded.
    """
    tasks: list[tuple[CachedTask, str]] = []
    for row, spec in items:
        with suppress(TaskFailedError):  # The item reports the error when it starts.
            task = _load_cached_task(tick, row, spec)
            if not may_have_trace(task.spec) or _is_forced(tick, row, spec) or "awaits" in spec["data"]:
                return  # All items of a map are alike in this.
            layers, merges = list_layers(tick, row)
            if not merges and "gather" not in spec and evaluate_when(spec, task.results):
                tasks.append((task, _compute_trace_id(tick, task, hash_layers(layers))))
    for batch in _split_queries(_list_trace_queries(tick, tasks)):
        map_task = tick.tasks.load([active_map.row.ref])[active_map.row.ref]
        helper = _add_request(tick, map_task, batch)
        active_map.awaited_helpers.add(helper.n)
        tick.update_wait_state(map_task, awaited_helper=helper.n)  # `why` explains the map's wait by it.


def preload_forecasts(tick: Tick, run: RunId, numbers: range) -> None:
    """Read together the results that `reuse_forecast` will need for the tasks with these numbers."""
    forecasts = tick.state.runs.forecasts.get(run, {})
    found = (forecasts[n] for n in numbers if n in forecasts)
    tick.results.load([forecast.key for forecast in found if forecast.inputs and forecast.inputs.digest])


def reuse_forecast(tick: Tick, row: TaskRow, spec: Mapping[str, Any]) -> bool:
    """Let a new item succeed if the trace that `forecast_items` has found for it holds, and return whether it does."""
    forecasts = tick.state.runs.forecasts.get(row.run, {})
    if row.n not in forecasts or not _reuse_traced(tick, CachedTask(row, spec, {}, {}), forecasts[row.n]):
        return False
    del forecasts[row.n]
    return True
