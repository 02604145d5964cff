"""Lets the tasks of a linked run take over what the earlier runs of its chain have done.

A finished task never starts again. Resuming and rerunning start a *linked run*, which continues the latest run of a
*chain*. Before one of its tasks starts, it finds its *predecessor*: the latest task of the same name that an earlier
run has got to. They do the same work if their keys match. Both keys come from `compute_work_key`, whether or not the
task is cached. Any dependency may stand for a side effect, so the keys also say which execution has produced each
upstream result. `resolve` then treats a predecessor's result like a cached one, for which a worker checks the files.

    the predecessor                                      a task that does the same work
    has succeeded                                        gets its result
    has failed, and that was allowed or handled          gets its failure
    has failed otherwise, or was cancelled               runs, with its checkpoint and its approval

Some changes leave a *doubt* whether uncached work still holds: new software, or a new version of a file that is not
declared, such as a renewed token. The gateway asks about those that it can see. For any other, the run is cancelled
with that question, unless a user has chosen to keep the work.

Any other task goes on to the result cache as usual. A `finally` task gets only a success, and only if no regular task
has run since. If a user has chosen to repeat the finished work, no uncached task before that run is a predecessor.

A user can select tasks (`RerunMode`). They are *forced*: they neither reuse anything nor take a cached result. Unless
the mode is `only`, so are the tasks downstream. The other tasks keep their results, and do not run if they have none.

The calls of a workflow function are matched by their signatures instead, because their names depend on their order. The
driver says which of them follow a call that has run again.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import NamedTuple

from warrener.core.errors import FailureCause, TaskFailedError
from warrener.formats.json_utils import Json, dump_json, is_same_json
from warrener.messages.files import parse_task_files
from warrener.model.ids import RunId, TaskRef
from warrener.model.run_states import RerunMode, RunState
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import HELPER_ROLES, SkipReason, TaskFlag, TaskRole, TaskState, TaskTransition
from warrener.scheduling.wait_state import CacheHit
from warrener.sdk.encoding import is_pickled_output
from warrener.sdk.state_encryption import hash_variable
from warrener.workflows.planning.default_cache import is_incoming_stage
from warrener.workflows.planning.map_items import has_reader
from warrener.workflows.source_digests import list_sources
from warrener_services.control_plane.cache.cache_keys import (
    WorkKey,
    compute_work_key,
    match_fingerprint_form,
    render_cached_spec,
)
from warrener_services.control_plane.cache.resolve import (
    CHANGED_OUTPUTS_REASON,
    Examine,
    Execute,
    Resolution,
    Work,
    explain_miss,
    resolve,
)
from warrener_services.control_plane.db.rows.cleanups import list_cleanup_calls
from warrener_services.control_plane.db.rows.results import ResultCacheEntryRow
from warrener_services.control_plane.db.rows.runs import RunRow
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.runs.finished_work import list_cached_before_work
from warrener_services.control_plane.runs.task_specs import get_unresolved_spec
from warrener_services.scheduler.lifecycle.dependency_graph import get_dependency_graph, get_item_needs
from warrener_services.scheduler.lifecycle.environments import pin_environment
from warrener_services.scheduler.lifecycle.reuse.cached_tasks import get_pickle_scope, get_result_ticket
from warrener_services.scheduler.lifecycle.reuse.input_queries import request_input_digests
from warrener_services.scheduler.lifecycle.sites import pin_like_run
from warrener_services.scheduler.lifecycle.waits import succeed_from_cache
from warrener_services.scheduler.state.runs import EarlierRun
from warrener_services.scheduler.tick.alerts import build_rerun_alert
from warrener_services.scheduler.tick.tasks import DependencyResult
from warrener_services.scheduler.tick.tick import Tick

_SOFTWARE_FIELDS = ("environment", "python", "modules")


class _History(NamedTuple):
    """What the earlier runs of a chain say about a task.

    Attributes:
        rows: Its earlier rows, newest first. They end at its predecessor, or at the run that `selected_by` names.
        predecessor: The latest of them that has a result of its own, or has started.
        selected_by: A run since then, or the task's own run, in which a user has named the task.
    """

    rows: list[TaskRow]
    predecessor: TaskRow | None = None
    selected_by: RunRow | None = None


# ── What a user has selected ────────────────────────────────────────────────────────────────────────────────


def apply_selection(tick: Tick, row: TaskRow) -> bool:
    """Force a task if a user has selected it, or end it if a user has skipped it. Return whether it must go on."""
    if (history := _find_history(tick, row)) is None or TaskFlag.FORCED in row.flags:
        return True
    run = tick.runs.read(row.run)
    selected_by = history.selected_by
    earlier = history.predecessor
    follows_selection = run.rerun_mode in (RerunMode.FROM, RerunMode.SKIP) and not row.policy.is_dynamic
    if selected_by is not None or (follows_selection and _has_forced_dependency(tick, row)):
        tick.tasks.set_flag(row, TaskFlag.FORCED)
        _resolve_failure_alert(tick, history)
    if selected_by is not None and selected_by.rerun_mode == RerunMode.SKIP:
        override_result(tick, row, selected_by.skip_output)
        return False
    if TaskFlag.FORCED in row.flags or earlier is None or TaskFlag.OVERRIDDEN not in earlier.flags:
        return True
    if not _has_same_definition(tick, row, earlier):
        return True  # The edit may have made the override unnecessary.
    override_result(tick, row, earlier.output)
    return False


def override_result(tick: Tick, row: TaskRow, output: str | None) -> None:
    """End a waiting task on a user's request: as succeeded with an `output` in JSON, or else as skipped."""
    tick.tasks.set_flag(row, TaskFlag.OVERRIDDEN)
    if output is None:
        tick.transition(row, TaskTransition.SKIP, cause=SkipReason.REQUESTED, message="a user skipped it")
    else:
        tick.transition(row, TaskTransition.RESOLVE, cause=None, message=None, output=output)


