"""Runs that work for a task of another run: a workflow within a workflow."""

from __future__ import annotations

import json
from datetime import timedelta

from warrener.core.errors import Cause, InvalidWorkflow, TaskFailed
from warrener.core.ids import TaskRef, new_run_id
from warrener.core.json_utils import compact
from warrener.core.kinds import MAX_OUTPUT_BYTES
from warrener.core.run_states import FINAL, RunState
from warrener.core.task_states import Move, State
from warrener.db.rows.commands import EVERYTHING, Intent, What, Wish
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.messages.submissions import RunRequest
from warrener.scheduling.ordering import DEFAULT_PRIORITY
from warrener.scheduling.retries import next_delay
from warrener.workflow.planning.definition import MOST_WITHIN, Definition
from warrener.workflow.planning.revision import has_grown_from
from warrener.workflow.planning.submission import Planner, facts_of, make_run
from warrener.workflow.spec.policy import is_said, policy_of
from warrener_services.scheduler.dispatch.attempt_specs import next_body, policy_for
from warrener_services.scheduler.handlers.submissions import expand
from warrener_services.scheduler.lifecycle.corrupt_tasks import fail_damaged
from warrener_services.scheduler.lifecycle.datasets import succeed
from warrener_services.scheduler.lifecycle.expansion import is_large
from warrener_services.scheduler.lifecycle.loops import begins_again
from warrener_services.scheduler.tick.tick import Tick

_A_RUN, _A_TASK = 1_500_000, 50_000
"""The cost of writing a run and a task, as numbers of characters that are looked through in the same time."""
_AGAIN = "the task that it works for runs again"
_CHECK_AGAIN = timedelta(seconds=1)
_BEGIN_AGAIN = frozenset({RunState.FAILED, RunState.CANCELLED})
_GOING_ON = frozenset({RunState.ACCEPTED, RunState.RUNNING})


def begin_child(tick: Tick, row: TaskRow) -> None:
    """Start the inner run of a task. A retry of the same work resumes the previous inner run.

    Raises:
        TaskFailed: The inner run cannot be planned.
    """
    loaded = tick.tx.runs.child_of(row.ref)
    before = None if loaded is None else tick.runs.fresh(loaded)
    resumes = policy_of(row.policy).retry.child != "fresh"
    if before is None:
        _start_new(tick, row)
    elif row.can_resume and before.state in _GOING_ON:
        _defer(tick, row, before)  # an operator has already retried it
    elif _going_child(tick, row) is not None and not (row.can_resume and before.state in FINAL):
        # An operator has restarted the previous run. It has to end first, or its cleanup could hit the new run.
        _cancel(tick, before, _AGAIN)
        tick.note(row)
        row.due_at = tick.now + _CHECK_AGAIN
    elif not row.can_resume:
        _start_new(tick, row, before)
    elif before.state in _BEGIN_AGAIN and resumes and _does_the_same(tick, row, before):
        _request(tick, before, "retry", _AGAIN)
        if _priority(tick, row) not in (None, before.priority):
            pass_urgency_down(tick, row)
        _defer(tick, row, before)
    elif before.state == RunState.SUCCEEDED and (row.tries or _does_the_same(tick, row, before)):
        # An operator has repaired it. It may be one iteration of a loop, so it ends the task in the usual way.
        _defer(tick, row, before)
        end_parent(tick, before)
    else:
        _start_new(tick, row, before)


def _defer(tick: Tick, row: TaskRow, child: RunRow) -> None:
    """Start an attempt of a task that consists of waiting for an inner run."""
    timeout_s = policy_of(policy_for(tick, row)).timeout_s
    due_at = None if timeout_s is None else tick.now + timedelta(seconds=timeout_s)
    tick.move(
        row, Move.DEFER, cause=None, message=_works(child), due_at=due_at, attempt=row.attempt + 1,
        ordered_at=tick.now, started_at=tick.now,
    )  # fmt: skip


