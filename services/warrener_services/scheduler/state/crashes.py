"""The worker crashes and silences that tasks may have caused. `handlers/worker_failures.py` explains the rules."""

from __future__ import annotations

from warrener.core.kinds import TaskKind
from warrener.db.rows.tasks import TaskRow
from warrener.scheduling.fleet.quarantine import SUSPECT_CRASH_COUNT
from warrener_services.scheduler.state.scheduler_state import SchedulerState

POISON_CRASH_COUNT = 3
"""The number of worker crashes after which a task is poison."""


ISOLATE_AFTER_SILENCES = 5
"""The number of attempts with silent workers after which a function call runs in its own process."""


def needs_isolation(state: SchedulerState, row: TaskRow) -> bool:
    """Return whether a function call must run in its own process, because workers crashed or went silent with it."""
    crashes, silences = state.worker_crashes, state.silences
    if row.kind != TaskKind.CALL or not (crashes or silences):
        return False
    return len(silences.get(row.ref, ())) >= ISOLATE_AFTER_SILENCES or is_isolated_retry(state, row)


def is_isolated_retry(state: SchedulerState, row: TaskRow) -> bool:
    """Return whether a function call has crashed so many workers that an isolated retry decides if it is poison."""
    return (
        row.kind == TaskKind.CALL
        and len({entry.instance_id for entry in state.worker_crashes.get(row.ref, ())}) >= POISON_CRASH_COUNT
    )


def list_suspect_hosts(state: SchedulerState) -> set[str]:
    """Return the hosts that have an in-flight task that is suspected of crashing workers."""
    found = set()
    for ref, crashes in state.worker_crashes.items():
        row = state.in_flight.get(ref)
        if row is not None and row.worker is not None and len(crashes) >= SUSPECT_CRASH_COUNT:
            worker = state.fleet.get(row.worker)
            found.add(worker.host if worker else row.worker)
    return found
