"""Tasks for which it is time: for a retry, for the end of a grace, or because an order or a lease ran out.

One index serves all.
"""

from __future__ import annotations

from datetime import timedelta

from warrener.core.errors import Cause
from warrener.core.json_utils import compact
from warrener.core.kinds import Kind
from warrener.core.run_states import FINAL
from warrener.core.task_states import Move, State
from warrener.db.rows.tasks import TaskRow
from warrener.messages.heartbeats import MISSED_AFTER
from warrener.workflow.planning.unresolved_spec import asked_of
from warrener.workflow.run_throttle import works_within
from warrener.workflow.spec.params import fill_params, read_params
from warrener.workflow.spec.policy import APPROVED, policy_of
from warrener_services.scheduler.dispatch.attempt_specs import fault_of_next
from warrener_services.scheduler.dispatch.candidates import places
from warrener_services.scheduler.dispatch.sites import astray
from warrener_services.scheduler.handlers.claims import may_be_taken
from warrener_services.scheduler.handlers.reports import fail
from warrener_services.scheduler.handlers.worker_failures import is_dead, note_death, note_silence
from warrener_services.scheduler.lifecycle.child_runs import on_parent_due
from warrener_services.scheduler.lifecycle.requeue import requeue
from warrener_services.scheduler.lifecycle.start_timeout import due_within_grace, expire_if_late, grace_deadline
from warrener_services.scheduler.lifecycle.successors import stand_in_line
from warrener_services.scheduler.tick.tick import Tick

_HELD = {"hold": "it is held, as on_lost says", "retry": "its job goes on at its target"}
_GOES_ON = timedelta(seconds=5)
_RECALL_AFTER = timedelta(seconds=2)
"""By then a worker has claimed an order for which it has room."""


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
            on_parent_due(tick, row)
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
    """Expire a ready task whose grace is over, or look again when it is. `need` is the task that ended too late."""
    if not expire_if_late(tick, row, need):
        tick.note(row)
        row.due_at = grace_deadline(tick, row)


def _ordered(tick: Tick, row: TaskRow) -> None:
    if expire_if_late(tick, row):
        return
    if _extended(tick, row) or _waits_for_broker(tick, row) or _time_out_order(tick, row):
        row.due_at = due_within_grace(tick, row, row.due_at or tick.now)


def _time_out_order(tick: Tick, row: TaskRow) -> bool:
    """Requeue a task that no worker has claimed, unless its order may stand for longer; return whether it does."""
    if may_be_taken(tick, row) and not _is_overbooked(tick, row):  # else its worker is not to blame
        if _awaited(tick, row):
            return True
        if row.worker is not None:
            tick.book.fleet.lapse(row.worker, tick.now)
    requeue(tick, row, counts=not _has_waited_for_busy_workers(tick, row))
    return False


def _has_waited_for_busy_workers(tick: Tick, row: TaskRow) -> bool:
    """Return whether an order has stood for its whole time, and no worker of its lane has a slot for it."""
    if row.ordered_at is None or tick.now - row.ordered_at < tick.terms.order_timeout:
        return False
    return all(worker.free < row.weight for worker in tick.book.fleet.of_lane(row.lane, tick.now))


def recall_overbooked(tick: Tick) -> None:
    """Requeue the orders that wait for one worker whose slots other orders have taken first."""
    book = tick.book
    if book.recalled_at is not None and tick.now - book.recalled_at < _RECALL_AFTER:
        return
    book.recalled_at, elsewhere = tick.now, book.peers.used(tick.now)
    full = {
        name
        for name, used in book.used.items()
        if (worker := book.fleet.get(name)) is not None and used + elsewhere.get(name, 0) > worker.slots
    }
    waiting = (
        [row for row in book.in_flight.values() if row.state is State.ORDERED and row.worker in full] if full else []
    )
    for row in reversed(waiting):
        if row.ordered_at is not None and tick.now - row.ordered_at >= _RECALL_AFTER and _is_overbooked(tick, row):
            tick.doing = row.ref
            requeue(tick, row, f"other tasks took the slots of {row.worker} first")
    tick.doing = None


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
    if _extended(tick, row) or _waits_for_broker(tick, row):
        return
    policy = policy_of(row.policy)
    if policy.on_lost == "retry" and not policy.outlives:
        note_silence(tick, row.attempt_ref)
        if not is_dead(tick, row) or not note_death(tick, row):
            requeue(tick, row)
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


def _waits_for_broker(tick: Tick, row: TaskRow) -> bool:
    """Postpone the end of a lease or an order while its worker cannot reach us; return whether it was postponed.

    The attempt may have ended well. After an outage of the broker, each worker has `MISSED_AFTER` to reconnect.
    """
    peers, worker = tick.book.peers, tick.book.fleet.get(row.worker or "")
    if not peers.is_cut_off(tick.now):
        back_at = peers.reconnected_at
        if back_at is None or tick.now - back_at >= MISSED_AFTER:
            return False
        if row.state is not State.ORDERED and worker is not None and worker.seen_at >= back_at:
            return False  # its heartbeat would have extended the lease
    tick.note(row)
    row.due_at = tick.now + _GOES_ON
    return True


def _lost(row: TaskRow) -> str:
    return f"its worker {row.worker} stopped answering"
