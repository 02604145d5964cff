"""Applies a revision to tasks that have started but not finished.

A map keeps its item list, and its items get the new spec if they have not started or are rerun. Any other task that is
waiting for a retry or for its child run gets only the new priority and deadline.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from operator import attrgetter
from typing import Any

from warrener.core.json_utils import Json, dump_json
from warrener.core.task_kinds import TaskKind
from warrener.core.task_states import TaskFlag, TaskState, TaskTransition
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.ordering import get_aged_level
from warrener.workflows.planning.map_items import ItemChunk, list_followed_maps
from warrener.workflows.planning.revision import get_item_source
from warrener.workflows.planning.unresolved_spec import build_item_spec, parse_unresolved_spec
from warrener_services.scheduler.lifecycle.child_runs import propagate_urgency_to_child
from warrener_services.scheduler.lifecycle.map_item_readers import is_reader
from warrener_services.scheduler.lifecycle.maps import EMPTY_SPEC, get_item_policy, get_map_row
from warrener_services.scheduler.lifecycle.successors import start_task
from warrener_services.scheduler.lifecycle.waits import clear_wait_state, is_blocked, reset_wait_state
from warrener_services.scheduler.tick.tick import Tick

_get_scheduling_fields = attrgetter("scheduling_key.planned", "priority", "slots", "deadline_at")


def copy_urgency(tick: Tick, row: TaskRow, source: TaskRow) -> None:
    """Copy the priority and deadline of `source` to a task that is not in flight or finished."""
    old_state, priority = row.state, row.priority
    is_same = (row.priority, row.deadline_at) == (source.priority, source.deadline_at)
    if is_same or old_state not in (TaskState.WAITING, TaskState.READY, TaskState.DEFERRED):
        return
    if old_state is TaskState.READY:
        tick.transition(
            row, TaskTransition.HOLD, due_at=None
        )  # Its position in the ready queue depends on both values.
    row.priority, row.deadline_at = source.priority, source.deadline_at
    tick.tasks.replace_spec(row, row.spec, templated=row.templated)
    if old_state is TaskState.READY:
        tick.make_ready(row, TaskTransition.NEEDS_MET)
    elif old_state is TaskState.DEFERRED and row.kind == TaskKind.WORKFLOW:
        propagate_urgency_to_child(tick, row, with_priority=row.priority != priority)


def restore_queue_times(tick: Tick, ages: Iterable[tuple[TaskRow, datetime, datetime | None]]) -> None:
    """Restore the original queue times of tasks that were made ready again, so that they keep their position."""
    for row, ready_at, queued_at in ages:
        if row.state is TaskState.READY and (row.ready_at, row.queued_at) != (ready_at, queued_at):
            tick.update_task(
                row, ready_at=ready_at, queued_at=queued_at, level=get_aged_level(row.priority, tick.now - ready_at)
            )


def can_keep_items(row: TaskRow, source: TaskRow) -> bool:
    """Return whether a task is a map that can take the spec of `source` and keep its current items."""
    if not (row.templated and source.templated and row.kind == source.kind):
        return False
    old, new = json.loads(row.spec), json.loads(source.spec)
    return (
        "for_each" in old
        and get_item_source(old) == get_item_source(new)
        and new["task_numbers"].items()
        <= old["task_numbers"].items()  # Any other dependency may not have finished yet.
        and row.policy.is_finally == source.policy.is_finally
    )


def has_stored_items(tick: Tick, row: TaskRow, chunks: Iterable[ItemChunk]) -> bool:
    """Return whether a map's stored item list matches these chunks."""
    return all(
        (stored := tick.tx.maps.get_item_chunk(row.ref, first)) and stored.items == text for first, text in chunks
    )


def update_queued_items(tick: Tick, map_task: TaskRow, items: Iterable[TaskRow]) -> None:
    """Give a map's unstarted items its new spec, and give its other items its priority and deadline."""
    queued = []
    for row in items:
        if is_blocked(row) or (
            row.state in (TaskState.WAITING, TaskState.READY) and (not row.visible_attempt or row.unmet_needs)
        ):
            queued.append(row)
        else:
            copy_urgency(tick, row, map_task)
    for row in queued:
        clear_wait_state(tick, row)
        if row.state is TaskState.READY:
            tick.transition(row, TaskTransition.HOLD, due_at=None)
        elif is_blocked(row):
            tick.transition(row, TaskTransition.UNDEFER, cause=None, message=None)
    update_item_specs(tick, map_task, queued)
    for row in queued:
        if not row.unmet_needs:
            start_task(tick, row)


def update_item_specs(tick: Tick, map_task: TaskRow, items: list[TaskRow]) -> None:
    """Update the policy and spec of items to match their map. The items must not be in a ready queue."""
    policy = get_item_policy(map_task)
    for row in items:
        if not is_reader(row) and (
            row.policy != policy or _get_scheduling_fields(row) != _get_scheduling_fields(map_task)
        ):
            row.scheduling_key = map_task.scheduling_key.planned
            row.priority, row.slots, row.deadline_at = map_task.priority, map_task.slots, map_task.deadline_at
            tick.tasks.replace_policy(row, policy)
    is_outdated = TaskFlag.OUTDATED in map_task.flags
    if stale_items := [row for row in items if is_outdated or row.spec == EMPTY_SPEC]:
        for row, spec in _iter_item_specs(tick, map_task, parse_unresolved_spec(map_task), stale_items):
            reset_wait_state(tick, row, spec)
            tick.tasks.replace_spec(row, dump_json(spec), templated=True)
            tick.tasks.reset_resume_point(row)


def _iter_item_specs(
    tick: Tick, map_task: TaskRow, unresolved_spec: Mapping[str, Any], items: list[TaskRow]
) -> Iterator[tuple[TaskRow, dict[str, Json]]]:
    """Yield each item that is in the map's current list, with a new unresolved spec."""
    fields, stored_map = unresolved_spec["for_each"], get_map_row(tick, map_task.ref)
    chunk_start, values = 0, list[Json]()
    for row in sorted(items, key=attrgetter("n")):
        if stored_map is None or row.n < stored_map.first:
            continue
        if "of" in fields:  # The item's templates were never rendered, so its spec still holds the item's value.
            item_spec = json.loads(row.spec)
            names = {link["task"] for link in list_followed_maps(fields)}
            numbers = {name: n for name, n in item_spec["task_numbers"].items() if name in names}
            yield row, build_item_spec(unresolved_spec, item_spec["item"][fields["as"]], upstream_items=numbers)
            continue
        index = row.n - stored_map.first
        if index >= chunk_start + len(values):
            chunk_start, values = tick.maps.get_item_chunk(map_task.ref, index)
        yield row, build_item_spec(unresolved_spec, values[index - chunk_start])
