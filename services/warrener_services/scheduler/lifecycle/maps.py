"""Maps: a task with `for_each` runs once for each item, and its result depends on the results of the items.

The item list is computed once and stored. Items become tasks gradually, whenever their ready queue runs low. A long
list therefore needs task rows only for the items that are active or finished.

A map can *follow* other maps, with `each: true` or through its inputs. Each of its items then depends on the
corresponding item of each followed map.

A failed item counts only against the `tolerate` of its own map. The item that follows it becomes
`upstream_failed`, and so does the whole following map unless the followed map succeeds.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json, dump_json
from warrener.core.run_states import RunState
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import FINAL_TASK_STATES, SkipReason, TaskState, TaskTransition
from warrener.db.rows.map_tasks import MapItemChunkRow, MapTaskRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.joins import ON_EACH, DependencyVerdict, EdgeCondition, JoinMode, evaluate_edge
from warrener.scheduling.maps import (
    MAX_ITEMS_PER_TICK,
    count_startable_items,
    is_exhausted,
    is_tolerated,
    parse_map_policy,
)
from warrener.scheduling.task_policy import TaskPolicy
from warrener.workflows.planning.map_items import (
    MAX_ITEMS_CHARS,
    ItemChunk,
    bind_item,
    chunk_items,
    get_item_key,
    has_natural_keys,
    has_reader,
    list_followed_maps,
    parse_item_chunk,
    resolve_items,
)
from warrener.workflows.planning.unresolved_spec import (
    TaskResults,
    build_context,
    build_item_spec,
    evaluate_when,
    parse_unresolved_spec,
    resolve_spec,
)
from warrener.workflows.templates.filters import TemplateError, TemplateOutputBudget
from warrener_services.scheduler.lifecycle.attempt_specs import serialize_spec
from warrener_services.scheduler.lifecycle.cancellation import cancel_task
from warrener_services.scheduler.lifecycle.child_runs import start_child_run
from warrener_services.scheduler.lifecycle.datasets import succeed_task
from warrener_services.scheduler.lifecycle.map_item_readers import collect_lines, start_reader
from warrener_services.scheduler.state.maps import ActiveMap, MapItemTemplate
from warrener_services.scheduler.tick.scheduling_keys import is_ready_queue_short
from warrener_services.scheduler.tick.tick import Tick

_EXPANSION_WAIT = timedelta(seconds=1)
"""How long a map waits before it tries to open again, if its run is still being written or has just got more tasks.

Until then, the database has neither the run's task numbers nor the map's successors.
"""
EMPTY_SPEC = "{}"
"""The spec of an item that finished as soon as it was created. The item gets a real spec if it is rerun.

