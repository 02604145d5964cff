"""The successors of finished tasks become ready, are skipped, or fail with them."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from datetime import timedelta
from typing import Any

from warrener.core.errors import Cause, TaskFailed
from warrener.core.ids import TaskRef
from warrener.core.kinds import Kind
from warrener.core.task_states import Move, SkipReason, State
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.joins import BEGAN, CASE, EACH, Fate, Verdict, join, verdict_on
from warrener.workflow.planning.unresolved_spec import Ends, chosen_case, is_wanted, rendered
from warrener.workflow.spec.policy import APPROVED, is_said, policy_of
from warrener_services.scheduler.dispatch.attempt_specs import written
from warrener_services.scheduler.lifecycle.child_runs import begin_child, cancel_child
from warrener_services.scheduler.lifecycle.corrupt_tasks import fail_damaged
from warrener_services.scheduler.lifecycle.maps import begin_items, close_map, end_item, forget_items, map_row, open_map
from warrener_services.scheduler.lifecycle.pausing import release_held
from warrener_services.scheduler.lifecycle.stale_outputs import mark_ended_task
from warrener_services.scheduler.lifecycle.waits import give_token, has_awaited, is_blocked, may_work
from warrener_services.scheduler.state.validation import fault_of
from warrener_services.scheduler.tick.alerts import task_recovered
from warrener_services.scheduler.tick.tick import Tick

ASKS = "it waits for a person: warrener approve"
"""The message of a task that waits to be approved."""
_CLEANUP_RECHECK = timedelta(seconds=1)
_FAILURES = ("failed", "done")
"""The conditions by which a task follows a failure."""


def follow(tick: Tick) -> None:
    """Carry each end of a task in this tick on to its successors, until no task changes any more."""
    while True:
        release_held(tick, stand_in_line)
        begin_items(tick)
        unbegun, tick.unbegun = tick.unbegun, []
        for row in unbegun:
            stand_in_line(tick, row)
        _begin_chains(tick)
        if tick.followed == len(tick.finished) and not tick.opened:
            return
        frontier = tick.finished[tick.followed :]
        tick.followed = len(tick.finished)
        for row in frontier:
            _account(tick, row)
        # The successors of a cancelled task are cancelled with the run, in this tick or one of the next.
        ends = {row.ref: row for row in frontier if row.fanout and (not _is_cancelled(row) or _is_heard(row))}
        for upstream, condition, loaded in _successors(tick, ends):
            row, need = tick.row(loaded), ends[TaskRef(loaded.run, upstream)]
            if row.state is State.SUCCEEDED and may_excuse(row, condition):
                _excuse(tick, need, row)
            if not is_joining(row) or (_is_cancelled(need) and not _hears(row, need)):
                continue
            if condition == EACH and is_followed(tick, need):
                continue  # it was taken in when its first items were there
            if row is not loaded or not fail_damaged(tick, row):
                take_in(tick, need, condition, row)


def _begin_chains(tick: Tick) -> None:
    """Let maps open that follow the items of others, and take in what has ended before its follower was there."""
    opened, tick.opened = {row.ref: row for row in tick.opened}, []
    for upstream, condition, loaded in _successors(tick, opened) if opened else ():
        row = tick.row(loaded)
        if condition == EACH and is_joining(row) and not fail_damaged(tick, row):
            take_in(tick, opened[TaskRef(row.run, upstream)], condition, row)
    behind, tick.behind = tick.behind, []
    for need, row in behind:
        take_in(tick, need, None, row)


def _successors(tick: Tick, ends: Mapping[TaskRef, TaskRow]) -> Iterator[tuple[int, str | None, TaskRow]]:
    """Yield the successors of tasks; the store does not have those that this tick has made, revised or expanded."""
    revised = {ref for ref in ends if ref.run in tick.edges}
    for ref in ends.keys() & tick.next_items.keys() - revised:
        yield from ((ref.n, None, row) for row in tick.next_items[ref])
    yield from tick.tx.tasks.successors(ends.keys() - revised)
    if any(ref.run in tick.expanded for ref in ends):  # it was cancelled at once
        yield from _new_successors(tick, ends)
    for ref in revised:
        yield from ((ref.n, condition, row) for condition, row in tick.edges[ref.run].get(ref.n, ()))


def _new_successors(tick: Tick, ends: Mapping[TaskRef, TaskRow]) -> Iterator[tuple[int, str | None, TaskRow]]:
    found = [
        (upstream, condition, TaskRef(run, n))
        for run, upstream, n, condition in tick.changes.needs
        if run in tick.expanded and TaskRef(run, upstream) in ends
    ]
    stored = tick.tx.tasks.load([ref for _, _, ref in found if tick.recent(ref) is None])
    for upstream, condition, ref in found:
        yield upstream, condition, tick.recent(ref) or stored[ref]


def _is_cancelled(row: TaskRow) -> bool:
    return row.state is State.CANCELLED


def _is_heard(row: TaskRow) -> bool:
    """Tell whether others wait for the end of a cancelled task: clean-ups, or what follows an item."""
    try:
        return row.parent is not None or policy_of(row.policy).cleaned
    except ValueError:
        return True  # a damaged row cannot tell, and its clean-up would wait for ever


def _hears(row: TaskRow, cancelled: TaskRow) -> bool:
    """Tell whether a task waits for the end of a cancelled one.

    A damaged task may be a clean-up that the cancel has spared. A damaged closing task is cancelled like any other.
    """
    if cancelled.parent is not None or is_said(row.policy, "cleans") or fault_of(row) is not None:
        return True
    return is_said(row.policy, "closes") and fault_of(cancelled) is not None


def _account(tick: Tick, row: TaskRow) -> None:
    """Let an end count where it matters besides the successors."""
    if row.parent is not None:
        end_item(tick, row)
    if row.state is State.SUCCEEDED and is_said(row.policy, "recovers"):
        _recover(tick, row)
    its_map = tick.book.maps.get(row.ref)
    if its_map is not None:
        close_map(tick, row.ref)
    if its_map is None or (row.state in (State.SKIPPED, State.UPSTREAM_FAILED) and not its_map.ended_by_items):
        forget_items(tick, row)
    if row.kind == Kind.WORKFLOW and row.state is State.CANCELLED:
        cancel_child(tick, row)
    if row.kind in (Kind.JOB, Kind.STAGE):
        mark_ended_task(tick, row)


def may_excuse(row: TaskRow, condition: str | None) -> bool:
    """Tell whether the success of a task makes up for the failure of one that it follows by this condition."""
    return condition in _FAILURES and is_said(row.policy, "recovers")


def is_joining(row: TaskRow) -> bool:
    """Tell whether the ends of its needs still decide about a task; one that waits for a retry has begun."""
    return row.state is State.WAITING and row.unmet > 0


def is_asking(row: TaskRow) -> bool:
    """Tell whether a task waits to be approved."""
    return row.state is State.DEFERRED and row.message == ASKS


def is_idle(row: TaskRow) -> bool:
    """Tell whether a task is deferred before its work: for a person, for its conditions, or for the cache."""
    return is_asking(row) or is_blocked(row)


def take_in(tick: Tick, need: TaskRow, condition: str | None, row: TaskRow) -> None:
    """Take in the end of one need of a task, which may decide its fate."""
    if condition in (EACH, BEGAN) and is_followed(tick, need):
        verdict = Verdict.KEPT  # it has items, however it ends
    else:
        has_begun = condition != BEGAN or need.has_worked
        verdict = verdict_on(condition, need.state, case_of(need), has_begun=has_begun)
    tick.note(row)
    row.unmet -= 1
    fate, seen = join(policy_of(row.policy).join, Verdict(row.joined or 0), verdict, row.unmet)
    row.joined = int(seen) or None
    if verdict in (Verdict.VOID, Verdict.BROKEN):
        _remember(row, need, condition, verdict)
    if fate is Fate.RUN:
        row.unmet, row.cause, row.message = 0, None, None
        stand_in_line(tick, row)
        if row.ref in tick.overdue:
            tick.overdue[row.ref] = row, need.name
    elif fate is not None:
        tick.move(row, Move.SKIP if fate is Fate.SKIP else Move.UPSTREAM_FAIL)


def is_followed(tick: Tick, row: TaskRow) -> bool:
    """Tell whether a task is a map that has had items, which others may follow one by one."""
    return map_row(tick, row.ref) is not None


def case_of(need: TaskRow) -> str | None:
    """Return the case that a switch has chosen; None for any other task."""
    return json.loads(need.output) if need.kind == Kind.SWITCH and need.output else None


def _remember(row: TaskRow, need: TaskRow, condition: str | None, verdict: Verdict) -> None:
    """Remember why a task may not run: its first broken edge, else its first void one."""
    if verdict is Verdict.BROKEN:
        if row.message is None or row.cause is not None:
            # Of a chain of failures, every task names the first one.
            first = need.message if need.state is State.UPSTREAM_FAILED else None
            row.cause, row.message = None, first or f"it needs {need.name}, which {_became(need.state)}"
    elif row.message is None:
        by_case = need.state is State.SUCCEEDED and (condition or "").startswith(CASE)
        row.cause = SkipReason.CASE if by_case else SkipReason.NEED
        became = "has not begun" if condition == BEGAN else _became(need.state)
        row.message = f"{need.name} has chosen {case_of(need)}" if by_case else f"{need.name} {became}"


def _became(state: State) -> str:
    verb = "is" if state is State.UPSTREAM_FAILED else "was" if state in (State.SKIPPED, State.CANCELLED) else "has"
    return f"{verb} {state.value.replace('_', ' ')}"


def _recover(tick: Tick, handler: TaskRow) -> None:
    """Excuse the failures that a task has made up for."""
    needs = [TaskRef(handler.run, n) for n, condition in tick.tx.tasks.needs_of(handler.ref) if condition in _FAILURES]
    for loaded in tick.tx.tasks.load(needs).values():
        _excuse(tick, tick.row(loaded), handler)


def _excuse(tick: Tick, row: TaskRow, handler: TaskRow) -> None:
    """Excuse the failure of a task, if it failed; whichever of the two ended first."""
    if not row.has_failed or row.excused:
        return
    tick.note(row)
    row.excused = True
    run = tick.runs.get(row.run)
    if run is not None and tick.is_counted(row):
        run.failed -= 1
        tick.alert(task_recovered(row, handler))


def stand_in_line(tick: Tick, row: TaskRow) -> None:
    """Begin a task whose needs are met: decide what was left open for their ends, and make it ready."""
    if is_said(row.policy, "cleans") and row.parent is None and tick.runs.named({row.run})[row.run].rerun_pending:
        tick.note(row)  # the task that it cleans up after may only have been stopped in order to run again
        row.due_at = tick.now + _CLEANUP_RECHECK
        tick.book.look_by(row.due_at)
    elif not row.templated and row.kind != Kind.WORKFLOW:
        _evaluate_and_begin(tick, row)
    elif tick.is_long or not tick.cpu.allows(row):
        tick.note(row)
        row.due_at = tick.now
        tick.book.look_by(tick.now)
    else:
        with tick.cpu.step(row):
            _evaluate_and_begin(tick, row)


def _evaluate_and_begin(tick: Tick, row: TaskRow) -> None:
    if row.templated:
        give_token(tick, row)
        try:
            if not row.tries and not _fill_in(tick, row):  # what was open is decided before the first try
                return
        except TaskFailed as error:
            tick.move(row, Move.FAIL, cause=Cause.TEMPLATE, message=str(error))
            return
    if may_begin(tick, row) and (not row.templated or may_work(tick, row)):
        _begin(tick, row)


def _fill_in(tick: Tick, row: TaskRow) -> bool:
    """Decide what was left open; return whether the task goes on to its work. Raises TaskFailed(TEMPLATE)."""
    packed = json.loads(row.section)
    ends = tick.ends_of(row.run, packed)
    if not is_wanted(packed, ends, work=tick.effort()):
        tick.move(row, Move.SKIP, cause=SkipReason.WHEN, message=f"its condition does not hold: {packed['when']}")
        return False
    has_waited = tick.book.maps.get(row.ref) is not None  # a map that a person retries
    if not has_waited and not has_awaited(tick, row, packed, ends):
        return False
    if "for_each" in packed or row.kind == Kind.SWITCH:
        if has_waited or may_begin(tick, row):
            _decide(tick, row, packed, ends)
        return False
    section = written(row, rendered(packed, ends, attempt=tick.terms.next_attempt(row), work=tick.effort()))
    if not packed.get("attempt"):
        tick.rewrite(row, section, templated=False)
    return True


def _decide(tick: Tick, row: TaskRow, packed: dict[str, Any], ends: Ends) -> None:
    """Begin a task that no worker does itself. Raises TaskFailed(TEMPLATE)."""
    if row.kind == Kind.SWITCH:
        tick.move(row, Move.DECIDE, cause=None, output=json.dumps(chosen_case(packed, ends, work=tick.effort())))
    else:
        open_map(tick, row, packed, ends)


def _begin(tick: Tick, row: TaskRow) -> None:
    if row.kind != Kind.WORKFLOW:
        tick.make_ready(row, Move.NEEDS_MET)
        return
    if row.run in tick.book.paused or tick.room_for(row) < 1:
        tick.note(row)
        row.due_at = None
        tick.held[row.run].append(row)
        return
    try:
        begin_child(tick, row)
    except TaskFailed as error:
        tick.move(row, Move.FAIL, cause=Cause.TEMPLATE, message=str(error))


def may_begin(tick: Tick, row: TaskRow) -> bool:
    """Tell whether a task waits neither for its delay nor for a person; if it does, let it wait.

    A further try waits for neither.
    """
    policy = policy_of(row.policy)
    if policy.delay_s and not _has_waited(tick, row, policy.delay_s):
        return False
    if policy.approve is not None and row.cause != APPROVED and not row.tries:
        timeout = policy.approve.timeout
        tick.move(row, Move.DEFER, message=ASKS, due_at=None if timeout is None else tick.now + timeout)
        return False
    return True


def _has_waited(tick: Tick, row: TaskRow, delay_s: float) -> bool:
    """Let a task wait once it could begin; return whether its delay is over."""
    if row.can_resume or row.ready_at is not None:
        return True  # its first try has begun, or it comes back from its delay
    tick.note(row)
    row.ready_at, row.due_at = tick.now, tick.now + timedelta(seconds=delay_s)
    tick.book.look_by(row.due_at)
    return False
