"""Reopens tasks for a rerun or skip, together with the downstream tasks that they affect."""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter, itemgetter

from warrener.core.errors import FailureCause
from warrener.core.ids import TaskRef
from warrener.core.json_utils import dump_json
from warrener.core.run_states import COUNTS_AS_CANCELLED, FINAL_RUN_STATES, RunTransition
from warrener.core.task_kinds import DELETE_SUFFIX
from warrener.core.task_states import (
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    SkipReason,
    TaskFlag,
    TaskState,
    TaskTransition,
)
from warrener.db.rows.map_tasks import MapTaskRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.critical_paths import find_downstream
from warrener.scheduling.joins import ON_EACH, ON_FINISHED, DependencyVerdict, EdgeCondition, JoinMode, evaluate_edge
from warrener.workflows.planning.map_items import MapItem
from warrener.workflows.planning.run_admission import get_run_context
from warrener.workflows.planning.unresolved_spec import build_item_spec, parse_unresolved_spec
from warrener_services.scheduler.lifecycle.datasets import announce_expected_datasets
from warrener_services.scheduler.lifecycle.environments import is_builder, prepare_environments_for_rerun
from warrener_services.scheduler.lifecycle.helper_tasks import is_helper
from warrener_services.scheduler.lifecycle.map_item_readers import is_reader
from warrener_services.scheduler.lifecycle.maps import (
    EMPTY_SPEC,
    close_map,
    counts_as_failed,
    get_cached_map_row,
    reopen_item,
    reopen_map,
)
from warrener_services.scheduler.lifecycle.priorities import set_priority
from warrener_services.scheduler.lifecycle.run_completion import recompute_run_outcome
from warrener_services.scheduler.lifecycle.site_pinning import unpin_if_site_lost
from warrener_services.scheduler.lifecycle.successors import (
    apply_upstream_result,
    get_chosen_case,
    is_idle,
    is_joining,
    start_task,
)
from warrener_services.scheduler.lifecycle.upstream_files import reads_upstream_files
from warrener_services.scheduler.lifecycle.waits import clear_wait_state, is_unstarted, reset_wait_clock
from warrener_services.scheduler.state.corrupt_rows import find_row_fault
from warrener_services.scheduler.tick.alerts import build_reopen_alert
from warrener_services.scheduler.tick.tick import ATTEMPT_FIELDS, Tick

_TASK_REFERENCE_PATTERN = re.compile(r"\btasks\s*[.\[]")
_NO_OVERRIDES: Mapping[int, Callable[[], None]] = {}
_UNSUCCESSFUL_STATES = frozenset({TaskState.FAILED, TaskState.EXPIRED, TaskState.CANCELLED, TaskState.UPSTREAM_FAILED})


class InvalidStateError(Exception):
    """A command is not possible in the run's current state. The message explains why to the user."""


