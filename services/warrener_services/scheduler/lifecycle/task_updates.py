"""The effect of a revision on tasks that have begun, and are not over.

A map keeps its list. Its items take its new form if they have not begun, or run again. Every other task that waits, for
a retry or for a run of its own, takes only the new priority and deadline.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from operator import attrgetter
from typing import Any

from warrener.core.json_utils import Json, compact
from warrener.core.kinds import Kind
from warrener.core.task_states import Move, State
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.ordering import aged_level
from warrener.workflow.planning.map_items import Part
from warrener.workflow.planning.revision import list_of
from warrener.workflow.planning.unresolved_spec import open_section
from warrener.workflow.spec.policy import is_said
from warrener_services.scheduler.lifecycle.child_runs import pass_urgency_down
from warrener_services.scheduler.lifecycle.map_readers import is_reader
from warrener_services.scheduler.lifecycle.maps import UNWRITTEN, map_row, policy_of_items
from warrener_services.scheduler.lifecycle.priority_inheritance import borrow
from warrener_services.scheduler.lifecycle.successors import stand_in_line
from warrener_services.scheduler.lifecycle.waits import forget_passed, is_blocked, with_wait_of
from warrener_services.scheduler.tick.tick import Tick

_TERMS = ("lane", "limits", "site", "priority", "weight", "deadline_at")
_terms = attrgetter(*_TERMS)


def take_urgency(tick: Tick, row: TaskRow, like: TaskRow) -> None:
    """Give a task that waits the priority and the deadline of another row."""
    borrow(tick, row, None)  # its run asks for its loans again
    was, priority = row.state, row.priority
    is_same = (row.priority, row.deadline_at) == (like.priority, like.deadline_at)
    if is_same or was not in (State.WAITING, State.READY, State.DEFERRED):
        return
    if was is State.READY:
        tick.move(row, Move.HOLD, due_at=None)  # its place in the line depends on both
    row.priority, row.deadline_at = like.priority, like.deadline_at
    tick.rewrite(row, row.section, templated=row.templated)
    if was is State.READY:
        tick.make_ready(row, Move.NEEDS_MET)
    elif was is State.DEFERRED and row.kind == Kind.WORKFLOW:
        pass_urgency_down(tick, row, with_priority=row.priority != priority)


def keep_ages(tick: Tick, ages: Iterable[tuple[TaskRow, datetime, datetime | None]]) -> None:
    """Let tasks that stand in line anew keep the time that they have waited."""
    for row, ready_at, queued_at in ages:
        if row.state is State.READY and (row.ready_at, row.queued_at) != (ready_at, queued_at):
            tick.amend(row, ready_at=ready_at, queued_at=queued_at, level=aged_level(row.priority, tick.now - ready_at))


def fits_its_items(row: TaskRow, like: TaskRow) -> bool:
    """Tell whether a task is a map that can take the form of another row, and keep its items."""
    if not (row.templated and like.templated and row.kind == like.kind):
        return False
    old, new = json.loads(row.section), json.loads(like.section)
    return (
        "for_each" in old
        and list_of(old) == list_of(new)
        and new["ends"].items() <= old["ends"].items()  # others may not have ended
        and all(is_said(row.policy, word) == is_said(like.policy, word) for word in ("closes", "cleans"))
    )


def has_list(tick: Tick, row: TaskRow, parts: Iterable[Part]) -> bool:
    """Tell whether the store has these items for a map."""
    return all((kept := tick.tx.maps.items(row.ref, first)) and kept.items == text for first, text in parts)


def reform_queued(tick: Tick, its_map: TaskRow, items: Iterable[TaskRow]) -> None:
    """Give the items that have not begun the form of their map, and the others its urgency."""
    queued = []
    for row in items:
        if is_blocked(row) or (row.state in (State.WAITING, State.READY) and (not row.attempt or row.unmet)):
            queued.append(row)
        else:
            take_urgency(tick, row, its_map)
    for row in queued:
        forget_passed(tick, row)
        if row.state is State.READY:
            tick.move(row, Move.HOLD, due_at=None)
        elif is_blocked(row):
            tick.move(row, Move.UNDEFER, cause=None, message=None)
    reform_items(tick, its_map, queued)
    for row in queued:
        if not row.unmet:
            stand_in_line(tick, row)


def reform_items(tick: Tick, its_map: TaskRow, items: list[TaskRow]) -> None:
    """Give items that stand in no line the form that their map has now."""
    policy = policy_of_items(its_map)
    for row in items:
        if not is_reader(row) and (row.policy != policy or _terms(row) != _terms(its_map)):
            row.policy = policy
            for name in _TERMS:
                setattr(row, name, getattr(its_map, name))
            tick.rewrite(row, row.section, templated=row.templated)
    is_outdated = is_said(its_map.policy, "outdated")
    if formless := [row for row in items if is_outdated or row.section == UNWRITTEN]:
        for row, section in _sections(tick, its_map, json.loads(its_map.section), formless):
            tick.rewrite(row, compact(with_wait_of(row, section)), templated=True)
            tick.start_over(row)


def _sections(
    tick: Tick, its_map: TaskRow, packed: Mapping[str, Any], items: list[TaskRow]
) -> Iterator[tuple[TaskRow, dict[str, Json]]]:
    """Yield items of a map's present list with their sections, whose templates are open."""
    fields, one = packed["for_each"], map_row(tick, its_map.ref)
    begins, values = 0, list[Json]()
    for row in sorted(items, key=attrgetter("n")):
        if one is None or row.n < one.first:
            continue
        if "of" in fields:  # its templates were never filled in
            own = json.loads(row.section)
            yield row, open_section(packed, own["item"][fields["as"]], behind=own["ends"][fields["task"]])
            continue
        place = row.n - one.first
        if place >= begins + len(values):
            begins, values = tick.items_around(its_map.ref, place)
        yield row, open_section(packed, values[place - begins])
