"""Poison: a task that workers die of is not given to one worker after another for ever.

A *death* is the end of a worker's life while it held an attempt: its lease ran out in silence while other workers were
heard, or the worker came back as another life without having said that it leaves. Other tasks on the same worker may be
innocent, so blame comes in three steps:

1. From its first death on, a task travels alone, to one worker, and is claimed. So its place is known.
2. With two deaths it is a *suspect*, and no host gets two suspects at a time. So an innocent suspect is parted from the
   culprit, and succeeds.
3. With three deaths of three lives it is *poison* and has failed, unless another suspect was lost with it on that host,
   or several workers of that host were lost at a time together with other work: then the host may be to blame.

A call has a trial first: its next attempt has a process of its own. If that process dies, the call is poison. A worker
that is killed meanwhile, by a person or with its host, proves nothing; ten deaths are enough without proof. So three
restarts within one long call do not end it, also where there is one worker.

A life that sends another heartbeat was not dead, and its deaths are forgotten. So a broker that is away, a frozen
worker and a cut cable kill nobody. A retry by a person begins the count anew.

A function that holds Python's interpreter for longer than its lease makes its worker fall silent, and be heard again.
Such a worker looks like one on a frozen host, so the call is not blamed: after some silences the call has a process of
its own, and the worker can answer. There it succeeds, or fails by its time-out.

Workers that fall silent: their attempts become unreachable, and the admins are told.

A worker counts as silent only while the broker carries messages: the scheduler's own messages must come back. No alert
tells of a worker that said goodbye, that was drained, or whose host has failed or has only just come back.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta
from itertools import islice

from warrener.core.errors import FailureCause
from warrener.core.ids import AttemptRef, InstanceId, TaskRef, WorkerName
from warrener.core.kinds import TaskKind
from warrener.core.run_states import parse_site_name
from warrener.core.task_states import LEASED_STATES, TaskState, Transition
from warrener.db.base import Transaction
from warrener.db.rows.alerts import AlertFilter
from warrener.db.rows.host_restrictions import WorkerCrashRow
from warrener.db.rows.tasks import TaskRow
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER
from warrener.scheduling.alerts import Alert, AlertKind
from warrener.scheduling.fleet.quarantine import SUSPECT_CRASH_COUNT
from warrener_services.scheduler.handlers.host_restrictions import count_worker_crash
from warrener_services.scheduler.tick.tick import Tick

POISON_CRASH_COUNT = 3
"""How many deaths make a task poison."""
MAX_CRASHES_WITHOUT_ISOLATION = 10
"""With this many deaths a call is poison without a trial."""
ISOLATE_AFTER_SILENCES = 5
"""After this many attempts with silent workers, a call has a process of its own."""

_FLEET_HEARTBEAT_WINDOW = timedelta(seconds=20)
_SILENT_LEASE_FRACTION = 0.6
"""The part of a lease for which a dead worker has been silent; a living one beats every third of the lease."""


def is_holder_dead(tick: Tick, row: TaskRow) -> bool:
    """Tell whether the life that held an attempt is over, and not merely out of our reach, as far as can be known."""
    worker = tick.state.fleet.get(row.worker or "")
    if worker is not None and worker.instance_id != row.boot:
        return True
    silent = tick.config.get_lease(row) * _SILENT_LEASE_FRACTION
    if worker is not None and tick.now - worker.last_heartbeat_at < silent:
        return False
    last_heartbeat_at = tick.state.fleet.last_heartbeat_at
    return last_heartbeat_at is not None and tick.now - last_heartbeat_at < min(silent, _FLEET_HEARTBEAT_WINDOW)


def record_worker_crash(tick: Tick, row: TaskRow) -> bool:
    """Note that the holder of an attempt died; return whether the task is poison by that, and has ended."""
    assert row.worker is not None
    assert row.boot is not None
    held_tasks = _get_instance_attempts(tick, row)
    count_worker_crash(tick, row.worker, row.boot, held_tasks)
    crashes = _add_crash(tick, row, row.worker, row.boot)
    if len({entry.boot for entry in crashes}) < POISON_CRASH_COUNT or _has_other_suspects(tick, row, held_tasks):
        return False
    if len({entry.boot for entry in crashes}) < MAX_CRASHES_WITHOUT_ISOLATION and _can_isolate(tick, row):
        return False
    fail_as_poison(tick, row)
    return True


def fail_as_poison(tick: Tick, row: TaskRow, proof: str = "") -> None:
    """End a task that several lives died of."""
    crashes = tick.state.worker_crashes.get(row.ref, ())
    names = ", ".join(dict.fromkeys(entry.worker for entry in crashes))
    message = f"workers died {len(crashes)} times while they did this ({names}); it is not tried again by itself"
    tick.transition(
        row, Transition.FAIL, cause=FailureCause.POISON, message=f"{message}; alone, {proof}" if proof else message
    )


def record_silence(tick: Tick, ref: AttemptRef) -> None:
    """Note that a worker fell silent with an attempt of an unfinished task, or reports it too late.

    Each attempt counts once, because any program that may claim can repeat such a report.
    """
    row = tick.state.find(ref.task)
    if row is not None and 0 < ref.attempt <= row.attempt:
        tick.state.silences[ref.task].add(ref.attempt)


def needs_isolation(tick: Tick, row: TaskRow) -> bool:
    """Tell whether a call must run in a process of its own, because workers fell silent or died with it."""
    crashes, silences = tick.state.worker_crashes, tick.state.silences
    if row.kind != TaskKind.CALL or not (crashes or silences):
        return False
    return len(silences.get(row.ref, ())) >= ISOLATE_AFTER_SILENCES or is_isolated_retry(tick, row)


def is_isolated_retry(tick: Tick, row: TaskRow) -> bool:
    """Tell whether a call is on trial: so many workers died of it that its next process decides."""
    return (
        row.kind == TaskKind.CALL
        and len({entry.boot for entry in tick.state.worker_crashes.get(row.ref, ())}) >= POISON_CRASH_COUNT
    )


def _can_isolate(tick: Tick, row: TaskRow) -> bool:
    return row.kind == TaskKind.CALL and any(
        row.lane in worker.task_queues and worker.isolates for worker in tick.state.fleet
    )


def record_direct_crash(
    tick: Tick, row: TaskRow, worker: WorkerName, instance_id: InstanceId, held_tasks: Collection[TaskRef]
) -> None:
    """Note that a life died with a direct call in hand.

    A repeated note counts once. From now on the call is claimed.
    """
    if all(crash.boot != instance_id for crash in tick.state.worker_crashes.get(row.ref, ())):
        _add_crash(tick, row, worker, instance_id)
        count_worker_crash(tick, worker, instance_id, held_tasks)


def _add_crash(tick: Tick, row: TaskRow, worker: WorkerName, instance_id: InstanceId) -> list[WorkerCrashRow]:
    crash = WorkerCrashRow(row.run, row.n, row.attempt, row.shard, worker, instance_id, tick.now)
    crashes = tick.state.worker_crashes.setdefault(row.ref, [])
    crashes.append(crash)
    tick.state.crashed_instances.add(crash.boot)
    tick.changes.worker_crashes.append(crash)
    return crashes


def list_suspect_hosts(tick: Tick) -> set[str]:
    """Return the hosts that have a suspect now."""
    state = tick.state
    found = set()
    for ref, crashes in state.worker_crashes.items():
        row = state.in_flight.get(ref)
        if row is not None and row.worker is not None and len(crashes) >= SUSPECT_CRASH_COUNT:
            worker = state.fleet.get(row.worker)
            found.add(worker.host if worker else row.worker)
    return found


def clear_instance_crashes(tick: Tick, instance_id: InstanceId) -> None:
    """Forget the deaths of a life that was heard again."""
    state = tick.state
    state.crashed_instances.discard(instance_id)
    affected = [
        ref for ref, crashes in state.worker_crashes.items() if any(entry.boot == instance_id for entry in crashes)
    ]
    for ref in affected:
        remaining = [entry for entry in state.worker_crashes[ref] if entry.boot != instance_id]
        if remaining:
            state.worker_crashes[ref] = remaining
        else:
            del state.worker_crashes[ref]
    if affected:
        tick.changes.revived_workers.append(instance_id)


def _get_instance_attempts(tick: Tick, row: TaskRow) -> set[TaskRef]:
    """Return our other attempts that the same life held."""
    assert row.boot is not None
    held_tasks = tick.attempts_of_dead_workers.get(row.boot)
    if held_tasks is None:  # once a tick: a life may have held thousands
        held = {other.ref for other in tick.state.in_flight.values() if other.boot == row.boot}
        died = {
            ref
            for ref, task_crashes in tick.state.worker_crashes.items()
            if any(entry.boot == row.boot for entry in task_crashes)
        }
        held_tasks = tick.attempts_of_dead_workers[row.boot] = held | died
    return held_tasks


def _get_silent_host_attempts(tick: Tick, row: TaskRow) -> set[TaskRef]:
    """Return the attempts on workers of the same host that have been silent for as long."""
    worker = tick.state.fleet.get(row.worker or "")
    if worker is None:
        return set()
    since = tick.now - tick.config.get_lease(row) * _SILENT_LEASE_FRACTION
    silent = {
        other.name
        for other in tick.state.fleet
        if other.host == worker.host and other.name != worker.name and other.last_heartbeat_at <= since
    }
    return {
        other.ref for other in tick.state.in_flight.values() if other.state in LEASED_STATES and other.worker in silent
    }


def _has_other_suspects(tick: Tick, row: TaskRow, held_tasks: set[TaskRef]) -> bool:
    other_crashes = (tick.state.worker_crashes.get(ref, ()) for ref in held_tasks if ref != row.ref)
    return any(
        sum(entry.boot != row.boot for entry in crashes) >= SUSPECT_CRASH_COUNT for crashes in other_crashes
    ) or bool(_get_silent_host_attempts(tick, row))


_MAX_HEARTBEAT_INTERVAL = timedelta(seconds=10)
"""The longest time between two heartbeats of a worker."""
_MAX_UNREACHABLE_PER_POLL = 500
"""How many attempts become unreachable at a look. More would delay submissions."""
_MAX_LOST_ALERTS = 1_000


def load_alerted_lost_workers(tx: Transaction) -> set[str]:
    """Return the workers that the admins know to be lost."""
    alerts = tx.alerts.list(AlertFilter(kinds=[AlertKind.WORKER_LOST], limit=_MAX_LOST_ALERTS))
    return {row.alert.subject for row in alerts if row.over_at is None}


def detect_silent_workers(tick: Tick) -> None:
    """Find the workers that have fallen silent, and those that are back."""
    state, fleet = tick.state, tick.state.fleet
    for name in [name for name in state.lost_workers if fleet.is_alive(name, tick.now)]:
        state.lost_workers.remove(name)
        tick.alert(Alert(AlertKind.WORKER_LOST, name, f"Worker {name} is back.", resolved=True))
    if not state.peers.is_broker_healthy(tick.now, HEARTBEAT_OVERDUE_AFTER):
        return
    silent = {name for name in state.used_slots if _is_silent(tick, name)}
    _mark_unreachable(tick, silent)
    newly_silent = (silent | {worker.name for worker in fleet if _is_silent(tick, worker.name)}) - state.lost_workers
    for name in sorted(newly_silent - fleet.list_lost() if newly_silent else newly_silent):
        _alert_worker_lost(tick, name)


def _is_silent(tick: Tick, name: str) -> bool:
    """Tell whether a worker has missed a heartbeat while the broker still carried our own messages."""
    worker = tick.state.fleet.get(name)
    last_heartbeat_at = tick.state.fleet.get_left_at(name) if worker is None else worker.last_heartbeat_at
    if last_heartbeat_at is None:
        return True
    return tick.now - last_heartbeat_at >= HEARTBEAT_OVERDUE_AFTER and tick.state.peers.has_echoed_since(
        last_heartbeat_at + _MAX_HEARTBEAT_INTERVAL
    )


def _mark_unreachable(tick: Tick, silent: set[str]) -> None:
    """Mark the attempts of silent workers as unreachable; the next heartbeat makes them running again."""
    if not silent:
        return
    held = (row for row in tick.state.in_flight.values() if row.state is TaskState.RUNNING and row.worker in silent)
    batch = list(islice(held, _MAX_UNREACHABLE_PER_POLL))
    for row in batch:
        tick.transition(row, Transition.LOSE_CONTACT)
    if len(batch) == _MAX_UNREACHABLE_PER_POLL:
        tick.state.schedule_poll(tick.now)


def _alert_worker_lost(tick: Tick, name: str) -> None:
    worker = tick.state.fleet.get(name)
    host, site = ("", "") if worker is None else (worker.host, worker.site)
    drained = {
        ("worker", name),
        ("host", host),
        ("site", parse_site_name(site)),
    } & tick.state.fleet.restrictions.drains.keys()
    if tick.state.fleet.get_left_at(name) is not None or drained:
        return
    if worker is not None and tick.state.fleet.is_returning(worker, tick.now):
        return
    tick.state.lost_workers.add(name)
    where = f" on {host}" if host else ""
    jobs_survive = worker is not None and worker.jobs_outlive_worker
    lost_connection = "the broker, or from its jobs" if jobs_survive else "the broker"
    consequence = (
        "its jobs go on at their target" if jobs_survive else "its attempts are placed anew when their leases run out"
    )
    text = f"Worker {name}{where} has not been heard of for {HEARTBEAT_OVERDUE_AFTER.total_seconds():.0f} s"
    tick.alert(
        Alert(
            AlertKind.WORKER_LOST,
            name,
            f"{text}; {consequence}.",
            site=site,
            cause=f"Its process was killed or hangs, or its host is cut off from {lost_connection}.",
            suggested_command="warrener workers",
        )
    )
