"""Revises a run, that is, changes its definition, parameters or priority after it was accepted.

Tasks that have not started get their new spec. Tasks that have started keep their work, unless they are rerun.

Generated tasks use the same mechanism. The output of a task with `generates_tasks` defines more tasks, which are added
to the run as a revision.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from operator import itemgetter
from typing import Any

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json, dump_json, parse_json_object
from warrener.core.run_states import FINAL_RUN_STATES, RunState
from warrener.core.task_kinds import is_environment_task
from warrener.core.task_states import FINAL_TASK_STATES, SkipReason, TaskFlag, TaskState, TaskTransition
from warrener.db.rows.run_commands import RunAuditEntry
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.events.workflow_links import list_run_windows, validate_run_windows
from warrener.scheduling.joins import EdgeCondition
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunPlan, TaskPlan
from warrener.workflows.planning.revision import (
    add_generated_tasks,
    group_generated_tasks,
    has_plan_changed,
    has_structure_changed,
    has_tasks,
    has_work_changed,
)
from warrener.workflows.planning.run_admission import get_run_context
from warrener_services.scheduler.lifecycle.admission import check_installation_support, get_queue_priority
from warrener_services.scheduler.lifecycle.expansion import (
    LARGE_RUN_TASKS,
    build_task_row,
    get_parent_deadline,
)
from warrener_services.scheduler.lifecycle.maps import close_map, discard_items, get_map_row, save_items
from warrener_services.scheduler.lifecycle.rerun import (
    InvalidStateError,
    RunGraph,
    find_maps_to_relist,
    load_run_graph,
    reject_active_tasks,
    reopen_tasks,
)
from warrener_services.scheduler.lifecycle.run_completion import (
    propagate_task_results,
    reads_run_outcome,
    recompute_run_outcome,
)
from warrener_services.scheduler.lifecycle.started_task_revision import (
    can_keep_items,
    copy_urgency,
    has_stored_items,
    restore_queue_times,
    update_queued_items,
)
from warrener_services.scheduler.lifecycle.successors import apply_upstream_result, is_idle, is_joining
from warrener_services.scheduler.lifecycle.waits import reset_wait_state
from warrener_services.scheduler.tick.tick import Tick

Edge = tuple[int, int, EdgeCondition | None]
"""A dependency edge: the upstream task number, the downstream task number, and the condition."""


@dataclass(frozen=True, slots=True)
class RunRevision:
    """A revised run with its task plans before and after the revision. The plans use the run's task numbers."""

    run: RunRow
    definition: WorkflowDefinition
    before: Mapping[str, TaskPlan]
    after: Mapping[str, TaskPlan]
    paths_s: Mapping[str, float]
    changed: frozenset[str]
    """The names of the new and changed tasks."""
    changed_work: frozenset[str]
    """The subset of `changed` whose results would differ."""
    deadline_at: datetime
    """The deadline of the parent task, if this is a child run."""

    def build_task_row(self, name: str) -> TaskRow:
        """Build the row that a task would have in a new run of the revised definition."""
        run = self.run
        return build_task_row(
            run, self.after[name], 0, self.paths_s[name], run.accepted_at, latest_deadline=self.deadline_at
        )

    def can_keep_map_items(self, tick: Tick, row: TaskRow) -> bool:
        """Return whether a task is a map that can take its new spec and keep its current items."""
        before, after = self.before.get(row.name), self.after[row.name]
        if TaskFlag.OUTDATED in row.flags and not has_stored_items(tick, row, after.items):
            return False  # An earlier revision changed the item list.
        return (
            before is not None
            and not has_structure_changed(before, after)
            and can_keep_items(row, self.build_task_row(row.name))
        )

    @property
    def edges(self) -> list[Edge]:
        """The dependency edges of the new definition."""
        return [(need, task.n, task.conditions.get(need)) for task in self.after.values() for need in task.needs]


def reject_large_run(run: RunRow) -> None:
    """Raise `InvalidStateError` if a run is too large to be revised."""
    if run.tasks > LARGE_RUN_TASKS:
        raise InvalidStateError(
            f"the run is too large to change: it has {run.tasks:,} tasks (limit: {LARGE_RUN_TASKS:,})"
        )


