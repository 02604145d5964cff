"""Tasks of a finished run that go on: what ended badly, and everything that follows it."""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from operator import itemgetter

from warrener.core.errors import FailureCause
from warrener.core.ids import TaskRef
from warrener.core.kinds import TaskKind
from warrener.core.run_states import COUNTS_AS_CANCELLED, FINAL_RUN_STATES, HALTED_PREFIX, RunTransition
from warrener.core.task_states import (
    FINAL_TASK_STATES,
    IN_FLIGHT_STATES,
    SkipReason,
    TaskState,
    Transition,
    apply_transition,
)
from warrener.db.rows.maps import MapRow
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.graph import find_downstream
from warrener.scheduling.joins import ON_EACH, ON_STARTED, EdgeVerdict, JoinMode, evaluate_edge
from warrener.workflow.planning.definition import WorkflowDefinition
from warrener.workflow.planning.revision import group_generated_tasks
from warrener.workflow.planning.submission import get_run_context
from warrener.workflow.spec.policy import has_flag, parse_policy
from warrener_services.scheduler.lifecycle.datasets import announce_expected_datasets
from warrener_services.scheduler.lifecycle.expansion import LARGE_RUN_TASKS
from warrener_services.scheduler.lifecycle.loops import reset_iterations
from warrener_services.scheduler.lifecycle.lost_sites import unpin_if_site_lost
from warrener_services.scheduler.lifecycle.map_readers import is_reader
from warrener_services.scheduler.lifecycle.maps import (
    close_map,
    counts_as_failed,
    get_cached_map_row,
    get_map_row,
    reopen_item,
    reopen_map,
)
from warrener_services.scheduler.lifecycle.priority_inheritance import refresh_inherited_urgency
from warrener_services.scheduler.lifecycle.run_completion import recompute_run_outcome, reset_run_outcome
from warrener_services.scheduler.lifecycle.stale_outputs import mark_replaced_items
from warrener_services.scheduler.lifecycle.successors import (
    apply_upstream_result,
    get_chosen_case,
    is_idle,
    is_joining,
    start_task,
)
from warrener_services.scheduler.lifecycle.task_updates import update_item_specs
from warrener_services.scheduler.lifecycle.waits import clear_wait_state, is_unstarted, reset_wait_clock
from warrener_services.scheduler.state.validation import find_row_fault
from warrener_services.scheduler.tick.alerts import build_reopen_alert
from warrener_services.scheduler.tick.tick import OutdatedAdditions, Tick

_TASK_REFERENCE_PATTERN = re.compile(r"\btasks\s*[.\[]")
_NO_OVERRIDES: Mapping[int, Callable[[], None]] = {}
_UNSUCCESSFUL_STATES = frozenset({TaskState.FAILED, TaskState.EXPIRED, TaskState.CANCELLED, TaskState.UPSTREAM_FAILED})


class InvalidStateError(Exception):
    """An intent that does not fit the state of its run; the sentence says why."""