Storing the templates and their parameters for each of many skipped items would fill the database.
"""
_COST_PER_BYTE = 50
"""The evaluation cost of writing one byte of a spec. One unit of cost is the time to scan one character."""
_CANCEL_BATCH_SIZE = 2_000
_ACTIVE_RUN_STATES = (RunState.RUNNING, RunState.CANCELLING)


def open_map(tick: Tick, row: TaskRow, unresolved_spec: dict[str, Any], results: TaskResults) -> None:
    """Start a map (a `for_each` task) whose dependencies are met, and compute its items unless it already has them.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if the items cannot be computed.
    """
    run = tick.runs.get_for_update(row.run)
    if run is None or run.state == RunState.ACCEPTED or run.id in tick.runs.extended:
        tick.tasks.mark_dirty(row)
        row.due_at = tick.now + _EXPANSION_WAIT
        return
    fields = unresolved_spec["for_each"]
    if tick.state.maps.get(row.ref) is not None:
        _wait_for_items(tick, row)
    elif has_reader(fields):
        _register_map(tick, ActiveMap(MapTaskRow(row.run, row.n, row.shard, tick.get_last_task_number(row.run) + 1, 0)))
        tick.transition(row, TaskTransition.DEFER, due_at=None)
    elif "of" in fields:
        _open_following_map(tick, row, fields)
    elif "size" in fields:
        _open_with_items(tick, row, fields, fields["size"], [])
    else:
        _compute_items_and_open(tick, row, fields, build_context(unresolved_spec, results))


def _compute_items_and_open(tick: Tick, row: TaskRow, fields: dict[str, Any], context: dict[str, Json]) -> None:
    try:
        items = resolve_items(fields, context, TemplateOutputBudget(tick.cost.new_evaluation_budget(), MAX_ITEMS_CHARS))
    except TemplateError as problem:
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}', for_each: {problem}") from problem
    save_items(tick, row.run, row.n, chunk_items(items))
    _open_with_items(tick, row, fields, len(items), items)


def _open_with_items(tick: Tick, row: TaskRow, fields: dict[str, Any], size: int, items: list[Json]) -> None:
    if not size:
        succeed_task(tick, row, TaskTransition.RESOLVE, cause=None, message="it has no items", output="[]")
        return
    first = tick.get_last_task_number(row.run) + 1
    is_natural = "natural_keys" in fields or has_natural_keys(fields, items)
    map_row = MapTaskRow(row.run, row.n, row.shard, first, size, has_natural_keys=is_natural)
    _register_map(tick, ActiveMap(map_row, parse_map_policy(fields), items=items))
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
    if tick.tasks.get_changed(TaskRef(run, n)) is not None:  # This tick may already have saved a different list.
        tick.changes.maps.new_items[:] = [
            chunk for chunk in tick.changes.maps.new_items if chunk.n != n or chunk.run != run
        ]
        tick.changes.maps.removed_items[:] = [
            chunk for chunk in tick.changes.maps.removed_items if chunk[:2] != (run, n)
        ]
    tick.changes.maps.removed_items.extend((run, n, first) for first in removed)
    tick.changes.maps.new_items.extend(rows)


def _open_following_map(tick: Tick, row: TaskRow, fields: dict[str, Any]) -> None:
    """Start a map with the items of the maps that it follows.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if those maps do not have the same items.
    """
    links = list_followed_maps(fields)
    # Of several maps that can write the same file, only those that ran count.
    active = [link for link, _ in _list_followed_rows(tick, row.run, fields)] or links[:1]
    if any(_end_if_upstream_empty(tick, row, TaskRef(row.run, link["of"])) for link in active):
        return
    sizes = {link["first"]: _get_followed_size(tick, row, TaskRef(row.run, link["of"])) for link in active}
    needs_copy = any("on" in link for link in links)
    lists = [
        dump_json(_load_all_items(tick, TaskRef(row.run, owner), size))
        for owner, size in (sizes.items() if needs_copy or len(sizes) > 1 else ())
    ]
    if len({*lists}) > 1:
        names = " and ".join(link["task"] for link in active)
        raise TaskFailedError(
            FailureCause.TEMPLATE,
            f"task '{row.name}': it follows {names} item by item, but they have different items; "
            "rerun them with --fresh-items",
        )
    if needs_copy:
        save_items(tick, row.run, row.n, chunk_items(parse_item_chunk(lists[0])))
    _open_with_items(tick, row, fields, sizes[active[0]["first"]], [])


def _list_followed_rows(
    tick: Tick, run: RunId, fields: Mapping[str, Any]
) -> list[tuple[Mapping[str, Any], MapTaskRow | None]]:
    """Return the maps that a map follows with their rows, leaving out the optional ones that have no items."""
    rows = ((link, get_map_row(tick, TaskRef(run, link["of"]))) for link in list_followed_maps(fields))
    return [(link, row) for link, row in rows if row is not None or "on" not in link]


def _load_all_items(tick: Tick, ref: TaskRef, size: int) -> list[Json]:
    items: list[Json] = []
    while len(items) < size:
        items += tick.maps.get_item_chunk(ref, len(items))[1]
    return items


def _end_if_upstream_empty(tick: Tick, row: TaskRow, followed: TaskRef) -> bool:
    """Skip or fail a map that iterates over another map's items, if that map was skipped or failed without any items.

    This check is needed because the map's join mode may have tolerated that result.

    Returns:
        Whether the map was skipped or failed.
    """
    if get_map_row(tick, followed) is not None:
        return False
    upstream = tick.tasks.get_changed(followed) or tick.tx.tasks.load([followed])[followed]
    if upstream.state is TaskState.SKIPPED:
        tick.transition(row, TaskTransition.SKIP, cause=SkipReason.NEED, message=f"{upstream.name} was skipped")
    elif upstream.state is not TaskState.SUCCEEDED:
        _fail_upstream(tick, row, upstream)
    return upstream.state is not TaskState.SUCCEEDED


def _fail_upstream(tick: Tick, row: TaskRow, followed: TaskRow) -> None:
    """Mark a map as `upstream_failed`, with a message that names the first failed map in the chain."""
    first = followed.message if followed.state is TaskState.UPSTREAM_FAILED else None
    tick.transition(row, TaskTransition.UPSTREAM_FAIL, message=first or f"it needs {followed.name}, which has failed")


def _get_followed_size(tick: Tick, row: TaskRow, followed: TaskRef) -> int:
    """Return the number of items in the upstream map that a map follows item by item.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if an operator skipped that map, so that it never had an item list.
    """
    if (active_map := get_map_row(tick, followed)) is not None:
        return active_map.size
    upstream = tick.tasks.get_changed(followed) or tick.tx.tasks.load([followed])[followed]
    if upstream.output != "[]":
        message = f"{upstream.name} was skipped manually, so it has no items to iterate over; rerun that task"
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}': {message}")
    return 0


def get_map_row(tick: Tick, ref: TaskRef) -> MapTaskRow | None:
    """Return the row with a map's item counts, including this tick's changes, or None if the task has no items."""
    row = get_cached_map_row(tick, ref) or tick.tx.maps.load([ref]).get(ref)
    return row if row is not None and row.size else None


def get_cached_map_row(tick: Tick, ref: TaskRef) -> MapTaskRow | None:
    """Return a map's row without a database query, if the map is open or this tick has changed it."""
    active_map = tick.state.maps.get(ref)
    return active_map.row if active_map is not None else tick.maps.get_changed(ref)