@dataclass(frozen=True, slots=True)
class RunGraph:
    """The task graph of a run.

    Attributes:
        rows: The tasks by task number.
        needs: The sorted dependency edges, as (upstream number, downstream number, condition).
    """

    rows: Mapping[int, TaskRow]
    needs: Sequence[tuple[int, int, EdgeCondition | None]]

    @property
    def unsuccessful(self) -> set[int]:
        """The tasks that failed, expired, were cancelled or had an upstream failure, unless allowed or handled."""
        return {n for n, row in self.rows.items() if row.state in _UNSUCCESSFUL_STATES and not row.excused}

    @property
    def retry_roots(self) -> set[int]:
        """The tasks from which a retry of the run starts: the unsuccessful ones without a failed dependency.

        A task with a failed dependency is rerun only if that dependency is rerun. If the dependency's failure was
        allowed or handled, the task stays as it is, and so does any join downstream of it. A generated env task is
        reopened with the jobs that need it. As a root, it would also repeat those that have succeeded.
        """
        seen: dict[int, DependencyVerdict] = defaultdict(lambda: DependencyVerdict.NEUTRAL)
        for need, n, condition in self.needs:
            if (
                self.rows[n].state is TaskState.UPSTREAM_FAILED
                and (before := self.rows[need]).state in FINAL_TASK_STATES
            ):
                seen[n] |= evaluate_edge(condition, before.state, get_chosen_case(before))
        takes_any = {
            n for n in seen if DependencyVerdict.SATISFIED in seen[n] and self.rows[n].policy.join is JoinMode.ANY
        }
        roots = self.unsuccessful - ({n for n in seen if DependencyVerdict.BROKEN in seen[n]} - takes_any)
        return {n for n in roots if not is_builder(self.rows[n])} or roots

    @property
    def irreproducible(self) -> set[int]:
        """The tasks whose missing outputs were created again with other contents."""
        return {n for n, row in self.rows.items() if TaskFlag.IRREPRODUCIBLE in row.flags}

    @property
    def final_tasks(self) -> set[int]:
        """The `finally` tasks, which start after all other tasks have finished."""
        return {n for n, row in self.rows.items() if row.parent is None and row.policy.is_finally}

    def are_all_final_tasks(self, tasks: Iterable[int]) -> bool:
        """Return whether all of these tasks are `finally` tasks or items of one."""
        return all(self.rows[n].policy.is_finally for n in tasks)

    def collect_downstream(self, tasks: Iterable[int]) -> set[int]:
        """Return these tasks and everything downstream of them, including the `finally` tasks."""
        start = set(tasks)
        return _find_downstream(self, start if self.are_all_final_tasks(start) else start | self.final_tasks)

    def group_items_by_map(self, tasks: Iterable[int]) -> dict[int, list[TaskRow]]:
        """Return the map items among these tasks, grouped by the task number of their map."""
        items: dict[int, list[TaskRow]] = defaultdict(list)
        for row in map(self.rows.__getitem__, sorted(tasks)):
            if row.parent is not None:
                items[row.parent].append(row)
        return items

    def depends_on_cancelling(self, rerun: Collection[int]) -> bool:
        """Return whether these tasks depend on a task that is being cancelled, whose result would never reach them."""
        return any(n in rerun and need not in rerun and _is_stopping(self.rows[need]) for need, n, _ in self.needs)

    def get_finished_parent_maps(self, rerun: Collection[int]) -> set[int]:
        """Return the finished maps that have items in `rerun` but are not in `rerun` themselves."""
        parents = {self.rows[n].parent for n in rerun}
        return {n for n in parents if n is not None and n not in rerun and self.rows[n].state in FINAL_TASK_STATES}

    def list_active(self, rerun: Collection[int]) -> list[TaskRow]:
        """Return the tasks that would run twice: the active tasks in `rerun`, and the unfinished items of its maps."""
        return [
            row
            for n, row in self.rows.items()
            if (n in rerun and _is_active(row))
            or (row.state not in FINAL_TASK_STATES and self._belongs_to(row, rerun) and not _is_query(row))
        ]

    def list_early_readers(self, rerun: set[int], downstream: Collection[int]) -> list[TaskRow]:
        """Return those unfinished tasks in `downstream` that could start while the files of `rerun` are absent."""
        if not any(row.files and rerun & {n, row.parent} for n, row in self.rows.items()):
            return []
        held = _find_downstream(self, rerun, lambda n, _: is_unstarted(self.rows[n]))
        rows = (self.rows[n] for n in sorted(downstream) if n not in held)
        return [row for row in rows if row.state not in FINAL_TASK_STATES and reads_upstream_files(row)]

    def _belongs_to(self, row: TaskRow, tasks: Collection[int]) -> bool:
        """Return whether a task is an item or a helper of one of these tasks, or a helper of such an item."""
        return row.parent is not None and (row.parent in tasks or self.rows[row.parent].parent in tasks)


def _is_query(row: TaskRow) -> bool:
    """Return whether a helper only reads files. A rerun lets it finish, because other tasks may be waiting for it."""
    return row.is_file_request and not row.name.endswith(DELETE_SUFFIX)


def _is_active(row: TaskRow) -> bool:
    return row.state in IN_FLIGHT_STATES or (row.state is TaskState.DEFERRED and not is_idle(row))


def _is_stopping(row: TaskRow) -> bool:
    return row.state is TaskState.CANCELLING or (
        row.state is TaskState.DEFERRED and row.cause == FailureCause.CANCELLED
    )