@dataclass(frozen=True, slots=True)
class RunGraph:
    """The tasks of a run by their numbers, and its edges in order: (upstream, n, condition)."""

    rows: Mapping[int, TaskRow]
    needs: Sequence[tuple[int, int, str | None]]

    @property
    def unsuccessful(self) -> set[int]:
        """The tasks that failed without an excuse, or were not reached."""
        return {n for n, row in self.rows.items() if row.state in _UNSUCCESSFUL_STATES and not row.excused}

    @property
    def retry_roots(self) -> set[int]:
        """The tasks with which a retry begins: those that ended badly, unless their needs would fail them again.

        Such a task follows its need if that runs again. Behind an excused failure it stays, as does a join after it.
        """
        seen: dict[int, EdgeVerdict] = defaultdict(lambda: EdgeVerdict.NEUTRAL)
        for need, n, condition in self.needs:
            if (
                self.rows[n].state is TaskState.UPSTREAM_FAILED
                and (before := self.rows[need]).state in FINAL_TASK_STATES
            ):
                seen[n] |= evaluate_edge(condition, before.state, get_chosen_case(before))
        takes_any = {
            n
            for n in seen
            if EdgeVerdict.SATISFIED in seen[n] and parse_policy(self.rows[n].policy).join is JoinMode.ANY
        }
        return self.unsuccessful - ({n for n in seen if EdgeVerdict.BROKEN in seen[n]} - takes_any)

    @property
    def result_setters(self) -> set[int]:
        """The tasks that may have decided the end of the run though none of them failed."""
        return {
            n
            for n, row in self.rows.items()
            if row.parent is None and (has_flag(row.policy, "decides") or parse_policy(row.policy).abort_on is not None)
        }

    @property
    def final_tasks(self) -> set[int]:
        """The tasks that begin once all others have ended."""
        return {n for n, row in self.rows.items() if row.parent is None and has_flag(row.policy, "closes")}

    @property
    def started_cleanups(self) -> set[int]:
        """The cleanup tasks that have begun, by themselves or by an item, and were not needless since.

        One that waits for its needs again does not count: its task was reopened together with it.
        """
        worked = [row for row in self.rows.values() if row.has_worked and is_cleanup(row) and not is_reader(row)]
        started = {row.n for row in worked} | {row.parent for row in worked if row.parent is not None}
        started = {n for n in started if not is_joining(self.rows[n])}
        return {n for n in started if (self.rows[n].state, self.rows[n].cause) != (TaskState.SKIPPED, SkipReason.NEED)}

    @property
    def torn_down(self) -> set[int]:
        """The tasks whose cleanup has started."""
        started = self.started_cleanups
        return {need for need, n, condition in self.needs if condition == ON_STARTED and n in started}

    def are_all_final_tasks(self, tasks: Iterable[int]) -> bool:
        """Tell whether all of these are closing tasks, or their items."""
        return all(has_flag(self.rows[n].policy, "closes") for n in tasks)

    def collect_downstream(self, tasks: Iterable[int]) -> set[int]:
        """Return these tasks and everything that follows them, the closing tasks included."""
        final_tasks, started_cleanups = self.final_tasks, self.started_cleanups
        downstream: dict[int, list[int]] = defaultdict(list)
        for need, n, condition in self.needs:
            downstream[need].append(n)
            if condition == ON_STARTED and n in started_cleanups:
                downstream[n].append(need)  # what was cleaned up has to be made anew
        start = set(tasks)
        return find_downstream(
            start if self.are_all_final_tasks(start) else start | final_tasks, downstream.__getitem__
        )

    def add_required_tasks(self, tasks: set[int]) -> set[int]:
        """Return the least that has to run for these tasks to run again: see `add_cleaned_up_tasks`, and `finally`."""
        return tasks if self.are_all_final_tasks(tasks) else self.add_cleaned_up_tasks(tasks) | self.final_tasks

    def add_cleaned_up_tasks(self, tasks: set[int]) -> set[int]:
        """Return these tasks, the cleanups that wait for them, and what those cleanups have already torn down.

        The tasks between a re-created resource and its user are included, since they order the two.
        """
        followers: dict[int, list[int]] = defaultdict(list)
        needs: dict[int, list[int]] = defaultdict(list)
        for need, n, _ in self.needs:
            followers[need].append(n)
            needs[n].append(need)
        started, cleanups = self.started_cleanups, {n for n, row in self.rows.items() if is_cleanup(row)}
        creator = {n: need for need, n, condition in self.needs if condition == ON_STARTED and n in started}
        work = tasks - cleanups
        while True:
            found = find_downstream(work, lambda n: cleanups.intersection(followers[n]))
            recreated = {creator[n] for n in found & creator.keys()}
            between = find_downstream(recreated, followers.__getitem__) & find_downstream(work, needs.__getitem__)
            if recreated | between <= work:
                return tasks | found
            work |= recreated | between

    def group_items_by_map(self, tasks: Iterable[int]) -> dict[int, list[TaskRow]]:
        """Return the items among these tasks, by the numbers of their maps."""
        items: dict[int, list[TaskRow]] = defaultdict(list)
        for row in map(self.rows.__getitem__, sorted(tasks)):
            if row.parent is not None:
                items[row.parent].append(row)
        return items

    def depends_on_cancelling(self, rerun: Collection[int]) -> bool:
        """Tell whether these tasks need one that is still being cancelled: they would never hear of its end."""
        return any(n in rerun and need not in rerun and _is_stopping(self.rows[need]) for need, n, _ in self.needs)

    def get_finished_parent_maps(self, rerun: Collection[int]) -> set[int]:
        """Return the ended maps of these items that do not run again themselves."""
        parents = {self.rows[n].parent for n in rerun}
        return {n for n in parents if n is not None and n not in rerun and self.rows[n].state in FINAL_TASK_STATES}

    def list_active(self, rerun: Collection[int]) -> list[TaskRow]:
        """Return what would run twice if these tasks ran again: themselves, and the items of their maps."""
        return [
            row
            for n, row in self.rows.items()
            if (n in rerun and _is_active(row)) or (row.parent in rerun and row.state not in FINAL_TASK_STATES)
        ]