def counts_as_failed(item: TaskRow) -> bool:
    """Return whether a finished item counts against the `tolerate` of its map."""
    return item.has_failed or item.state is TaskState.CANCELLED


def record_item_end(tick: Tick, row: TaskRow) -> None:
    """Add a finished item to its map's counts."""
    active_map = _get_parent_map(tick, row)
    if active_map is not None:
        active_map.row.ended += 1
        active_map.row.failed += counts_as_failed(row)
        tick.maps.save(active_map.row)
        tick.state.maps.mark_pending(active_map.row.ref)


def _get_parent_map(tick: Tick, item: TaskRow) -> ActiveMap | None:
    """Return the unfinished map that an item belongs to, or None if it has finished or has since replaced its items."""
    active_map = None if item.parent is None else tick.state.maps.get(TaskRef(item.run, item.parent))
    return active_map if active_map is not None and active_map.row.is_waiting_for(item.n) else None


def reopen_item(tick: Tick, row: TaskRow) -> None:
    """Remove a finished item from the counts of its open map, because the item is about to run again."""
    active_map = _get_parent_map(tick, row) if row.state in FINAL_TASK_STATES else None
    if active_map is not None:
        active_map.row.ended -= 1
        active_map.row.failed -= counts_as_failed(row)
        tick.maps.save(active_map.row)


def close_map(tick: Tick, ref: TaskRef) -> None:
    """Close a map, so that it starts no more items."""
    active_map = tick.state.maps.remove(ref)
    if active_map is not None:
        active_map.row.is_open = False
        tick.maps.save(active_map.row)
        tick.state.maps.mark_all_pending(ref.run)  # Other maps may be following this one.


def discard_items(tick: Tick, row: TaskRow) -> None:
    """Discard the previous items of a task that was rerun and finished without items."""
    if row.for_each and (old := get_map_row(tick, row.ref)) is not None:
        tick.maps.save(MapTaskRow(row.run, row.n, row.shard, old.first + old.size, 0, is_open=False), is_new=True)


