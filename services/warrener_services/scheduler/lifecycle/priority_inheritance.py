"""Priority inheritance: while tasks wait for a run, that run's tasks are at least as urgent as the waiting ones."""

from __future__ import annotations

import json
from collections.abc import Iterable

from warrener.core.ids import TaskRef
from warrener.core.json_utils import dump_json
from warrener.core.task_states import FINAL_TASK_STATES, TaskState
from warrener.db.rows.run_commands import RunCommand
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import format_task_key
from warrener.scheduling.ordering import TaskUrgency, combine_urgencies, get_aged_level, inherit_urgency
from warrener_services.scheduler.lifecycle.waits import list_run_ancestry
from warrener_services.scheduler.tick.scheduling_keys import compute_initial_key
from warrener_services.scheduler.tick.tick import Tick

_BATCH_SIZE = 1_000


def apply_inherited_urgency(tick: Tick, run: RunRow, command: RunCommand) -> bool:
    """Give a batch of a run's tasks the priority and deadline that they inherit from the tasks waiting for them.

    If more tasks remain, a command for the next batch is queued.
    """
    detail = json.loads(command.detail or "{}")
    first = detail.get("first", 0)
    numbers = [detail["only"]] if "only" in detail else range(first, first + min(_BATCH_SIZE, max(run.tasks, 50)))
    stored = [
        row
        for row in tick.tx.tasks.load([TaskRef(run.id, n) for n in numbers]).values()
        if row.state is not TaskState.SUCCEEDED
    ]
    ancestors = [ancestor.id for ancestor in list_run_ancestry(tick, run.id)]
    inherited = tick.tx.events.inherited_urgencies.get([*ancestors, *(format_task_key(row.ref) for row in stored)])
    for row in map(tick.tasks.get_current, tick.state.filter_valid_tasks(stored, tick.now)):
        urgencies = [
            TaskUrgency(*inherited[name][1:]) for name in (*ancestors, format_task_key(row.ref)) if name in inherited
        ]
        set_inherited_urgency(
            tick, row, combine_urgencies(urgencies) if urgencies and row.state not in FINAL_TASK_STATES else None
        )
    tick.state.maps.invalidate_templates(run.id)
    if not detail:
        for child in tick.tx.runs.list_active_children(run.id):
            tick.add_command(child, "inherit_urgency")
    if "only" not in detail and numbers[-1] < tick.tx.maps.get_last_task_number(run.id):
        tick.add_command(run.id, "inherit_urgency", detail=dump_json({"first": numbers[-1] + 1}))
    return True


def refresh_inherited_urgency(tick: Tick, run: RunRow, rows: Iterable[TaskRow]) -> None:
    """Queue a command that reapplies inherited priorities and deadlines to a run whose tasks were reopened or changed.

    No command is queued if the run cannot have inherited any.
    """
    names = [ancestor.id for ancestor in list_run_ancestry(tick, run.id)]
    if any(
        row.base_urgency is not None or row.policy.uses_events for row in rows
    ) or tick.tx.events.inherited_urgencies.get(names):
        tick.add_command(run.id, "inherit_urgency")


def set_inherited_urgency(tick: Tick, row: TaskRow, inherited: TaskUrgency | None) -> None:
    """Set a task's priority, deadline and critical path to the more urgent of its own and the inherited values."""
    own, current = row.own_urgency, TaskUrgency(row.priority, row.deadline_at, -row.minus_path_s)
    effective = own if inherited is None else inherit_urgency(own, inherited)
    if effective == current:
        return
    tick.update_task(
        row,
        priority=effective.priority,
        deadline_at=effective.deadline_at,
        minus_path_s=-effective.path_s,
        level=get_aged_level(effective.priority, tick.now - (row.ready_at or tick.now)),
        base_urgency=None if effective == own else own,
    )
    if row.state is TaskState.READY:
        tick.update_task(row, scheduling_key=compute_initial_key(tick.state, row))
    tick.tasks.replace_spec(row, row.spec, templated=row.templated)
