"""Lets the tasks of a linked run reuse the results of the run that it continues, whether or not they are cached.

Before a task starts, its cache key is compared with that of the succeeded task of the same name in the earlier run.
Both keys come from `compute_cache_key`, and the earlier one has the digest of the inputs that its task recorded. Any
dependency may stand for a side effect, so the keys also say which execution has produced each upstream result. A task
that is not reused goes on to the result cache as usual.

The calls of a workflow function are matched by their signatures instead, because their names depend on their order. The
driver says which of them follow a call that has run again.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from datetime import datetime
from functools import partial

from warrener.cache.cache_keys import CacheKey, compute_cache_key, describe_key_change, render_cached_spec
from warrener.cache.result_cache import CHANGED_OUTPUTS_REASON
from warrener.core.errors import TaskFailedError
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json, dump_json
from warrener.core.task_kinds import WORKERLESS_KINDS, TaskKind
from warrener.core.task_states import TaskFlag, TaskState
from warrener.db.rows.tasks import TaskRow
from warrener.messages.files import parse_task_files
from warrener.scheduling.wait_state import CacheHit
from warrener.sdk.encoding import hides_shared_files
from warrener.workflows.planning.default_cache import is_incoming_stage
from warrener.workflows.planning.unresolved_spec import has_fast_inputs, parse_unresolved_spec
from warrener.workflows.spec.data_fields import find_attempt_variable
from warrener_services.scheduler.lifecycle.datasets import succeed_from_cache
from warrener_services.scheduler.lifecycle.environments import pin_environment
from warrener_services.scheduler.lifecycle.file_requests import request_input_digests
from warrener_services.scheduler.lifecycle.helper_tasks import is_helper, load_task, load_tasks
from warrener_services.scheduler.lifecycle.history import get_driver_state
from warrener_services.scheduler.lifecycle.linked_items import get_item_needs
from warrener_services.scheduler.lifecycle.site_pinning import pin_like_run
from warrener_services.scheduler.lifecycle.upstream_files import get_dependency_graph
from warrener_services.scheduler.lifecycle.waits import get_result_ticket, is_forced
from warrener_services.scheduler.tick.tick import Tick

_REUSABLE_KINDS = (TaskKind.JOB, TaskKind.CALL, TaskKind.STAGE, TaskKind.APPROVE, TaskKind.WAIT)


def check_earlier_result(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task must go on. Otherwise it has got its earlier result, or waits for its inputs' digest."""
    earlier = _find_earlier_task(tick, row) if row.cache_miss is None else None
    if earlier is None or earlier.state is not TaskState.SUCCEEDED:
        return True
    if row.kind == TaskKind.ENV:
        pin_environment(tick, row, earlier)
        return True
    try:
        if not _is_reusable(row, earlier, body := _render(tick, row)):
            return True
        reason = _find_difference(tick, row, earlier)
    except TaskFailedError:
        return True
    if not reason:
        if row.wait_state.input_digest is not None or not parse_task_files(earlier.files).input_digest:
            succeed_from_cache(tick, row, _build_hit(earlier))
        else:
            request_input_digests(tick, row, body, is_fast=has_fast_inputs(row), earlier=earlier)
        return False
    tick.tasks.mark_dirty(row)
    row.cache_miss = reason
    if row.policy.has_start_gate:  # The inputs may change again while the task waits.
        tick.update_wait_state(row, input_digest=None)
    return True


def inherit_awaited_values(tick: Tick, row: TaskRow) -> None:
    """Keep a task from waiting again for events that it has received in the earlier run. Files are checked again."""
    if '"awaits"' not in row.spec or row.wait_state.last_await or (earlier := _find_earlier_task(tick, row)) is None:
        return
    state, conditions = earlier.wait_state, row.parse_spec().get("data", {}).get("awaits", ())
    if conditions and state.last_await and state.last_await.is_met and not any("file" in one for one in conditions):
        tick.update_wait_state(row, last_await=state.last_await, awaited=state.awaited)


