"""Tasks for which it is time: for a retry, for the end of a grace, or because an order or a lease ran out.

One index serves all.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from warrener.errors import Cause
from warrener.kinds import Kind
from warrener.messages.heartbeats import MISSED_AFTER
from warrener.runs import FINAL
from warrener.states import Move, State
from warrener.store.tasks import TaskRow
from warrener.values.json_text import compact
from warrener.workflows.fields.params import fill_params, read_params
from warrener.workflows.fields.policy import APPROVED, policy_of
from warrener.workflows.matching import names_of_task
from warrener.workflows.packed import asked_of
from warrener.workflows.throttles import works_within
from warrener_services.scheduler.acts.placing.candidates import places
from warrener_services.scheduler.tick.tick import Tick

from .claims import may_be_taken
from .flow.children import time_out_child
from .flow.successors import stand_in_line
from .hosts.losses import place_lost
from .hosts.suspicion import is_dead, note_death, note_silence
from .placing.bodies import fault_of_next
from .reports import fail
from .sites import astray

_HELD = {"hold": "it is held, as on_lost says", "retry": "its job goes on at its target"}
_GOES_ON = timedelta(seconds=5)


def on_due(tick: Tick, loaded: TaskRow) -> None:
    """Do the due step of a task."""
    row = tick.row(loaded)
    if row.due_at is None or row.due_at > tick.now:
        return
    if row.run in tick.book.paused and tick.runs.named({row.run})[row.run].state in FINAL:
        tick.note(row)
        row.due_at = tick.now + _GOES_ON  # the run is about to go on, in parts
        return
    match row.state:
        case State.WAITING:
            stand_in_line(tick, row)
        case State.DEFERRED if works_within(row):
            time_out_child(tick, row)
        case State.DEFERRED:
            _unanswered(tick, row)
        case State.READY:
            _ready(tick, row)
        case State.ORDERED:
            _ordered(tick, row)
        case State.RUNNING | State.UNREACHABLE:
            _lease(tick, row)
        case State.CANCELLING:
            _cancelling(tick, row)
        case _:
            tick.note(row)
            row.due_at = None


def _unanswered(tick: Tick, row: TaskRow) -> None:
    """Do what a task says for the case that nobody has answered in time."""
    approve = policy_of(row.policy).approve
    if approve is not None and approve.default == "approve" and row.kind == Kind.APPROVE:
        specs = read_params(asked_of(row.section), [])
        tick.move(row, Move.DECIDE, message=None, output=compact(fill_params(specs, {})))
    elif approve is not None and approve.default == "approve":
        tick.move(row, Move.UNDEFER, cause=APPROVED, message=None, due_at=None)
        stand_in_line(tick, row)
    else:
        tick.move(row, Move.FAIL, cause=Cause.TIMEOUT, message="nobody approved it in time")


def _ready(tick: Tick, row: TaskRow) -> None:
    if row.templated and not tick.cpu.allows(row):
        return  # it stays due
    if row.templated and (fault := fault_of_next(tick, row)) is not None:
        tick.move(row, Move.FAIL, cause=Cause.TEMPLATE, message=fault)
        return
    if (fault := astray(tick, row)) is not None:
        tick.move(row, Move.FAIL, cause=Cause.REFUSED, message=fault)
        return
    _heed_grace(tick, row)


def expire_overdue(tick: Tick) -> bool:
    """Expire the tasks that became ready after their grace, before they are ordered; return whether there were any."""
    overdue, tick.overdue = tick.overdue, {}
    for row, need in overdue.values():
        if row.state is State.READY:
            _heed_grace(tick, row, need)
    return bool(overdue)


def _heed_grace(tick: Tick, row: TaskRow, need: str | None = None) -> None:
    """Expire a task whose grace is over, unless an attempt of it has started; `need`: the task that came too late."""
    assert row.ready_at is not None
    ends_at = tick.runs.grace_ends_at(row, _grace_from(tick, row, row.ready_at))
    is_over = ends_at is not None and ends_at <= tick.now
    if is_over and not _has_started(tick, row):
        why = "no worker could start it within" if need is None else f"{need} ended too late for"
        tick.move(row, Move.EXPIRE, message=f"{why} its grace of {policy_of(row.policy).grace_s:g} s")
    else:
        tick.note(row)
        row.due_at = None if is_over else ends_at


def _has_started(tick: Tick, row: TaskRow) -> bool:
    attempts = (*tick.tx.tasks.attempts(row.ref), *tick.changes.attempts) if row.attempt else ()
    return any(one.started_at or one.ended == Move.SUCCEED for one in attempts if (one.run, one.n) == row.ref)


def _grace_from(tick: Tick, row: TaskRow, ready_at: datetime) -> datetime:
    """Return when the grace of a task begins: anew after a pause, and a while from now during one."""
    restraints, names = tick.book.fleet.restraints, names_of_task(row)
    if not restraints.pauses.isdisjoint(names):
        return tick.now + _GOES_ON
    return max([ready_at, *(restraints.resumed[name] for name in names if name in restraints.resumed)])


def _ordered(tick: Tick, row: TaskRow) -> None:
    if _extended(tick, row):
        return
    if may_be_taken(tick, row) and not _is_overbooked(tick, row):  # else its worker is not to blame
        if _awaited(tick, row):
            return
        if row.worker is not None:
            tick.book.fleet.lapse(row.worker, tick.now)
    tick.make_ready(row, Move.PLACE_ANEW)


def _is_overbooked(tick: Tick, row: TaskRow) -> bool:
    """Tell whether others took the room of an order first: tasks of the shared queue, or of another scheduler."""
    book, worker = tick.book, tick.book.fleet.get(row.worker or "")
    if worker is None or not book.fleet.is_heard(worker.name, tick.now):
        return False
    return any(min(place.free) < 0 for place in places(tick, [worker]))


def _awaited(tick: Tick, row: TaskRow) -> bool:
    """Let an order for one worker stand for its whole time while that worker is heard; return whether it waits on."""
    if row.worker is None or row.ordered_at is None or not tick.book.fleet.is_heard(row.worker, tick.now):
        return False
    ends_at = row.ordered_at + tick.terms.order_timeout
    if ends_at <= tick.now:
        return False
    tick.note(row)
    row.due_at = min(ends_at, tick.now + MISSED_AFTER)
    return True


def _lease(tick: Tick, row: TaskRow) -> None:
    if _extended(tick, row):
        return
    policy = policy_of(row.policy)
    if policy.on_lost == "retry" and not policy.outlives:
        note_silence(tick, row.attempt_ref)
        if not is_dead(tick, row) or not note_death(tick, row):
            place_lost(tick, row)
            tick.adrift.add(row.run)
    elif policy.on_lost == "fail":
        tick.move(row, Move.FAIL, cause=Cause.LOST, message=_lost(row))
    elif row.state is State.RUNNING:
        tick.move(row, Move.LOSE, due_at=None, message=f"{_lost(row)}; {_HELD[policy.on_lost]}")
    else:
        tick.note(row)
        row.due_at, row.message = None, f"{_lost(row)}; {_HELD[policy.on_lost]}"


def _cancelling(tick: Tick, row: TaskRow) -> None:
    if not _extended(tick, row):
        fail(tick, row, Cause.CANCELLED, "its worker did not confirm in time" if row.worker else "")


def _extended(tick: Tick, row: TaskRow) -> bool:
    """Write down a lease that heartbeats have extended; return whether there is one."""
    lease = tick.book.leases.get(row.ref)
    if lease is None or lease <= tick.now:
        return False
    tick.note(row)
    row.due_at = lease
    return True


def _lost(row: TaskRow) -> str:
    return f"its worker {row.worker} stopped answering"