def _is_active(row: TaskRow) -> bool:
    return row.state in IN_FLIGHT_STATES or (row.state is TaskState.DEFERRED and not is_idle(row))


def _is_stopping(row: TaskRow) -> bool:
    return row.state is TaskState.CANCELLING or (
        row.state is TaskState.DEFERRED and row.cause == FailureCause.CANCELLED
    )


def is_cleanup(row: TaskRow) -> bool:
    """Tell whether a task cleans up after another one."""
    return has_flag(row.policy, "cleans")


def reject_active_tasks(busy: Sequence[TaskRow], advice: str = "wait for its end") -> None:
    """Raise Unfit if tasks are at work that would run again."""
    if busy:
        raise InvalidStateError(f"{busy[0].name} is {busy[0].state}, and would run twice; {advice}")


def reject_removed_items(tick: Tick, graph: RunGraph, named: Iterable[int]) -> None:
    """Raise Unfit if an item is named that its map does not have any more."""
    for row in map(graph.rows.__getitem__, named):
        if row.parent is None:
            continue
        map_task = graph.rows[row.parent]
        stored_map = get_map_row(tick, map_task.ref)
        if stored_map is None or row.n < stored_map.first:
            raise InvalidStateError(f"{map_task.name} does not have {row.name} any more; run {map_task.name} again")


def reject_replaced_item(graph: RunGraph, item: TaskRow, rerun: set[int]) -> None:
    """Raise Unfit if an item is to be skipped whose map would find its items anew: the skip would be lost."""
    if item.parent is not None and item.parent in rerun & find_maps_to_relist(graph, rerun, ()):
        name = graph.rows[item.parent].name
        message = f"a task before {name} was cleaned up, and would run again with all items of {name}"
        raise InvalidStateError(f"{item.name} cannot be skipped alone: {message}; skip {name} as a whole, or rerun")


def load_run_graph(tick: Tick, run: RunRow) -> RunGraph:
    """Read the course of a run.

    In a run that has ended, a task that waits was opened by a scheduler that did not come to the end of that. It counts
    as cancelled, so whoever goes on opens it again. Raises ValueError for a damaged row: others depend on what it says.
    """
    rows = {row.n: row for row in tick.list_run_tasks(run.id)}
    if run.id in tick.revised_edges:  # this tick has revised it, and the store lacks the added tasks
        rows |= {row.n: row for row in tick.list_changed_in_run(run.id)}
    for row in rows.values():
        if (fault := find_row_fault(row)) is not None:
            raise ValueError(f"the row of {row.name} is damaged: {fault}")
    if run.state in FINAL_RUN_STATES:
        for row in rows.values():
            if row.state not in FINAL_TASK_STATES:
                tick.mark_dirty(row)
                row.state = apply_transition(
                    row.state, Transition.CANCEL
                )  # `tick.move` would count an end that the run has already
    old = _find_replaced_items(tick, rows)
    needs = [need for need in tick.tx.tasks.list_run_needs(run.id) if need[1] not in old]
    return RunGraph(rows, sorted(needs, key=itemgetter(0, 1)))


def _find_replaced_items(tick: Tick, rows: Mapping[int, TaskRow]) -> set[int]:
    """Return the items that their maps do not have any more, since these have found others: nothing leads to them."""
    maps = {rows[row.parent].ref for row in rows.values() if row.parent is not None}
    lists = {
        ref.n: range(stored_map.first, stored_map.first + stored_map.size)
        for ref, stored_map in _load_maps(tick, maps).items()
    }
    return {n for n, row in rows.items() if row.parent is not None and n not in lists.get(row.parent, ())}