def _find_earlier_task(tick: Tick, row: TaskRow) -> TaskRow | None:
    """Return the task of the same name in the continued run, unless this one must run in any case."""
    run, call = tick.runs.read_many({row.run})[row.run], row.wait_state.call
    if run.continues is None or row.attempt or row.policy.is_finally or is_helper(row):
        return None
    repeated: list[str] = json.loads(run.repeated_tasks or "[]")
    if row.name in repeated or row.policy.group in repeated:
        tick.tasks.set_flag(row, TaskFlag.FORCED)
    if row.policy.is_driver or (call is not None and not call.may_reuse):
        return None
    if row.run not in (known := tick.state.runs.continued_tasks):
        known[row.run] = run.continues, _list_continued_tasks(tick, run.continues, repeated)
    earlier = load_task(tick, run.continues, known[row.run][1].get(row.name if call is None else call.signature))
    is_comparable = earlier is not None and earlier.kind == row.kind and not earlier.fault
    if call is not None and earlier is not None and hides_shared_files(json.loads(earlier.output or "null")):
        return None  # Nothing could check that the files which it has returned are unchanged.
    # A run with `force` that is resumed keeps its own results, and bypasses only the cache.
    must_run = is_forced(tick, row) if call is None else TaskFlag.FORCED in row.flags
    return earlier if is_comparable and not must_run else None


def _list_continued_tasks(tick: Tick, run: RunId, repeated: Collection[str]) -> dict[str, int]:
    """Return the numbers of an earlier run's tasks by their names, or those of its calls by their signatures.

    The calls of a `finally` or `except` block may have undone the earlier ones, such as the start of a cluster. None is
    reused then, unless the user has said where to start.
    """
    driver = load_task(tick, run, 0)
    if driver is None or not driver.policy.is_driver:
        return dict(tick.tx.tasks.get_all_numbers(run))
    starts_over = driver.name in repeated if repeated else get_driver_state(driver).cleanup
    rows = () if starts_over else tick.tx.tasks.list_top_level(run)
    return {row.wait_state.call.signature if row.wait_state.call else row.name: row.n for row in rows}


def _is_reusable(row: TaskRow, earlier: TaskRow, body: Mapping[str, Json]) -> bool:
    """Return whether a succeeded task has really run, and its result can stand for it in another run."""
    if "publish" in body or find_attempt_variable(body) or row.wait_state.is_uncacheable or earlier.for_each:
        return False
    if row.kind == TaskKind.WAIT and (body.get("state") or row.wait_state.last_await):
        return False
    has_run = earlier.dispatched_at or earlier.wait_state.cache_hit or earlier.kind in WORKERLESS_KINDS
    return row.kind in _REUSABLE_KINDS and bool(has_run)


def _find_difference(tick: Tick, row: TaskRow, earlier: TaskRow) -> str:
    """Return why a result cannot be reused, if so. Until the digest of the inputs is known, they count as unchanged."""
    recorded, state = parse_task_files(earlier.files), row.wait_state
    before = _compute_key(tick, earlier, recorded.input_digest, until=earlier.dispatched_at or earlier.finished_at)
    after = _compute_key(tick, row, state.input_digest or recorded.input_digest)
    if before.digest != after.digest:
        return "its inputs changed" if before.parts == after.parts else describe_key_change(before.parts, after.parts)
    if earlier.files and not pin_like_run(tick, row, tick.runs.read_many({earlier.run})[earlier.run]):
        return f"the files of run {earlier.run} are at another site"
    return "" if state.project_outputs in (None, recorded.output_digest) else CHANGED_OUTPUTS_REASON


def _build_hit(earlier: TaskRow) -> CacheHit:
    producer = {"run": earlier.run, "n": earlier.n, "attempt": earlier.attempt}
    hit = earlier.wait_state.cache_hit or CacheHit("", producer, get_result_ticket(earlier), "")
    return replace(hit, output=earlier.output or "null", files=earlier.files, message=f"reused from run {earlier.run}")


def _render(tick: Tick, row: TaskRow) -> dict[str, Json]:
    if not (spec := parse_unresolved_spec(row)):
        return row.parse_spec()
    return render_cached_spec(spec, tick.get_upstream_results(row.run, spec), tick.cost.new_evaluation_budget())


