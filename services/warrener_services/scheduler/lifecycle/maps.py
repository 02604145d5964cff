"""Maps: a task with `for_each` runs once for each item, and its result depends on the results of the items.

The item list is computed once and stored. Items become tasks gradually, whenever their ready queue runs low. A long
list therefore needs task rows only for the items that are active or finished.

A map is *linked* to the maps whose outputs its items read, or that it follows with `each: true`. Each of its items then
depends on the upstream items in its `needs` (see `item_builder.py`), and is created as soon as those exist.

A failed item counts only against the `tolerate` of its own map. The items that need it become `upstream_failed`, and so
does their whole map unless the upstream map succeeds.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any

from pydantic import ValidationError

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json, dump_json
from warrener.formats.validation_messages import format_name
from warrener.model.ids import RunId, TaskRef
from warrener.model.run_states import RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_queues import TaskQueue
from warrener.model.task_states import FINAL_TASK_STATES, SkipReason, TaskFlag, TaskRole, TaskState, TaskTransition
from warrener.scheduling.joins import ON_EACH, ON_FINISHED, DependencyVerdict, JoinMode, evaluate_edge
from warrener.scheduling.maps import (
    MAX_ITEMS_PER_TICK,
    count_startable_items,
    is_exhausted,
    is_tolerated,
    parse_map_policy,
)
from warrener.scheduling.scheduling_key import SchedulingKey
from warrener.scheduling.task_policy import TaskPolicy
from warrener.scheduling.wait_state import CacheHit
from warrener.workflows.planning.item_builder import Steps, build_items
from warrener.workflows.planning.map_items import (
    MAX_LISTING_BYTES,
    ItemChunk,
    ItemLink,
    ItemSourceSpec,
    ListingPage,
    ListingSpec,
    MapItem,
    build_listing,
    chunk_built_items,
    format_too_many_matches,
    has_reader,
    list_links,
)
from warrener.workflows.planning.unresolved_spec import (
    TaskResults,
    build_context,
    build_item_spec,
    evaluate_when,
    may_read_tasks,
    resolve_spec,
)
from warrener.workflows.spec.globs import list_glob_variables
from warrener.workflows.templates.filters import TemplateError
from warrener_services.control_plane.db.rows.map_tasks import MapItemChunkRow, MapTaskRow
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.item_pipelines import PipelineStep, is_in_tail
from warrener_services.control_plane.rules.stored_spec import EMPTY_SPEC, StoredSpec
from warrener_services.control_plane.runs.task_specs import get_unresolved_spec
from warrener_services.scheduler.lifecycle.attempts import serialize_spec
from warrener_services.scheduler.lifecycle.commands import cancel_task
from warrener_services.scheduler.lifecycle.dependency_graph import get_dependency_graph
from warrener_services.scheduler.lifecycle.expansion import build_child_row
from warrener_services.scheduler.lifecycle.files.linked_items import load_linked_items
from warrener_services.scheduler.lifecycle.linked_runs import select_plain_items
from warrener_services.scheduler.lifecycle.reuse.prechecks import (
    count_before_reuse,
    precheck_items,
    reuse_items,
    set_item_spec,
)
from warrener_services.scheduler.lifecycle.waits import succeed_task
from warrener_services.scheduler.state.maps import ActiveMap, MapItemTemplate
from warrener_services.scheduler.state.runs import FutureItem
from warrener_services.scheduler.tick.scheduling_keys import is_ready_queue_short
from warrener_services.scheduler.tick.tick import Tick

_EXPANSION_WAIT = timedelta(seconds=1)
"""How long a map waits before it tries to open again, if its run is still being written.

Until then, the database has neither the run's task numbers nor the map's successors.
"""
"""The spec of an item that finished as soon as it was created.

Storing the templates and their parameters for each of many skipped items would fill the database.
"""
_BUILD_STEPS = 500
"""The number of steps of `build_items` between two checks of the tick's CPU budget."""
_MAX_BUILD_STEPS = 100_000
"""The maximum number of those steps for one map in one tick."""
_LOOKUP_WINDOW = 200
"""When only this many items of a throttled, cached map are unfinished, as many more are looked up together."""
_PRECHECK_ITEMS = 500
"""The number of items that are looked up together before they are added."""
_LINKED_ITEMS = 250
"""The number of those items whose upstream items are read together. A tick seldom has time for more."""
_CANCEL_BATCH_SIZE = 2_000
_ACTIVE_RUN_STATES = (RunState.RUNNING, RunState.CANCELLING)
_UpstreamItems = Sequence[tuple[ItemLink, bool, TaskRow]]
"""The items that an item needs, each with its link, and with whether it is the first of that link."""