def revise_run(
    tick: Tick, run: RunRow, graph: RunGraph, detail: Mapping[str, Any], rerun: Collection[int] | None = None,
    *, overrides: Mapping[int, Callable[[], None]] | None = None,
) -> None:  # fmt: skip
    """Apply a revision to a run.

    Args:
        tick: The current tick.
        run: The run to revise.
        graph: The run's current task graph.
        detail: The command's detail, which may hold a new `digest`, `params` and `priority`.
        rerun: The tasks to rerun, in addition to the started tasks whose work has changed. If None, nothing is rerun.
        overrides: By task number, an action to perform instead of running the task. If given, started tasks are not
            rerun merely because they have changed.

    Raises:
        InvalidStateError: If the revision is not possible. Nothing is changed in that case.
    """
    _reject_stale_revision(tick, run, detail)
    revision = _plan_revision(tick, run, graph, detail)
    rows = {row.name: row for row in graph.rows.values() if row.parent is None}
    started = {name for name, row in rows.items() if _has_started(row)}
    outdated = {name for name in rows.keys() & revision.after.keys() if TaskFlag.OUTDATED in rows[name].flags}
    changed_work = revision.changed_work | outdated
    named = started & (revision.changed | outdated) & {*detail.get("must", ())}
    _reject_started_tasks(tick, revision, [rows[name] for name in sorted(named)])
    new = {task.n: revision.build_task_row(name) for name, task in revision.after.items() if name not in rows}
    new_graph = RunGraph(
        {**graph.rows, **new}, sorted([*revision.edges, *_iter_item_edges(graph)], key=itemgetter(0, 1))
    )
    opened = {revision.after[name].n for name in revision.changed - started}
    if rerun is not None:
        opened |= new_graph.collect_downstream(
            {*rerun, *(rows[name].n for name in changed_work & started if not overrides)}
        )
    opened |= _find_builders_to_reopen(revision, new_graph, opened)
    keeps_outcome = rerun is None
    if new_graph.final_tasks and (run.final_task_count is None or run.finished_at) and opened - new_graph.final_tasks:
        opened |= new_graph.final_tasks  # The run has more work to do, so its `finally` tasks must run again.
        keeps_outcome = keeps_outcome and not graph.final_tasks
    if run.state in FINAL_RUN_STATES and not opened:
        raise InvalidStateError(
            "none of its tasks has failed or changed; upload edited scripts with `--dir`, or use `--from TASK`"
        )
    reject_active_tasks(new_graph.list_active(opened))
    ages = [
        (row, row.ready_at, row.queued_at)
        for row in graph.rows.values()
        if row.state is TaskState.READY and row.ready_at
    ]
    _adopt_revision(tick, run, revision)
    respecified = {revision.after[name].n for name in changed_work} & opened
    for task in revision.after.values():
        if task.n in respecified and task.items:
            save_items(tick, run.id, task.n, task.items)
    _insert_tasks(tick, run, new.values())
    for n in opened - new.keys():
        _replace_task_spec(tick, new_graph.rows[n], revision)
    unchanged = [row for name, row in rows.items() if name in revision.after and row.n not in opened]
    maps = _update_continuing_tasks(tick, revision, unchanged, changed_work)
    _update_edges(tick, run, graph, new_graph)
    removed = [rows[name] for name in revision.before if name in rows and name not in revision.after]
    removals = {row.n: partial(_skip_removed_task, tick, run, row) for row in removed if row.n in opened}
    chosen = rerun if rerun and detail.get("tasks") else ()
    is_skip, overrides = bool(overrides), {**removals, **(overrides or {})}
    reopen_tasks(
        tick,
        run,
        new_graph,
        opened,
        overrides=overrides,
        respecified=respecified,
        named=chosen,
        keeps_outcome=keeps_outcome,
        force=rerun is not None and not is_skip,
    )
    recompute_run_outcome(
        tick, new_graph.rows.values(), [graph.rows[n] for n in maps if reads_run_outcome(graph.rows[n])]
    )
    for n, items in graph.group_items_by_map(graph.rows).items():
        if n in maps:
            update_queued_items(tick, graph.rows[n], items)
    for row in removed:
        _skip_removed_task(tick, run, row)
    restore_queue_times(tick, ages)


def _find_builders_to_reopen(revision: RunRevision, graph: RunGraph, opened: Collection[int]) -> set[int]:
    """Return the generated env tasks that must run again, so that unstarted jobs get their new software.

    Raises:
        InvalidStateError: If a job that continues needs the old environment.
    """
    changed = (revision.after[name] for name in revision.changed_work & revision.before.keys())
    builders = {task.n for task in changed if _builds_environment(task) and _has_started(graph.rows[task.n])}
    for row in (graph.rows[n] for need, n, _ in graph.needs if need in builders and n not in opened):
        if row.state not in FINAL_TASK_STATES and _has_started(row):
            raise InvalidStateError(f"{row.name} still uses the software that would change; wait for it to finish")
    return builders


