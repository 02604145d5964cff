"""The intents of people for runs, and what came of them."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from warrener.core.errors import Cause
from warrener.core.field_types import storable
from warrener.core.ids import RunId, TaskRef
from warrener.core.json_utils import compact
from warrener.core.kinds import Kind
from warrener.core.run_states import FINAL, RunMove, RunState
from warrener.core.task_states import FINAL as FINAL_TASKS
from warrener.core.task_states import IN_FLIGHT, Move, SkipReason, State, move
from warrener.db.rows.commands import BY_OPERATOR, EVERYTHING, REOPENING, Intent, Intervention, Wish, operator_cancel
from warrener.db.rows.runs import RunRow
from warrener.db.rows.tasks import TaskRow
from warrener.events.topics import ANSWER
from warrener.messages.submissions import CancelRuns
from warrener.workflow.planning.unresolved_spec import cases_of
from warrener.workflow.run_throttle import works_within
from warrener.workflow.spec.policy import APPROVED, is_said, is_teardown
from warrener_services.scheduler.dispatch.limits import reline
from warrener_services.scheduler.lifecycle import admission
from warrener_services.scheduler.lifecycle.cancellation import cancel_task
from warrener_services.scheduler.lifecycle.child_runs import halt_child, resume_child
from warrener_services.scheduler.lifecycle.corrupt_tasks import fail_damaged
from warrener_services.scheduler.lifecycle.expansion import LARGE_TASKS
from warrener_services.scheduler.lifecycle.pausing import begin_pause, end_pause, go_on, let_go, pause, resume
from warrener_services.scheduler.lifecycle.priority_inheritance import lend
from warrener_services.scheduler.lifecycle.rerun import (
    Course,
    Unfit,
    course_of,
    fresh_maps,
    refuse_busy,
    refuse_gone,
    refuse_replaced,
    reopen,
    with_maps,
)
from warrener_services.scheduler.lifecycle.revision import (
    grown_by,
    refuse_large,
    remove_outdated_tasks,
    revise,
    revise_unstarted,
    take_new_form,
)
from warrener_services.scheduler.lifecycle.run_completion import close
from warrener_services.scheduler.lifecycle.successors import is_asking, is_idle, stand_in_line
from warrener_services.scheduler.state.scheduler_state import Book
from warrener_services.scheduler.tick.tick import Tick

AT_ONCE = 1_000
"""How many tasks of a run a tick cancels, besides those in the book."""
_WITHDRAWN = "the run was cancelled before it could go on"

_OF_ENDS = frozenset({"retry", "rerun", "skip", "change", "add"})
"""Wishes that may open ended tasks again: what follows of the ends of this tick has to come first."""


def on_intent(tick: Tick, intent: Intent) -> bool:
    """Carry out an intent, as far as the run's state allows; return whether nothing of the intent is left."""
    run = tick.runs.get(intent.run)
    if run is None:
        return True
    if _has_to_be_stored(tick, run, intent):
        tick.book.look_by(tick.now)
        return False
    if intent.what in _OF_ENDS and tick.finished:
        close(tick)
    if intent.what in REOPENING and run.is_over:
        return _restart(tick, run, intent)
    if run.previous_state is not None and intent.what in _OF_ENDS:
        return _continue_restart(tick, run, intent)
    return _begin(tick, run, intent)