def _load_maps(tick: Tick, refs: Collection[TaskRef]) -> dict[TaskRef, MapRow]:
    """Return the maps among some tasks, as this tick left them."""
    return {
        **tick.tx.maps.load(refs),
        **{ref: stored_map for ref in refs if (stored_map := get_cached_map_row(tick, ref)) is not None},
    }


def add_parent_maps(graph: RunGraph, rerun: set[int], *, skip_downstream: bool = False) -> tuple[set[int], set[int]]:
    """Let the maps of items that run again go on, too; return all of these tasks, and those maps.

    Their other items stay as they are. What needs the maps follows them, unless the items are to run alone.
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
    """Return the maps among these tasks, to find their items anew; raises Unfit without any, or for a named item."""
    for row in map(graph.rows.__getitem__, sorted(named)):
        if row.parent is not None:
            raise InvalidStateError(
                f"{row.name} is one item; for fresh items name its map, {graph.rows[row.parent].name}"
            )
    maps = {n for n in rerun if is_map(graph.rows[n])}
    if not maps:
        raise InvalidStateError("fresh items are for maps, and none would run again; name the map")
    return maps


def reopen_tasks(
    tick: Tick,
    run: RunRow,
    graph: RunGraph,
    rerun: set[int],
    *,
    overrides: Mapping[int, Callable[[], None]] = _NO_OVERRIDES,
    respecified: Collection[int] = (),
    partial_maps: Collection[int] = (),
    named: Collection[int] = (),
    keeps_outcome: bool = False,
) -> None:
    """Let a run go on with these tasks; the others stay as they are.

    None of them may be at work. `instead`: what happens to a task in place of its work. `reshaped`: those that have
    another form than before, or find their items anew. `counted`: maps of which only the named items run again.
    `keeps_outcome`: they only take another form, or are new; what has decided the end of the run stands.
    `named`: those that an operator has named for a rerun.
    """
    rows, needs = graph.rows, graph.needs
    for n in rerun:
        reopen_item(tick, rows[n])
    after_overrides = (
        n for need, n, _ in needs if need in overrides
    )  # a map that is passed over has no items any more
    relisted = find_maps_to_relist(graph, rerun, {*respecified, *after_overrides})
    # Nothing that these tasks have done is kept, not even the items of a map that succeeded.
    discarded = {*named, *graph.torn_down} & rerun
    rerun = rerun | _reopen_maps(
        tick, graph, rerun, relisted, skipped=overrides.keys(), partial_maps=partial_maps, discarded=discarded
    )
    replaced, not_done = (
        relisted & rerun,
        graph.unsuccessful | {n for n, row in rows.items() if row.state not in FINAL_TASK_STATES},
    )
    dropped_items = {n for n in not_done if rows[n].parent in replaced}
    mark_replaced_items(run, (row for row in rows.values() if row.parent in replaced and row.parent not in overrides))
    # An item of an old list stays as it is: the new list has one in its place.
    rerun = {n for n in rerun if rows[n].parent not in relisted or rows[n].parent not in rerun} | dropped_items
    # What still waits for one of them counts its needs anew.
    rerun |= {n for need, n, _ in needs if need in rerun and is_unstarted(rows[n])}
    numbers = {row.name: row.n for row in rows.values() if row.parent is None}
    downstream = {n for need, n, _ in needs if need in rerun and (n in rerun or rows[n].state in FINAL_TASK_STATES)}
    _restore_unresolved_specs(tick, run, [rows[n] for n in sorted(downstream) if not rows[n].templated], numbers)
    _reset_resume_points(tick, graph, rerun, discarded)
    _remove_from_run_counts(run, rows, rerun)
    _reactivate_run(tick, run)
    if not keeps_outcome:
        reset_run_outcome(tick, run, rows.values(), rerun)
    final_tasks = [rows[n] for n in sorted(rerun)] if graph.are_all_final_tasks(rerun) else []
    recompute_run_outcome(tick, rows.values(), final_tasks)
    unmet = Counter(n for _, n, _ in needs) + Counter(_block_final_tasks(run, graph, rerun))
    for n in sorted(rerun):
        _reset_task(tick, rows[n], unmet[n])
    for n, items in graph.group_items_by_map(rerun - dropped_items).items():
        if is_map(rows[n]) and not (n in relisted and n in rerun):
            update_item_specs(tick, rows[n], items)
    for override in overrides.values():
        override()
    for n in sorted(dropped_items):
        tick.transition(
            rows[n], Transition.SKIP, cause=SkipReason.REQUESTED, message="its map has found its items anew"
        )
    _take_in_ended_needs(tick, run, graph, rerun, _outdate_additions(tick, run, graph, rerun - overrides.keys()))
    for n in sorted(rerun):
        _restart_task(tick, rows[n], has_needs=n in unmet)
    refresh_inherited_urgency(tick, run, rows.values())
    unpin_if_site_lost(tick, run, rows.values())
    tick.changes.cleared_crash_counts.append(run.id)


def _outdate_additions(tick: Tick, run: RunRow, graph: RunGraph, rerun: set[int]) -> set[str]:
    """Record which of these tasks had added others, for `remove_outdated_tasks`; return the names of those others."""
    adders = {graph.rows[n].name for n in rerun if has_flag(graph.rows[n].policy, "adds")}
    is_in_parts = run.id in tick.state.expansions or run.tasks > LARGE_RUN_TASKS  # such a run cannot be revised
    text = tick.runs.get_definition(run.digest) if adders and not is_in_parts else None
    added = {} if text is None else group_generated_tasks(json.loads(text))
    if adders := adders & added.keys():
        tick.outdated_additions.setdefault(run.id, OutdatedAdditions()).adders |= adders
    return {name for adder in adders for name in added[adder]}


def _take_in_ended_needs(tick: Tick, run: RunRow, graph: RunGraph, rerun: set[int], outdated: set[str]) -> None:
    """Tell the tasks that run again of the needs that do not."""
    for upstream, n, condition in graph.needs:
        need, row = graph.rows[upstream], graph.rows[n]
        if upstream in rerun or n not in rerun or not is_joining(row) or not _is_need_resolved(tick, need, condition):
            continue
        if row.name in outdated:
            tick.outdated_additions[run.id].held_back.append((need, condition, row))
        else:
            apply_upstream_result(tick, need, condition, row)


def _reset_resume_points(tick: Tick, graph: RunGraph, rerun: set[int], discarded: set[int]) -> None:
    """Decide which tasks start from nothing when the tasks `again` run again.

    A task resumes only if it is retried: it did not succeed, its work is not `discarded`, and nothing upstream of it
    runs again. Downstream tasks that do not run again now are marked too, because they may be retried later.
    """
    rows = graph.rows
    not_retried = {n for n in rerun if rows[n].state is TaskState.SUCCEEDED or discarded & {n, rows[n].parent}}
    followers = {n for need, n, _ in graph.needs if need in rerun}
    if not graph.are_all_final_tasks(rerun):
        followers |= graph.final_tasks
    downstream = {n for n in _find_downstream(graph, followers, lambda *_: True) if not _always_resumes(rows[n])}
    for n in sorted(not_retried | downstream):
        if not _is_active(rows[n]):
            tick.reset_resume_point(rows[n])


def _always_resumes(row: TaskRow) -> bool:
    is_unfinished = row.kind == TaskKind.WORKFLOW and row.state is not TaskState.SUCCEEDED
    return is_unfinished and parse_policy(row.policy).retry.child == "always_resume"


def _restart_task(tick: Tick, row: TaskRow, *, has_needs: bool) -> None:
    if is_joining(row):
        reset_wait_clock(tick, row)
    elif not has_needs and row.state is TaskState.WAITING:
        start_task(tick, row)


def _is_need_resolved(tick: Tick, need: TaskRow, condition: str | None) -> bool:
    """Tell whether a need has come already: an end, or the items of a map that another one follows."""
    stored_map = tick.state.maps.get(need.ref) if need.state is TaskState.DEFERRED else None
    is_open = stored_map is not None and stored_map.row.size > 0  # else it waits for a person, or for its reader
    return need.state in FINAL_TASK_STATES or (condition == ON_EACH and is_open)


def reopen_run(tick: Tick, run: RunRow) -> None:
    """Let an ended run go on."""
    tick.runs.transition(run, RunTransition.REOPEN)
    if run.site is not None:
        tick.state.sites[run.id] = run.site


def _reactivate_run(tick: Tick, run: RunRow) -> None:
    """Let a run go on that has ended, or was halted."""
    tick.state.affinity_anchors.pop(run.id, None)
    if run.state in FINAL_RUN_STATES:
        run.closing = None  # it may still count a damaged task, which could not tell that it closes
        reopen_run(tick, run)
    if run.on_failure is not None:
        run.on_failure = run.on_failure.removeprefix(HALTED_PREFIX)
    tick.runs.mark_dirty(run)


def _block_final_tasks(run: RunRow, graph: RunGraph, rerun: set[int]) -> set[int]:
    """Let the closing tasks among these wait for all others, unless all others have ended; return them."""
    final_tasks = graph.final_tasks
    unfinished = (n for n, row in graph.rows.items() if row.state not in FINAL_TASK_STATES)
    if run.closing is None and graph.are_all_final_tasks((*rerun, *unfinished)):
        return set()
    unstarted = {
        n
        for n in final_tasks
        if n in rerun or (run.closing is not None and graph.rows[n].state not in FINAL_TASK_STATES)
    }
    run.closing = len(unstarted) or None
    return unstarted & rerun


def _remove_from_run_counts(run: RunRow, rows: Mapping[int, TaskRow], rerun: set[int]) -> None:
    """Take ended tasks out of the counts of their run."""
    if run.state in FINAL_RUN_STATES:  # its counts say nothing of tasks that were opened before
        run.failed = sum(row.has_failed and not row.excused for row in rows.values())
        run.cancelled = sum(row.state in COUNTS_AS_CANCELLED for row in rows.values())
    for row in map(rows.__getitem__, rerun):
        run.unfinished += row.state in FINAL_TASK_STATES
        run.failed -= row.has_failed and not row.excused
        run.cancelled -= row.state in COUNTS_AS_CANCELLED


def find_maps_to_relist(graph: RunGraph, rerun: set[int], respecified: Collection[int]) -> set[int]:
    """Return the tasks that find their items anew if they are maps."""
    relisted = {n for need, n, condition in graph.needs if need in rerun and condition != ON_EACH}
    if not graph.are_all_final_tasks(rerun):
        relisted |= graph.final_tasks & rerun  # the old items would not wait for the work
    relisted |= {row.parent for n in graph.unsuccessful if (row := graph.rows[n]).parent is not None and is_reader(row)}
    return _find_downstream(graph, {*relisted, *respecified}, lambda _, condition: condition == ON_EACH)


def _reopen_maps(
    tick: Tick, graph: RunGraph, rerun: set[int], relisted: set[int], *, skipped: Collection[int],
    partial_maps: Collection[int], discarded: Collection[int],
) -> set[int]:  # fmt: skip
    """Reopen the maps among these tasks, and return the items that run again.

    These are the items that ended badly, or all items if the map succeeded or is among the `discarded` tasks.
    """
    for n in relisted & rerun:
        close_map(tick, graph.rows[n].ref)  # it may wait since an earlier retry
    items: dict[int | None, list[TaskRow]] = defaultdict(list)
    for row in graph.rows.values():
        if row.state in _UNSUCCESSFUL_STATES or row.state is TaskState.SUCCEEDED:
            items[row.parent].append(row)
    found: set[int] = set()
    ended = [graph.rows[n].ref for n in rerun - relisted.union(skipped) if graph.rows[n].state in FINAL_TASK_STATES]
    partly = {n for need, n, condition in graph.needs if need in rerun and condition == ON_EACH}
    # A task that was revised may have been a map before.
    maps = {ref: stored_map for ref, stored_map in _load_maps(tick, ended).items() if is_map(graph.rows[ref.n])}
    for ref, stored_map in maps.items():
        if ref.n in partial_maps and ref.n not in discarded:
            continue
        current = range(stored_map.first, stored_map.first + stored_map.size)  # not those of an earlier list
        reruns_all = ref.n in discarded or (graph.rows[ref.n].state is TaskState.SUCCEEDED and ref.n not in partly)
        found |= {
            row.n for row in items[ref.n] if row.n in current and (reruns_all or row.state in _UNSUCCESSFUL_STATES)
        }
    found |= _find_downstream(graph, found, lambda n, _: graph.rows[n].parent is not None)
    first = {ref.n: stored_map.first for ref, stored_map in maps.items()}
    parents = ((n, graph.rows[n].parent) for n in found | rerun)
    number = Counter(parent for n, parent in parents if parent in first and n >= first[parent])
    for ref, stored_map in maps.items():
        unchanged = [
            row for row in items[ref.n] if row.n >= stored_map.first and row.n not in found and row.n not in rerun
        ]
        reopen_map(tick, stored_map, number[ref.n], sum(map(counts_as_failed, unchanged)))
    return found


def is_map(row: TaskRow) -> bool:
    """Tell whether a task runs once for each of some items."""
    return row.templated and "for_each" in json.loads(row.section)


def _find_downstream(graph: RunGraph, start: set[int], follows: Callable[[int, str | None], bool]) -> set[int]:
    """Return the tasks behind some others, along the edges that count, with those others."""
    followers: dict[int, list[int]] = defaultdict(list)
    for need, n, condition in graph.needs:
        if follows(n, condition):
            followers[need].append(n)
    return find_downstream(start, followers.__getitem__)


def _restore_unresolved_specs(tick: Tick, run: RunRow, rows: Sequence[TaskRow], numbers: Mapping[str, int]) -> None:
    """Open the templates of tasks again that were filled in with ends which may change now."""
    started = [row for row in rows if row.state not in (TaskState.UPSTREAM_FAILED, TaskState.SKIPPED)]
    definition = tick.runs.get_definition(run.digest) if started else None
    if definition is None or _TASK_REFERENCE_PATTERN.search(definition) is None:
        return  # no template of it has an end of another task
    plan = WorkflowDefinition.load_stored(definition).plan(
        json.loads(run.params), run=get_run_context(run), eval_budget=tick.new_evaluation_budget()
    )
    plan = tick.prepare_plan(plan.renumber(numbers), late=True)
    tasks = {task.name: task for task in plan.tasks}
    for row in started:
        task = tasks.get(row.name)
        # A task that had begun when its run was revised keeps its form.
        if task is not None and task.is_unresolved and task.kind == row.kind and "for_each" not in task.section:
            tick.replace_spec(row, task.spec_json, templated=True)


def _reset_task(tick: Tick, row: TaskRow, unmet: int) -> None:
    """Put a task back to its beginning; its last attempt stays readable."""
    if (resolution := build_reopen_alert(row)) is not None:
        tick.alert(resolution)
    if row.attempt and row.ordered_at is not None:
        tick.record_attempt(
            row, _END_TRANSITIONS.get(row.state, Transition.FAIL), row.cause, row.message or "", row.exit_code
        )
    if row.state is TaskState.READY:
        tick.transition(row, Transition.HOLD)
    elif row.state is TaskState.DEFERRED:  # it is idle
        tick.transition(row, Transition.UNDEFER)
    if row.state is not TaskState.WAITING:
        tick.transition(row, Transition.REOPEN)
        reset_wait_clock(tick, row)
    tick.mark_dirty(row)
    for name, value in _INITIAL_FIELDS.items():
        setattr(row, name, value)
    row.unmet = unmet
    clear_wait_state(tick, row)
    announce_expected_datasets(tick, row)
    if has_flag(row.policy, "repeats") and not is_reader(row):
        reset_iterations(tick, row)


_END_TRANSITIONS = {
    TaskState.SUCCEEDED: Transition.SUCCEED,
    TaskState.CANCELLED: Transition.CONFIRM_CANCEL,
    TaskState.EXPIRED: Transition.EXPIRE,
}
_INITIAL_FIELDS = dict.fromkeys(
    (
        "cause", "message", "exit_code", "output", "worker", "boot", "ordered_at", "started_at", "finished_at",
        "ready_at", "due_at", "joined", "excused",
    )
) | {"tries": 0, "requeues": 0}  # fmt: skip