def _builds_environment(task: TaskPlan) -> bool:
    """Return whether a task is a generated env task that the run's parameters have not switched off."""
    return is_environment_task(task.name) and "when" not in task.spec


def revise_unstarted(tick: Tick, run: RunRow, detail: Mapping[str, Any]) -> None:
    """Revise a run that has no tasks yet, so that it is expanded from the new definition.

    Raises:
        InvalidStateError: If the revision is not possible.
    """
    _reject_stale_revision(tick, run, detail)
    revised = _apply_revision_fields(run, detail)
    is_other_work = (revised.digest, json.loads(revised.params)) != (run.digest, json.loads(run.params))
    if is_other_work and any(entry.action == "rescue" for entry in tick.tx.commands.list_by_run(run.id)):
        raise InvalidStateError(
            "it reuses the results of an earlier run, so only its priority can be changed before it starts"
        )
    definition, _ = _plan_run(tick, revised)
    run.digest, run.params, run.priority, run.revised = revised.digest, revised.params, revised.priority, True
    run.final_task_count, run.on_failure = definition.finally_count, definition.on_failure
    if definition.groups or run.groups:  # Write `{}` instead of None, which would leave the old groups in the database.
        run.groups = dump_json(definition.groups or {})
    run.queue_priority = get_queue_priority(tick, run)
    tick.runs.mark_dirty(run)


def _apply_revision_fields(run: RunRow, detail: Mapping[str, Any]) -> RunRow:
    return replace(
        run, digest=detail.get("digest", run.digest), priority=detail.get("priority", run.priority),
        params=dump_json(detail["params"]) if "params" in detail else run.params,
    )  # fmt: skip


def _reject_started_tasks(tick: Tick, revision: RunRevision, rows: Iterable[TaskRow]) -> None:
    """Raise `InvalidStateError` if a user asked to change a task that has already started.

    The exception is an unfinished map that can keep its items.
    """
    for row in rows:
        if row.state is not TaskState.DEFERRED or not revision.can_keep_map_items(tick, row):
            raise InvalidStateError(
                f"{row.name} has already started; once it has finished, use `warrener rerun --with FILE`"
            )


def _reject_stale_revision(tick: Tick, run: RunRow, detail: Mapping[str, Any]) -> None:
    """Raise `InvalidStateError` if the gateway based a revision on an outdated version of the run.

    Applying it would remove generated tasks, or bring in the changes of an earlier revision that was refused.
    """
    base, params = detail.get("was", {}), json.loads(run.params)
    base_digest = base.get("digest", run.digest)
    if base_digest == run.digest and base.get("params", params) == params:
        return
    added_before, added_now = (
        group_generated_tasks(json.loads(text)) if text else {}
        for text in map(tick.runs.get_definition, (base_digest, run.digest))
    )
    if adding := [name for name in added_before | added_now if added_before.get(name) != added_now.get(name)]:
        raise InvalidStateError(f"{adding[0]} added tasks at the same time; try again")
    raise InvalidStateError("this change is based on an earlier change that was rejected; try again")


def _update_continuing_tasks(
    tick: Tick, revision: RunRevision, rows: Iterable[TaskRow], changed_work: Collection[str]
) -> set[int]:
    """Apply what is possible of a run's new definition to the tasks that are not rerun, such as their new priority.

    Returns:
        The unfinished maps among the tasks that were updated.
    """
    maps = set()
    for row in rows:
        is_moved = revision.run.parent is not None and row.deadline_at != revision.build_task_row(row.name).deadline_at
        # `is_moved` means that the parent task's deadline has changed this task's deadline.
        if row.name not in revision.changed and not is_moved:
            continue
        if row.name in revision.changed and revision.can_keep_map_items(tick, row):
            _replace_task_spec(tick, row, revision)
        else:
            copy_urgency(tick, row, revision.build_task_row(row.name))
        if row.name in changed_work:
            tick.tasks.set_flag(row, TaskFlag.OUTDATED)
        if tick.state.maps.get(row.ref) is not None:
            maps.add(row.n)
    return maps