def reject_active_tasks(busy: Sequence[TaskRow], advice: str = "wait for it to finish") -> None:
    """Raise `InvalidStateError` if any task that would be rerun is still active."""
    if busy:
        raise InvalidStateError(f"{busy[0].name} is {busy[0].state}, and would run twice; {advice}")


def reject_removed_items(tick: Tick, graph: RunGraph, named: Iterable[int]) -> None:
    """Raise `InvalidStateError` if a named item is no longer in its map's list."""
    for row in map(graph.rows.__getitem__, named):
        if row.parent is None:
            continue
        map_task = graph.rows[row.parent]
        if is_helper(row):
            raise InvalidStateError(
                f"{row.name} runs only on demand; rerun {map_task.name} or a task that reads its files"
            )
        stored_map = tick.maps.get_row(map_task.ref)
        if stored_map is None or row.n < stored_map.first:
            raise InvalidStateError(
                f"{row.name} is no longer an item of {map_task.name}; rerun {map_task.name} instead"
            )


def load_run_graph(tick: Tick, run: RunRow) -> RunGraph:
    """Load the task graph of a run.

    If a finished run has an unfinished task, a scheduler was interrupted while it was reopening the run. Such a task is
    marked as cancelled, so that the next retry reopens it.

    Raises:
        ValueError: If a row is corrupt. It cannot be left out, because other tasks depend on its contents.
    """
    rows = {row.n: row for row in tick.tasks.list_by_run(run.id)}
    rows |= {row.n: row for row in tick.tasks.new_helpers.get(run.id, ())}
    for row in rows.values():
        if (fault := find_row_fault(row)) is not None:
            raise ValueError(f"the database row of {row.name} is corrupt: {fault}")
    if run.state in FINAL_RUN_STATES:
        for row in rows.values():
            if row.state not in FINAL_TASK_STATES:
                tick.tasks.cancel_in_finished_run(row)
    old = _find_replaced_items(tick, rows)
    needs = [need for need in tick.tx.tasks.list_run_needs(run.id) if need[1] not in old]
    return RunGraph(rows, sorted(needs, key=itemgetter(0, 1)))


def _find_replaced_items(tick: Tick, rows: Mapping[int, TaskRow]) -> set[int]:
    """Return the items that are no longer in their map's list because it was recomputed. Their edges are ignored."""
    maps = {rows[row.parent].ref for row in rows.values() if row.parent is not None}
    lists = {
        ref.n: range(stored_map.first, stored_map.first + stored_map.size)
        for ref, stored_map in _load_maps(tick, maps).items()
    }
    return {n for n, row in rows.items() if row.parent is not None and n not in lists.get(row.parent, ())}


def _load_maps(tick: Tick, refs: Collection[TaskRef]) -> dict[TaskRef, MapTaskRow]:
    """Return the map rows of those tasks that are maps, including this tick's changes."""
    return {
        **tick.tx.maps.load(refs),
        **{ref: stored_map for ref in refs if (stored_map := get_cached_map_row(tick, ref)) is not None},
    }


def add_parent_maps(graph: RunGraph, rerun: set[int], *, skip_downstream: bool = False) -> tuple[set[int], set[int]]:
    """Add the finished maps whose items are rerun to the set of tasks to rerun.

    The other items of these maps stay as they are. Tasks that depend on the maps are added too, unless
    `skip_downstream` is set.

    Returns:
        The extended set, and the maps that were added.
    """
    partial_maps: set[int] = set()
    while maps := graph.get_finished_parent_maps(rerun):
        partial_maps |= maps
        rerun = rerun | maps
        if not skip_downstream:
            rerun |= graph.collect_downstream(
                {n for need, n, on in graph.needs if need in maps and on != ON_EACH} - rerun
            )
    return rerun, partial_maps


def select_fresh_maps(graph: RunGraph, rerun: set[int], named: set[int]) -> set[int]:
    """Return the maps among the tasks to rerun, for a rerun that was asked to recompute their item lists.

    Raises:
        InvalidStateError: If there are no maps, or if one of the named tasks is an item.
    """
    for row in map(graph.rows.__getitem__, sorted(named)):
        if row.parent is not None:
            raise InvalidStateError(
                f"{row.name} is a single item; to recompute the item list, name its map, {graph.rows[row.parent].name}"
            )
    maps = {n for n in rerun if graph.rows[n].for_each}
    if not maps:
        raise InvalidStateError("there is no item list to recompute, because no map would be rerun; name the map")
    return maps


