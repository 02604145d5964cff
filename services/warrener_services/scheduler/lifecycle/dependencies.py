"""Propagates the results of finished tasks to their successors, which then start, are skipped or fail."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from datetime import timedelta
from operator import itemgetter
from typing import Any

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import dump_json
from warrener.model.ids import TaskRef
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import (
    FINAL_TASK_STATES,
    HELPER_ROLES,
    DeferredWaitType,
    SkipReason,
    TaskFlag,
    TaskRole,
    TaskState,
    TaskTransition,
)
from warrener.scheduling.joins import (
    FAILURE_CONDITIONS,
    ON_EACH,
    DependencyVerdict,
    EdgeCondition,
    JoinDecision,
    evaluate_edge,
    evaluate_join,
)
from warrener.workflows.planning.unresolved_spec import (
    TaskResults,
    evaluate_switch,
    evaluate_when,
    has_templates,
    resolve_spec,
)
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.task_specs import get_unresolved_spec
from warrener_services.scheduler.lifecycle.attempts import serialize_spec
from warrener_services.scheduler.lifecycle.commands import release_throttled_tasks, restore_queue_time
from warrener_services.scheduler.lifecycle.environments import (
    check_environment,
    check_helper_environment,
    list_unfinished_builders,
    skip_build,
)
from warrener_services.scheduler.lifecycle.files.linked_items import check_required_results, gather_inputs
from warrener_services.scheduler.lifecycle.files.preparation import apply_helper_result, check_upstream_files
from warrener_services.scheduler.lifecycle.files.temporary_outputs import delete_temporary_outputs
from warrener_services.scheduler.lifecycle.linked_runs import (
    apply_selection,
    check_earlier_result,
    check_item_approval,
    check_selected,
    inherit_awaited_values,
    inherit_start_gate,
    resolve_earlier_alerts,
)
from warrener_services.scheduler.lifecycle.maps import advance_maps, close_map, open_map, record_item_end
from warrener_services.scheduler.lifecycle.python import commit_state, end_history, finish_wait, record_call_end
from warrener_services.scheduler.lifecycle.reuse.input_helpers import apply_answers, send_input_queries
from warrener_services.scheduler.lifecycle.reuse.input_queries import check_input_size
from warrener_services.scheduler.lifecycle.reuse.leases import wake_followers
from warrener_services.scheduler.lifecycle.reuse.lookup import check_cache, iter_looked_up
from warrener_services.scheduler.lifecycle.reuse.results import store_result
from warrener_services.scheduler.lifecycle.waits import assign_defer_token, check_awaits, is_blocked
from warrener_services.scheduler.tick.alerts import build_recovery_alert
from warrener_services.scheduler.tick.tick import Tick


def propagate_to_successors(tick: Tick) -> None:
    """Apply the result of each task that finished in this tick to its successors, until no more tasks change."""
    not_run: list[TaskRow] = []
    while True:
        advance_maps(tick)
        unstarted, tick.maps.unstarted_items = tick.maps.unstarted_items, []
        for row in iter_looked_up(tick, unstarted, lambda row: row):
            start_task(tick, row)
        _start_chained_maps(tick)
        frontier = tick.tasks.take_unpropagated()
        is_settled = not frontier and not tick.maps.opened and not tick.results.freed_work_keys
        # Only then are all tasks known that compete for a run's free slots. What remains is left to its maps.
        if is_settled and not release_throttled_tasks(tick):
            if not (builders := list_unfinished_builders(tick, not_run)):
                send_input_queries(tick)
                return
            for builder in builders:
                review_build(tick, builder)
            not_run = []
        not_run += (row for row in frontier if row.state not in (TaskState.SUCCEEDED, TaskState.CANCELLED))
        for row in frontier:
            _record_task_end(tick, row)
        for row in wake_followers(tick):
            start_task(tick, row)
        delete_temporary_outputs(tick, frontier)
        # The successors of a cancelled task are cancelled with the run, in this tick or a later one. However, the item
        # of a following map may be waiting for a cancelled item.
        finished = {
            row.ref: row
            for row in frontier
            if row.fanout and (row.state is not TaskState.CANCELLED or row.parent is not None)
        }
        successors = [*_iter_successors(tick, finished)]
        for upstream, condition, loaded in iter_looked_up(tick, successors, itemgetter(2)):
            row = tick.tasks.get_current(loaded)
            need = finished[TaskRef(loaded.run, upstream)]
            if row.state is TaskState.SUCCEEDED and can_handle_failure(row, condition):
                _excuse(tick, need, row)
            if not is_joining(row):
                continue
            if condition == ON_EACH and has_map_items(tick, need):
                continue  # This edge was already applied when the map got its items.
            apply_upstream_result(tick, need, condition, row)


def review_build(tick: Tick, builder: TaskRow) -> list[TaskRow]:
    """Skip an unfinished, generated env task if no job needs it any more, and return its jobs."""
    if builder.run in tick.state.runs.expansions:
        return []  # Some of its jobs may not be stored yet.
    jobs = [tick.tasks.get_current(row) for _, _, row in _iter_successors(tick, {builder.ref: builder})]
    for job in jobs:
        _release_if_unneeded(tick, job)
        may_be_recreated = job.state is TaskState.SUCCEEDED and job.policy.has_temporary_outputs
        if job.state not in FINAL_TASK_STATES or may_be_recreated:
            break
    else:
        skip_build(tick, builder)
    return jobs


def _release_if_unneeded(tick: Tick, row: TaskRow) -> None:
    """Decide the join of a job that waits only for its environment, if the job is not going to run."""
    if row.unmet_needs != 1 or not row.templated or not is_joining(row):
        return
    seen = DependencyVerdict(row.join_verdicts or 0)
    decision, _ = evaluate_join(row.policy.join, seen, DependencyVerdict.NEUTRAL, 0)
    if (decision is JoinDecision.RUN and row.spec.when is None) or not list_unfinished_builders(tick, [row]):
        return
    if decision is not JoinDecision.RUN or not _is_known_to_run(tick, row):
        tick.tasks.mark_dirty(row)
        row.unmet_needs = 0
        _apply_join_decision(tick, row, decision)


def _is_known_to_run(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task's `when` is true. If it cannot be evaluated now, that is left to `start_task`."""
    if not tick.cpu.allows(row):
        return False
    with tick.cpu.step(row):
        try:
            spec = get_unresolved_spec(row)
            results = tick.get_upstream_results(row.run, spec)
            return row.spec.gathers_files or evaluate_when(spec, results)
        except TaskFailedError:
            return False