def reopen_map(tick: Tick, row: MapTaskRow, retried: int, failed: int) -> None:
    """Reopen a finished map with the same items.

    `retried` is the number of items that run again, and `failed` is the number that stay failed.
    """
    if not row.size:
        return  # The map has no list yet, and computes one when it starts.
    row.ended, row.failed, row.is_open = row.created - retried, failed, True
    tick.maps.save(row)
    tick.state.maps.add(ActiveMap(row))


def advance_maps(tick: Tick) -> None:
    """Start more items of the pending maps, or finish them. Work that does not fit in this tick is postponed."""
    postponed: list[TaskRef] = []
    while not (tick.is_full or tick.cost.is_over_budget) and (active_map := tick.state.maps.pop_pending()) is not None:
        run = tick.runs.get_for_update(active_map.row.run)
        if (
            run is None
            or run.state not in _ACTIVE_RUN_STATES
            or (run.paused_at is not None and not active_map.is_cancelling)
        ):
            continue
        if run.id in tick.runs.extended:
            tick.maps.postponed.add(active_map.row.ref)  # Wait until the appended tasks are committed.
        elif tick.cpu.allows(run):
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
    if template is None or (task is not None and (task.state in FINAL_TASK_STATES or task.state is TaskState.WAITING)):
        return  # A map that is being rerun may finish before it starts again.
    if active_map.is_cancelling:
        if active_map.row.ended == active_map.row.created:
            _finish_map(tick, active_map, template)
        return
    if run.state != RunState.RUNNING and not template.policy.is_teardown:
        return  # The map is about to be cancelled.
    if not active_map.row.size:
        _advance_file_reader(tick, active_map.row, template, run)
        return
    follows = "of" in template.unresolved_spec["for_each"]
    have_all = follows and _start_following_items(tick, active_map, template, run)
    if have_all or is_exhausted(active_map.row, active_map.policy):
        if active_map.row.ended == active_map.row.created:
            _finish_map(tick, active_map, template)
        elif active_map.policy.fail_fast and not is_tolerated(active_map.row, active_map.policy):
            _cancel_items(tick, active_map)
    elif not follows:
        _start_items(tick, active_map, template, run)


def _advance_file_reader(tick: Tick, row: MapTaskRow, template: MapItemTemplate, run: RunRow) -> None:
    """Start the task that reads a map's items from a file or, once that task has finished, start the map with them."""
    stored = tick.tx.tasks.load([row.ref, row.reader])
    task = tick.tasks.get_current(stored[row.ref])
    tick.maps.save(row, is_new=True)  # Write the whole row, because its first task number changes.
    try:
        if not row.created:
            start_reader(tick, template, n := tick.get_last_task_number(run.id) + 1)
            row.first, row.created = n, 1
            _add_to_run_counts(tick, run, row, 1)
        elif row.ended and tick.tasks.get_changed(row.reader) is not None:
            tick.maps.postponed.add(row.ref)  # Wait until the last page is committed.
        elif row.ended:
            save_items(tick, run.id, row.reader.n, ())
            fields = {**template.unresolved_spec["for_each"], "over": collect_lines(tick, stored[row.reader])}
            row.first += 1  # Move the item range past the reader, even if the list turns out to be empty.
            _compute_items_and_open(
                tick, task, fields, build_context(template.unresolved_spec, template.upstream_results)
            )
    except TaskFailedError as error:
        tick.transition(task, TaskTransition.FAIL, cause=error.cause, message=str(error))