def reopen_tasks(
    tick: Tick,
    run: RunRow,
    graph: RunGraph,
    rerun: set[int],
    *,
    overrides: Mapping[int, Callable[[], None]] = _NO_OVERRIDES,
    fresh_maps: Collection[int] = (),
    partial_maps: Collection[int] = (),
    named: Collection[int] = (),
    forced: Collection[int] = (),
) -> None:
    """Reopen some tasks of a run, and leave the other tasks as they are.

    Args:
        tick: The current tick.
        run: The run, which is reopened if it has finished.
        graph: The run's task graph.
        rerun: The numbers of the tasks to reopen. None of them may be active.
        overrides: By task number, an action to perform instead of running the task, such as skipping it.
        fresh_maps: The maps whose item list must be recomputed.
        partial_maps: The maps in which only the named items are rerun.
        named: The tasks that an operator named explicitly for the rerun.
        forced: The tasks that must run even if their results are cached. This includes their items.
    """
    rows, needs = graph.rows, graph.needs
    for n in rerun:
        reopen_item(tick, rows[n])
    after_overrides = (n for need, n, _ in needs if need in overrides)  # A skipped map no longer has any items.
    relisted = _find_maps_to_relist(graph, rerun, {*fresh_maps, *after_overrides})
    # No work of these tasks is kept, not even the succeeded items of a map.
    discarded = set(named) & rerun
    rerun = rerun | _reopen_maps(
        tick, graph, rerun, relisted, skipped=overrides.keys(), partial_maps=partial_maps, discarded=discarded
    )
    replaced = relisted & rerun
    not_done = graph.unsuccessful | {n for n, row in rows.items() if row.state not in FINAL_TASK_STATES}
    dropped_items = {n for n in not_done if rows[n].parent in replaced and not _is_query(rows[n])}
    # A task that still needs the temporary files gets a new helper.
    dropped_items |= {n for n, row in rows.items() if is_helper(row) and row.state in _UNSUCCESSFUL_STATES}
    for n in (n for n in graph.irreproducible if rows[n].parent in replaced):
        tick.tasks.set_flag(rows[n], TaskFlag.IRREPRODUCIBLE, value=False)
    # Items of a replaced list are not rerun, because the new list has its own items.
    rerun = {n for n in rerun if rows[n].parent not in relisted or rows[n].parent not in rerun} | dropped_items
    # Unstarted successors of the reopened tasks must recount their unmet dependencies.
    rerun |= {n for need, n, _ in needs if need in rerun and is_unstarted(rows[n])}
    numbers = {row.name: row.n for row in rows.values() if row.parent is None}
    downstream = {n for need, n, _ in needs if need in rerun and (n in rerun or rows[n].state in FINAL_TASK_STATES)}
    _restore_unresolved_specs(tick, run, [rows[n] for n in sorted(downstream) if not rows[n].templated], numbers)
    _reset_resume_points(tick, graph, rerun, discarded)
    builders = prepare_environments_for_rerun(tick, run, rows, rerun - overrides.keys() - dropped_items)
    rerun |= builders | {n for need, n, _ in needs if need in builders and is_joining(rows[n])}
    _remove_from_run_counts(run, rows, rerun)
    _reactivate_run(tick, run)
    run.outcome = None
    final_tasks = [rows[n] for n in sorted(rerun)] if graph.are_all_final_tasks(rerun) else []
    recompute_run_outcome(tick, rows.values(), final_tasks)
    unmet = Counter(n for _, n, _ in needs) + Counter(_block_final_tasks(run, graph, rerun))
    for n in sorted(rerun):
        _reset_task(tick, rows[n], unmet[n])
        if run.priority is not None:  # It may have been set after the task had started.
            maximum = tick.config_files.get_user_max_priority(run.owner, run.project)
            set_priority(tick, rows[n], min(run.priority, maximum))
        if n in forced and (rows[n].policy.uses_events or run.continues):
            tick.tasks.set_flag(rows[n], TaskFlag.FORCED)
    for n, items in graph.group_items_by_map(rerun - dropped_items).items():
        if rows[n].for_each and not (n in relisted and n in rerun):
            _restore_item_specs(tick, rows[n], items)
    for override in overrides.values():
        override()
    for n in sorted(dropped_items):
        message = "the run was rerun" if is_helper(rows[n]) else "its map's item list was recomputed"
        tick.transition(rows[n], TaskTransition.SKIP, cause=SkipReason.REQUESTED, message=message)
    _apply_finished_dependencies(tick, graph, rerun)
    for n in sorted(rerun):
        _restart_task(tick, rows[n], has_needs=n in unmet)
    unpin_if_site_lost(tick, run, rows.values())
    tick.changes.workers.cleared_crash_counts.append(run.id)


