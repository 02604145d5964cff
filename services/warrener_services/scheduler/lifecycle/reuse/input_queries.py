"""Builds the queries that ask a worker about the inputs of jobs."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json, dump_json
from warrener.messages.base import split_into_batches
from warrener.messages.files import FILES_FIELD, MAX_QUERIES, Layer, parse_task_files
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import DeferredWaitType, TaskRole, TaskTransition
from warrener.scheduling.wait_state import CHECKING_CACHE
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.finished_work import get_record_flags, load_record_flags
from warrener_services.scheduler.lifecycle.attempts import render_next_spec
from warrener_services.scheduler.lifecycle.expansion import add_file_helper, build_file_helper_policy, can_add_helpers
from warrener_services.scheduler.lifecycle.files.helper_waits import postpone
from warrener_services.scheduler.lifecycle.files.preparation import provide_layers
from warrener_services.scheduler.lifecycle.reuse.cached_tasks import CachedTask, build_traced_work
from warrener_services.scheduler.state.runs import Precheck
from warrener_services.scheduler.tick.tasks import PendingQuery
from warrener_services.scheduler.tick.tick import Tick

MAX_BATCH_BYTES = 256 * 1024
_QUERIES_PER_TRACE = 2


def request_input_digests(
    tick: Tick,
    row: TaskRow,
    job: Mapping[str, Json],
    *,
    expected: ResultCacheEntryRow | None = None,
    earlier: TaskRow | None = None,
    has_side_effects: bool = False,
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
        has_side_effects: See `ComparingQuery`.
        changed_since: With this, the worker only says whether a source has changed since that time.
    """
    if (layers := provide_layers(tick, row)) is None:
        return
    tick.state.runs.prechecks.get(row.run, {}).pop(row.n, None)  # It would receive the answer instead of the job.
    query = build_full_query(row, job, layers, expected)
    if changed_since is not None:
        query.fields["kind"] = "change"
        query.fields["time_s"] = changed_since.timestamp()
    elif earlier is not None and earlier.finished_at is not None and row.kind == TaskKind.JOB:
        query.fields["recorded"] = parse_task_files(earlier.files)
        query.fields["time_s"] = earlier.finished_at.timestamp()
        query.fields["kind"] = "linked"
        if has_side_effects:
            query.fields["has_side_effects"] = True
            if earlier.wait_state.cache_hit is None:
                query.fields.update(get_record_flags(tick.runs.read(earlier.run)))
            else:
                query.fields.update(load_record_flags(tick.tx, earlier))
    if earlier is not None:
        query.fields["chain"] = tick.runs.read(row.run).first_run
    wait_for_answer(tick, query)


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
        wait_for_answer(tick, _build_query(row, job, None, {"kind": "total_size", "job": job, "layers": layers}))
    return False


def build_full_query(
    row: TaskRow, job: Mapping[str, Json], layers: Sequence[Layer], expected: ResultCacheEntryRow | None
) -> PendingQuery:
    """Return a query that has the rendered spec of a job, and not just a trace."""
    fields: dict[str, Json] = {"kind": "digest", "job": job, "layers": layers, "is_fast": row.spec.has_fast_inputs}
    return _build_query(row, job, expected, fields)


def list_trace_queries(tick: Tick, tasks: Sequence[tuple[CachedTask, str]]) -> list[PendingQuery]:
    """Return the queries for the jobs whose trace ID is that of an unexpired result, and make room for the answers.

    The jobs must be alike, as the items of one map are. Two queries for each trace are enough for
    `SourceVersions` to know that its files are shared.
    """
    results = tick.tx.events.get_traced_results([trace_id for _, trace_id in tasks])
    queries = []
    queried = defaultdict[str | None, list[Precheck]](list)
    for task, trace_id in tasks:
        result = results.get(trace_id)
        if result is None:
            continue
        if "ttl" in task.options and build_traced_work(tick, task, result).has_expired(result, tick.now):
            continue
        precheck = Precheck(trace_id, result, is_traced=True)
        tick.state.runs.prechecks.setdefault(task.row.run, {})[task.row.n] = precheck
        if len(queried[result.trace]) == _QUERIES_PER_TRACE:
            queried[result.trace][-1].sharers.append(precheck)
            continue
        queried[result.trace].append(precheck)
        fields: dict[str, Json] = {"kind": "trace", "trace": result.trace}
        queries.append(_build_query(task.row, task.spec["template"], result, fields))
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


def wait_for_answer(tick: Tick, query: PendingQuery) -> None:
    """Defer a job until its query is answered, or postpone it if its run cannot get a helper yet."""
    row = query.row
    if not can_add_helpers(tick, row.run):
        postpone(tick, row, None)
        return
    tick.tasks.input_queries[row.ref] = query
    tick.transition(row, TaskTransition.DEFER, wait_type=DeferredWaitType.CACHE, message=CHECKING_CACHE, due_at=None)


def split_queries(queries: Sequence[PendingQuery]) -> Iterator[list[PendingQuery]]:
    """Yield batches that each fit into the spec of one helper."""
    return split_into_batches(queries, measure_query, max_items=MAX_QUERIES, max_size=MAX_BATCH_BYTES)


def measure_query(query: PendingQuery) -> int:
    """Return the size of a query as JSON, in bytes."""
    return len(dump_json(query.fields))


def add_input_helper(tick: Tick, parent: TaskRow, queries: Sequence[PendingQuery]) -> TaskRow:
    """Add a helper that answers some queries of one group."""
    spec: dict[str, Json] = {FILES_FIELD: {"queries": [query.fields for query in queries]}}
    if queries[0].code:
        spec["code"] = queries[0].code
    if queries[0].gpus:
        spec["resources"] = {"gpus": queries[0].gpus}
    return add_file_helper(tick, parent, TaskRole.INPUTS, spec)
