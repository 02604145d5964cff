"""Applies circuit breakers during a tick.

While a circuit is open, its task queues receive only probe tasks. An attempt that fails because its target is down does
not count against the task's retries.
"""

from __future__ import annotations

from datetime import timedelta
from itertools import takewhile

from warrener.core.errors import FailureCause
from warrener.messages.usage_and_progress import ProgressReport
from warrener.model.pools import PoolQueue
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import TaskState, TaskTransition
from warrener_services.control_plane.db.rows.events import EventProcessorInboxType
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.circuits import Circuit, get_circuit_name
from warrener_services.scheduler.tick.tick import Tick

MAX_TARGET_FAULTS = 10
"""A task fails after this many consecutive `target_down` failures while its circuit is closed.

The target evidently works for other tasks in that case, so the fault lies with the task.
"""
_FAULT_RETRY_DELAY = timedelta(seconds=2)


def get_circuit_allowance(tick: Tick, queue: PoolQueue) -> int | None:
    """Return how many tasks may be dispatched to test a target that is down (0 or 1), or None if it is not down."""
    events = tick.state.events
    circuit = events.circuits.get(get_circuit_name(queue) or "")
    if circuit is None or circuit.opened_at is None:
        return None
    if circuit.prober in tick.state.epochs and events.probed.get(circuit.name) != circuit.next_try_at:
        events.probed[circuit.name] = circuit.next_try_at
        return 1
    if events.probe_requested.get(circuit.name) != events.read_at and circuit.can_probe(tick.now):
        events.probe_requested[circuit.name] = events.read_at
        dispatch_times = (
            row.dispatched_at for row in tick.state.attempts.in_flight.values() if row.pool_queue == queue
        )
        if circuit.name not in events.probing_attempts.values() and not any(
            dispatched_at and dispatched_at > circuit.at for dispatched_at in dispatch_times
        ):
            tick.add_inbox_item(EventProcessorInboxType.PROBE, circuit.name, str(min(tick.state.epochs)))
    return 0


def record_reachability(tick: Tick, row: TaskRow, progress: ProgressReport) -> None:
    """Update a target's circuit breaker from a progress report that says whether the attempt can reach the target.

    An attempt that cannot reach its target keeps its slot, because its job may already have been submitted.
    """
    events = tick.state.events
    name = get_circuit_name(row.pool_queue)
    if progress.is_target_down and name is not None:
        events.probing_attempts[row.attempt_ref] = name
        circuit = events.circuits.get(name)
        if circuit is None or (circuit.opened_at is None and circuit.at != tick.now):
            _count_fault(tick, name, progress.message)
    elif row.attempt_ref in events.probing_attempts:
        record_target_response(tick, row)


def record_target_response(tick: Tick, row: TaskRow) -> None:
    """Close a target's circuit breaker if this attempt has reached the target since its last recorded failure."""
    events = tick.state.events
    circuit = events.circuits.get(get_circuit_name(row.pool_queue) or "")
    was_probing = events.probing_attempts.pop(row.attempt_ref, None)
    if circuit is None:
        return
    if circuit.opened_at is None or (
        circuit.next_try_at and (was_probing or (row.dispatched_at or tick.now) > circuit.at)
    ):
        del events.circuits[circuit.name]
        tick.add_inbox_item(EventProcessorInboxType.UP, circuit.name)


def _count_fault(tick: Tick, name: str, message: str) -> Circuit:
    circuits = tick.state.events.circuits
    circuits[name] = circuits.get(name, Circuit(name, tick.now)).record_fault(message, tick.now)
    tick.add_inbox_item(EventProcessorInboxType.DOWN, name, message)
    return circuits[name]


def handle_target_down(tick: Tick, row: TaskRow, message: str) -> bool:
    """Count a `target_down` failure against the circuit, and schedule another attempt after a short delay.

    Returns:
        False if no attempt was scheduled, in which case the caller must end the attempt as usual.
    """
    name = get_circuit_name(row.pool_queue)
    if name is None or row.state is TaskState.CANCELLING:
        return False
    circuit = _count_fault(tick, name, message)
    if circuit.opened_at is None and row.attempt >= MAX_TARGET_FAULTS:
        last = takewhile(
            lambda attempt: attempt.transition == TaskTransition.REPEAT, reversed(tick.tx.tasks.list_attempts(row.ref))
        )
        faults = sum(attempt.cause == FailureCause.TARGET_DOWN and not attempt.was_circuit_open for attempt in last)
        if faults + 1 >= MAX_TARGET_FAULTS:
            return False
    is_open = circuit.opened_at is not None
    message = f"its circuit is open: {message}" if is_open else message
    # A job that finds its target down has not reached it, but a call finds that out by running.
    has_started = row.kind != TaskKind.JOB
    tick.record_attempt(
        row, TaskTransition.REPEAT, FailureCause.TARGET_DOWN, message, was_circuit_open=is_open, has_started=has_started
    )
    tick.schedule_attempt(row, TaskTransition.REPEAT, tick.now + _FAULT_RETRY_DELAY)
    return True