def open_map(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any], results: TaskResults) -> None:
    """Start a map (a `for_each` task) whose dependencies are met, and compute its items.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if the items cannot be computed.
    """
    run = tick.runs.get_for_update(row.run)
    if run is None or run.state == RunState.ACCEPTED:
        tick.set_timer(row, tick.now + _EXPANSION_WAIT)
        return
    fields = unresolved_spec["for_each"]
    if "size" in fields and fields.keys().isdisjoint(("links", "outputs", "patterns", "selection")):
        _open_with_items(tick, row, fields, fields["size"])
    elif not _end_if_upstream_empty(tick, row, list_links(fields)):
        active_map = ActiveMap(MapTaskRow(row.run, row.n, row.shard, tick.get_last_task_number(row.run) + 1, 0))
        if has_reader(fields) or not _build_and_open(tick, row, active_map, unresolved_spec, results):
            _register_map(tick, active_map)
            tick.transition(row, TaskTransition.DEFER, due_at=None)


def _build_and_open(
    tick: Tick, row: TaskRow, active_map: ActiveMap, unresolved_spec: Mapping[str, Any], results: TaskResults
) -> bool:
    """Build as much of a map's list as this tick has time for. If it is complete, start the map and return True."""
    fields = unresolved_spec["for_each"]
    reader = active_map.row.reader
    if active_map.builder is None:
        listed: Iterable[Json] | None = tick.maps.iter_items(row.ref) if "size" in fields else None
        if has_reader(fields):
            listed = join_pages(tick, tick.tx.tasks.load([reader])[reader])
        context = build_context(unresolved_spec, results)
        linked = load_linked_items(tick, row.run, fields)
        active_map.notes.clear()
        has_old_names = bool(tick.runs.read(row.run).has_old_names)
        steps = build_items(
            unresolved_spec, context, linked, listed=listed, notes=active_map.notes, has_old_names=has_old_names
        )
        active_map.builder = _to_chunks(steps)
    try:
        for step in itertools.count(1):
            next(active_map.builder)
            if step % _BUILD_STEPS == 0 and (step >= _MAX_BUILD_STEPS or not tick.cpu.allows(row)):
                return False
    except StopIteration as stop:
        size, chunks = stop.value
    except TemplateError as problem:
        _discard_pages(tick, active_map.row)
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}', for_each: {problem}") from problem
    _discard_pages(tick, active_map.row)
    save_items(tick, row.run, row.n, chunks)
    if "table" in fields:
        tick.tasks.set_flag(row, TaskFlag.HAS_NOTE, value=bool(active_map.notes))
        row.message = "; ".join(active_map.notes) or None
    _open_with_items(tick, row, fields, size)
    return True


def _to_chunks(builder: Steps[list[MapItem]]) -> Steps[tuple[int, list[ItemChunk]]]:
    items = yield from builder
    chunks = list[ItemChunk]()
    for chunk in chunk_built_items(items):
        yield from itertools.repeat(None, _BUILD_STEPS if chunks else 0)
        chunks.append(chunk)
    return len(items), chunks


def _discard_pages(tick: Tick, row: MapTaskRow) -> None:
    if row.created:
        save_items(tick, row.run, row.reader.n, ())
        row.first += 1  # Move the item range past the reader, even if the list turns out to be empty.


def _open_with_items(tick: Tick, row: TaskRow, fields: dict[str, Any], size: int) -> None:
    if not size:
        note = f"; {row.message}" if TaskFlag.HAS_NOTE in row.flags and row.message else ""
        succeed_task(tick, row, TaskTransition.RESOLVE, cause=None, message=f"it has no items{note}", output="[]")
        return
    map_row = MapTaskRow(row.run, row.n, row.shard, tick.get_last_task_number(row.run) + 1, size)
    _register_map(tick, ActiveMap(map_row, parse_map_policy(fields)))
    _wait_for_items(tick, row)


def _register_map(tick: Tick, active_map: ActiveMap) -> None:
    tick.maps.save(active_map.row, is_new=True)
    tick.state.maps.add(active_map)


def _wait_for_items(tick: Tick, row: TaskRow) -> None:
    if row.state is not TaskState.DEFERRED:  # A map that was waiting for its reader is already deferred.
        tick.transition(row, TaskTransition.DEFER, due_at=None)
    tick.state.maps.mark_pending(row.ref)
    if row.fanout:
        tick.maps.opened.append(row)


def save_items(tick: Tick, run: RunId, n: int, chunks: Iterable[ItemChunk]) -> None:
    """Store a map's item list, replacing any previous list."""
    rows = [MapItemChunkRow(run, n, first, text) for first, text in chunks]
    removed = {*tick.tx.maps.list_chunk_starts(TaskRef(run, n))} - {row.first for row in rows}
    if (
        tick.changes.maps.new_items or tick.changes.maps.removed_items
    ):  # This tick may already have saved a different list.
        tick.changes.maps.new_items[:] = [
            chunk for chunk in tick.changes.maps.new_items if chunk.n != n or chunk.run != run
        ]
        tick.changes.maps.removed_items[:] = [
            chunk for chunk in tick.changes.maps.removed_items if chunk[:2] != (run, n)
        ]
    tick.changes.maps.removed_items.extend((run, n, first) for first in removed)
    tick.changes.maps.new_items.extend(rows)


