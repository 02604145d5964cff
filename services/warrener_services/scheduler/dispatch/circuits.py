"""Circuits in a tick: the lanes of an open one get no orders but probes, and typed faults cost no retry."""

from __future__ import annotations

from datetime import timedelta
from itertools import takewhile

from warrener.core.errors import Cause
from warrener.core.task_states import Move, State
from warrener.db.rows.events import About
from warrener.db.rows.tasks import TaskRow
from warrener.messages.usage import Progress
from warrener.scheduling.circuits import Circuit, circuit_of
from warrener_services.scheduler.lifecycle.waits import attempt_again
from warrener_services.scheduler.tick.tick import Tick

MOST_FAULTS = 10
"""A task fails after so many typed faults in a row while its circuit is closed: the target is not to blame then."""
_HEARD_WITHIN = timedelta(seconds=2)
_WHILE_OPEN = "its circuit is open: "


def orders_allowed(tick: Tick, lane: str) -> int | None:
    """Return how many tasks of a lane its circuit lets through; None if it is closed."""
    news = tick.book.dispatch
    circuit = news.circuits.get(circuit_of(lane) or "")
    if circuit is None or circuit.opened_at is None:
        return None
    if circuit.prober in tick.book.epochs and news.probed.get(circuit.name) != circuit.try_at:
        news.probed[circuit.name] = circuit.try_at
        return 1
    if news.asked.get(circuit.name) != news.read_at and circuit.may_probe(tick.now):
        news.asked[circuit.name] = news.read_at
        flying = (row.ordered_at for row in tick.book.in_flight.values() if row.lane == lane)
        if circuit.name not in news.knocking.values() and not any(
            ordered_at and ordered_at > circuit.at for ordered_at in flying
        ):
            tick.memo(About.PROBE, circuit.name, str(min(tick.book.epochs)))
    return 0


def note_reach(tick: Tick, row: TaskRow, said: Progress) -> None:
    """Count a fault for an attempt that cannot reach its target. It keeps its slot: its job may be there already."""
    news, name = tick.book.dispatch, circuit_of(row.lane)
    if said.down and name is not None:
        news.knocking[row.attempt_ref] = name
        circuit = news.circuits.get(name)
        if circuit is None or (circuit.opened_at is None and circuit.at != tick.now):
            _count_fault(tick, name, said.words)
    elif row.attempt_ref in news.knocking:
        note_answer(tick, row)


def note_answer(tick: Tick, row: TaskRow) -> None:
    """Close the circuit of an attempt that has reached its target since the last fault."""
    news = tick.book.dispatch
    circuit, has_knocked = news.circuits.get(circuit_of(row.lane) or ""), news.knocking.pop(row.attempt_ref, None)
    if circuit is None:
        return
    if circuit.opened_at is None or (circuit.try_at and (has_knocked or (row.ordered_at or tick.now) > circuit.at)):
        del news.circuits[circuit.name]
        tick.memo(About.UP, circuit.name)


def _count_fault(tick: Tick, name: str, says: str) -> Circuit:
    circuits = tick.book.dispatch.circuits
    circuits[name] = circuits.get(name, Circuit(name, tick.now)).after_fault(says, tick.now)
    tick.memo(About.DOWN, name, says)
    return circuits[name]


def waits_for_target(tick: Tick, row: TaskRow, says: str) -> bool:
    """Count a typed fault, and let its task wait; return False if it has to end instead."""
    name = circuit_of(row.lane)
    if name is None or row.state is State.CANCELLING:
        return False
    circuit = _count_fault(tick, name, says)
    if circuit.opened_at is None and row.attempt >= MOST_FAULTS:
        last = takewhile(lambda one: one.ended == Move.REPEAT, reversed(tick.tx.tasks.attempts(row.ref)))
        if (
            sum(one.cause == Cause.TARGET_DOWN and not (one.message or "").startswith(_WHILE_OPEN) for one in last) + 1
            >= MOST_FAULTS
        ):
            return False
    attempt_again(tick, row, Cause.TARGET_DOWN, _WHILE_OPEN * bool(circuit.opened_at) + says, _HEARD_WITHIN)
    return True