def _priority(tick: Tick, row: TaskRow) -> int | None:
    """Return the priority of the run that works for a task; None if the tasks there keep their own."""
    parent = tick.runs.named({row.run})[row.run]
    priority = (policy_of(row.policy).own or row).priority
    return None if parent.priority is None and priority == DEFAULT_PRIORITY else priority


def pass_urgency_down(tick: Tick, row: TaskRow, *, with_priority: bool = True) -> None:
    """Have the run that works for a task take the present priority and deadline of that task."""
    if (child := _going_child(tick, row)) is not None:
        detail = compact({"priority": _priority(tick, row)} if with_priority else {})
        tick.changes.wanted.append(Wish(child.id, "change", tick.now, "the task that it works for has changed", detail))
        tick.book.look_by(tick.now)


def on_parent_due(tick: Tick, row: TaskRow) -> None:
    """Handle a due task that has an inner run: its end was postponed, or its timeout is over.

    After a timeout the inner run is cancelled, and the task fails when that run has ended.
    """
    loaded = tick.tx.runs.child_of(row.ref)
    assert loaded is not None, "its time began with that run"
    child = tick.runs.fresh(loaded)
    if child.state == RunState.SUCCEEDED and not tick.cpu.allows(row):
        return  # it stays due
    tick.note(row)
    row.due_at, row.message = None, _works(child)  # due tasks are read without their messages
    if child.state == RunState.SUCCEEDED:
        end_parent(tick, child)
        return
    timeout_s = policy_of(policy_for(tick, row)).timeout_s
    if timeout_s is None or row.ordered_at is None:
        return  # an operator restarted the inner run while the end of the task was postponed
    if (timeout_at := row.ordered_at + timedelta(seconds=timeout_s)) > tick.now:
        row.due_at = timeout_at
        return
    _cancel(tick, child, "the task that it works for has timed out")
    if row.cause != Cause.CANCELLED:
        row.cause = Cause.TIMEOUT


def _does_the_same(tick: Tick, row: TaskRow, before: RunRow) -> bool:
    """Tell whether an earlier run did what the task says now, or what a person has made of that since.

    Raises TaskFailed(TEMPLATE).
    """
    body = json.loads(next_body(tick, row))
    has_same_params = json.loads(before.params) == body.get("params", {})
    if has_same_params and _began_as(tick, before, _definition_for(tick, row, body["name"])):
        return True
    done = tick.tx.intents.interventions(before.id)
    return any(one.problem is None and '"digest"' in (one.detail or "") for one in done)


def _began_as(tick: Tick, run: RunRow, definition: Definition) -> bool:
    """Return whether a run has a definition, apart from the tasks that its own tasks have added."""
    if definition.digest == run.digest:
        return True
    now = tick.runs.definition(run.digest)
    return now is not None and has_grown_from(json.loads(now), definition.definition)


def _definition_for(tick: Tick, row: TaskRow, workflow: str) -> Definition:
    """Return the definition for the inner run of a task. Raises TaskFailed(TEMPLATE)."""
    parent = tick.runs.get(row.run)
    text = None if parent is None else tick.runs.definition(parent.digest)
    if parent is None or text is None:
        raise TaskFailed(Cause.TEMPLATE, f"task '{row.name}': the definition of its run is gone")
    task = row.name.partition("[")[0]
    try:
        return Definition.accepted(text).inner(
            task, workflow, json.loads(parent.params), facts_of(parent), tick.effort()
        )
    except InvalidWorkflow as error:
        raise TaskFailed(Cause.TEMPLATE, f"task '{row.name}': {error}") from error


def _works(child: RunRow) -> str:
    """Return the message of a task while this run works for it."""
    return f"run {child.id}"