def check_selected(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task may go on. It fails instead if it has no result, and a user has selected other tasks."""
    run = tick.runs.read(row.run)
    if run.rerun_mode is None or TaskFlag.FORCED in row.flags or row.policy.is_dynamic or not _is_reusable(row):
        return True
    if run.repeats_work or (history := _find_history(tick, row)) is None:
        return True
    earlier = history.predecessor
    if earlier is not None and earlier.state is TaskState.SUCCEEDED:
        return True
    if earlier is not None and earlier.has_failed:
        if row.for_each or _is_final_failure(tick, earlier):
            return True
        _inherit_failure(tick, row, earlier)
        return False
    is_new_or_item = not history.rows or row.parent is not None  # An item may be for a new file, for example.
    may_run = is_new_or_item and run.rerun_mode != RerunMode.ONLY
    if row.for_each and not may_run:
        may_run = _may_have_forced_items(tick, row)
    if not may_run:
        _leave_out(tick, row)
    return may_run


def _may_have_forced_items(tick: Tick, row: TaskRow) -> bool:
    run = tick.runs.read(row.run)
    graph = get_dependency_graph(tick, row.run)
    selected = {graph.numbers.get(name.partition("[")[0]) for name in run.selected_names}
    upstream = [] if run.rerun_mode == RerunMode.ONLY else graph.list_upstream(row.n)
    return row.n in selected or any(task.n in selected for task in upstream)


def _leave_out(tick: Tick, row: TaskRow) -> None:
    """Fail a task that has not run, and its run, even if the task is allowed to fail."""
    tick.tasks.set_flag(row, TaskFlag.NOT_REPEATED)
    message = f"it has no result, and was not selected; to run it, use `warrener rerun {row.run}`"
    tick.fail(row, FailureCause.REJECTED, message)
    row.excused = None
    if (run := tick.runs.get_for_update(row.run)) is not None:
        run.outcome = RunState.FAILED


def _has_forced_dependency(tick: Tick, row: TaskRow) -> bool:
    return any(result.is_forced for _, result in _iter_dependencies(tick, row))


# ── What a task takes over ──────────────────────────────────────────────────────────────────────────────────


def check_earlier_result(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task must go on. Otherwise it has got an earlier result, or waits for a check of its inputs."""
    if row.cache_miss is not None or TaskFlag.FORCED in row.flags or (history := _find_history(tick, row)) is None:
        return True
    earlier = history.predecessor
    if row.kind == TaskKind.ENV and earlier is not None:
        pin_environment(tick, row, earlier)
    try:
        if earlier is not None and _can_stand_for(tick, row, earlier) and not _check_predecessor(tick, row, earlier):
            return False
    except TaskFailedError:
        return True  # The task reports the error in its templates when it starts.
    _resolve_failure_alert(tick, history)
    return True


def select_plain_items(tick: Tick, rows: Sequence[TaskRow]) -> dict[int, CacheHit | None]:
    """Return those of some future items of a cached map for which the chain adds nothing to the cache.

    Such an item has no predecessor, or one that has simply succeeded. The result has the hit that it would take over.
    """
    run = tick.runs.read(rows[0].run)
    map_task = tick.tasks.find(run.id, rows[0].parent)
    if run.rerun_mode is not None or map_task is None or map_task.policy.approve is not None:
        return {}
    for earlier_run, numbers, _ in _list_earlier_runs(tick, run):  # Read the earlier rows together.
        tick.tasks.find_all(earlier_run.id, (numbers[row.name] for row in rows if row.name in numbers))
    plain: dict[int, CacheHit | None] = {}
    for row in rows:
        history = _find_history(tick, row)
        if history is None or history.selected_by is not None or any(other.has_failed for other in history.rows):
            continue
        earlier = history.predecessor
        if earlier is None:
            plain[row.n] = None
        elif _has_simply_succeeded(earlier) and pin_like_run(tick, row, tick.runs.read(earlier.run)):
            plain[row.n] = _build_hit(earlier)
    return plain


def _has_simply_succeeded(row: TaskRow) -> bool:
    return row.state is TaskState.SUCCEEDED and not row.flags & (TaskFlag.OVERRIDDEN | TaskFlag.TEMPORARY_DELETED)


def inherit_start_gate(tick: Tick, row: TaskRow) -> bool:
    """Keep a task from waiting again for an approval or a delay that the same work has passed in an earlier run.

    Returns:
        Whether the task may go on to its gate. Otherwise it waits for a check of its files.
    """
    if row.flags & (TaskFlag.FORCED | TaskFlag.PASSED_GATE) or (earlier := _find_passed_gate(tick, row)) is None:
        return True
    if tick.runs.read(row.run).rerun_mode != RerunMode.ONLY and not _is_same_work(tick, row, earlier):
        return True
    if row.policy.approve is not None and row.for_each:  # Its items have the files. See `check_item_approval`.
        since = earlier.wait_state.inherited_approval_at or _get_start_time(tick, earlier)
        tick.update_wait_state(row, inherited_approval_at=since)
    elif row.policy.approve is not None:
        change = _find_source_change(tick, row, earlier, _get_start_time(tick, earlier))
        if change is None:
            return False
        if change:
            _record_difference(tick, row, change)
            return True
    tick.tasks.set_flag(row, TaskFlag.PASSED_GATE)
    return True


def _find_passed_gate(tick: Tick, row: TaskRow) -> TaskRow | None:
    """Return the latest earlier row of a task that has passed the same gate, and has not used that up."""
    history = _find_history(tick, row)
    for earlier in history.rows if history else ():
        if TaskFlag.FORCED not in earlier.flags and tick.runs.read(earlier.run).rerun_mode == RerunMode.ONLY:
            continue  # It has passed the gate unchecked, so an older row says what was approved.
        is_used_up = earlier.state is TaskState.SUCCEEDED and not row.for_each and row.kind != TaskKind.SWITCH
        has_same_gate = (earlier.policy.approve, earlier.policy.delay_s) == (row.policy.approve, row.policy.delay_s)
        if TaskFlag.PASSED_GATE in earlier.flags and not is_used_up and has_same_gate:
            return earlier
    return None


def check_item_approval(tick: Tick, row: TaskRow) -> bool:
    """Make an item need an approval of its own, if its map has kept one that was given for other work.

    Returns:
        Whether the task may go on to its gate. Otherwise it waits for a check of its files.
    """
    if row.parent is None or row.policy.approve is not None or tick.runs.read(row.run).continues is None:
        return True
    map_task = tick.tasks.find(row.run, row.parent)
    if map_task is None or (approved_at := map_task.wait_state.inherited_approval_at) is None:
        return True
    if (history := _find_history(tick, row)) is None:
        return True
    earlier = history.predecessor
    change: str | None
    if earlier is not None and (earlier.state is TaskState.SUCCEEDED or not _is_same_work(tick, row, earlier)):
        change = row.cache_miss or "it differs from the work that was approved"
    elif not history.rows and has_reader(map_task.for_each):
        change = "it may have been added since the map was approved"
    else:
        since = max([approved_at, *(other.dispatched_at for other in history.rows if other.dispatched_at)])
        change = _find_source_change(tick, row, earlier or row, since)
    if change:
        row.policy = row.policy.model_copy(update={"approve": map_task.policy.approve})
        tick.tasks.replace_spec(row, row.spec, templated=row.templated)  # The policy is written with it.
        _record_difference(tick, row, change)
    return change is not None


def _find_source_change(tick: Tick, row: TaskRow, earlier: TaskRow, since: datetime) -> str | None:
    """Say which source file of a task has changed since a time, if any. Return None if the task must wait for that."""
    state = row.wait_state
    if state.input_change or state.is_uncacheable:
        return state.input_change or "its inputs could not be examined"
    if state.input_change is not None or row.kind not in (TaskKind.JOB, TaskKind.STAGE):
        return ""
    try:
        body = _render(tick, row)
    except TaskFailedError:
        return ""  # The task reports the error in its templates when it starts.
    if row.kind == TaskKind.STAGE:  # Only a stage task that has succeeded records what it has read.
        return "its source files may have changed" if list_sources(body) else ""
    if earlier.attempt:  # The check of the inputs would otherwise pin the run to any site.
        pin_like_run(tick, row, tick.runs.read(earlier.run))
    request_input_digests(tick, row, body, changed_since=since)
    return None


def _get_start_time(tick: Tick, row: TaskRow) -> datetime:
    """Return a time at which a task had not read any of its files yet."""
    return row.dispatched_at or tick.runs.read(row.run).accepted_at


def inherit_awaited_values(tick: Tick, row: TaskRow) -> None:
    """Keep a task from waiting again for what it has received in an earlier run.

    Files are checked again unless the task has succeeded, because it may have consumed them in that case.
    """
    conditions = row.spec.awaits
    if not conditions or row.wait_state.last_await or TaskFlag.FORCED in row.flags:
        return
    history = _find_history(tick, row)
    awaits_files = any("file" in condition for condition in conditions)
    for earlier in history.rows if history else ():
        state = earlier.wait_state
        if state.last_await and state.last_await.is_met and (earlier.state is TaskState.SUCCEEDED or not awaits_files):
            tick.update_wait_state(row, last_await=state.last_await, awaited=state.awaited)
            return


def _check_predecessor(tick: Tick, row: TaskRow, earlier: TaskRow) -> bool:
    """Give a task what its predecessor has left, and return whether the task must go on."""
    if TaskFlag.OVERRIDDEN in earlier.flags:
        return True
    if earlier.state is TaskState.SUCCEEDED:
        return _check_success(tick, row, earlier)
    is_final = _is_final_failure(tick, earlier)
    if is_final and tick.runs.read(row.run).rerun_mode == RerunMode.ONLY:
        _inherit_failure(tick, row, earlier)
        return False
    call = row.wait_state.call
    if call is not None and earlier.state is TaskState.FAILED and _is_same_work(tick, row, earlier):
        tick.update_wait_state(row, call=replace(call, repeats=earlier.state))
    body = _render(tick, row)
    if (is_final or body.get("checkpoint") is not None) and _is_same_work(tick, row, earlier):
        is_at_same_site = earlier.attempt > 0 and pin_like_run(tick, row, tick.runs.read(earlier.run))
        has_read_files = row.kind == TaskKind.JOB and earlier.attempt > 0
        change = _find_source_change(tick, row, earlier, _get_start_time(tick, earlier)) if has_read_files else ""
        if change is None:
            return False
        if change:
            _record_difference(tick, row, change)
        elif is_final:
            _inherit_failure(tick, row, earlier)
            return False
        elif is_at_same_site:
            tick.update_wait_state(row, checkpoint_owner=earlier.wait_state.checkpoint_owner or earlier.ref)
    if TaskFlag.FORCED in earlier.flags:  # The user's request for a new result is still open.
        tick.tasks.set_flag(row, TaskFlag.FORCED)
    return True


def _check_success(tick: Tick, row: TaskRow, earlier: TaskRow) -> bool:
    """Give a task the result of its predecessor if that still holds, and return whether the task must go on."""
    body = _render(tick, row)
    reads_live_state = row.kind == TaskKind.WAIT and (body.get("state") or row.wait_state.last_await)
    if row.wait_state.is_uncacheable or (row.policy.is_dynamic and reads_live_state):
        return True
    is_checked = tick.runs.read(row.run).rerun_mode != RerunMode.ONLY
    resolution = _resolve_against(tick, row, earlier) if is_checked else None
    reason = resolution.reason if isinstance(resolution, Execute) else ""
    if is_pickled_output(earlier.output) and get_pickle_scope(tick, row.run) != get_pickle_scope(tick, earlier.run):
        reason = "its result is a pickle from another worker pool"  # A linked run keeps the owner.
    if not reason and earlier.files and not pin_like_run(tick, row, tick.runs.read(earlier.run)):
        reason = f"the files of run {earlier.run} are at another site"
    call = row.wait_state.call
    if reason:
        if call is not None and reason == CHANGED_OUTPUTS_REASON:  # It only restores its files.
            tick.update_wait_state(row, call=replace(call, repeats=earlier.state))
        _record_difference(tick, row, reason)
        return True
    if isinstance(resolution, Examine):
        request_input_digests(tick, row, body, earlier=earlier, has_side_effects=_has_side_effects(tick, row, earlier))
    elif call is not None and call.lost_file and row.kind != TaskKind.WAIT:
        tick.update_wait_state(row, call=replace(call, repeats=earlier.state))
        _record_difference(tick, row, f"{call.lost_file} was changed or deleted")
        return True
    elif (doubt := _find_doubt(tick, row, earlier) if is_checked else "") and not _has_side_effects(tick, row, earlier):
        _record_difference(tick, row, doubt)
        return True
    elif doubt and tick.runs.read(row.run).repeats_work is None:
        _ask_user(tick, row, earlier, doubt)
    else:
        if TaskFlag.TEMPORARY_DELETED in earlier.flags:
            tick.tasks.set_flag(row, TaskFlag.TEMPORARY_DELETED)
        is_announced = _has_same_definition(tick, row, earlier)
        succeed_from_cache(tick, row, _build_hit(earlier), is_announced=is_announced)
    return False


def _has_side_effects(tick: Tick, row: TaskRow, earlier: TaskRow) -> bool:
    """Return whether a task's predecessor is uncached, or comes before uncached work that a user wants to keep."""
    runs = _list_earlier_runs(tick, tick.runs.read(row.run))
    return earlier.spec.cache is None or any(earlier.n in one.kept for one in runs if one.run.id == earlier.run)


def _find_doubt(tick: Tick, row: TaskRow, earlier: TaskRow) -> str:
    """Name a change after which the result of a task's predecessor may or may not hold, or return nothing."""
    call = row.wait_state.call
    if call is not None and call.changed_input:
        return f"{call.changed_input} changed"
    if row.wait_state.input_doubt or earlier.spec.cache is not None or row.kind != TaskKind.JOB:
        return row.wait_state.input_doubt
    if _get_software(_render(tick, row)) == _get_software(_render(tick, earlier)):
        return ""
    key = _compute_key(tick, row, like=earlier, keeps_software=True)
    return "" if key.digest == _compute_key(tick, row, like=earlier).digest else "the environment changed"


def _get_software(body: Mapping[str, Json]) -> dict[str, Json]:
    return {name: body[name] for name in _SOFTWARE_FIELDS if name in body}


def _ask_user(tick: Tick, row: TaskRow, earlier: TaskRow, doubt: str) -> None:
    """Cancel a run with a question. A failure would not do, because a workflow function could catch it."""
    tick.update_wait_state(row, input_doubt=doubt, undecided=earlier.ref)
    if (run := tick.runs.get_for_update(row.run)) is not None and not run.halted:
        run.halted = True
        tick.runs.mark_dirty(run)
        question = f"{doubt} since {row.name} finished; to keep or repeat that work, use `warrener rerun {run.id}`"
        tick.add_command(run.id, "cancel", question, None)


def _record_difference(tick: Tick, row: TaskRow, reason: str) -> None:
    tick.tasks.mark_dirty(row)
    row.cache_miss = reason
    if row.policy.has_start_gate:  # The inputs may change again while the task waits.
        tick.update_wait_state(row, inputs=None)


def _inherit_failure(tick: Tick, row: TaskRow, earlier: TaskRow) -> None:
    tick.tasks.set_flag(row, TaskFlag.NOT_REPEATED)
    tick.update_wait_state(row, cache_hit=replace(_build_hit(earlier), output="", files=None))
    message = f"it failed in run {earlier.run}, and was not repeated: {earlier.message}"
    tick.fail(row, earlier.cause, message, exit_code=earlier.exit_code)


def _build_hit(earlier: TaskRow) -> CacheHit:
    producer = {"run": earlier.run, "n": earlier.n, "attempt": earlier.attempt}
    hit = earlier.wait_state.cache_hit or CacheHit("", producer, get_result_ticket(earlier), "")
    return replace(hit, output=earlier.output or "null", files=earlier.files, message=f"reused from run {earlier.run}")


def resolve_earlier_alerts(tick: Tick, row: TaskRow) -> None:
    """Resolve the alerts of a task's earlier failures, if it goes on without `check_earlier_result`."""
    if TaskFlag.FORCED not in row.flags and (history := _find_history(tick, row)) is not None:
        _resolve_failure_alert(tick, history)


def _resolve_failure_alert(tick: Tick, history: _History) -> None:
    for earlier in history.rows:
        has_alerted = earlier.has_failed and not earlier.excused and TaskFlag.NOT_REPEATED not in earlier.flags
        if has_alerted and (alert := build_rerun_alert(earlier)) is not None:
            tick.alert(alert)


def _is_reusable(row: TaskRow) -> bool:
    """Return whether an earlier result can stand for a task. The others are cheap, or belong to each run."""
    is_per_run = row.policy.is_finally or row.policy.is_workflow_function or row.role is TaskRole.PUBLISH
    return row.kind not in (TaskKind.ENV, TaskKind.SWITCH) and not is_per_run


def _can_stand_for(tick: Tick, row: TaskRow, earlier: TaskRow) -> bool:
    """Return whether a task may take anything over. A `finally` task keeps a success until a regular task runs."""
    if not row.policy.is_finally:
        return _is_reusable(row)
    if earlier.state is not TaskState.SUCCEEDED or row.kind in (TaskKind.ENV, TaskKind.SWITCH):
        return False
    chain = [row.run, *(other.run.id for other in _list_earlier_runs(tick, tick.runs.read(row.run)))]
    return not any(_has_run_regular_task(tick, run) for run in chain[: chain.index(earlier.run)])


def _has_run_regular_task(tick: Tick, run: RunId) -> bool:
    """Return whether a run has executed anything that `finally` tasks may have to clean up after."""
    known = tick.tasks.has_run_regular_task
    if run not in known:
        graph = get_dependency_graph(tick, run)
        ignored = {*graph.final_tasks, *graph.publishers}
        known[run] = tick.tx.tasks.has_attempts(run, ignored)
    return known[run]


def _is_final_failure(tick: Tick, row: TaskRow) -> bool:
    """Return whether a task's failure is a result that its run has accepted: allowed, handled or tolerated."""
    if not row.has_failed or not row.excused or row.policy.is_dynamic:
        return False
    map_task = tick.tasks.find(row.run, row.parent)
    return map_task is None or map_task.state is TaskState.SUCCEEDED or bool(map_task.excused)


# ── Finding the predecessor ─────────────────────────────────────────────────────────────────────────────────


def _find_history(tick: Tick, row: TaskRow) -> _History | None:
    """Return the history of an unstarted task of a linked run, or None for any other task."""
    run = tick.runs.read(row.run)
    if run.continues is None or row.attempt or row.role in HELPER_ROLES or row.role is TaskRole.READER:
        return None
    selected_by = run if _is_selected(run, row) else None
    call = row.wait_state.call
    if call is not None and not call.may_reuse:
        return _History([], selected_by=selected_by)
    rows: list[TaskRow] = []
    repeats_work = run.repeats_work
    for earlier_run, numbers, _ in _list_earlier_runs(tick, run):
        earlier = tick.tasks.find(earlier_run.id, numbers.get(row.name if call is None else call.signature))
        if earlier is not None and (undecided := earlier.wait_state.undecided):
            earlier = tick.tasks.find(undecided.run, undecided.n)
        if earlier is not None and earlier.kind == row.kind:
            rows.append(earlier)
            if _is_predecessor(earlier, earlier_run):
                is_void = repeats_work and _is_uncached(earlier) and TaskFlag.OVERRIDDEN not in earlier.flags
                return _History(rows, None if selected_by or is_void else earlier, selected_by)
        repeats_work = repeats_work or earlier_run.repeats_work
        if selected_by is None and _is_selected(earlier_run, row):
            selected_by = earlier_run
    return _History(rows, selected_by=selected_by)


def _is_uncached(row: TaskRow) -> bool:
    return row.spec.cache is None or bool(parse_task_files(row.files).unclear_input)


def _is_selected(run: RunRow, row: TaskRow) -> bool:
    """Return whether a user has named a task, or the map to which it belongs, when they started a run."""
    if row.name in run.selected_names:
        return True
    map_name = row.policy.group if row.policy.is_dynamic else row.history_name
    return run.rerun_mode != RerunMode.SKIP and map_name in run.selected_names


def _is_predecessor(row: TaskRow, run: RunRow) -> bool:
    if TaskFlag.NOT_REPEATED in row.flags:
        return False
    if run.rerun_mode == RerunMode.ONLY and TaskFlag.CACHE_HIT in row.flags:
        return False  # It has kept its result unchecked, so its own spec and dependencies say nothing about that.
    has_own_failure = row.has_failed and row.cause != FailureCause.ENV  # A failed build says nothing about the job.
    return row.has_executed or has_own_failure or bool(row.flags & (TaskFlag.FORCED | TaskFlag.OVERRIDDEN))


def _list_earlier_runs(tick: Tick, run: RunRow) -> list[EarlierRun]:
    """Return the runs from which a linked run can take over work, newest first."""
    known = tick.state.runs.earlier_runs
    if run.id not in known:
        known[run.id] = [*_iter_earlier_runs(tick, run)]
    return known[run.id]


def _iter_earlier_runs(tick: Tick, run: RunRow) -> Iterator[EarlierRun]:
    later = run
    keeps_work = run.repeats_work is False
    while later.continues is not None and (earlier := tick.tx.runs.load([later.continues]).get(later.continues)):
        kept = frozenset(row.n for row in list_cached_before_work(tick.tx, earlier.id)) if keeps_work else frozenset()
        driver = tick.tasks.find(earlier.id, 0)
        if driver is None or not driver.policy.is_workflow_function:
            yield EarlierRun(earlier, tick.tx.tasks.get_all_numbers(earlier.id), kept)
        else:
            if driver.name in later.selected_names:
                return
            rows = tick.tx.tasks.list_top_level(earlier.id)
            # Like `finally` tasks, the calls that have cleaned up after a failure belong to their run.
            own = set() if earlier.state == RunState.SUCCEEDED else {row.n for row in list_cleanup_calls(driver, rows)}
            reusable = (row for row in rows if row.n not in own)
            keys = {row.wait_state.call.signature if row.wait_state.call else row.name: row.n for row in reusable}
            yield EarlierRun(earlier, keys, kept)
            if any(row.attempt for row in rows if row.policy.is_dynamic and row.n not in own):
                return  # The calls of older runs may depend on side effects that these have replaced.
        later = earlier


# ── Comparing a task with its predecessor ───────────────────────────────────────────────────────────────────


def _has_same_definition(tick: Tick, row: TaskRow, earlier: TaskRow) -> bool:
    run = tick.runs.read(row.run)
    earlier_run = tick.runs.read(earlier.run)
    return run.digest == earlier_run.digest and is_same_json(run.params, earlier_run.params)


def _is_same_work(tick: Tick, row: TaskRow, earlier: TaskRow) -> bool:
    """Return whether two tasks have the same spec and the same upstream results. Their files are not compared."""
    until = earlier.dispatched_at or earlier.finished_at
    if row.for_each or earlier.for_each or row.kind == TaskKind.SWITCH:  # These have no key.
        return row.spec == earlier.spec and _list_upstream(tick, row) == _list_upstream(tick, earlier, until)
    try:
        return _compute_key(tick, row, like=earlier).digest == _compute_key(tick, earlier, until).digest
    except TaskFailedError:
        return False


def _resolve_against(tick: Tick, row: TaskRow, earlier: TaskRow) -> Resolution:
    """Decide about a task as if the result of its predecessor were the only one in the cache."""
    if earlier.for_each:
        return Execute("it was a map")
    input_digest = parse_task_files(earlier.files).input_digest
    before = _compute_key(tick, earlier, until=earlier.dispatched_at or earlier.finished_at)
    key = _compute_key(tick, row, like=earlier, keeps_software=_has_side_effects(tick, row, earlier))
    key = key._replace(reads_files=bool(input_digest))
    scope = get_pickle_scope(tick, row.run)
    result = ResultCacheEntryRow(
        key=before.add_inputs(input_digest),
        project=earlier.project,
        workflow=earlier.workflow,
        task=earlier.name,
        run=earlier.run,
        n=earlier.n,
        ticket=get_result_ticket(earlier),
        at=earlier.finished_at or tick.now,
        output=earlier.output or "null",
        parts=dump_json(before.parts),
        files=earlier.files,
        owner=scope.owner,
        pool=scope.pool,
        work_key=before.digest,
    )
    inputs = row.wait_state.inputs
    resolution = resolve(Work(key, scope), inputs, [result] if before.digest == key.digest else [], tick.now)
    if isinstance(resolution, Execute) and not resolution.reason:
        return Execute(explain_miss(key, inputs, result))
    return resolution


def _render(tick: Tick, row: TaskRow) -> Mapping[str, Json]:
    if not (spec := get_unresolved_spec(row)):
        return row.spec.fields
    with tick.cpu.step(row):
        return render_cached_spec(spec, tick.get_upstream_results(row.run, spec))


def _compute_key(
    tick: Tick,
    row: TaskRow,
    until: datetime | None = None,
    *,
    like: TaskRow | None = None,
    keeps_software: bool = False,
) -> WorkKey:
    """Return the key that a task would have if it were cached, in the form in which a task `like` it has its own.

    `until` is that of `_list_upstream`. With `keeps_software`, the key has the environment of that other task.
    """
    spec = get_unresolved_spec(row) or {"task": row.name, "kind": row.kind, "known": {}}
    own = spec.get("data", {}).get("cache", {})
    cache = {"key": own.get("key", "auto"), "version": own.get("version", 1), "scope": "project"}
    body = _render(tick, row)
    if like is not None and row.policy.is_dynamic:
        body = match_fingerprint_form(body, _render(tick, like))
    if like is not None and keeps_software:
        body = {name: value for name, value in body.items() if name not in _SOFTWARE_FIELDS}
        body |= _get_software(_render(tick, like))
    if row.policy.is_dynamic and "env" in body:  # Whether a variable was stored encrypted makes no difference.
        body = {**body, "env": {name: hash_variable(v, body.get("directory", "")) for name, v in body["env"].items()}}
    return compute_work_key(
        {**spec, "data": {"cache": cache}},
        body,
        tick.get_upstream_results(row.run, spec) if row.templated else {},
        tick.runs.read(row.run),
        upstream={} if row.policy.is_dynamic else _list_upstream(tick, row, until),
        claims=tick.config.keys.claims,
    )


def _list_upstream(tick: Tick, row: TaskRow, until: datetime | None = None) -> dict[str, list[str]]:
    """Return a ticket for the result of each dependency, by name. It is empty unless that had ended by `until`."""
    tickets: dict[str, list[str]] = {}
    for name, result in _iter_dependencies(tick, row):
        has_ended = result.finished_at is not None and (until is None or result.finished_at <= until)
        tickets.setdefault(name, []).append(result.ticket if has_ended else "")
    return tickets


def _iter_dependencies(tick: Tick, row: TaskRow) -> Iterator[tuple[str, DependencyResult]]:
    """Yield the name and the result of each dependency of a task, or of each upstream item that an item needs.

    The dependencies of a switch or a skipped task count too. So do all ancestors of a stage task, because no digest
    covers the upstream outputs that it copies.
    """
    top = TaskRef(row.run, row.n if row.parent is None else row.parent)
    graph = get_dependency_graph(tick, row.run)
    position = None if row.parent is None else row.n - _list_item_numbers(tick, top).start
    pending = [(top.n, position)]
    seen: set[tuple[int, int | None]] = set()
    while pending:
        n, index = pending.pop()
        needed = {} if index is None else graph.list_needed_items(n, index, partial(get_item_needs, tick, row.run))
        for task in tick.tasks.find_all(row.run, graph.needs.get(n, ())):
            items = _list_item_numbers(tick, task.ref) if task.for_each else range(0)
            for item_index in needed.get(task.n, [None]):
                if (task.n, item_index) in seen or task.kind == TaskKind.ENV:
                    continue
                seen.add((task.n, item_index))
                has_item = item_index is not None and item_index < len(items)
                source = (tick.tasks.find(row.run, items[item_index or 0]) if has_item else None) or task
                yield task.name, _get_result(tick, source)
                if row.kind == TaskKind.STAGE or not _has_worked(source, has_items=bool(items)):
                    pending.append((task.n, item_index))


def _has_worked(row: TaskRow, *, has_items: bool) -> bool:
    return row.kind != TaskKind.SWITCH and row.state is not TaskState.SKIPPED and (has_items or not row.for_each)


def _list_item_numbers(tick: Tick, ref: TaskRef) -> range:
    items = tick.maps.get_row(ref)
    return range(0) if items is None else range(items.first, items.first + items.created)


def _get_result(tick: Tick, row: TaskRow) -> DependencyResult:
    key = row.ref, row.finished_at
    if key not in tick.tasks.results:
        items = tick.tasks.find_all(row.run, _list_item_numbers(tick, row.ref)) if row.for_each else []
        tasks = [row, *items]
        tick.tasks.results[key] = DependencyResult(
            ticket=hashlib.sha256(dump_json(sorted(map(_get_ticket, tasks))).encode()).hexdigest(),
            finished_at=_get_last_end(tasks),
            is_forced=any(TaskFlag.FORCED in task.flags for task in tasks),
        )
    return tick.tasks.results[key]


def _get_last_end(rows: Iterable[TaskRow]) -> datetime | None:
    times = [row.finished_at for row in rows]
    return None if None in times else max(time for time in times if time is not None)


def _get_ticket(row: TaskRow) -> str:
    """Return a text that identifies a task's own work, without that of its items."""
    if row.state is TaskState.SKIPPED or row.kind in (TaskKind.SWITCH, TaskKind.ENV):
        return ""
    if TaskFlag.OVERRIDDEN in row.flags:
        return f"overridden with {row.output}"
    if row.for_each or row.state is TaskState.UPSTREAM_FAILED:
        return row.state
    if row.kind == TaskKind.STAGE and row.files and is_incoming_stage(row.spec.fields):
        return parse_task_files(row.files).output_digest
    hit = row.wait_state.cache_hit
    return get_result_ticket(row) if hit is None else hit.ticket