def _apply_finished_dependencies(tick: Tick, graph: RunGraph, rerun: set[int]) -> None:
    """Apply the results of the dependencies that are not rerun to the tasks that are."""
    for upstream, n, condition in graph.needs:
        need, row = graph.rows[upstream], graph.rows[n]
        if upstream not in rerun and n in rerun and is_joining(row) and _is_need_resolved(tick, need, condition):
            apply_upstream_result(tick, need, condition, row)


def _reset_resume_points(tick: Tick, graph: RunGraph, rerun: set[int], discarded: set[int]) -> None:
    """Decide which tasks must start from scratch, instead of resuming, when the tasks in `rerun` run again.

    A task resumes only if it is being retried: it did not succeed, it is not in `discarded`, and nothing upstream of it
    is rerun. Downstream tasks that are not rerun now are also reset, because they may be retried later.
    """
    rows = graph.rows
    not_retried = {n for n in rerun if rows[n].state is TaskState.SUCCEEDED or discarded & {n, rows[n].parent}}
    followers = {n for need, n, _ in graph.needs if need in rerun}
    if not graph.are_all_final_tasks(rerun):
        followers |= graph.final_tasks
    downstream = _find_downstream(graph, followers)
    for n in sorted(not_retried | downstream):
        if not _is_active(rows[n]):
            tick.tasks.reset_resume_point(rows[n])


def _restart_task(tick: Tick, row: TaskRow, *, has_needs: bool) -> None:
    if is_joining(row):
        reset_wait_clock(tick, row)
    elif not has_needs and row.state is TaskState.WAITING:
        start_task(tick, row)


def _is_need_resolved(tick: Tick, need: TaskRow, condition: EdgeCondition | None) -> bool:
    """Return whether a dependency is resolved: it has finished or, for an `each` edge, its map has items."""
    stored_map = tick.state.maps.get(need.ref) if need.state is TaskState.DEFERRED else None
    # A deferred map without items is waiting for approval or for its reader.
    is_open = stored_map is not None and stored_map.row.size > 0
    return need.state in FINAL_TASK_STATES or (condition == ON_EACH and is_open)


def reopen_run(tick: Tick, run: RunRow) -> None:
    """Move a finished run back to the running state."""
    tick.runs.transition(run, RunTransition.REOPEN)
    if run.location is not None:
        tick.state.runs.pin(run.id, run.project, run.location)


def _reactivate_run(tick: Tick, run: RunRow) -> None:
    """Make a finished or halted run active again."""
    tick.state.runs.affinity_anchors.pop(run.id, None)
    if run.state in FINAL_RUN_STATES:
        # The count may still include a corrupt task that could not be recognised as a `finally` task.
        run.final_task_count = None
        reopen_run(tick, run)
    run.halted = None
    tick.runs.mark_dirty(run)


def _block_final_tasks(run: RunRow, graph: RunGraph, rerun: set[int]) -> set[int]:
    """Return the reopened `finally` tasks that must wait for the other tasks, and update the run's count of them.

    None of them waits if all other tasks have already finished.
    """
    final_tasks = graph.final_tasks
    unfinished = (n for n, row in graph.rows.items() if row.state not in FINAL_TASK_STATES)
    if run.final_task_count is None and graph.are_all_final_tasks((*rerun, *unfinished)):
        return set()
    unstarted = {
        n
        for n in final_tasks
        if n in rerun or (run.final_task_count is not None and graph.rows[n].state not in FINAL_TASK_STATES)
    }
    run.final_task_count = len(unstarted) or None
    return unstarted & rerun


