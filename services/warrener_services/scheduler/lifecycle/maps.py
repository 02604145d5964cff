"""Maps: a task with `for_each` runs once for each item, and ends by its items.

The items are found once and kept. They become tasks bit by bit, as the line of their lane gets short, so a long list
costs rows in proportion to the items that run and are done.

A failed item counts against the `tolerate` of its own map only. In a map that follows it with `each: true`, the item
behind it is `upstream_failed`, and so is that whole map unless the followed map succeeds.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from datetime import timedelta
from typing import Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import Json, dump_json
from warrener.core.kinds import TaskKind
from warrener.core.run_states import RunState
from warrener.core.task_states import FINAL_TASK_STATES, SkipReason, TaskState, Transition
from warrener.db.rows.maps import MapItemsRow, MapRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.joins import ON_EACH, EdgeVerdict, evaluate_edge
from warrener.scheduling.maps import (
    MAX_ITEMS_PER_TICK,
    count_startable_items,
    is_exhausted,
    is_tolerated,
    parse_map_policy,
)
from warrener.workflow.planning.map_items import (
    MAX_ITEMS_CHARS,
    ItemChunk,
    chunk_items,
    get_item_key,
    parse_item_chunk,
    resolve_items,
)
from warrener.workflow.planning.unresolved_spec import (
    TaskResults,
    build_context,
    build_item_spec,
    evaluate_when,
    resolve_spec,
)
from warrener.workflow.spec.policy import is_teardown, parse_policy
from warrener.workflow.templates.filters import RenderBudget, TemplateError
from warrener_services.scheduler.dispatch.attempt_specs import serialize_spec
from warrener_services.scheduler.lifecycle.cancellation import cancel_task
from warrener_services.scheduler.lifecycle.child_runs import start_child_run
from warrener_services.scheduler.lifecycle.datasets import succeed_task
from warrener_services.scheduler.lifecycle.map_readers import collect_lines, start_reader
from warrener_services.scheduler.state.maps import ActiveMap, MapItemTemplate
from warrener_services.scheduler.state.validation import filter_valid_tasks
from warrener_services.scheduler.tick.scheduling_keys import is_ready_queue_short
from warrener_services.scheduler.tick.tick import Tick

_EXPANSION_WAIT = timedelta(seconds=1)
"""How long a map waits while its run is still being written, or was just revised: until then, the store does not know
the numbers of its tasks, nor what follows it."""
EMPTY_SPEC = "{}"
"""The section of an item that ended as it began. Its map gives it one if it runs again: a copy of the templates and
their parameters for each of many skipped items would fill the store."""
_COST_PER_BYTE = 50
"""The cost of writing a byte of a section, as characters that are looked through in the same time."""
_CANCEL_BATCH_SIZE = 2_000
_ACTIVE_RUN_STATES = (RunState.RUNNING, RunState.CANCELLING)


def open_map(tick: Tick, row: TaskRow, unresolved_spec: dict[str, Any], results: TaskResults) -> None:
    """Open a map whose needs are met: find its items, unless that was done before. Raises TaskFailed(TEMPLATE)."""
    run = tick.runs.get_for_update(row.run)
    if run is None or run.state == RunState.ACCEPTED or run.id in tick.revised_edges:
        tick.mark_dirty(row)
        row.due_at = tick.now + _EXPANSION_WAIT
        return
    fields = unresolved_spec["for_each"]
    if tick.state.maps.get(row.ref) is not None:
        _wait_for_items(tick, row)
    elif "made_by" in fields:
        _register_map(tick, ActiveMap(MapRow(row.run, row.n, row.shard, _get_next_task_number(tick, row.run), 0)))
        tick.transition(row, Transition.DEFER, due_at=None)
    elif "of" in fields:
        if not _end_if_upstream_empty(tick, row, followed := TaskRef(row.run, fields["of"])):
            _open_with_items(tick, row, fields, _get_followed_size(tick, row, followed), [])
    elif "size" in fields:
        _open_with_items(tick, row, fields, fields["size"], [])
    else:
        _compute_items_and_open(tick, row, fields, build_context(unresolved_spec, results))


def _compute_items_and_open(tick: Tick, row: TaskRow, fields: dict[str, Any], context: dict[str, Json]) -> None:
    try:
        items = resolve_items(fields, context, RenderBudget(tick.new_evaluation_budget(), MAX_ITEMS_CHARS))
    except TemplateError as problem:
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}', for_each: {problem}") from problem
    save_items(tick, row.run, row.n, chunk_items(items))
    _open_with_items(tick, row, fields, len(items), items)


def _open_with_items(tick: Tick, row: TaskRow, fields: dict[str, Any], size: int, items: list[Json]) -> None:
    if not size:
        succeed_task(tick, row, Transition.RESOLVE, cause=None, output="[]")
        return
    first = _get_next_task_number(tick, row.run)
    _register_map(
        tick, ActiveMap(MapRow(row.run, row.n, row.shard, first, size), parse_map_policy(fields), items=items)
    )
    _wait_for_items(tick, row)


def _get_next_task_number(tick: Tick, run: RunId) -> int:
    return max([tick.tx.maps.get_last_task_number(run), *tick.iter_reserved_numbers(run)]) + 1


def _register_map(tick: Tick, active_map: ActiveMap) -> None:
    tick.save_map(active_map.row, is_new=True)
    tick.state.maps.add(active_map)


def _wait_for_items(tick: Tick, row: TaskRow) -> None:
    if row.state is not TaskState.DEFERRED:  # else it has waited for its reader
        tick.transition(row, Transition.DEFER, due_at=None)
    tick.state.maps.mark_pending(row.ref)
    if row.fanout:
        tick.opened_maps.append(row)


def save_items(tick: Tick, run: RunId, n: int, chunks: Iterable[ItemChunk]) -> None:
    """Keep the items of a map, in place of those that it had before."""
    rows = [MapItemsRow(run, n, first, text) for first, text in chunks]
    removed = {*tick.tx.maps.list_chunk_starts(TaskRef(run, n))} - {row.first for row in rows}
    if tick.get_changed(TaskRef(run, n)) is not None:  # this tick may have kept another list
        tick.changes.new_items[:] = [chunk for chunk in tick.changes.new_items if chunk.n != n or chunk.run != run]
        tick.changes.removed_items[:] = [chunk for chunk in tick.changes.removed_items if chunk[:2] != (run, n)]
    tick.changes.removed_items.extend((run, n, first) for first in removed)
    tick.changes.new_items.extend(rows)


def _end_if_upstream_empty(tick: Tick, row: TaskRow, followed: TaskRef) -> bool:
    """Let a map end like the one that it follows, if that never had items; its join may tolerate that end."""
    if get_map_row(tick, followed) is not None:
        return False
    upstream = tick.get_changed(followed) or tick.tx.tasks.load([followed])[followed]
    if upstream.state is TaskState.SKIPPED:
        tick.transition(row, Transition.SKIP, cause=SkipReason.NEED, message=f"{upstream.name} was skipped")
    elif upstream.state is not TaskState.SUCCEEDED:
        _fail_upstream(tick, row, upstream)
    return upstream.state is not TaskState.SUCCEEDED


def _fail_upstream(tick: Tick, row: TaskRow, followed: TaskRow) -> None:
    """End a map as `upstream_failed`, naming the first map of the chain that failed."""
    first = followed.message if followed.state is TaskState.UPSTREAM_FAILED else None
    tick.transition(row, Transition.UPSTREAM_FAIL, message=first or f"it needs {followed.name}, which has failed")


def _get_followed_size(tick: Tick, row: TaskRow, followed: TaskRef) -> int:
    """Return how many items the map has that another one follows. Raises TaskFailed(TEMPLATE) if it never had any."""
    if (active_map := get_map_row(tick, followed)) is not None:
        return active_map.size
    upstream = tick.get_changed(followed) or tick.tx.tasks.load([followed])[followed]
    if upstream.output != "[]":
        message = f"{upstream.name} was passed over, and has no items that it could follow; rerun that one"
        raise TaskFailedError(FailureCause.TEMPLATE, f"task '{row.name}': {message}")
    return 0


def get_map_row(tick: Tick, ref: TaskRef) -> MapRow | None:
    """Return a map as this tick left it, open or closed; None for a task that is none, or had no items."""
    row = get_cached_map_row(tick, ref) or tick.tx.maps.load([ref]).get(ref)
    return row if row is not None and row.size else None


def get_cached_map_row(tick: Tick, ref: TaskRef) -> MapRow | None:
    """Return a map if it is open, or if this tick has changed it."""
    active_map = tick.state.maps.get(ref)
    return active_map.row if active_map is not None else tick.get_changed_map(ref)


def counts_as_failed(item: TaskRow) -> bool:
    """Return whether an ended item counts against the `tolerate` of its map."""
    return item.has_failed or item.state is TaskState.CANCELLED


def record_item_end(tick: Tick, row: TaskRow) -> None:
    """Count an item that has ended into its map."""
    active_map = _get_parent_map(tick, row)
    if active_map is not None:
        active_map.row.ended += 1
        active_map.row.failed += counts_as_failed(row)
        tick.save_map(active_map.row)
        tick.state.maps.mark_pending(active_map.row.ref)


def _get_parent_map(tick: Tick, item: TaskRow) -> ActiveMap | None:
    """Return the map of an item while it goes on; None for an item of an earlier list."""
    active_map = None if item.parent is None else tick.state.maps.get(TaskRef(item.run, item.parent))
    return active_map if active_map is not None and active_map.row.is_waiting_for(item.n) else None


def reopen_item(tick: Tick, row: TaskRow) -> None:
    """Take an item out of the counts of its map, if it has ended and the map goes on."""
    active_map = _get_parent_map(tick, row) if row.state in FINAL_TASK_STATES else None
    if active_map is not None:
        active_map.row.ended -= 1
        active_map.row.failed -= counts_as_failed(row)
        tick.save_map(active_map.row)


def close_map(tick: Tick, ref: TaskRef) -> None:
    """Begin no more items of a map that is over."""
    active_map = tick.state.maps.remove(ref)
    if active_map is not None:
        active_map.row.is_open = False
        tick.save_map(active_map.row)
        tick.state.maps.mark_all_pending(ref.run)  # others may follow its items


def discard_items(tick: Tick, row: TaskRow) -> None:
    """Forget the items that a map had before, if it has run again and ended without any, or is a map no more."""
    if row.templated and '"for_each"' in row.section and (old := get_map_row(tick, row.ref)) is not None:
        tick.save_map(MapRow(row.run, row.n, row.shard, old.first + old.size, 0, is_open=False), is_new=True)


def reopen_map(tick: Tick, row: MapRow, retried: int, failed: int) -> None:
    """Let a map go on that has ended, with the same items.

    `again`: how many of them are tried again; `failed`: how many stay failed.
    """
    if not row.size:
        return  # it finds some
    row.ended, row.failed, row.is_open = row.made - retried, failed, True
    tick.save_map(row)
    tick.state.maps.add(ActiveMap(row))


def advance_maps(tick: Tick) -> None:
    """Look at the maps that may begin further items, or end; what does not fit into this tick waits for the next."""
    postponed: list[TaskRef] = []
    while not (tick.is_full or tick.is_over_budget) and (active_map := tick.state.maps.pop_pending()) is not None:
        run = tick.runs.get_for_update(active_map.row.run)
        if (
            run is None
            or run.state not in _ACTIVE_RUN_STATES
            or (run.paused_at is not None and not active_map.is_cancelling)
        ):
            continue
        if run.id in tick.revised_edges:
            tick.postponed_maps.add(active_map.row.ref)  # once the store knows what follows its items now
        elif tick.cpu.allows(run):
            with tick.cpu.step(run):
                _advance_map(tick, active_map, run)
        else:
            postponed.append(active_map.row.ref)
    for ref in tick.postponed_maps:
        tick.state.maps.mark_pending(ref)
    tick.postponed_maps.clear()
    if tick.state.maps:
        tick.state.schedule_poll(tick.now)
    tick.state.maps.mark_pending_first(postponed)


def _advance_map(tick: Tick, active_map: ActiveMap, run: RunRow) -> None:
    """Begin items of a map, or end it."""
    template = active_map.template or _load_item_template(tick, active_map)
    task = tick.get_changed(active_map.row.ref)
    if template is None or (task is not None and (task.state in FINAL_TASK_STATES or task.state is TaskState.WAITING)):
        return  # one that runs again may end before it begins
    if active_map.is_cancelling:
        if active_map.row.ended == active_map.row.made:
            _finish_map(tick, active_map, template)
        return
    if run.state != RunState.RUNNING and not is_teardown(template.policy):
        return  # it is about to be cancelled
    if not active_map.row.size:
        _advance_file_reader(tick, active_map.row, template, run)
        return
    follows = "of" in template.unresolved_spec["for_each"]
    have_all = follows and _start_following_items(tick, active_map, template, run)
    if have_all or is_exhausted(active_map.row, active_map.policy):
        if active_map.row.ended == active_map.row.made:
            _finish_map(tick, active_map, template)
        elif active_map.policy.fail_fast and not is_tolerated(active_map.row, active_map.policy):
            _cancel_items(tick, active_map)
    elif not follows:
        _start_items(tick, active_map, template, run)


def _advance_file_reader(tick: Tick, row: MapRow, template: MapItemTemplate, run: RunRow) -> None:
    """Begin the reader of a map; once that has ended, open the map with the lines."""
    stored = tick.tx.tasks.load([row.ref, row.reader])
    task = tick.get_current(stored[row.ref])
    tick.save_map(row, is_new=True)  # its first number changes
    try:
        if not row.made:
            start_reader(tick, template, n := _get_next_task_number(tick, run.id))
            row.first, row.made = n, 1
            _add_to_run_counts(tick, run, row, 1)
        elif row.ended and tick.get_changed(row.reader) is not None:
            tick.postponed_maps.add(row.ref)  # once the store has its last page
        elif row.ended:
            save_items(tick, run.id, row.reader.n, ())
            fields = {**template.unresolved_spec["for_each"], "over": collect_lines(tick, stored[row.reader])}
            row.first += 1  # the reader is of the past, also if the list is empty
            _compute_items_and_open(
                tick, task, fields, build_context(template.unresolved_spec, template.upstream_results)
            )
    except TaskFailedError as error:
        tick.transition(task, Transition.FAIL, cause=error.cause, message=str(error))


def _start_items(tick: Tick, active_map: ActiveMap, template: MapItemTemplate, run: RunRow) -> None:
    """Begin as many items as there is room for."""
    row = active_map.row
    is_short = is_ready_queue_short(tick.state, active_map.last_item or template.task)
    # Others would wait for the throttle of their run, each as a row.
    number = min(
        count_startable_items(row, active_map.policy, is_queue_short=is_short),
        tick.get_throttle_capacity(template.task),
    )
    started = 0
    while started < number and _load_next_items(tick, active_map):
        if (
            tick.is_full or tick.is_over_budget or (started and not tick.cpu.allows(run))
        ):  # an item may be a whole sub-workflow
            tick.postponed_maps.add(row.ref)
            break
        _start_item(tick, active_map, template, active_map.items[row.made - active_map.items_offset])
        started += 1
    if started:
        _add_to_run_counts(tick, run, row, started)
        if template.followers:
            tick.state.maps.mark_all_pending(run.id)


def _add_to_run_counts(tick: Tick, run: RunRow, row: MapRow, started: int) -> None:
    run.tasks += started
    run.unfinished += started
    tick.runs.mark_dirty(run)
    tick.save_map(row)


def _start_following_items(tick: Tick, active_map: ActiveMap, template: MapItemTemplate, run: RunRow) -> bool:
    """Make an item for each one of the followed map that has begun; it needs that one, like any task.

    Return whether no other will come: a map that fails fast ends before it has begun all of its items.
    """
    row, fields = active_map.row, template.unresolved_spec["for_each"]
    followed = get_map_row(tick, TaskRef(run.id, fields["of"]))
    if followed is None:
        return True  # it runs again alone, and has no list now
    indexes = range(row.made, min(followed.made, row.made + MAX_ITEMS_PER_TICK))
    refs = [TaskRef(run.id, followed.first + index) for index in indexes]
    stored = tick.tx.tasks.load([ref for ref in refs if tick.get_changed(ref) is None])
    started = 0
    for ref in refs:
        if tick.is_full or tick.is_over_budget or not _load_next_items(tick, active_map, fields["first"]):
            break
        if started and not tick.cpu.allows(run):
            break
        upstream = tick.get_changed(ref) or tick.get_current(stored[ref])
        _start_following_item(
            tick, active_map, template, active_map.items[row.made - active_map.items_offset], upstream
        )
        started += 1
    if started:
        _add_to_run_counts(tick, run, row, started)
    if started < len(refs):
        tick.postponed_maps.add(row.ref)
    elif row.made < followed.made:
        tick.state.maps.mark_pending(row.ref)
    return not followed.is_open and row.made >= followed.made


def _start_following_item(
    tick: Tick, active_map: ActiveMap, template: MapItemTemplate, item: Json, upstream: TaskRow
) -> None:
    """Make the task of an item that waits for one of another map."""
    row = _build_item_row(active_map, template, f"{template.task.name}[{upstream.name.partition('[')[2]}")
    _set_unresolved_spec(tick, row, build_item_spec(template.unresolved_spec, item, upstream_item=upstream.n))
    row.unmet = 1
    active_map.row.made += 1
    tick.insert(row)
    tick.changes.needs.append((row.run, upstream.n, row.n, None))
    if upstream.state in FINAL_TASK_STATES:
        tick.finished_upstream_items.append((upstream, row))
        return
    tick.following_items[upstream.ref].append(row)
    if not upstream.fanout:  # it began before its run was revised
        upstream.fanout = 1
        tick.replace_spec(upstream, upstream.section, templated=upstream.templated)


def _build_item_row(active_map: ActiveMap, template: MapItemTemplate, name: str) -> TaskRow:
    """Return the row of the next item of a map."""
    map_task = template.task
    active_map.last_item = TaskRow(
        run=map_task.run,
        n=active_map.row.first + active_map.row.made,
        shard=map_task.shard,
        name=name,
        kind=map_task.kind,
        lane=map_task.ready_queue,
        workflow=map_task.workflow,
        section=EMPTY_SPEC,
        templated=False,
        policy=template.policy,
        priority=map_task.priority,
        weight=map_task.weight,
        deadline_at=map_task.deadline_at,
        fanout=template.followers,
        state=TaskState.WAITING,
        unmet=0,
        level=map_task.level,
        minus_path_s=map_task.minus_path_s,
        project=map_task.project,
        parent=map_task.n,
        owner=map_task.owner,
    )
    return active_map.last_item


def _load_item_template(tick: Tick, active_map: ActiveMap) -> MapItemTemplate | None:
    """Read what the items of a map have in common; None if the map waits again, has ended, or is left aside."""
    stored = tick.tx.tasks.load([active_map.row.ref]).values()
    task = next(map(tick.get_current, filter_valid_tasks(tick.state, list(stored), tick.now)), None)
    if task is None or task.state in FINAL_TASK_STATES or task.state is TaskState.WAITING:
        return None
    unresolved_spec = json.loads(task.section)
    active_map.policy, active_map.is_cancelling = (
        parse_map_policy(unresolved_spec["for_each"]),
        task.cause == FailureCause.CANCELLED,
    )
    results = tick.get_upstream_results(task.run, unresolved_spec)
    successors = tick.tx.tasks.list_successors([task.ref]) if task.fanout else ()
    followers = sum(condition == ON_EACH for _, condition, _ in successors)
    active_map.template = MapItemTemplate(task, get_item_policy(task), unresolved_spec, results, followers)
    return active_map.template


def get_item_policy(map_task: TaskRow) -> str:
    """Return the policy of a map's items. An item fails for itself: only the map counts, as its bounds say."""
    policy = parse_policy(map_task.policy).model_copy(update={"allow_failure": True})
    return policy.model_dump_json(exclude_defaults=True, exclude={"recovers", "join", "delay_s", "approve", "outdated"})