def _end_if_upstream_empty(tick: Tick, row: TaskRow, links: Sequence[ItemLink]) -> bool:
    """Skip or fail a map if a map that it cannot do without was skipped or failed without any items.

    This check is needed because the map's join mode may have tolerated that result.

    Returns:
        Whether the map was skipped or failed.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if an operator has skipped that map, so that it never had a list.
    """
    for link in links:
        if not link.is_map or tick.maps.get_row(ref := TaskRef(row.run, link.n)) is not None:
            continue
        upstream = tick.tasks.load([ref])[ref]
        if upstream.state is TaskState.SKIPPED and link.on is None:
            tick.transition(row, TaskTransition.SKIP, cause=SkipReason.NEED, message=f"{upstream.name} was skipped")
            return True
        if upstream.state not in (TaskState.SUCCEEDED, TaskState.SKIPPED):
            _fail_upstream(tick, row, upstream)
            return True
        if upstream.output != "[]" and link.on is None and (link.is_followed or link.sources):
            message = f"{upstream.name} was skipped manually, so it has no items to iterate over; rerun that task"
            raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}': {message}")
    return False


def _fail_upstream(tick: Tick, row: TaskRow, followed: TaskRow) -> None:
    """Mark a map as `upstream_failed`, with a message that names the first failed map upstream."""
    first = followed.message if followed.state is TaskState.UPSTREAM_FAILED else None
    tick.transition(row, TaskTransition.UPSTREAM_FAIL, message=first or f"it needs {followed.name}, which has failed")


def counts_as_failed(item: TaskRow) -> bool:
    """Return whether a finished item counts against the `tolerate` of its map."""
    return item.has_failed or item.state is TaskState.CANCELLED


def record_item_end(tick: Tick, row: TaskRow) -> None:
    """Add a finished item to its map's counts."""
    active_map = _get_parent_map(tick, row)
    if active_map is not None:
        active_map.row.ended += 1
        active_map.row.failed += counts_as_failed(row)
        active_map.row.succeeded += row.state is TaskState.SUCCEEDED
        active_map.row.skipped += row.state is TaskState.SKIPPED
        active_map.row.cached += TaskFlag.CACHE_HIT in row.flags
        tick.maps.save(active_map.row)
        tick.state.maps.mark_pending(active_map.row.ref)


def _get_parent_map(tick: Tick, item: TaskRow) -> ActiveMap | None:
    """Return the unfinished map that an item belongs to, or None if that is not waiting for it."""
    active_map = None if item.parent is None else tick.state.maps.get(TaskRef(item.run, item.parent))
    return active_map if active_map is not None and active_map.row.is_waiting_for(item.n) else None


def close_map(tick: Tick, ref: TaskRef) -> None:
    """Close a map, so that it starts no more items."""
    active_map = tick.state.maps.remove(ref)
    if active_map is not None:
        active_map.row.is_open = False
        tick.maps.save(active_map.row)
        tick.state.maps.mark_all_pending(ref.run)  # Other maps may be following this one.


def advance_maps(tick: Tick) -> None:
    """Start more items of the pending maps, or finish them. Work that does not fit in this tick is postponed."""
    postponed: list[TaskRef] = []
    while not tick.is_full and (active_map := tick.state.maps.pop_pending()) is not None:
        run = tick.runs.get_for_update(active_map.row.run)
        if (
            run is None
            or run.state not in _ACTIVE_RUN_STATES
            or (run.paused_at is not None and not active_map.is_cancelling)
        ):
            continue
        if tick.cpu.allows(run):
            with tick.cpu.step(run):
                _advance_map(tick, active_map, run)
        else:
            postponed.append(active_map.row.ref)
    for ref in tick.maps.postponed:
        tick.state.maps.mark_pending(ref)
    tick.maps.postponed.clear()
    if tick.state.maps:
        tick.state.schedule_poll(tick.now)
    tick.state.maps.mark_pending_first(postponed)


def _advance_map(tick: Tick, active_map: ActiveMap, run: RunRow) -> None:
    """Start more items of a map, or finish the map."""
    template = active_map.template or _load_item_template(tick, active_map)
    task = tick.tasks.get_changed(active_map.row.ref)
    if template is None or (task is not None and task.state in FINAL_TASK_STATES):
        return
    if active_map.is_cancelling:
        if active_map.row.ended == active_map.row.created:
            _finish_map(tick, active_map, template)
        return
    if run.state != RunState.RUNNING and not template.policy.is_teardown:
        return  # The map is about to be cancelled.
    if not active_map.row.size:
        _advance_list(tick, active_map, template, run)
        return
    if not active_map.awaited_helpers:
        _advance_items(tick, active_map, template, run)