def _start_new(tick: Tick, row: TaskRow, before: RunRow | None = None) -> None:
    body = json.loads(next_body(tick, row))
    definition, parent = _definition_for(tick, row, body["name"]), tick.runs[row.run]
    request = RunRequest(key="child", params=body.get("params", {}), priority=_priority(tick, row))
    child = make_run(
        parent.owner, definition, request, now=tick.now, shards=tick.terms.shards, rng=tick.terms.rng,
        project=parent.project,
    )  # fmt: skip
    child.shard = parent.shard  # one scheduler has both
    if before is not None:  # the latest inner run of a task is the one with the greatest id
        child.accepted_at = max(tick.now, before.accepted_at + timedelta(milliseconds=2))
    child.id = new_run_id(child.accepted_at, parent.shard, tick.terms.rng)
    child.key, child.parent, child.parent_n = child.id, row.run, row.n
    child.logical_time, child.task_class = parent.logical_time, policy_of(row.policy).task_class or None
    child.retry_class = policy_of(row.policy).retry_class
    planner = Planner(definition)
    try:
        plan = tick.fitted(planner.plan(child, request.params))
    except InvalidWorkflow as error:
        raise TaskFailed(Cause.TEMPLATE, f"task '{row.name}': {error}") from error
    finally:
        tick.deciding += planner.done
    tick.deciding += _A_RUN + _A_TASK * len(plan.tasks)
    if (most := _beside(tick, row) * len(plan.tasks)) > MOST_WITHIN:
        says = f"with as many within each item around it, the run would have {most:,} tasks"
        raise TaskFailed(Cause.TEMPLATE, f"task '{row.name}': {says}; {MOST_WITHIN:,} are taken at most")
    tick.runs.define(definition)
    tick.runs.add(child)
    if policy_of(row.policy).own is not None:
        tick.changes.wanted.append(Wish(child.id, "lend", tick.now))
    _defer(tick, row, child)  # first, because the inner tasks share the slot that this task takes
    if is_large(plan):
        tick.runs.grow(child)
    else:
        expand(tick, child, plan)


def _beside(tick: Tick, row: TaskRow) -> int:
    """Return how many runs there would be like that of a task, if every item of the maps around it had as many."""
    number, at = 1, row
    while True:
        if at.parent is not None:
            ref = TaskRef(at.run, at.parent)
            one = tick.book.maps.get(ref)
            number *= max(1, one.row.size if one is not None else tick.tx.maps.load([ref])[ref].size)
        run = tick.runs.get(at.run)
        if run is None or run.works_for is None or number > MOST_WITHIN:
            return number
        above = tick.tx.tasks.load([run.works_for])
        at = tick.row(*above.values())


def end_parent(tick: Tick, child: RunRow) -> None:
    """Let a task end with the run that worked for it, or try again as its retry rule allows."""
    ref = child.works_for
    assert ref is not None
    row = tick.recent(ref) or tick.tx.tasks.load([ref]).get(ref)
    if row is None or row.state is not State.DEFERRED or row.message != _works(child):
        return  # by now, another run works for it
    # Like any other task, it succeeds if its work was done before the cancel took effect.
    is_done = child.state == RunState.SUCCEEDED and not is_said(row.policy, "repeats")
    if row.cause == Cause.CANCELLED and not is_done:
        tick.move(row, Move.CANCEL, message=f"its run {child.id} was cancelled with it")
        return
    if fail_damaged(tick, row):
        return
    if child.state == RunState.SUCCEEDED:
        _succeed_parent(tick, row, child)
        return
    cause, how = Cause.ERROR, "was cancelled" if child.state == RunState.CANCELLED else "has failed"
    if row.cause == Cause.TIMEOUT:
        cause, how = Cause.TIMEOUT, "took longer than the timeout of this task, and was cancelled"
    message = f"its run {child.id} {how}"
    delay = next_delay(policy_of(row.policy).retry, row.tries + 1, cause, tick.terms.rng)
    if delay is None:
        tick.move(row, Move.FAIL, cause=cause, message=message, tries=row.tries + 1)
    else:
        tick.retry(row, delay, cause, message, None, worker=None)


def _succeed_parent(tick: Tick, row: TaskRow, child: RunRow) -> None:
    """Apply the result of an inner run. Many can end at once, so the CPU budget may leave this to `on_parent_due`."""
    has_templates = is_said(row.policy, "repeats") or is_said(row.policy, "dispatched")
    if has_templates and not tick.cpu.allows(row):
        tick.note(row)
        row.due_at = tick.now
        return
    with tick.cpu.step(row):
        output = _outputs(tick, child)
        if not begins_again(tick, row, output):
            succeed(tick, row, Move.DECIDE, cause=None, message=None, output=output)