def _start_items(tick: Tick, active_map: ActiveMap, template: MapItemTemplate, run: RunRow) -> None:
    """Start as many more items of a map as its own limits and the `max_parallel` of its run and groups allow."""
    row = active_map.row
    is_short = is_ready_queue_short(tick.state, active_map.last_item or template.task)
    # Items beyond the throttle's capacity would only wait, and each would need a task row.
    number = min(
        count_startable_items(row, active_map.policy, is_queue_short=is_short),
        tick.throttles.get_capacity(template.task),
    )
    started = 0
    while started < number and _load_next_items(tick, active_map):
        # Check the budget for every item, because an item may be a whole sub-workflow.
        if tick.is_full or tick.cost.is_over_budget or (started and not tick.cpu.allows(run)):
            tick.maps.postponed.add(row.ref)
            break
        _start_item(tick, active_map, template, active_map.items[row.created - active_map.items_offset])
        started += 1
    if started:
        _add_to_run_counts(tick, run, row, started)
        if template.followers:
            tick.state.maps.mark_all_pending(run.id)


def _add_to_run_counts(tick: Tick, run: RunRow, row: MapTaskRow, started: int) -> None:
    run.tasks += started
    run.unfinished += started
    tick.runs.mark_dirty(run)
    tick.maps.save(row)


def _start_following_items(tick: Tick, active_map: ActiveMap, template: MapItemTemplate, run: RunRow) -> bool:
    """Create the next items of a map that follows other maps item by item, as far as all of those have started theirs.

    Each new item gets a dependency on each of its upstream items.

    Returns:
        Whether no more items will be created. A fail-fast map can finish before it has started all of its items.
    """
    row, fields = active_map.row, template.unresolved_spec["for_each"]
    links = _list_followed_rows(tick, run.id, fields)
    followed = [followed_row for _, followed_row in links if followed_row is not None]
    if not followed or len(followed) < len(links):
        return True  # A followed map is being rerun on its own, and currently has no list.
    available = min(upstream.created for upstream in followed)
    indexes = range(row.created, min(available, row.created + MAX_ITEMS_PER_TICK))
    refs = [[TaskRef(run.id, upstream.first + index) for upstream in followed] for index in indexes]
    stored = tick.tx.tasks.load([ref for of_item in refs for ref in of_item if tick.tasks.get_changed(ref) is None])
    started = 0
    for of_item in refs:
        if tick.is_full or tick.cost.is_over_budget or not _load_next_items(tick, active_map, links[0][0]["first"]):
            break
        if started and not tick.cpu.allows(run):
            break
        upstream_items = [
            (link, tick.tasks.get_changed(ref) or tick.tasks.get_current(stored[ref]))
            for (link, _), ref in zip(links, of_item, strict=True)
        ]
        _start_following_item(
            tick, active_map, template, active_map.items[row.created - active_map.items_offset], upstream_items
        )
        started += 1
    if started:
        _add_to_run_counts(tick, run, row, started)
    if started < len(refs):
        tick.maps.postponed.add(row.ref)
    elif row.created < available:
        tick.state.maps.mark_pending(row.ref)
    return not any(upstream.is_open for upstream in followed) and row.created >= available


def _start_following_item(
    tick: Tick, active_map: ActiveMap, template: MapItemTemplate, item: Json,
    upstream_items: Sequence[tuple[Mapping[str, Any], TaskRow]],
) -> None:  # fmt: skip
    """Create the task for an item that depends on the corresponding item of each followed map."""
    row = _build_item_row(active_map, template, f"{template.task.name}[{upstream_items[0][1].name.partition('[')[2]}")
    numbers = {link["task"]: upstream.n for link, upstream in upstream_items}
    _set_unresolved_spec(tick, row, build_item_spec(template.unresolved_spec, item, upstream_items=numbers))
    row.unmet_needs = len(upstream_items)
    active_map.row.created += 1
    tick.tasks.insert(row)
    for link, upstream in upstream_items:
        condition = EdgeCondition(link["on"]) if "on" in link else None
        tick.changes.tasks.new_needs.append((row.run, upstream.n, row.n, condition))
        if upstream.state in FINAL_TASK_STATES:
            tick.maps.finished_upstream_items.append((upstream, condition, row))
        else:
            tick.maps.following_items[upstream.ref].append((condition, row))
        if not upstream.fanout:  # This map was generated later, or the map waits for the whole upstream map.
            upstream.fanout = 1
            tick.tasks.replace_spec(upstream, upstream.spec, templated=upstream.templated)