def _advance_items(tick: Tick, active_map: ActiveMap, template: MapItemTemplate, run: RunRow) -> None:
    """Add more items from the list of a map, or finish the map."""
    if not is_exhausted(active_map.row, active_map.policy) and (reused := reuse_items(tick, active_map, template)):
        _add_to_run_counts(tick, run, active_map.row, reused)
        _mark_pending_with_followers(tick, active_map, template)
        return
    if active_map.row.ended < active_map.row.created == active_map.row.size and not active_map.policy.fail_fast:
        return
    is_linked = any(link.is_map for link in list_links(template.unresolved_spec["for_each"]))
    have_all = is_linked and _start_linked_items(tick, active_map, template, run)
    if have_all or is_exhausted(active_map.row, active_map.policy):
        if active_map.row.ended == active_map.row.created:
            _finish_map(tick, active_map, template)
        elif active_map.policy.fail_fast and not is_tolerated(active_map.row, active_map.policy):
            _cancel_items(tick, active_map)
    elif not is_linked:
        _start_items(tick, active_map, template, run)


def _advance_list(tick: Tick, active_map: ActiveMap, template: MapItemTemplate, run: RunRow) -> None:
    """Start the reader of a map that has no list yet or, if that has finished or is not needed, build the list."""
    row = active_map.row
    spec = template.unresolved_spec
    task = tick.tasks.load([row.ref])[row.ref]
    tick.maps.save(row, is_new=True)  # Write the whole row, because its first task number changes.
    try:
        if has_reader(spec["for_each"]) and not row.created:
            n = tick.get_last_task_number(run.id) + 1
            start_reader(tick, template, n)
            row.first = n
            row.created = 1
            _add_to_run_counts(tick, run, row, 1)
        elif row.ended == row.created:
            is_committed = not row.created or tick.tasks.get_changed(row.reader) is None  # This includes the last page.
            if not (is_committed and _build_and_open(tick, task, active_map, spec, template.upstream_results)):
                tick.maps.postponed.add(row.ref)
    except TemplateError as problem:
        message = f"task '{task.name}', for_each: {problem}"
        tick.fail(task, FailureCause.TEMPLATE, message)
    except TaskFailedError as error:
        if error.cause == FailureCause.ERROR:
            save_items(tick, run.id, row.reader.n, ())
        tick.fail(task, error.cause, str(error))


def _start_items(tick: Tick, active_map: ActiveMap, template: MapItemTemplate, run: RunRow) -> None:
    """Start as many more items of a map as its own limits and the `max_parallel` of its run and groups allow."""
    row = active_map.row
    is_short = is_ready_queue_short(tick.state, active_map.last_item or template.task)
    # Items beyond the throttle's capacity would only wait, and each would need a task row. A cache hit needs none.
    capacity = tick.throttles.get_item_capacity(template.task, row.created - row.ended)
    if template.is_cached and row.created - row.ended <= _LOOKUP_WINDOW:
        capacity = max(capacity, _LOOKUP_WINDOW)
    number = int(min(count_startable_items(row, active_map.policy, is_queue_short=is_short), capacity))
    before_reuse = count_before_reuse(tick, active_map, number)
    if before_reuse < number:
        number = before_reuse
        tick.state.maps.mark_pending(row.ref)
    started = 0
    while started < number and (items := _list_next_items(tick, active_map, 1)):
        if active_map.precheck_count <= row.created:
            _precheck(
                tick,
                active_map,
                template,
                [(item, ()) for item in _list_next_items(tick, active_map, _PRECHECK_ITEMS)],
            )
        if active_map.awaited_helpers:
            break
        if tick.is_full or (started and not tick.cpu.allows(run)):
            tick.maps.postponed.add(row.ref)
            break
        with tick.cpu.step(run):
            _start_item(tick, active_map, template, items[0])
        started += 1
    if started:
        _add_to_run_counts(tick, run, row, started)
        if template.followers:
            tick.state.maps.mark_all_pending(run.id, other_than=row.ref)


def _mark_pending_with_followers(tick: Tick, active_map: ActiveMap, template: MapItemTemplate) -> None:
    """Look again at a map that has added items, and at those that follow it."""
    tick.state.maps.mark_pending(active_map.row.ref)
    if template.followers:
        tick.state.maps.mark_all_pending(active_map.row.run)


def _add_to_run_counts(tick: Tick, run: RunRow, row: MapTaskRow, started: int) -> None:
    run.tasks += started
    run.unfinished += started
    tick.runs.mark_dirty(run)
    tick.maps.save(row)