def _outputs(tick: Tick, child: RunRow) -> str:
    """Return the outputs of a child's tasks by name, unless they are too long together, and its id."""
    if tick.tx.tasks.output_length(child.id) > MAX_OUTPUT_BYTES:
        return compact({"run": child.id})  # none of it is read
    rows = {row.ref: row for row in tick.tx.tasks.of_run(child.id, folded=True)}
    rows |= {row.ref: row for row in tick.finished if row.run == child.id and row.parent is None}
    numbers = {row.name: row.n for row in rows.values() if row.state is State.SUCCEEDED}
    try:
        ends = tick.ends_of(child.id, {"ends": numbers})
    except TaskFailed:  # those of a map alone are too long
        return compact({"run": child.id})
    text = compact({"run": child.id, "outputs": {name: end["output"] for name, end in ends.items()}})
    return text if len(text) <= MAX_OUTPUT_BYTES else compact({"run": child.id})


def stop_child(tick: Tick, row: TaskRow, reason: str | None, *, everything: bool = False) -> bool:
    """Cancel the run that works for a task, which ends with that run; return False if none does."""
    child = _going_child(tick, row)
    if child is not None:
        _cancel(tick, child, reason, EVERYTHING if everything else None)
        tick.note(row)
        row.cause, row.message = Cause.CANCELLED, _works(child)
    return child is not None


def halt_child(tick: Tick, row: TaskRow, reason: str | None) -> None:
    """Let the inner run of a task start nothing new, for `on_failure: stop`. The task is not tried again."""
    if row.cause != Cause.CANCELLED and (child := _going_child(tick, row)) is not None:
        _request(tick, child, "halt", reason)
        tick.note(row)
        row.cause, row.message = Cause.CANCELLED, _works(child)


def resume_child(tick: Tick, row: TaskRow) -> None:
    """End the pause of a task's inner run, because the run of the task is being cancelled and has to end."""
    child = _going_child(tick, row)
    if child is not None and (child.paused_at is not None or "pause" in _pending(tick, child)):
        _request(tick, child, "resume", "its parent run was cancelled")


def cancel_child(tick: Tick, row: TaskRow) -> None:
    """Cancel what still works for a task that was cancelled."""
    if (child := _going_child(tick, row)) is not None:
        _cancel(tick, child, None)


def _going_child(tick: Tick, row: TaskRow) -> RunRow | None:
    """Return the run that works for a task, or is about to; the store lacks one that began in this tick."""
    for new in tick.runs.new.values():
        if new.works_for == row.ref and new.state not in FINAL:
            return new
    loaded = tick.tx.runs.child_of(row.ref)
    child = None if loaded is None else tick.runs.fresh(loaded)
    return child if child is not None and (child.state not in FINAL or "retry" in _pending(tick, child)) else None


def _pending(tick: Tick, child: RunRow) -> list[What]:
    """Return the kinds of the commands for a run that have not been carried out yet, oldest first."""
    stored = [one for one in tick.tx.intents.of_run(child.id) if one.id not in tick.changes.done]
    wanted: list[Intent | Wish] = [*stored, *tick.changes.wanted]
    return [one.what for one in wanted if one.run == child.id]


def _cancel(tick: Tick, child: RunRow, reason: str | None, detail: str | None = None) -> None:
    """Cancel an inner run, unless this would only repeat a cancel that it already has."""
    pending = _pending(tick, child)
    is_cancelled = pending[-1] == "cancel" if pending else child.state == RunState.CANCELLING
    if detail is not None or not is_cancelled:
        _request(tick, child, "cancel", reason or "the task that it works for was cancelled", detail)


def _request(tick: Tick, child: RunRow, what: What, reason: str | None, detail: str | None = None) -> None:
    tick.changes.wanted.append(Wish(child.id, what, tick.now, reason, detail))
    tick.book.look_by(tick.now)
