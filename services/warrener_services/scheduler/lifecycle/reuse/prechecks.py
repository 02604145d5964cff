"""Asks about the inputs of jobs that have not started yet, which saves each of them a round trip of its own."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile

from warrener.core.errors import TaskFailedError
from warrener.formats.json_utils import Json
from warrener.messages.files import MAX_QUERIES, Layer, hash_layers
from warrener.model.ids import RunId, TaskRef
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState
from warrener.scheduling.joins import JoinMode
from warrener.scheduling.wait_state import CacheHit
from warrener.workflows.planning.unresolved_spec import evaluate_when
from warrener_services.control_plane.cache.cache_keys import may_have_trace
from warrener_services.control_plane.cache.resolve import resolve
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.task_specs import get_unresolved_spec
from warrener_services.scheduler.lifecycle.dependency_graph import get_dependency_graph
from warrener_services.scheduler.lifecycle.files.layers import list_layers
from warrener_services.scheduler.lifecycle.reuse.cached_tasks import (
    CachedTask,
    compute_task_trace_id,
    get_work,
    is_task_forced,
    load_cached_task,
    render_body,
)
from warrener_services.scheduler.lifecycle.reuse.entries import find_likely_result
from warrener_services.scheduler.lifecycle.reuse.input_queries import (
    MAX_BATCH_BYTES,
    add_input_helper,
    build_full_query,
    list_trace_queries,
    measure_query,
    split_queries,
)
from warrener_services.scheduler.lifecycle.reuse.results import find_traced_result, use_result
from warrener_services.scheduler.lifecycle.waits import succeed_from_cache
from warrener_services.scheduler.state.maps import ActiveMap, MapItemTemplate
from warrener_services.scheduler.state.runs import FutureItem, Precheck
from warrener_services.scheduler.tick.tasks import PendingQuery
from warrener_services.scheduler.tick.tick import Tick

_REUSED_TOGETHER = 100


def look_ahead(tick: Tick, batch: Sequence[PendingQuery]) -> Iterator[PendingQuery]:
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
    size_bytes = sum(map(measure_query, batch))
    while pending:
        for _, _, loaded in tick.tx.tasks.list_successors([TaskRef(run, pending.popleft())]):
            row = tick.tasks.get_current(loaded)
            if count == MAX_QUERIES or not tick.cpu.allows(row):
                return
            query = _precheck_successor(tick, row, assumed) if _waits_only_for(tick, row, assumed) else None
            if query is None or query.expected is None or query.group != batch[0].group:
                continue
            count += 1
            size_bytes += measure_query(query)
            if size_bytes > MAX_BATCH_BYTES:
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


def _precheck_successor(tick: Tick, row: TaskRow, assumed: Mapping[int, ResultCacheEntryRow]) -> PendingQuery | None:
    """Return the query that a job would send after some tasks had reused these results, if it would send one."""
    layers, merges = list_layers(tick, row, {n: result.files or "" for n, result in assumed.items()})
    try:
        with tick.cpu.step(row):
            task = load_cached_task(tick, row, get_unresolved_spec(row), assumed)
            if merges or is_task_forced(tick, row, task.spec) or not evaluate_when(task.spec, task.results):
                return None
            query = _precheck(tick, task, layers)
    except TaskFailedError:
        return None  # The task reports the error when it starts.
    query.fields["after"] = [n for n in get_dependency_graph(tick, row.run).needs[row.n] if n in assumed]
    return query


def _precheck(tick: Tick, task: CachedTask, layers: Sequence[Layer]) -> PendingQuery:
    row = task.row
    trace_id = compute_task_trace_id(tick, task, hash_layers(layers))
    if may_have_trace(task.spec) and (queries := list_trace_queries(tick, [(task, trace_id)])):
        return queries[0]
    work = get_work(tick, task)
    body = render_body(tick, task)
    result = find_likely_result(tick, work, resolve(work, None, tick.results.list_by_work(work.key.digest), tick.now))
    if result is not None:
        tick.state.runs.prechecks.setdefault(row.run, {})[row.n] = Precheck(trace_id, result, is_traced=False)
    return build_full_query(row, body, layers, result)


def precheck_items(
    tick: Tick, active_map: ActiveMap, items: Iterable[FutureItem], inherited: Mapping[int, CacheHit | None]
) -> None:
    """Ask whether the traces of some items hold. Their map must wait while it has `awaited_helpers`.

    `inherited` has the results that the items of a linked run would take over from their predecessors.
    """
    tasks: list[tuple[CachedTask, str]] = []
    by_number: dict[int, FutureItem] = {}
    for item in items:
        row, spec, _ = by_number[item.row.n] = item
        with suppress(TaskFailedError):  # The item reports the error when it starts.
            task = load_cached_task(tick, row, spec)
            is_first = not tasks  # All items of a map are alike in what follows.
            if is_first and (not may_have_trace(spec) or is_task_forced(tick, row, spec) or "awaits" in spec["data"]):
                return
            layers, merges = list_layers(tick, row)
            if not merges and "gather" not in spec and evaluate_when(spec, task.results):
                tasks.append((task, compute_task_trace_id(tick, task, hash_layers(layers))))
    for batch in split_queries(list_trace_queries(tick, tasks)):
        map_task = tick.tasks.load([active_map.row.ref])[active_map.row.ref]
        helper = add_input_helper(tick, map_task, batch)
        active_map.awaited_helpers.add(helper.n)
        tick.update_wait_state(map_task, awaited_helper=helper.n)  # `why` explains the map's wait by it.
    prechecks = tick.state.runs.prechecks.get(active_map.row.run, {})
    for n in by_number.keys() & prechecks.keys():
        precheck = prechecks[n]
        precheck.inherited = inherited.get(n)
        if precheck.inherited is None or precheck.inherited.ticket == precheck.result.ticket:
            precheck.item = by_number[n]


def preload_prechecks(tick: Tick, run: RunId, numbers: Iterable[int]) -> None:
    """Read together the results that the tasks with these numbers are about to reuse."""
    prechecks = tick.state.runs.prechecks.get(run, {})
    found = (prechecks[n] for n in numbers if n in prechecks)
    tick.results.refresh([precheck.result for precheck in found if precheck.holds])


def reuse_items(tick: Tick, active_map: ActiveMap, template: MapItemTemplate) -> int:
    """Add the next few items of a map as succeeded tasks, as long as their traces hold. Return how many there were."""
    counts = active_map.row
    prechecks = tick.state.runs.prechecks.get(counts.run, {})
    first = counts.first + counts.created
    remaining = range(first, counts.first + counts.size)
    numbers = [*takewhile(partial(_may_be_reused, prechecks), remaining[:_REUSED_TOGETHER])]
    preload_prechecks(tick, counts.run, numbers)
    for n in numbers:
        precheck = prechecks[n]
        assert precheck.item is not None
        row, spec, edges = precheck.item
        precheck.item = None
        task = CachedTask(row, spec, {}, {})
        if tick.is_full or (result := find_traced_result(tick, task, precheck)) is None:
            break
        del prechecks[n]
        set_item_spec(tick, row, template, spec)
        counts.created += 1
        tick.tasks.insert(row)
        tick.changes.tasks.new_needs += edges
        if precheck.inherited is None:
            use_result(tick, task, result)
        else:
            succeed_from_cache(tick, row, precheck.inherited, is_announced=True)
    return counts.first + counts.created - first


def set_item_spec(tick: Tick, row: TaskRow, template: MapItemTemplate, spec: Mapping[str, Json]) -> None:
    """Give a new map item a spec with unrendered templates."""
    row.spec = template.store_spec(spec)
    row.templated = True
    tick.maps.spec_bytes += len(row.spec.text)


def count_before_reuse(tick: Tick, active_map: ActiveMap, limit: int) -> int:
    """Return how many of a map's next items, up to a limit, come before one that is left to `reuse_items`."""
    prechecks = tick.state.runs.prechecks.get(active_map.row.run, {})
    counts = active_map.row
    later = range(1, min(limit, counts.size - counts.created))
    return next((count for count in later if _may_be_reused(prechecks, counts.first + counts.created + count)), limit)


def _may_be_reused(prechecks: Mapping[int, Precheck], n: int) -> bool:
    precheck = prechecks.get(n)
    return precheck is not None and precheck.item is not None and precheck.holds