def _restart(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Restart an ended run at once if it is admitted, and queue it otherwise."""
    admission.queue_restart(tick, run)
    if run.previous_state is None:
        return _begin(tick, run, intent)
    if admission.is_admitted(tick, run):
        done = _begin_admitted(tick, run, intent)
    elif run.is_over:
        _keep(tick, intent, "a newer run with its `concurrency` key has superseded it")
        done = True
    elif problem := _dry_run(tick, run, intent):
        tick.runs.unqueue(run)
        _keep(tick, intent, problem)
        done = True
    else:
        return _defer(tick, intent)
    if run.is_over:
        tick.runs.ended.append(run)  # it returns the slots that it was given
    return done


def _continue_restart(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Handle an intent for a run that is queued to restart. Such intents take effect after admission, in order."""
    if run.blocked is not False:
        if (priority := json.loads(intent.detail or "{}").get("priority")) is not None:
            run.queue_priority = priority
        return _defer(tick, intent)
    if any(one.deferred and one.id < intent.id for one in tick.tx.intents.of_run(run.id)):
        return False
    done = _begin_admitted(tick, run, intent)
    if run.is_over:
        tick.runs.stay_ended(run)
    return done


def _begin_admitted(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Carry out an intent on a run whose restart was admitted. A pause from the time in the queue stays in effect."""
    was_paused = run.paused_at is not None
    tick.runs.unqueue(run)
    done = _begin(tick, run, intent)
    if was_paused and run.id in tick.book.growths:
        tick.changes.wanted.append(Wish(run.id, "pause", tick.now))  # the last part ends the pause
    elif run.reopens and run.id not in tick.book.growths:
        end_pause(tick, run)
    return done


def _defer(tick: Tick, intent: Intent) -> bool:
    tick.deferred[intent.id] = True
    tick.book.look_by(tick.now)  # later intents for the run had to wait for this one
    return False


def _dry_run(tick: Tick, run: RunRow, intent: Intent) -> str | None:
    """Return why a restart would be refused, so that its sender learns this now and not after the wait."""
    if intent.what == "retry":
        return "the run has succeeded" if run.previous_state == RunState.SUCCEEDED else None
    if run.tasks > LARGE_TASKS or any(one.id == run.id for one in tick.runs.ended):
        return None  # it would take too long, or the store does not have the end of the run yet
    scratch = Tick(Book(epochs=tick.book.epochs), tick.terms, tick.tx, tick.now)
    scratch.doing = tick.doing
    on_stored = scratch.runs.get(run.id)
    if on_stored is not None:
        carry_out(scratch, on_stored, intent)
    tick.planning += scratch.planning
    tick.deciding += scratch.deciding
    return next((one.problem for one in scratch.changes.interventions if one.problem), None)


def _begin(tick: Tick, run: RunRow, intent: Intent) -> bool:
    if _goes_on_in_parts(run, intent):
        begin_pause(tick, run)  # so that nothing of it begins until all parts are written
        tick.runs.grow(run, intent)
        return False
    return carry_out(tick, run, intent)


def _has_to_be_stored(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Tell whether the store has to know first what this tick has done: the tasks of the run, or which go on again."""
    if intent.what == "cancel":
        return run.id in tick.edges or run.id in tick.changes.pardoned
    return run.id in tick.edges or run.id in tick.expanded


def _goes_on_in_parts(run: RunRow, intent: Intent) -> bool:
    is_large = run.state in FINAL and run.tasks > LARGE_TASKS
    return is_large and intent.what in REOPENING and "digest" not in json.loads(intent.detail or "{}")


def carry_out(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Do what a person wants of a run, and keep what came of it; return whether nothing of the intent is left."""
    problem = None
    try:
        if not _ACTS[intent.what](tick, run, intent):
            return False
    except Unfit as error:
        problem = storable(str(error))  # it may repeat what somebody has sent
    remove_outdated_tasks(tick, run)
    if intent.what == "rerun":
        tick.runs.set_rerun_pending(run, is_pending=False)
    if intent.what not in ("release", "reline", "lend", "admit"):
        _keep(tick, intent, problem)
    return True


def _keep(tick: Tick, intent: Intent, problem: str | None) -> None:
    tick.changes.interventions.append(
        Intervention(intent.run, intent.what, tick.now, intent.who, intent.reason, intent.detail, problem)
    )


def cancel_runs(tick: Tick, message: CancelRuns) -> None:
    """Cancel runs of the owner who asks; runs of other shards get an intent for their schedulers."""
    found = tick.tx.runs.load(message.runs)
    for run in found.values():
        if run.owner == message.owner and tick.book.owns(run.shard):
            detail = operator_cancel(run)
            waits = tick.full or run.reopens or run.previous_state is not None or run.rerun_pending
            if waits or not cancel_run(tick, run.id, message.reason, detail):
                tick.changes.wanted.append(Wish(run.id, "cancel", tick.now, message.reason, detail))
                tick.book.look_at = tick.now
        elif run.owner == message.owner:
            tick.changes.wanted.append(Wish(run.id, "cancel", tick.now, message.reason, operator_cancel(run)))
            tick.out.wake(run.shard)


def cancel_run(tick: Tick, run_id: RunId, reason: str | None = None, detail: str | None = None) -> bool:
    """Cancel the unfinished tasks of a run, a bounded number at a time.

    Args:
        tick: The current tick.
        run_id: The run to cancel.
        reason: The message that the cancelled tasks get.
        detail: None for an automatic cancel, otherwise the result of `operator_cancel`.

    Returns:
        Whether no task is left to cancel.
    """
    run = tick.runs.get(run_id)
    if run is None or run.state in FINAL:
        return True
    if run.state == RunState.ACCEPTED and not run.tasks:
        tick.runs.move(run, RunMove.CONFIRM_CANCEL)
        return True
    everything = detail == EVERYTHING
    if detail == BY_OPERATOR:
        run.cancelled_by_operator = True
    # A cancel ends a pause, so that finally and cleanup can start. The pause of a parent run still applies.
    if run.paused_at is not None and (detail in (BY_OPERATOR, EVERYTHING) or run.parent not in tick.book.paused):
        end_pause(tick, run)
    whole = run.state != RunState.ACCEPTED
    if whole:
        tick.runs.move(run, RunMove.CANCEL)
    rows, are_all = _some_open(tick, run, AT_ONCE)
    for row in rows:
        # Even a second cancel spares the finally tasks while they still wait for the other tasks.
        waits = run.closing is not None and is_said(row.policy, "closes")
        if waits or (is_teardown(row.policy) and not everything):
            go_on(tick, row)  # the pause may have held it
        else:
            cancel_task(tick, row, reason, everything=everything)
        if works_within(row) and run.paused_at is None:
            resume_child(tick, row)
    return whole and are_all


def _some_open(tick: Tick, run: RunRow, limit: int) -> tuple[list[TaskRow], bool]:
    """Return some tasks that can be cancelled, and whether these are all; if not, the next tick follows at once."""
    stored, are_all = tick.book.bookmarks.next_of(run.id, limit, partial(tick.tx.tasks.open_of_run, run.id, limit))
    if not are_all:
        tick.book.look_by(tick.now)
    return tick.open_tasks(run, stored, limit), are_all


def _halt(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Cancel the tasks of a run that have not begun, and with `everything` the others, too."""
    if run.state != RunState.RUNNING:
        # A large run is halted once all of it is written.
        return run.state != RunState.ACCEPTED or run.previous_state is not None
    everything = json.loads(intent.detail or "{}").get("everything")
    busy = sum(row.run == run.id for row in tick.book.in_flight.values())  # they stay open, and must not hide others
    rows, are_all = _some_open(tick, run, AT_ONCE + busy + len(tick.tx.runs.children_of(run.id)))
    rows = [row for row in rows if not is_teardown(row.policy)]
    if not everything:
        for row in filter(works_within, rows):
            halt_child(tick, row, intent.reason)
        rows = [row for row in rows if row.state not in IN_FLIGHT and not works_within(row) and row.cause != ANSWER]
        cut_short = {row.parent for row in rows}
        rows = [row for row in rows if not are_all or row.n in cut_short or not _has_all_items(tick, row)]
    for row in rows:
        cancel_task(tick, row, intent.reason)
    return are_all


def _has_all_items(tick: Tick, row: TaskRow) -> bool:
    one = tick.book.maps.get(row.ref)
    return row.state is State.DEFERRED and one is not None and 0 < one.row.made == one.row.size


def _answer(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Approve or reject a task that waits for a person."""
    if run.state in FINAL:
        raise Unfit(f"the run is {run.state}")
    row = _task(tick, run, intent)
    if not is_asking(row):
        raise Unfit(f"{row.name} is {row.state}, and waits for no answer")
    if fail_damaged(tick, row):
        return True
    if intent.what == "approve" and row.kind == Kind.APPROVE:
        tick.move(row, Move.DECIDE, message=None, output=compact(json.loads(intent.detail or "{}").get("answer")))
    elif intent.what == "approve":
        tick.move(row, Move.UNDEFER, cause=APPROVED, message=None, due_at=None)
        stand_in_line(tick, row)
    else:
        tick.move(
            row, Move.FAIL, message=f"{intent.who or 'a person'} rejected it: {intent.reason or 'without a reason'}"
        )
    return True


def retry_run(tick: Tick, run_id: RunId) -> None:
    """Try the tasks of a finished run again that did not succeed."""
    run = tick.runs.get(run_id)
    if run is None or run.state not in (RunState.FAILED, RunState.CANCELLED):
        return
    if not run.tasks:  # the run ended before it was expanded
        run.blocked = None if run.concurrency is None else False  # it was admitted for this retry
        tick.runs.move(run, RunMove.REPLAN)
        return
    course = _whole(tick, run)
    again = set() if course is None else course.from_there(course.to_mend or course.deciding)
    if course is not None and again:
        reopen(tick, run, course, again, reshaped=take_new_form(tick, run, course, again))


def _whole(tick: Tick, run: RunRow) -> Course | None:
    """Return the course of a run; None if the run is leaving the store, or still grows."""
    course = course_of(tick, run)
    return None if len(course.rows) < run.tasks else course


def _rerun(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Run tasks of a run again: those that failed, some and all that follows, or some alone."""
    detail = json.loads(intent.detail or "{}")
    if run.state in (RunState.ACCEPTED, RunState.CANCELLING):
        raise Unfit(f"the run is {run.state}")
    if "digest" in detail:
        refuse_large(run)
    _refuse_large_at_work(run)
    course = _whole(tick, run)
    if course is None:
        raise Unfit("the run is leaving the store")
    named = _numbers(course, detail.get("tasks", []))
    if "digest" in detail:
        revise(tick, run, course, detail, again=named or course.to_mend)
        return True
    refuse_gone(tick, course, named)
    alone = bool(detail.get("alone"))
    again = named if alone else course.from_there(named or course.to_mend)
    again, counted = with_maps(course, again, alone=alone) if named else (again, set[int]())
    if not again:
        raise Unfit("no task of it failed; name the tasks to run again, as with `--from TASK`")
    if alone:
        again = _alone(course, again, named)
    fresh = fresh_maps(course, again, named) if detail.get("fresh_items") else ()
    busy = course.at_work(again)
    if not detail.get("cancel"):
        refuse_busy(busy, "wait for its end, or stop it first with `--cancel`")
    for row in busy:
        has_started = row.parent is None or course.rows[row.parent].state is State.DEFERRED
        if row.state is not State.CANCELLING and not (is_teardown(row.policy) and has_started):
            cancel_task(tick, row, "it runs again")
    if busy or course.waits_for_a_cancel(again):
        tick.runs.set_rerun_pending(run, is_pending=True)
        return False  # once they have stopped
    reshaped = take_new_form(tick, run, course, again, fresh)
    reopen(tick, run, course, again, reshaped=reshaped, counted=counted, named=named)
    return True


def _alone(course: Course, again: set[int], named: set[int]) -> set[int]:
    """Return tasks that run again alone, with their aftermath; raises Unfit while a task behind them is at work."""
    again = course.with_aftermath(again)
    behind = course.from_there(named) - again
    begun = [course.rows[n] for n in sorted(behind & course.taking_back)]
    if using := course.at_work(behind) or [row for row in begun if row.tries and row.state not in FINAL_TASKS]:
        advice = "wait for its end, or run both again with `--from` and `--cancel`"
        raise Unfit(f"{using[0].name} is {using[0].state}, and comes after what would run again; {advice}")
    return again


def _change(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Let a run go on with another definition, other parameters or another priority."""
    if run.state == RunState.ACCEPTED and not run.tasks and run.id not in tick.book.growths:
        revise_unstarted(tick, run, json.loads(intent.detail or "{}"))
        return True
    refuse_large(run)
    course = _whole(tick, run)
    if course is None or run.state != RunState.RUNNING:
        raise Unfit(f"the run is {run.state}")
    revise(tick, run, course, json.loads(intent.detail or "{}"))
    return True


def _rescue(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Take over what an earlier run has done, and let a new one begin with the rest."""
    if run.state in FINAL:
        return True
    if run.state == RunState.ACCEPTED:
        return _defer(tick, intent) if run.blocked else False
    if run.state == RunState.RUNNING and run.paused_at is None:
        return let_go(tick, run)  # an earlier tick has taken over, and let the first tasks go
    rows = {row.name: tick.row(row) for row in tick.tx.tasks.of_run(run.id)}
    if len(rows) < run.tasks:
        return False  # not all of it is in the store yet
    for name, output in json.loads(intent.detail or "{}")["done"].items():
        row = rows.get(name)
        # A map, or a question to a person, may be open by now; the run is paused, and nothing has come of it.
        if row is not None and row.state in (State.WAITING, State.DEFERRED) and not is_said(row.policy, "closes"):
            _pass_over(tick, row, {"output": compact(output), "message": None})
    return resume(tick, run)


def _skip(tick: Tick, run: RunRow, intent: Intent) -> bool:
    """Let a run go on as if a task had been skipped, or had succeeded with an output."""
    detail = json.loads(intent.detail or "{}")
    if run.state in (RunState.ACCEPTED, RunState.CANCELLING):
        raise Unfit(f"the run is {run.state}")
    row = _task(tick, run, intent)
    if row.state in (*IN_FLIGHT, State.SUCCEEDED, State.SKIPPED, State.DEFERRED) and not is_idle(row):
        raise Unfit(f"only a task that waits or has failed can be skipped; the state of {row.name} is {row.state}")
    if row.kind == Kind.SWITCH and detail.get("succeeded"):
        _refuse_other_case(row, detail.get("output"))
    as_succeeded = {"output": json.dumps(detail.get("output"))} if detail.get("succeeded") else None
    grown = grown_by(tick, run, row, detail.get("output")) if as_succeeded else None
    if row.state in FINAL_TASKS:
        _refuse_large_at_work(run)
        course = _whole(tick, run)
        if course is None:
            raise Unfit("the run is leaving the store")
        refuse_gone(tick, course, [row.n])
        ended, (again, counted) = course.rows[row.n], with_maps(course, course.from_there({row.n}))
        refuse_replaced(course, ended, again)
        refuse_busy(course.at_work(again))
        if course.waits_for_a_cancel(again):
            return False
        instead = {row.n: lambda: _pass_over(tick, ended, as_succeeded)}
        if grown is None:
            reshaped = take_new_form(tick, run, course, again, but=row.n)
            reopen(tick, run, course, again, instead=instead, reshaped=reshaped, counted=counted)
        else:
            revise(tick, run, course, grown, again, instead=instead)
    else:
        if grown is not None:
            tick.note(row)  # so that the course has this very row
            revise(tick, run, course_of(tick, run), grown)
        if run.closing is not None and is_said(row.policy, "closes"):
            run.closing = run.closing - 1 or None
        _pass_over(tick, row, as_succeeded)
    return True


def _refuse_other_case(switch: TaskRow, output: Any) -> None:
    """Raise Unfit unless an output names a case of a switch: else every branch would be skipped without a word."""
    cases = cases_of(json.loads(switch.section))
    if output not in cases:
        raise Unfit(f"the output of {switch.name} is the case that it chooses; give one of {compact(cases[:20])}")


def _refuse_large_at_work(run: RunRow) -> None:
    """Raise Unfit if a run is too large to open tasks of it again while others of it are at work."""
    if run.state not in FINAL and run.tasks > LARGE_TASKS:
        raise Unfit(
            f"the run has {run.tasks:,} tasks; those of more than {LARGE_TASKS:,} can run again once the run has ended"
        )


def _pass_over(tick: Tick, row: TaskRow, as_succeeded: Mapping[str, Any] | None) -> None:
    if row.state is State.READY:
        tick.move(row, Move.HOLD, due_at=None)
    elif is_idle(row):
        tick.move(row, Move.UNDEFER, cause=None, message=None)
    if as_succeeded is not None:
        tick.move(row, Move.DECIDE, **as_succeeded)
    else:
        tick.move(row, Move.SKIP, cause=SkipReason.ASKED, message="a person skipped it")


def _task(tick: Tick, run: RunRow, intent: Intent) -> TaskRow:
    """Return the one task that an intent names; raises Unfit."""
    (name,) = json.loads(intent.detail or "{}")["tasks"]
    recent = [row for row in tick.touched(run.id) if row.name == name]
    stored = [TaskRef(run.id, n) for n in tick.tx.tasks.numbers_by_name(run.id, [name]).values()]
    for row in (*recent, *map(tick.row, tick.tx.tasks.load(stored).values())):
        return row
    raise Unfit(f"it has no task {name}")


def _numbers(course: Course, names: list[str]) -> set[int]:
    by_name = {row.name: n for n, row in course.rows.items()}
    if unknown := [name for name in names if name not in by_name]:
        raise Unfit(f"it has no task {unknown[0]}")
    return {by_name[name] for name in names}


def _cancel(tick: Tick, run: RunRow, intent: Intent) -> bool:
    if run.previous_state is not None:
        admission.withdraw_restart(tick, run, before=intent.id)
        return True
    if run.rerun_pending:
        _refuse_earlier_restarts(tick, run, intent)
        tick.runs.set_rerun_pending(run, is_pending=False)
    if run.reopens and not _withdraw(tick, run, intent):  # else the parts come first: thinking them through has failed
        return False
    return cancel_run(tick, run.id, intent.reason, intent.detail)


def _refuse_earlier_restarts(tick: Tick, run: RunRow, cancel: Intent) -> None:
    for one in tick.tx.intents.of_run(run.id):
        if one.id < cancel.id and one.what in REOPENING and one.id not in tick.changes.done:
            tick.changes.done.append(one.id)
            tick.book.aside.pop((run.id, one.id), None)  # SQLite may give the next one this number
            _keep(tick, one, _WITHDRAWN)


def _withdraw(tick: Tick, run: RunRow, cancel: Intent) -> bool:
    """Let a run stay as it ended, though people wanted before that it goes on; return whether that is done.

    Tasks that were opened by then are cancelled; the run keeps the counts that it ended with.
    """
    _refuse_earlier_restarts(tick, run, cancel)
    rows, are_all = _some_open(tick, run, AT_ONCE)
    for row in rows:
        tick.note(row)
        row.state = move(row.state, Move.CANCEL)
        row.cause, row.message, row.finished_at = Cause.CANCELLED, _WITHDRAWN, tick.now
    if are_all:
        end_pause(tick, run)
    return are_all


def _retry(tick: Tick, run: RunRow, _: Intent) -> bool:
    if run.state not in (RunState.FAILED, RunState.CANCELLED):
        raise Unfit(f"the run is {run.state}; only a failed or cancelled run can be retried")
    retry_run(tick, run.id)
    if run.state in FINAL:
        raise Unfit("it has no task that a retry would run again, or it is being archived; try `rerun --from TASK`")
    return True


_ACTS: Mapping[str, Callable[[Tick, RunRow, Intent], bool]] = {
    "cancel": _cancel,
    "retry": _retry,
    "rerun": _rerun,
    "skip": _skip,
    "change": _change,
    "add": _change,
    "rescue": _rescue,
    "approve": _answer,
    "reject": _answer,
    "halt": _halt,
    "reline": reline,
    "lend": lend,
    "admit": admission.on_admit,
    "pause": lambda tick, run, _: pause(tick, run),
    "resume": lambda tick, run, _: resume(tick, run),
    "release": lambda tick, run, _: run.state in FINAL or let_go(tick, run),
}