def _load_next_items(tick: Tick, active_map: ActiveMap, source_map: int | None = None) -> bool:
    """Have the next items at hand; return False if there are none, or if they are not committed yet.

    `of`: the map whose list it is, if that is another one.
    """
    row = active_map.row
    if row.made >= row.size:
        return False
    if not active_map.items_offset <= row.made < active_map.items_offset + len(active_map.items):
        ref = row.ref if source_map is None else TaskRef(row.run, source_map)
        is_new = any((chunk.run, chunk.n) == ref for chunk in tick.changes.new_items)  # the store may have an old list
        if is_new or (chunk := tick.tx.maps.get_item_chunk(ref, row.made)) is None:
            tick.postponed_maps.add(row.ref)
            return False
        active_map.items_offset, active_map.items = chunk.first, parse_item_chunk(chunk.items)
    return row.made < active_map.items_offset + len(active_map.items)


def _start_item(tick: Tick, active_map: ActiveMap, template: MapItemTemplate, item: Json) -> None:
    """Make the task of the next item; it is ready at once, or skipped, or fails because of its templates."""
    map_task, unresolved_spec, index = template.task, template.unresolved_spec, active_map.row.made
    fields = unresolved_spec["for_each"]
    named = {fields["as"]: item}
    row = _build_item_row(active_map, template, f"{map_task.name}[{index}]")
    active_map.row.made += 1
    tick.insert(row)
    try:
        context = build_context(unresolved_spec, template.upstream_results)
        row.name = f"{map_task.name}[{get_item_key(fields, index, item, context, tick.new_evaluation_budget())}]"
        if not evaluate_when(
            unresolved_spec, template.upstream_results, named, eval_budget=tick.new_evaluation_budget()
        ):
            tick.transition(
                row, Transition.SKIP, cause=SkipReason.WHEN, message=f"its condition does not hold: {fields['when']}"
            )
            return
        if "item_data" in unresolved_spec:
            _set_unresolved_spec(tick, row, build_item_spec(unresolved_spec, item))
            tick.unstarted_items.append(row)
            return
        row.section = serialize_spec(
            row,
            resolve_spec(unresolved_spec, template.upstream_results, named, eval_budget=tick.new_evaluation_budget()),
        )
        if unresolved_spec.get("attempt"):  # each attempt is filled in anew
            _set_unresolved_spec(tick, row, build_item_spec(unresolved_spec, item))
        if row.kind == TaskKind.WORKFLOW:
            start_child_run(tick, row)
            return
    except (TaskFailedError, TemplateError) as error:
        row.section, row.templated = EMPTY_SPEC, False
        tick.transition(row, Transition.FAIL, cause=FailureCause.TEMPLATE, message=str(error))
        return
    tick.make_ready(row, Transition.NEEDS_MET)