def _compute_key(tick: Tick, row: TaskRow, input_digest: str, until: datetime | None = None) -> CacheKey:
    """Return the key that a task would have if it were cached. `until` is that of `_list_upstream`."""
    spec = parse_unresolved_spec(row) or {"task": row.name, "kind": row.kind, "known": {}}
    own = spec.get("data", {}).get("cache", {})
    cache = {"key": own.get("key", "auto"), "version": own.get("version", 1), "scope": "project"}
    return compute_cache_key(
        {**spec, "data": {"cache": cache}},
        _render(tick, row),
        tick.get_upstream_results(row.run, spec) if row.templated else {},
        tick.runs.read(row.run),
        input_digest=input_digest,
        input_parts={},
        upstream={} if row.policy.is_call else _list_upstream(tick, row, until),
        eval_budget=tick.cost.new_evaluation_budget(),
    )


def _list_upstream(tick: Tick, row: TaskRow, until: datetime | None = None) -> dict[str, list[str]]:
    """Return a ticket for the result of each dependency, by name. One that ended after `until` matches nothing.

    The dependencies of a switch or a skipped task count too. So do all ancestors of a stage task, because no digest
    covers the upstream outputs that it copies.
    """
    top = TaskRef(row.run, row.n if row.parent is None else row.parent)
    graph, tickets = get_dependency_graph(tick, row.run), dict[str, list[str]]()
    position = None if row.parent is None else row.n - _list_item_numbers(tick, top).start
    pending, seen = [(top.n, position)], set[tuple[int, int | None]]()
    while pending:
        n, index = pending.pop()
        needed = {} if index is None else graph.list_needed_items(n, index, partial(get_item_needs, tick, row.run))
        tasks = load_tasks(tick, row.run, graph.needs.get(n, ()))
        for task, step in ((of, (of.n, one)) for of in tasks for one in needed.get(of.n, [None])):
            if step in seen or task.kind == TaskKind.ENV:
                continue
            seen.add(step)
            items = _list_item_numbers(tick, task.ref) if task.for_each else range(0)
            item = None if step[1] is None else load_task(tick, row.run, next(iter(items[step[1] :]), None))
            ticket, finished_at = _get_ticket(tick, item or task)
            is_later = until is not None and (finished_at is None or finished_at > until)
            tickets.setdefault(task.name, []).append("" if is_later else ticket)
            if row.kind == TaskKind.STAGE or not _has_worked(item or task, has_items=bool(items)):
                pending.append(step)
    return tickets


def _has_worked(row: TaskRow, *, has_items: bool) -> bool:
    return row.kind != TaskKind.SWITCH and row.state is not TaskState.SKIPPED and (has_items or not row.for_each)


def _list_item_numbers(tick: Tick, ref: TaskRef) -> range:
    items = tick.maps.get_changed(ref) or tick.tx.maps.load([ref]).get(ref)
    return range(0) if items is None or not items.size else range(items.first, items.first + items.created)


def _get_ticket(tick: Tick, row: TaskRow) -> tuple[str, datetime | None]:
    """Return a text that is equal for tasks that have the results of the same executions, and when the last ended."""
    if (key := (row.ref, row.finished_at)) not in tick.tasks.tickets:
        found = [*_iter_results(tick, [row])]
        times = [task.finished_at for task, _ in found if task.finished_at is not None]
        digest = hashlib.sha256(dump_json(sorted(ticket for _, ticket in found)).encode()).hexdigest()
        tick.tasks.tickets[key] = digest, max(times) if len(times) == len(found) else None
    return tick.tasks.tickets[key]


def _iter_results(tick: Tick, rows: Iterable[TaskRow]) -> Iterator[tuple[TaskRow, str]]:
    """Yield these tasks and their items, each with a ticket for its own work."""
    for row in rows:
        if row.state is TaskState.SKIPPED or row.kind in (TaskKind.SWITCH, TaskKind.ENV):
            yield row, ""
        elif row.for_each:
            yield row, row.state
            yield from _iter_results(tick, load_tasks(tick, row.run, _list_item_numbers(tick, row.ref)))
        elif row.kind == TaskKind.STAGE and row.files and is_incoming_stage(row.parse_spec()):
            yield row, parse_task_files(row.files).output_digest
        else:
            yield row, get_result_ticket(row)