def _start_chained_maps(tick: Tick) -> None:
    """Start the maps that follow a newly started map item by item.

    New items whose upstream item had already finished are also given that item's result.
    """
    opened = {row.ref: row for row in tick.maps.opened}
    tick.maps.opened = []
    for upstream, condition, loaded in _iter_successors(tick, opened) if opened else ():
        row = tick.tasks.get_current(loaded)
        if condition == ON_EACH and is_joining(row):
            apply_upstream_result(tick, opened[TaskRef(row.run, upstream)], condition, row)
    finished_edges, tick.maps.finished_upstream_items = tick.maps.finished_upstream_items, []
    for need, condition, row in finished_edges:
        if is_joining(row):
            apply_upstream_result(tick, need, condition, row)


def _iter_successors(
    tick: Tick, finished: Mapping[TaskRef, TaskRow]
) -> Iterator[tuple[int, EdgeCondition | None, TaskRow]]:
    """Yield the successors of these tasks, including the uncommitted ones that this tick has created."""
    for ref in finished.keys() & tick.maps.following_items.keys():
        yield from ((ref.n, condition, row) for condition, row in tick.maps.following_items[ref])
    stored = [ref for ref, row in finished.items() if row.role is not TaskRole.ITEM or ref not in tick.tasks.new]
    yield from tick.tx.tasks.list_successors(stored)
    if any(ref.run in tick.runs.expanded for ref in finished):  # The run was cancelled in the tick that expanded it.
        yield from _iter_new_successors(tick, finished)


def _iter_new_successors(
    tick: Tick, finished: Mapping[TaskRef, TaskRow]
) -> Iterator[tuple[int, EdgeCondition | None, TaskRow]]:
    found = [
        (upstream, condition, TaskRef(run, n))
        for run, upstream, n, condition in tick.changes.tasks.new_needs
        if run in tick.runs.expanded and TaskRef(run, upstream) in finished
    ]
    stored = tick.tx.tasks.load([ref for _, _, ref in found if tick.tasks.get_changed(ref) is None])
    for upstream, condition, ref in found:
        yield upstream, condition, tick.tasks.get_changed(ref) or stored[ref]