def _has_started(row: TaskRow) -> bool:
    """Return whether a task has started. A task that is being rerun and is waiting for its dependencies has not."""
    if is_idle(row):
        return False
    if row.state is TaskState.SKIPPED and row.cause == SkipReason.REMOVED:
        return False  # A revision removed the task, and a later one may add it again.
    return row.state not in (TaskState.WAITING, TaskState.READY) or (row.attempt > 0 and not is_joining(row))


def _iter_item_edges(graph: RunGraph) -> Iterator[Edge]:
    """Yield the edges between map items, which are not part of any definition."""
    return (edge for edge in graph.needs if graph.rows[edge[1]].parent is not None)


def apply_latest_specs(
    tick: Tick,
    run: RunRow,
    graph: RunGraph,
    rerun: set[int],
    fresh: Collection[int] = (),
    *,
    skipped: int | None = None,
) -> set[int]:
    """Give the tasks that are being rerun the specs from any revisions made since they started.

    A map got its new spec at the time of the revision if that was compatible with its items. Otherwise it gets the spec
    now, if it recomputes its items. The maps in `fresh` always recompute theirs. `skipped` is a task that an operator
    is skipping, which is left unchanged.

    Returns:
        The maps that got a new spec here, plus those in `fresh`.
    """
    audit_entries = [*tick.tx.commands.list_audit_entries(run.id), *tick.changes.commands.audit_entries]
    is_changed = any(
        entry.run == run.id and entry.problem is None and _is_revision_entry(entry) for entry in audit_entries
    )
    if not is_changed or len(graph.rows) > LARGE_RUN_TASKS:
        return {*fresh}
    revision = _plan_revision(tick, run, graph, {})
    maps = {ref.n for ref in tick.tx.maps.load([graph.rows[n].ref for n in rerun])}
    maps |= {task.n for task in revision.after.values() if task.is_unresolved and "for_each" in task.spec}
    relisted, respecified = find_maps_to_relist(graph, rerun, fresh), {*fresh}
    for row in (graph.rows[n] for n in rerun if n != skipped and graph.rows[n].name in revision.after):
        if row.n not in maps:
            _replace_task_spec(tick, row, revision)
        elif TaskFlag.OUTDATED in row.flags and (row.n in relisted or get_map_row(tick, row.ref) is None):
            if items := revision.after[row.name].items:
                save_items(tick, run.id, row.n, items)
            _replace_task_spec(tick, row, revision)
            respecified.add(row.n)
    return respecified


def _is_revision_entry(entry: RunAuditEntry) -> bool:
    return entry.action == "change" or (entry.action == "rerun" and "digest" in parse_json_object(entry.detail))


def _plan_revision(tick: Tick, run: RunRow, graph: RunGraph, detail: Mapping[str, Any]) -> RunRevision:
    """Plan a run before and after a revision, and compare the two plans.

    Raises:
        InvalidStateError: If the run cannot be planned.
    """
    revised = _apply_revision_fields(run, detail)
    (_, old), (definition, new) = _plan_run(tick, run), _plan_run(tick, revised)
    revised.groups = dump_json(definition.groups) if definition.groups else None
    numbers = {row.name: row.n for row in graph.rows.values() if row.parent is None}
    next_number = max([tick.get_last_task_number(run.id), *graph.rows]) + 1
    for task in new.tasks:
        if task.name not in numbers:
            numbers[task.name], next_number = next_number, next_number + 1
    paths_s = dict(
        zip((task.name for task in new.tasks), tick.state.history.get_critical_paths(tick.tx, new), strict=True)
    )
    before, after = ({task.name: task for task in plan.renumber(numbers).tasks} for plan in (old, new))
    changed = frozenset(
        name for name, task in after.items() if name not in before or has_plan_changed(before[name], task)
    )
    changed_work = frozenset(
        name for name in changed if name not in before or has_work_changed(before[name], after[name])
    )
    # A job's plan only refers to its env task, but the job changes with its software.
    builders = {
        after[name].n
        for name in changed_work & before.keys()
        if all(map(_builds_environment, (before[name], after[name])))
    }
    jobs = {name for name, task in after.items() if not builders.isdisjoint(task.needs)}
    changed, changed_work = changed | jobs, changed_work | jobs
    try:  # Apply the targets file only after the comparison, or a change to that file would mark every job as changed.
        new = tick.prepare_plan(new)
    except InvalidWorkflowError as error:
        raise InvalidStateError(str(error)) from error
    after = {task.name: task for task in new.renumber(numbers).tasks}
    return RunRevision(
        revised, definition, before, after, paths_s, changed, changed_work, get_parent_deadline(tick, run)
    )