def _remove_from_run_counts(run: RunRow, rows: Mapping[int, TaskRow], rerun: set[int]) -> None:
    """Update a run's task counts for the finished tasks that are being reopened."""
    # Recount, because a finished run's counts do not reflect tasks that were reopened earlier.
    if run.state in FINAL_RUN_STATES:
        run.failed = sum(row.has_failed and not row.excused for row in rows.values())
        run.cancelled = sum(row.state in COUNTS_AS_CANCELLED for row in rows.values())
    for row in map(rows.__getitem__, rerun):
        run.unfinished += row.state in FINAL_TASK_STATES
        run.failed -= row.has_failed and not row.excused
        run.cancelled -= row.state in COUNTS_AS_CANCELLED


def _find_maps_to_relist(graph: RunGraph, rerun: set[int], fresh_maps: Collection[int]) -> set[int]:
    """Return the tasks whose inputs a rerun may change, so that the maps among them must recompute their item lists."""
    relisted = {n for need, n, condition in graph.needs if need in rerun and condition != ON_EACH}
    relisted |= {
        n for need, n, on in graph.needs if on == ON_FINISHED and _has_old_split(graph.rows[n], graph.rows[need])
    }
    if not graph.are_all_final_tasks(rerun):
        relisted |= graph.final_tasks & rerun  # The old items of a `finally` map would not wait for the other tasks.
    relisted |= {row.parent for n in graph.unsuccessful if (row := graph.rows[n]).parent is not None and is_reader(row)}
    return _find_downstream(graph, {*relisted, *fresh_maps}, lambda _, condition: condition == ON_EACH)


def _has_old_split(row: TaskRow, need: TaskRow) -> bool:
    """Return whether a map has its items from a split that has since run again without it."""
    return bool(row.finished_at and need.finished_at and need.finished_at > row.finished_at and need.for_each)


def _reopen_maps(
    tick: Tick, graph: RunGraph, rerun: set[int], relisted: set[int], *, skipped: Collection[int],
    partial_maps: Collection[int], discarded: Collection[int],
) -> set[int]:  # fmt: skip
    """Reopen the maps among the tasks to rerun, and return their items that must run again.

    These are the unsuccessful items, or all items if the map succeeded or is in `discarded`.
    """
    for n in relisted & rerun:
        close_map(tick, graph.rows[n].ref)  # The map may still be open from an earlier retry.
    items: dict[int | None, list[TaskRow]] = defaultdict(list)
    for row in graph.rows.values():
        if (row.state in _UNSUCCESSFUL_STATES or row.state is TaskState.SUCCEEDED) and not is_helper(row):
            items[row.parent].append(row)
    found: set[int] = set()
    ended = [graph.rows[n].ref for n in rerun - relisted.union(skipped) if graph.rows[n].state in FINAL_TASK_STATES]
    partly = {n for need, n, condition in graph.needs if need in rerun and condition == ON_EACH}
    maps = _load_maps(tick, ended)
    for ref, stored_map in maps.items():
        if ref.n in partial_maps and ref.n not in discarded:
            continue
        # This excludes the items of earlier lists.
        current = range(stored_map.first, stored_map.first + stored_map.size)
        reruns_all = ref.n in discarded or (graph.rows[ref.n].state is TaskState.SUCCEEDED and ref.n not in partly)
        found |= {
            row.n for row in items[ref.n] if row.n in current and (reruns_all or row.state in _UNSUCCESSFUL_STATES)
        }
    found |= _find_downstream(graph, found, lambda n, _: graph.rows[n].parent is not None)
    first = {ref.n: stored_map.first for ref, stored_map in maps.items()}
    parents = ((n, graph.rows[n].parent) for n in found | rerun if not is_helper(graph.rows[n]))
    number = Counter(parent for n, parent in parents if parent in first and n >= first[parent])
    for ref, stored_map in maps.items():
        unchanged = [
            row for row in items[ref.n] if row.n >= stored_map.first and row.n not in found and row.n not in rerun
        ]
        reopen_map(tick, stored_map, number[ref.n], sum(map(counts_as_failed, unchanged)))
    return found


def _find_downstream(
    graph: RunGraph, start: set[int], follows: Callable[[int, EdgeCondition | None], bool] = lambda *_: True
) -> set[int]:
    """Return the start tasks and all tasks reachable from them along the edges that `follows` accepts."""
    followers: dict[int, list[int]] = defaultdict(list)
    for need, n, condition in graph.needs:
        if follows(n, condition):
            followers[need].append(n)
    return find_downstream(start, followers.__getitem__)