def _build_item_row(active_map: ActiveMap, template: MapItemTemplate, name: str) -> TaskRow:
    """Build the task row for a map's next item."""
    map_task = template.task
    active_map.last_item = TaskRow(
        run=map_task.run,
        n=active_map.row.first + active_map.row.created,
        shard=map_task.shard,
        name=name,
        kind=map_task.kind,
        scheduling_key=map_task.scheduling_key,
        workflow=map_task.workflow,
        spec=EMPTY_SPEC,
        templated=False,
        policy=template.policy,
        priority=map_task.priority,
        slots=map_task.slots,
        deadline_at=map_task.deadline_at,
        fanout=template.followers,
        state=TaskState.WAITING,
        unmet_needs=0,
        level=map_task.level,
        minus_path_s=map_task.minus_path_s,
        project=map_task.project,
        parent=map_task.n,
        owner=map_task.owner,
    )
    return active_map.last_item


def _load_item_template(tick: Tick, active_map: ActiveMap) -> MapItemTemplate | None:
    """Load the data shared by a map's items, or return None if the map is waiting, finished or quarantined."""
    stored = tick.tx.tasks.load([active_map.row.ref]).values()
    task = next(map(tick.tasks.get_current, tick.state.filter_valid_tasks(list(stored), tick.now)), None)
    if task is None or task.state in FINAL_TASK_STATES or task.state is TaskState.WAITING:
        return None
    unresolved_spec = parse_unresolved_spec(task)
    active_map.policy = parse_map_policy(unresolved_spec["for_each"])
    active_map.is_cancelling = task.cause == FailureCause.CANCELLED
    results = tick.get_upstream_results(task.run, unresolved_spec)
    successors = tick.tx.tasks.list_successors([task.ref]) if task.fanout else ()
    followers = sum(condition == ON_EACH for _, condition, _ in successors)
    active_map.template = MapItemTemplate(task, get_item_policy(task), unresolved_spec, results, followers)
    return active_map.template


def get_item_policy(map_task: TaskRow) -> TaskPolicy:
    """Return the policy for a map's items. Items may fail without failing the run, because only the map counts."""
    map_only = {"handles_failure": False, "join": JoinMode.ALL_SUCCEEDED, "delay_s": None, "approve": None}
    return map_task.policy.model_copy(update={**map_only, "allow_failure": True})


def _load_next_items(tick: Tick, active_map: ActiveMap, source_map: int | None = None) -> bool:
    """Load the chunk that holds a map's next item. Return False if there is none, or if it is not committed yet.

    `source_map` is the number of the map that owns the list, if that is a different map.
    """
    row = active_map.row
    if row.created >= row.size:
        return False
    if not active_map.items_offset <= row.created < active_map.items_offset + len(active_map.items):
        ref = row.ref if source_map is None else TaskRef(row.run, source_map)
        # The database may still hold the previous list.
        is_new = any((chunk.run, chunk.n) == ref for chunk in tick.changes.maps.new_items)
        if is_new or (chunk := tick.tx.maps.get_item_chunk(ref, row.created)) is None:
            tick.maps.postponed.add(row.ref)
            return False
        active_map.items_offset, active_map.items = chunk.first, parse_item_chunk(chunk.items)
    return row.created < active_map.items_offset + len(active_map.items)