def _start_linked_items(tick: Tick, active_map: ActiveMap, template: MapItemTemplate, run: RunRow) -> bool:
    """Create the next items of a linked map, as far as the upstream items that they need have been created.

    Returns:
        Whether no more items will be created. A fail-fast map can finish before it has started all of its items.
    """
    row = active_map.row
    links = list_links(template.unresolved_spec["for_each"])
    maps = {link.n: found for link in links if link.is_map and (found := tick.maps.get_row(TaskRef(run.id, link.n)))}
    startable = list[tuple[MapItem, list[tuple[ItemLink, bool, TaskRef]]]]()
    edges = 0
    precheck_left = max(0, active_map.precheck_count - row.created)
    limit = count_before_reuse(tick, active_map, min(_LINKED_ITEMS, precheck_left)) or _PRECHECK_ITEMS
    for item in _list_next_items(tick, active_map, limit):
        needs = [(link, indexes) for link, indexes in zip(links, item.needs, strict=True) if link.is_map and indexes]
        if edges > 5 * MAX_ITEMS_PER_TICK or any(
            link.n not in maps or max(of) >= maps[link.n].created for link, of in needs
        ):
            break
        refs = [(link, n == of[0], TaskRef(run.id, maps[link.n].first + n)) for link, of in needs for n in of]
        startable.append((item, refs))
        edges += len(refs)
    rows = tick.tasks.load({ref for _, refs in startable for *_, ref in refs})
    upstream = [
        (item, [(link, is_first, tick.tasks.get_current(rows[ref])) for link, is_first, ref in refs])
        for item, refs in startable
    ]
    started = 0
    for item, upstream_items in upstream:
        if tick.is_full or (started and not tick.cpu.allows(run)):
            break
        if active_map.precheck_count <= row.created:
            _precheck(tick, active_map, template, upstream[started : started + _PRECHECK_ITEMS])
        if active_map.awaited_helpers:
            break
        _start_linked_item(tick, active_map, template, item, upstream_items)
        started += 1
    if started:
        _add_to_run_counts(tick, run, row, started)
        _mark_pending_with_followers(tick, active_map, template)
    if started < len(startable) and not active_map.awaited_helpers:
        tick.maps.postponed.add(row.ref)
    return not startable and not any(upstream.is_open for upstream in maps.values())


def _precheck(
    tick: Tick, active_map: ActiveMap, template: MapItemTemplate, items: Sequence[tuple[MapItem, _UpstreamItems]]
) -> None:
    """Ask whether the next items of a cached map are unchanged, if their dependencies have already succeeded."""
    if not template.is_cached:
        active_map.precheck_count = active_map.row.size
        return
    active_map.precheck_count = active_map.row.created + len(items)
    startable: Iterable[FutureItem] = (
        _build_future_item(active_map, template, item, upstream_items, offset)
        for offset, (item, upstream_items) in enumerate(items)
        if all(_is_satisfied(*edge) for edge in upstream_items)
    )
    with tick.cpu.step(template.task):
        inherited: dict[int, CacheHit | None] = {}
        if tick.runs.read(template.task.run).continues is not None:
            candidates = [item for item in startable if "produces" not in item.spec["data"]]
            inherited = select_plain_items(tick, [item.row for item in candidates]) if candidates else {}
            startable = [item for item in candidates if item.row.n in inherited]
        precheck_items(tick, active_map, startable, inherited)


def _build_future_item(
    active_map: ActiveMap, template: MapItemTemplate, item: MapItem, upstream_items: _UpstreamItems, offset: int
) -> FutureItem:
    row = _build_item_row(active_map, template, item, offset)
    edges = [
        (row.run, upstream.n, row.n, link.get_condition(is_first=is_first))
        for link, is_first, upstream in upstream_items
    ]
    return FutureItem(row, _build_linked_spec(template, item, upstream_items), edges)


def _is_satisfied(link: ItemLink, is_first: bool, upstream: TaskRow) -> bool:  # noqa: FBT001
    if upstream.state is not TaskState.SUCCEEDED:
        return False
    return evaluate_edge(link.get_condition(is_first=is_first), upstream.state) is DependencyVerdict.SATISFIED


def _build_linked_spec(template: MapItemTemplate, item: MapItem, upstream_items: _UpstreamItems) -> dict[str, Json]:
    numbers = {
        link.task: upstream.n
        for link, is_first, upstream in upstream_items
        if link.is_followed and is_first and template.may_read(link.task)
    }
    return build_item_spec(template.unresolved_spec, item, upstream_items=numbers)