def _record_task_end(tick: Tick, row: TaskRow) -> None:
    """Apply the effects of a finished task on its map, handled failures and the tasks that it helps."""
    store_result(tick, row)
    if row.parent is not None:
        record_item_end(tick, row)
    if row.state is TaskState.SUCCEEDED and row.policy.handles_failure:
        _excuse_handled_failures(tick, row)
    if row.state is TaskState.SKIPPED:
        resolve_earlier_alerts(tick, row)
    close_map(tick, row.ref)
    exception, files = tick.attempts.exceptions.get(row.ref, (None, None))
    if files is not None:
        tick.set_files(row, files.text)
    if row.wait_state.call is not None and (driver := record_call_end(tick, row, exception)) is not None:
        start_task(tick, driver)
    if row.wait_state.call is None and exception:
        tick.update_wait_state(row, exception=dump_json(exception))
    if row.policy.is_workflow_function:
        end_history(tick, row)
    commit_state(tick, row)
    if row.role in HELPER_ROLES and row.state in FINAL_TASK_STATES:
        waiters = apply_helper_result(tick, row)
        if row.role is TaskRole.INPUTS:
            apply_answers(tick, row, waiters)
        for waiter in waiters:
            if waiter.state not in FINAL_TASK_STATES:  # A job fails if its inputs cannot be measured.
                start_task(tick, waiter)


def can_handle_failure(row: TaskRow, condition: EdgeCondition | None) -> bool:
    """Return whether a task is a failure handler, whose success keeps a failed dependency from failing the run."""
    return condition in FAILURE_CONDITIONS and row.policy.handles_failure


def is_joining(row: TaskRow) -> bool:
    """Return whether a task is still waiting for its dependencies, as opposed to a retry delay, for example."""
    return row.state is TaskState.WAITING and row.unmet_needs > 0


def is_idle(row: TaskRow) -> bool:
    """Return whether an unstarted task is deferred for approval, for its `awaits` conditions, or for the cache."""
    return row.wait_type is DeferredWaitType.APPROVAL or is_blocked(row)


def apply_upstream_result(tick: Tick, need: TaskRow, condition: EdgeCondition | None, row: TaskRow) -> None:
    """Apply the result of one dependency to a task, and start, skip or fail the task if that decides its join."""
    if condition == ON_EACH and has_map_items(tick, need):
        # The edge is satisfied once the map has items, whatever the map's result is.
        verdict = DependencyVerdict.SATISFIED
    else:
        verdict = evaluate_edge(condition, need.state, get_chosen_case(need))
    tick.tasks.mark_dirty(row)
    row.unmet_needs -= 1
    decision, seen = evaluate_join(row.policy.join, DependencyVerdict(row.join_verdicts or 0), verdict, row.unmet_needs)
    row.join_verdicts = int(seen) or None
    if verdict in (DependencyVerdict.VOID, DependencyVerdict.NOT_PRODUCED, DependencyVerdict.BROKEN):
        _record_blocking_reason(row, need, condition, verdict)
    if row.policy.reads_temporary_files and need.policy.has_temporary_outputs:
        row.queued_at = need.queued_at  # Otherwise, it could queue up behind all other producers.
    if need.ref in tick.results.changed_outputs:
        tick.results.likely_misses.add(row.ref)
    _apply_join_decision(tick, row, decision)
    if decision is None:
        _release_if_unneeded(tick, row)
    elif row.ref in tick.tasks.overdue:
        tick.tasks.overdue[row.ref] = row, need.name


def _apply_join_decision(tick: Tick, row: TaskRow, decision: JoinDecision | None) -> None:
    may_publish = row.role is TaskRole.PUBLISH and decision in (JoinDecision.RUN, JoinDecision.SKIP)
    if may_publish and not (apply_selection(tick, row) and check_required_results(tick, row)):
        return
    if decision is JoinDecision.RUN:
        row.unmet_needs = 0
        row.cause = None
        row.message = None
        start_task(tick, row)
    elif decision is not None and apply_selection(tick, row):
        tick.transition(row, TaskTransition.SKIP if decision is JoinDecision.SKIP else TaskTransition.UPSTREAM_FAIL)