def _plan_run(tick: Tick, run: RunRow) -> tuple[WorkflowDefinition, RunPlan]:
    text = tick.runs.get_definition(run.digest)
    if text is None:
        raise InvalidStateError("the definition of the run is missing from the database")
    try:
        definition = tick.runs.load_definition(run.digest, text)
        return definition, definition.plan(
            json.loads(run.params), run=get_run_context(run), eval_budget=tick.cost.new_evaluation_budget()
        )
    except InvalidWorkflowError as error:
        raise InvalidStateError(str(error)) from error


def _adopt_revision(tick: Tick, run: RunRow, revision: RunRevision) -> None:
    new = revision.run
    run.digest, run.params, run.priority, run.groups = new.digest, new.params, new.priority, new.groups
    run.revised = True
    tick.runs.mark_dirty(run)
    tick.state.runs.throttles.pop(run.id, None)
    tick.state.maps.invalidate_templates(run.id)


def _insert_tasks(tick: Tick, run: RunRow, rows: Iterable[TaskRow]) -> None:
    """Add new tasks to a run, and update its counts."""
    for row in rows:
        tick.tasks.insert(row)
        run.tasks += 1
        run.unfinished += 1


def _replace_task_spec(tick: Tick, row: TaskRow, revision: RunRevision) -> None:
    """Replace a task's spec, policy and scheduling fields with those from the revision."""
    task = revision.after.get(row.name) if row.parent is None else None
    if task is None:
        return
    if not (task.is_unresolved and "for_each" in task.spec):  # The task may have been a map before.
        close_map(tick, row.ref)
        discard_items(tick, row)
    source = revision.build_task_row(row.name)
    if row.name in revision.changed_work or TaskFlag.OUTDATED in row.flags:
        tick.tasks.reset_resume_point(row)
    reset_wait_state(tick, row, task.spec if task.is_unresolved else {})
    if row.state is TaskState.READY:
        # Its position in the ready queue depends on the fields that change.
        tick.transition(row, TaskTransition.HOLD, due_at=None)
    row.kind, row.policy, row.priority, row.slots = source.kind, source.policy, source.priority, source.slots
    row.scheduling_key = source.scheduling_key
    row.flags &= TaskFlag.APPROVED  # The other flags describe work that was done with the old spec.
    row.minus_path_s, row.level, row.deadline_at = source.minus_path_s, source.level, source.deadline_at
    tick.tasks.replace_spec(row, task.spec_json, templated=task.is_unresolved)


def _update_edges(tick: Tick, run: RunRow, before: RunGraph, after: RunGraph) -> None:
    """Write the new and changed dependency edges, and delete the removed ones."""
    old, new = {edge[:2]: edge[2] for edge in before.needs}, {edge[:2]: edge[2] for edge in after.needs}
    # This is the second revision in this tick. `before` has the committed edges, so drop the first revision's changes.
    if run.id in tick.runs.revised_edges:
        tick.changes.tasks.removed_needs[:] = [edge for edge in tick.changes.tasks.removed_needs if edge[0] != run.id]
        tick.changes.tasks.revised_needs[:] = [edge for edge in tick.changes.tasks.revised_needs if edge[0] != run.id]
    tick.changes.tasks.removed_needs.extend((run.id, *edge) for edge in old.keys() - new.keys())
    tick.changes.tasks.revised_needs.extend(
        (run.id, *edge, on) for edge, on in new.items() if edge not in old or old[edge] != on
    )
    followers: dict[int, list[tuple[EdgeCondition | None, TaskRow]]] = defaultdict(list)
    for need, n, on in after.needs:
        followers[need].append((on, after.rows[n]))
    tick.runs.revised_edges[run.id] = followers
    for n, row in after.rows.items():
        if row.parent is None and row.fanout != len(followers[n]):
            row.fanout = len(followers[n])
            tick.tasks.replace_spec(row, row.spec, templated=row.templated)


def _skip_removed_task(tick: Tick, run: RunRow, row: TaskRow) -> None:
    """Skip a task that the revision has removed. If the task has already started, it is left to finish."""
    if row.state is TaskState.READY:
        tick.transition(row, TaskTransition.HOLD, due_at=None)
    elif is_idle(row):
        tick.transition(row, TaskTransition.UNDEFER)
    if row.state is TaskState.WAITING:
        if run.final_task_count is not None and row.policy.is_finally:
            run.final_task_count = run.final_task_count - 1 or None
        tick.transition(row, TaskTransition.SKIP, cause=SkipReason.REMOVED, message="removed from the workflow")