def _restore_unresolved_specs(tick: Tick, run: RunRow, rows: Sequence[TaskRow], numbers: Mapping[str, int]) -> None:
    """Restore the templates of tasks whose specs were rendered with upstream results that may now change."""
    started = [row for row in rows if row.state not in (TaskState.UPSTREAM_FAILED, TaskState.SKIPPED)]
    definition = tick.runs.get_definition(run.digest) if started else None
    if definition is None or _TASK_REFERENCE_PATTERN.search(definition) is None:
        return  # No template in the definition refers to another task's result.
    plan = tick.runs.load_definition(run.digest, definition).plan(
        json.loads(run.params), run=get_run_context(run), eval_budget=tick.cost.new_evaluation_budget()
    )
    plan = tick.prepare_plan(plan.renumber(numbers), late=True)
    tasks = {task.name: task for task in plan.tasks}
    for row in started:
        task = tasks.get(row.name)
        if task is not None and task.is_unresolved and "for_each" not in task.spec:
            tick.tasks.replace_spec(row, task.spec_json, templated=True)


def _reset_task(tick: Tick, row: TaskRow, unmet: int) -> None:
    """Reset a task to its initial state, and save its last attempt in the history."""
    if (resolution := build_reopen_alert(row)) is not None:
        tick.alert(resolution)
    if row.attempt and row.dispatched_at is not None:
        tick.record_attempt(
            row, _END_TRANSITIONS.get(row.state, TaskTransition.FAIL), row.cause, row.message or "", row.exit_code
        )
    if row.state is TaskState.READY:
        tick.transition(row, TaskTransition.HOLD)
    elif row.state is TaskState.DEFERRED:  # The task is waiting for approval, a condition or the cache.
        tick.transition(row, TaskTransition.UNDEFER)
    if row.state is not TaskState.WAITING:
        tick.transition(row, TaskTransition.REOPEN)
        reset_wait_clock(tick, row)
    tick.tasks.mark_dirty(row)
    for name, value in _INITIAL_FIELDS.items():
        setattr(row, name, value)
    row.unmet_needs = unmet
    tick.tasks.set_flag(row, TaskFlag.APPROVED | TaskFlag.CACHE_HIT | TaskFlag.HAS_NOTE, value=False)
    tick.tasks.set_flag(row, TaskFlag.TEMPORARY_DELETED | TaskFlag.IRREPRODUCIBLE, value=False)
    clear_wait_state(tick, row)
    announce_expected_datasets(tick, row)


_END_TRANSITIONS = {
    TaskState.SUCCEEDED: TaskTransition.SUCCEED,
    TaskState.CANCELLED: TaskTransition.CONFIRM_CANCEL,
    TaskState.EXPIRED: TaskTransition.EXPIRE,
}
_RESULT_FIELDS = ("auto_memory_bytes", "output", "files", "finished_at", "join_verdicts", "excused")
_INITIAL_FIELDS = dict.fromkeys((*ATTEMPT_FIELDS, *_RESULT_FIELDS, "ready_at", "due_at")) | {"tries": 0, "requeues": 0}


def _restore_item_specs(tick: Tick, map_task: TaskRow, items: list[TaskRow]) -> None:
    """Give the reopened items that have no spec an unresolved one, so that their templates are rendered again."""
    empty = sorted((row for row in items if row.spec == EMPTY_SPEC), key=attrgetter("n"))
    if not empty or (stored_map := tick.maps.get_row(map_task.ref)) is None:
        return
    unresolved_spec = parse_unresolved_spec(map_task)
    chunk_start, values = 0, list[MapItem]()
    for row in empty:
        if (index := row.n - stored_map.first) < 0:  # The item is not in the map's current list.
            continue
        if index >= chunk_start + len(values):
            chunk_start, values = tick.maps.get_item_chunk(map_task.ref, index)
        spec = build_item_spec(unresolved_spec, values[index - chunk_start])
        tick.tasks.replace_spec(row, dump_json(spec), templated=True)
        tick.tasks.reset_resume_point(row)