def has_map_items(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task is a map with an item list, which other maps can follow."""
    return tick.maps.get_row(row.ref) is not None


def get_chosen_case(need: TaskRow) -> str | None:
    """Return the case that a switch task has chosen, or None for any other task."""
    return json.loads(need.output) if need.kind == TaskKind.SWITCH and need.output else None


def _record_blocking_reason(
    row: TaskRow, need: TaskRow, condition: EdgeCondition | None, verdict: DependencyVerdict
) -> None:
    """Store on a task why it may be skipped or fail: its first failed dependency, else its first unmet one."""
    if verdict is DependencyVerdict.BROKEN:
        if row.message is None or row.cause is not None:
            # In a chain of failures, every task names the original failure.
            first = need.message if need.state is TaskState.UPSTREAM_FAILED else None
            row.cause = None
            row.message = first or f"it needs {need.name}, which {_describe_state(need.state)}"
    elif row.message is None:
        by_case = need.state is TaskState.SUCCEEDED and condition is not None and bool(condition.cases)
        row.cause = SkipReason.CASE if by_case else SkipReason.NEED
        outcome = _describe_state(need.state)
        row.message = f"{need.name} selected the case {get_chosen_case(need)}" if by_case else f"{need.name} {outcome}"


def _describe_state(state: TaskState) -> str:
    if state is TaskState.UPSTREAM_FAILED:
        return "did not run because of an upstream failure"
    verb = "was" if state in (TaskState.SKIPPED, TaskState.CANCELLED) else "has"
    return f"{verb} {state.value}"


def _excuse_handled_failures(tick: Tick, handler: TaskRow) -> None:
    """Mark the failed dependencies of a successful failure handler as handled, so that they do not fail the run."""
    needs = [
        TaskRef(handler.run, n)
        for n, condition in tick.tx.tasks.list_needs(handler.ref)
        if condition in FAILURE_CONDITIONS
    ]
    for loaded in tick.tx.tasks.load(needs).values():
        _excuse(tick, tick.tasks.get_current(loaded), handler)


def _excuse(tick: Tick, row: TaskRow, handler: TaskRow) -> None:
    """Mark a failed task as handled, so that it does not fail its run. Its handler may finish before or after it."""
    if not row.has_failed or row.excused:
        return
    tick.tasks.mark_dirty(row)
    row.excused = True
    run = tick.runs.get_for_update(row.run)
    if run is not None and tick.tasks.is_counted(row):
        run.failed -= 1
        tick.alert(build_recovery_alert(row, handler))


def start_task(tick: Tick, row: TaskRow) -> None:
    """Start a task whose dependencies are met: evaluate its conditions and templates, and make it ready."""
    if not row.templated:
        _evaluate_and_start(tick, row)
    elif not tick.cpu.allows(row):
        tick.set_timer(row, tick.now)
    else:
        with tick.cpu.step(row):
            _evaluate_and_start(tick, row)


def _evaluate_and_start(tick: Tick, row: TaskRow) -> None:
    if not apply_selection(tick, row) or not (row.templated or check_selected(tick, row)):
        return
    if row.templated:
        assign_defer_token(tick, row)
        try:
            # Conditions and templates are evaluated before the first try only.
            if not (check_environment(tick, row) if row.tries else _resolve_spec(tick, row)):
                return
        except TaskFailedError as error:
            tick.fail(row, FailureCause.TEMPLATE, str(error))
            return
    if (
        check_earlier_result(tick, row)
        and check_item_approval(tick, row)
        and check_delay_and_approval(tick, row)
        and (not row.templated or check_cache(tick, row))
        and check_upstream_files(tick, row)
        and check_helper_environment(tick, row)
        and (not row.templated or check_input_size(tick, row))
    ):
        _enqueue_task(tick, row)


def _resolve_spec(tick: Tick, row: TaskRow) -> bool:
    """Evaluate a task's `when`, `awaits` and templates, and return whether it should now be queued.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if a template cannot be rendered.
    """
    inherit_awaited_values(tick, row)
    if row.spec.gathers_files and not gather_inputs(tick, row):
        return False
    unresolved_spec = get_unresolved_spec(row)
    # The cache lookup, which comes next, renders the spec and reports its errors.
    is_rendered_later = row.spec.cache is not None and not row.policy.has_start_gate
    needs_results = not is_rendered_later or row.spec.awaits or row.spec.when is not None or row.for_each
    results = tick.get_upstream_results(row.run, unresolved_spec) if needs_results else {}
    if not evaluate_when(unresolved_spec, results):
        tick.transition(
            row,
            TaskTransition.SKIP,
            cause=SkipReason.WHEN,
            message=f"its `when` condition is false: {unresolved_spec['when']}",
        )
        return False
    if not (
        check_selected(tick, row) and check_environment(tick, row) and check_awaits(tick, row, unresolved_spec, results)
    ):
        return False
    if row.for_each or row.kind == TaskKind.SWITCH:
        if check_delay_and_approval(tick, row) and check_upstream_files(tick, row):
            _start_workerless_task(tick, row, unresolved_spec, results)
        return False
    if is_rendered_later or (unresolved_spec.get("attempt") and not has_templates(unresolved_spec)):
        return True  # The spec is built later, and rendering it now would find no further errors.
    spec = serialize_spec(
        row,
        resolve_spec(
            unresolved_spec,
            results,
            attempt=row.visible_attempt + 1,
        ),
    )
    if not unresolved_spec.get("attempt"):
        tick.tasks.replace_spec(row, spec, templated=False)
    return True


def _start_workerless_task(tick: Tick, row: TaskRow, unresolved_spec: Mapping[str, Any], results: TaskResults) -> None:
    """Start a switch or a map, which the scheduler runs without a worker.

    Raises:
        TaskFailedError: With cause `TEMPLATE`, if a template cannot be rendered.
    """
    resolve_earlier_alerts(tick, row)
    if row.kind == TaskKind.SWITCH:
        tick.transition(
            row,
            TaskTransition.RESOLVE,
            cause=None,
            output=json.dumps(evaluate_switch(unresolved_spec, results)),
        )
    else:
        open_map(tick, row, unresolved_spec, results)


def _enqueue_task(tick: Tick, row: TaskRow) -> None:
    if row.kind == TaskKind.DRIVER:
        due_at = tick.now + tick.config.get_lease(row)
        tick.transition(
            row, TaskTransition.DEFER, wait_type=DeferredWaitType.DRIVER, started_at=tick.now, due_at=due_at
        )
    elif row.kind == TaskKind.WAIT:
        finish_wait(tick, row)
    else:
        waiting_since = row.wait_state.first_lookup_at  # Waiting for another task's result must not cost it its place.
        queued_at = row.queued_at or waiting_since
        tick.make_ready(row, TaskTransition.NEEDS_MET)
        restore_queue_time(tick, row, waiting_since, queued_at)


def check_delay_and_approval(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task may proceed, or else make it wait for its start delay or for manual approval.

    A retry waits for neither.
    """
    policy = row.policy
    if not policy.has_start_gate:
        return True
    if not inherit_start_gate(tick, row):
        return False
    if TaskFlag.PASSED_GATE in row.flags or row.attempt:
        return True
    if policy.delay_s and not _check_delay(tick, row, policy.delay_s):
        return False
    if policy.approve is not None:
        timeout = policy.approve.timeout
        question = row.spec.body.get("question") if row.kind == TaskKind.WAIT else None
        tick.transition(
            row,
            TaskTransition.DEFER,
            wait_type=DeferredWaitType.APPROVAL,
            message=question or "it is waiting for approval: warrener tasks approve",
            due_at=None if timeout is None else tick.now + timeout,
        )
        return False
    tick.tasks.set_flag(row, TaskFlag.PASSED_GATE)
    return True


def approve_task(tick: Tick, row: TaskRow) -> None:
    """Start a task that was waiting for approval."""
    tick.tasks.set_flag(row, TaskFlag.PASSED_GATE)
    tick.transition(row, TaskTransition.UNDEFER, message=None, due_at=None)
    start_task(tick, row)


def _check_delay(tick: Tick, row: TaskRow, delay_s: float) -> bool:
    """Return whether a task's start delay has passed, and begin the delay if it has not begun yet."""
    if row.ready_at is not None:
        return True  # The delay has just ended.
    tick.tasks.mark_dirty(row)
    row.ready_at = tick.now
    row.due_at = tick.now + timedelta(seconds=delay_s)
    tick.state.schedule_poll(row.due_at)
    return False