def _set_unresolved_spec(tick: Tick, row: TaskRow, spec: dict[str, Json]) -> None:
    """Give a new item a section with open templates. The parameters in it may be long, so its length counts."""
    row.section, row.templated = dump_json(spec), True
    tick.evaluation_cost += _COST_PER_BYTE * len(row.section)


def _finish_map(tick: Tick, active_map: ActiveMap, template: MapItemTemplate) -> None:
    """End a map whose items have all ended."""
    row = active_map.row
    task = tick.get_current(tick.tx.tasks.load([row.ref])[row.ref])  # the pattern has it as it was
    if active_map.is_cancelling:
        tick.transition(task, Transition.CANCEL)
        return
    active_map.ended_by_items = True
    if not is_tolerated(row, active_map.policy):
        allowed = f"; tolerate allows {active_map.policy.tolerate}" if active_map.policy.tolerate else ""
        tick.transition(
            task, Transition.FAIL, cause=None, message=f"{row.failed:,} of its {row.size:,} items failed{allowed}"
        )
    elif (followed := _find_failed_followed_map(tick, row.run, template)) is not None:
        tick.transition(task, Transition.UNDEFER, cause=None)
        _fail_upstream(tick, task, followed)
    else:
        succeed_task(tick, task, Transition.RESOLVE, cause=None)


def _find_failed_followed_map(tick: Tick, run: RunId, template: MapItemTemplate) -> TaskRow | None:
    """Return the map that this one follows item by item, if it has ended without success."""
    if (n := template.unresolved_spec["for_each"].get("of")) is None:
        return None
    ref = TaskRef(run, n)
    followed = tick.get_changed(ref) or tick.tx.tasks.load([ref])[ref]
    return (
        followed
        if followed.state in FINAL_TASK_STATES and evaluate_edge(ON_EACH, followed.state) is EdgeVerdict.BROKEN
        else None
    )


def _cancel_items(tick: Tick, active_map: ActiveMap) -> None:
    """Cancel the items of a map that fails fast."""
    for stored in tick.tx.tasks.list_open_items(active_map.row.ref, _CANCEL_BATCH_SIZE):
        row = tick.get_current(stored)
        if row.state not in (*FINAL_TASK_STATES, TaskState.CANCELLING):
            cancel_task(tick, row, "its map fails fast, and another item has failed")