def _start_item(tick: Tick, active_map: ActiveMap, template: MapItemTemplate, item: Json) -> None:
    """Create the task for a map's next item, and make it ready, skip it, or fail it on a template error."""
    map_task, unresolved_spec, index = template.task, template.unresolved_spec, active_map.row.created
    fields = unresolved_spec["for_each"]
    named = bind_item(fields, item)
    row = _build_item_row(active_map, template, f"{map_task.name}[{index}]")
    active_map.row.created += 1
    tick.tasks.insert(row)
    try:
        context = build_context(unresolved_spec, template.upstream_results)
        key = get_item_key(
            fields, index, item, context, tick.cost.new_evaluation_budget(), is_natural=active_map.row.has_natural_keys
        )
        row.name = f"{map_task.name}[{key}]"
        if not evaluate_when(
            unresolved_spec, template.upstream_results, named, eval_budget=tick.cost.new_evaluation_budget()
        ):
            tick.transition(
                row,
                TaskTransition.SKIP,
                cause=SkipReason.WHEN,
                message=f"its `when` condition is false: {fields['when']}",
            )
            return
        if "item_data" in unresolved_spec:
            _set_unresolved_spec(tick, row, build_item_spec(unresolved_spec, item))
            tick.maps.unstarted_items.append(row)
            return
        row.spec = serialize_spec(
            row,
            resolve_spec(
                unresolved_spec, template.upstream_results, named, eval_budget=tick.cost.new_evaluation_budget()
            ),
        )
        if unresolved_spec.get("attempt"):  # The spec is rendered again for each attempt.
            _set_unresolved_spec(tick, row, build_item_spec(unresolved_spec, item))
        if row.kind == TaskKind.WORKFLOW:
            start_child_run(tick, row)
            return
    except (TaskFailedError, TemplateError) as error:
        row.spec, row.templated = EMPTY_SPEC, False
        tick.transition(row, TaskTransition.FAIL, cause=FailureCause.TEMPLATE, message=str(error))
        return
    if tick.runs.read_many({row.run})[row.run].continues is None:
        tick.make_ready(row, TaskTransition.NEEDS_MET)
    else:
        tick.maps.unstarted_items.append(row)


def _set_unresolved_spec(tick: Tick, row: TaskRow, spec: dict[str, Json]) -> None:
    """Give a new map item a spec with unrendered templates, and add its size to the tick's cost."""
    row.spec, row.templated = dump_json(spec), True
    tick.cost.evaluation += _COST_PER_BYTE * len(row.spec)


def _finish_map(tick: Tick, active_map: ActiveMap, template: MapItemTemplate) -> None:
    """Finish a map whose items have all finished."""
    row = active_map.row
    task = tick.tasks.get_current(
        tick.tx.tasks.load([row.ref])[row.ref]
    )  # The row in `template.task` may be out of date.
    if active_map.is_cancelling:
        tick.transition(task, TaskTransition.CANCEL)
        return
    active_map.ended_by_items = True
    if not is_tolerated(row, active_map.policy):
        allowed = f"; `tolerate` allows {active_map.policy.tolerate}" if active_map.policy.tolerate else ""
        tick.transition(
            task, TaskTransition.FAIL, cause=None, message=f"{row.failed:,} of its {row.size:,} items failed{allowed}"
        )
    elif (followed := _find_failed_followed_map(tick, row.run, template)) is not None:
        tick.transition(task, TaskTransition.UNDEFER, cause=None)
        _fail_upstream(tick, task, followed)
    else:
        succeed_task(tick, task, TaskTransition.RESOLVE, cause=None)


def _find_failed_followed_map(tick: Tick, run: RunId, template: MapItemTemplate) -> TaskRow | None:
    """Return a map that this map follows item by item and that has failed, or None if there is none."""
    for link, _ in _list_followed_rows(tick, run, template.unresolved_spec["for_each"]):
        ref = TaskRef(run, link["of"])
        followed = tick.tasks.get_changed(ref) or tick.tx.tasks.load([ref])[ref]
        if followed.state in FINAL_TASK_STATES and evaluate_edge(ON_EACH, followed.state) is DependencyVerdict.BROKEN:
            return followed
    return None


def _cancel_items(tick: Tick, active_map: ActiveMap) -> None:
    """Cancel the unfinished items of a fail-fast map."""
    for stored in tick.tx.tasks.list_open_items(active_map.row.ref, _CANCEL_BATCH_SIZE):
        row = tick.tasks.get_current(stored)
        if row.state not in (*FINAL_TASK_STATES, TaskState.CANCELLING):
            cancel_task(tick, row, "another item failed, and the map is set to fail fast")