def _start_linked_item(
    tick: Tick, active_map: ActiveMap, template: MapItemTemplate, item: MapItem, upstream_items: _UpstreamItems
) -> None:
    """Create the task for an item whose templates are rendered when it starts, with its edges from upstream items."""
    row = active_map.last_item = _build_item_row(active_map, template, item)
    if _is_in_pipeline_tail(tick, active_map, template, upstream_items):
        row.minus_path_s = template.task.minus_path_s
    set_item_spec(tick, row, template, _build_linked_spec(template, item, upstream_items))
    active_map.row.created += 1
    tick.tasks.insert(row)
    row.unmet_needs = len(upstream_items)
    if not upstream_items:
        tick.maps.unstarted_items.append(row)
    for link, is_first, upstream in upstream_items:
        condition = link.get_condition(is_first=is_first)
        tick.changes.tasks.new_needs.append((row.run, upstream.n, row.n, condition))
        if upstream.state in FINAL_TASK_STATES:
            tick.maps.finished_upstream_items.append((upstream, condition, row))
        else:
            tick.maps.following_items[upstream.ref].append((condition, row))
        if not upstream.fanout:  # This map was generated later, or the map waits for the whole upstream map.
            upstream.fanout = 1
            tick.tasks.replace_spec(upstream, upstream.spec, templated=upstream.templated)