def insert_generated_tasks(tick: Tick, row: TaskRow, output: str) -> str:
    """Add the tasks defined in a task's output to its run, before the task is marked as succeeded.

    Returns:
        An error message if the tasks cannot be added, otherwise an empty string.
    """
    propagate_task_results(tick)  # The graph must reflect the tasks that finished earlier in this tick.
    run = tick.runs.get_for_update(row.run)
    text = None if run is None else tick.runs.get_definition(run.digest)
    if run is None or text is None:
        return "the definition of its run is missing from the database"
    if run.state == RunState.ACCEPTED:
        return (
            "its large run was still being written to the database, and could not accept more tasks yet; rerun the task"
        )
    try:
        graph = load_run_graph(tick, run)
    except ValueError as error:  # A task row is corrupt.
        return f"cannot add tasks to its run: {error}"
    try:
        definition = _with_generated(tick, run, text, row.name, json.loads(output))
        tick.runs.save_definition(definition)
        revise_run(tick, run, graph, {"digest": definition.digest})
    except (InvalidWorkflowError, InvalidStateError) as error:
        return f"the tasks in its output are invalid: {error}"
    remove_outdated_tasks(tick, run)
    return ""


def remove_outdated_tasks(tick: Tick, run: RunRow) -> None:
    """Remove the tasks that were generated by any task that this tick has reopened.

    A fresh run would not have them until the generating task succeeds, and would never have them if it fails or is
    skipped. They are kept only if the run is invalid without them, for example because a task that an operator added
    depends on one.
    """
    while (outdated := tick.runs.outdated_generated_tasks.pop(run.id, None)) is not None:
        definition = json.loads(tick.runs.get_definition(run.digest) or "{}")
        for generator in sorted(outdated.generators):
            definition = add_generated_tasks(definition, generator, {"tasks": {}})
        try:
            smaller = WorkflowDefinition.parse(definition, add_converters=False)
            tick.runs.save_definition(smaller)
            revise_run(tick, run, load_run_graph(tick, run), {"digest": smaller.digest})
        except (InvalidWorkflowError, InvalidStateError):
            for need, condition, row in outdated.held_back:
                if is_joining(row):
                    apply_upstream_result(tick, need, condition, row)


def build_generated_revision(tick: Tick, run: RunRow, row: TaskRow, output: Json) -> dict[str, str] | None:
    """Return the change to a run's definition that adds the tasks defined in an output supplied by an operator.

    The result is None if the output adds or removes no tasks.

    Raises:
        InvalidStateError: If the output defines invalid tasks, or the run is too large to be revised.
    """
    text = tick.runs.get_definition(run.digest) if row.policy.generates_tasks else None
    if text is None or not (has_tasks(output) or row.name in group_generated_tasks(json.loads(text))):
        return None
    reject_large_run(run)
    try:
        extended = _with_generated(tick, run, text, row.name, output if has_tasks(output) else {"tasks": {}})
    except InvalidWorkflowError as error:
        raise InvalidStateError(f"the tasks in this output of {row.name} are invalid: {error}") from error
    tick.runs.save_definition(extended)
    return {"digest": extended.digest}


def _with_generated(tick: Tick, run: RunRow, text: str, parent: str, output: Json) -> WorkflowDefinition:
    """Return a run's definition extended by the tasks in an output, which are validated like a submission.

    Raises:
        InvalidWorkflowError: If the generated tasks are invalid. Problems that the run already had are ignored.
    """
    definition = WorkflowDefinition.parse(add_generated_tasks(json.loads(text), parent, output), add_converters=False)
    if problems := check_installation_support(tick, definition):
        known = set(check_installation_support(tick, WorkflowDefinition.load_stored(text)))
        problems = [problem for problem in problems if problem not in known]
    grown = definition.definition
    added = {
        "workflow": grown["workflow"],
        "schedule": grown.get("schedule"),
        "tasks": {name: grown["tasks"][name] for name in output["tasks"]},
        "workflows": output.get("workflows") if output["tasks"] else None,
    }
    if problems := [*problems, *validate_run_windows(tick.tx, run, list_run_windows(added))]:
        raise InvalidWorkflowError(problems)
    return definition