def _is_in_pipeline_tail(
    tick: Tick, active_map: ActiveMap, template: MapItemTemplate, upstream_items: _UpstreamItems
) -> bool:
    """Return whether a map's next item and one of the items that it follows are among the last of their maps."""
    if template.pipeline_step is None or not template.pipeline_step.depth:
        return False
    task = template.task
    workers = tick.state.fleet.list_available_for(task.project, task.task_queue, tick.now)
    slots = sum(worker.slots // task.slots for worker in workers)
    max_parallel = tick.runs.read(task.run).group_limits.get("", slots)
    slots = min(slots, max_parallel)
    if not is_in_tail(active_map.row.created, active_map.row.size, slots):
        return False
    for link, _, upstream in upstream_items:
        upstream_map = tick.maps.get_row(TaskRef(task.run, link.n))
        if upstream_map is not None and is_in_tail(upstream.n - upstream_map.first, upstream_map.size, slots):
            return True
    return False


def _build_item_row(active_map: ActiveMap, template: MapItemTemplate, item: MapItem, offset: int = 0) -> TaskRow:
    """Build the task row for a map's next item, or for the one that comes `offset` items later."""
    map_task = template.task
    index = active_map.row.created + offset
    n = active_map.row.first + index
    suffix = f"[{item.key}]"
    row = build_child_row(
        map_task, n, suffix, EMPTY_SPEC, template.policy, role=TaskRole.ITEM, key=map_task.scheduling_key
    )
    row.kind = map_task.kind
    row.slots = map_task.slots
    row.fanout = template.followers
    if template.pipeline_step is not None:
        row.minus_path_s = -template.pipeline_step.get_item_path_s(index, active_map.row.size)
    return row


def _load_item_template(tick: Tick, active_map: ActiveMap) -> MapItemTemplate | None:
    """Load the data shared by a map's items, or return None if the map is waiting or finished."""
    stored = tick.tx.tasks.load([active_map.row.ref]).values()
    task = next(map(tick.tasks.get_current, stored), None)
    if task is None or task.state in FINAL_TASK_STATES or task.state is TaskState.WAITING:
        return None
    unresolved_spec = get_unresolved_spec(task)
    active_map.policy = parse_map_policy(unresolved_spec["for_each"])
    active_map.is_cancelling = task.cause == FailureCause.CANCELLED
    results = tick.get_upstream_results(task.run, unresolved_spec)
    successors = tick.tx.tasks.list_successors([task.ref]) if task.fanout else ()
    conditions = [condition for _, condition, _ in successors]
    is_linked = "links" in unresolved_spec["for_each"] or ON_EACH in conditions or ON_FINISHED in conditions
    active_map.template = MapItemTemplate(
        task,
        get_item_policy(task),
        unresolved_spec,
        results,
        conditions.count(ON_EACH),
        may_read_tasks(unresolved_spec),
        _find_pipeline_step(tick, task) if is_linked else None,
    )
    return active_map.template


def _find_pipeline_step(tick: Tick, map_task: TaskRow) -> PipelineStep | None:
    if map_task.policy.queue_order != "path":
        return None
    return get_dependency_graph(tick, map_task.run).pipeline_steps.get(map_task.n)


def get_item_policy(map_task: TaskRow) -> TaskPolicy:
    """Return the policy for a map's items. Items may fail without failing the run, because only the map counts."""
    map_only = {"handles_failure": False, "join": JoinMode.ALL_SUCCEEDED, "delay_s": None, "approve": None}
    return map_task.policy.model_copy(update={**map_only, "allow_failure": True})


def _list_next_items(tick: Tick, active_map: ActiveMap, limit: int) -> list[MapItem]:
    """Return the next items of a map that have no task yet, as far as they are in one chunk."""
    row = active_map.row
    if row.created < row.size and not 0 <= row.created - active_map.items_offset < len(active_map.items):
        active_map.items_offset, active_map.items = tick.maps.get_item_chunk(row.ref, row.created)
    start = row.created - active_map.items_offset
    return active_map.items[start : start + limit]


def _start_item(tick: Tick, active_map: ActiveMap, template: MapItemTemplate, item: MapItem) -> None:
    """Create the task for a map's next item, and make it ready, skip it, or fail it on a template error."""
    unresolved_spec = template.unresolved_spec
    named = item.variables
    fields = unresolved_spec["for_each"]
    if "links" in fields or item.files:
        _start_linked_item(tick, active_map, template, item, ())
        return
    row = active_map.last_item = _build_item_row(active_map, template, item)
    active_map.row.created += 1
    tick.tasks.insert(row)
    try:
        if not evaluate_when(unresolved_spec, template.upstream_results, named):
            tick.transition(
                row,
                TaskTransition.SKIP,
                cause=SkipReason.WHEN,
                message=f"its `when` condition is false: {fields['when']}",
            )
            return
        if "item_data" in unresolved_spec or "reads_input_size" in unresolved_spec:
            set_item_spec(tick, row, template, build_item_spec(unresolved_spec, item))
            tick.maps.unstarted_items.append(row)
            return
        row.spec = serialize_spec(row, resolve_spec(unresolved_spec, template.upstream_results, named))
        tick.maps.spec_bytes += len(row.spec.text)
        if unresolved_spec.get("attempt"):  # The spec is rendered again for each attempt.
            set_item_spec(tick, row, template, build_item_spec(unresolved_spec, item))
    except (TaskFailedError, TemplateError) as error:
        row.spec = EMPTY_SPEC
        row.templated = False
        tick.fail(row, FailureCause.TEMPLATE, str(error))
        return
    if tick.runs.read_many({row.run})[row.run].continues is None:
        tick.make_ready(row, TaskTransition.NEEDS_MET)
    else:
        tick.maps.unstarted_items.append(row)


def _finish_map(tick: Tick, active_map: ActiveMap, template: MapItemTemplate) -> None:
    """Finish a map whose items have all finished."""
    row = active_map.row
    task = tick.tasks.load([row.ref])[row.ref]  # The row in `template.task` may be out of date.
    if active_map.is_cancelling:
        tick.transition(task, TaskTransition.CANCEL)
        return
    linked = [TaskRef(row.run, link.n) for link in list_links(template.unresolved_spec["for_each"]) if link.is_map]
    if is_tolerated(row, active_map.policy) and any(map(tick.state.maps.get, linked)):
        return  # An upstream map may still fail, and this one with it. Closing that map advances this one again.
    if not is_tolerated(row, active_map.policy):
        allowed = f"; `tolerate` allows {active_map.policy.tolerate}" if active_map.policy.tolerate else ""
        tick.fail(task, None, f"{row.failed:,} of its {row.size:,} items failed{allowed}")
    elif (followed := _find_failed_map(tick, linked)) is not None:
        tick.transition(task, TaskTransition.UNDEFER, cause=None)
        _fail_upstream(tick, task, followed)
    else:
        succeed_task(tick, task, TaskTransition.RESOLVE, cause=None)


def _find_failed_map(tick: Tick, refs: Sequence[TaskRef]) -> TaskRow | None:
    """Return one of the upstream maps that has failed, or None if there is none."""
    for followed in tick.tasks.load(refs).values():
        if followed.state in FINAL_TASK_STATES and evaluate_edge(ON_EACH, followed.state) is DependencyVerdict.BROKEN:
            return followed
    return None


def _cancel_items(tick: Tick, active_map: ActiveMap) -> None:
    """Cancel the unfinished items of a fail-fast map."""
    for stored in tick.tx.tasks.list_open_items(active_map.row.ref, _CANCEL_BATCH_SIZE):
        row = tick.tasks.get_current(stored)
        if row.state not in (*FINAL_TASK_STATES, TaskState.CANCELLING):
            cancel_task(tick, row, "another item failed, and the map is set to fail fast")


# ── Reading items from files ────────────────────────────────────────────────────────────────────────────────
# Reader tasks, which load a map's items from tables or lists of lines, or from the matches of a glob.
#
# Such a map opens without items and creates one staging task, its *reader*. Each attempt of the reader reports one
# page. That is stored under the reader's task number, in the same transaction as the position of the next page. After
# the last page, the map joins all pages into its item list.
#
# A reader is treated like an item from an earlier list of the map: it is cancelled with the map, and is never rerun.


_MAX_STORED_BYTES = MAX_LISTING_BYTES + 1024 * 1024
"""A guard against faulty workers. The others enforce `MAX_LISTING_BYTES`, to which the pages add a little."""
_MIN_PAGE_BYTES = 8_192
"""The minimum size charged for a page, because each page costs an attempt and a query when the list is built."""


def start_reader(tick: Tick, template: MapItemTemplate, n: int) -> None:
    """Create the helper task that reads a map's items from a file, with task number `n`.

    Raises:
        TemplateError: If a path cannot be rendered or is invalid.
    """
    map_task = template.task
    item_policy = template.policy
    context = build_context(template.unresolved_spec, template.upstream_results)
    request = build_listing(template.unresolved_spec, context, map_task.task_queue)
    policy = TaskPolicy(
        allow_failure=True,
        is_finally=item_policy.is_finally,
        on_site_lost=item_policy.on_site_lost,
        is_confinable=item_policy.is_confinable or map_task.run in tick.state.runs.sites,
    )
    key = SchedulingKey(TaskQueue(TaskKind.STAGE.value))
    spec = StoredSpec.from_fields(request.to_payload())
    row = build_child_row(map_task, n, "[]", spec, policy, role=TaskRole.READER, key=key)
    tick.tasks.insert(row)
    tick.make_ready(row, TaskTransition.NEEDS_MET)


def save_page(tick: Tick, row: TaskRow, output: str) -> None:
    """Save a page of map items read from a file, and request the next page or finish the task that reads them."""
    if row.state is TaskState.CANCELLING:
        tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
        return
    before = ListingSpec.model_validate_json(row.spec.text)
    try:
        after, items = _advance_request(before, output)
    except ValueError as error:
        source = format_name(before.source.pattern or before.source.files[0])
        tick.fail(row, FailureCause.ERROR, f"{source}: {error}")
        return
    tick.changes.maps.new_items.append(MapItemChunkRow(row.run, row.n, before.item_count, items))
    if after.is_complete:
        tick.transition(row, TaskTransition.SUCCEED, output="null", cause=None, message=None)
    else:
        tick.record_attempt(row, TaskTransition.REPEAT, None, "it has read one page")
        tick.transition(row, TaskTransition.REPEAT, due_at=None, cause=None, message=None)
    tick.tasks.replace_spec(row, StoredSpec.from_fields(after.to_payload()), templated=False)
    if not after.is_complete:
        tick.make_ready(row, TaskTransition.NEEDS_MET)


def _advance_request(request: ListingSpec, output: str) -> tuple[ListingSpec, str]:
    """Return the request for the next page of a map's item file, and the items of the page in `output` as JSON.

    Raises:
        ValueError: If the page is malformed, or the file has too many lines or bytes.
    """
    try:
        page = ListingPage.model_validate_json(output)
    except ValidationError:
        page = None
    if page is None or (page.next is not None and not page.items):
        raise ValueError("the worker did not return a valid page; check that worker's log")
    items = dump_json(page.items)
    count = request.item_count + len(page.items)
    stored_bytes = request.item_bytes + max(len(items), _MIN_PAGE_BYTES)
    if not _is_valid_page(page.items, request.source):
        raise ValueError("the worker did not return a valid page; check that worker's log")
    if count > request.max_items:
        raise ValueError(format_too_many_matches(request.max_items))
    if stored_bytes > _MAX_STORED_BYTES:
        raise ValueError(f"the file's items exceed {_MAX_STORED_BYTES:,} bytes as JSON; split the file")
    new = {
        "cursor": page.next or request.cursor,
        "item_count": count,
        "item_bytes": stored_bytes,
        "is_complete": page.next is None,
    }
    return request.model_copy(update=new), items


def _is_valid_page(items: Sequence[Json], source: ItemSourceSpec) -> bool:
    """Return whether a worker's entries have the expected form. Other keys in an item could replace `params`."""
    if source.files:
        return all(isinstance(item, list) and [*map(type, item)] == [int, str] for item in items)
    variables = list_glob_variables(source.pattern)
    if len(variables) <= 1:
        return all(isinstance(item, str) for item in items)
    return all(
        isinstance(item, dict) and [*item] == [*variables] and all(isinstance(value, str) for value in item.values())
        for item in items
    )


def join_pages(tick: Tick, reader: TaskRow) -> Sequence[Json]:
    """Return what a finished reader has listed, for `build_items`.

    Raises:
        TaskFailedError: If the task did not read the whole file.
    """
    request = ListingSpec.model_validate_json(reader.spec.text)
    if not request.is_complete:
        reason = reader.message or f"{reader.name} was stopped"
        raise TaskFailedError(FailureCause.ERROR, reason)
    return request.join_pages(
        [entry for page in tick.tx.maps.list_chunks(reader.ref) for entry in json.loads(page.items)]
    )
