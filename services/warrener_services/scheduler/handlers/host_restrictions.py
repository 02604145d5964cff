"""Enforces drains and host quarantines, and counts the failures that lead to a quarantine.

Workers are told how many of their slots they may use, and administrators are alerted with the reason. The quarantine
rules are in `warrener_services.control_plane.rules.quarantine`.

A failure is counted against a host when:

- A worker crashes while it holds attempts. Workers that crash together count once, and so does each task that may have
  caused crashes.
- The worker itself attributes a failure to the host, such as a full disk or an exhausted process limit.
- An environment build or a file transfer fails, although another host recently succeeded at that kind of task and no
  other host failed at the same task.

The result of a user's command or function never counts against a host. A success clears the host's failures.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta

import structlog

from warrener.core.errors import FailureCause
from warrener.messages.reports import AttemptReport
from warrener.model.alerts import Alert, AlertKind
from warrener.model.ids import TaskRef
from warrener.model.pools import split_name
from warrener.model.task_states import TaskState
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.rules.quarantine import HostQuarantine, record_host_failure, record_host_success
from warrener_services.scheduler.lifecycle.attempts import requeue
from warrener_services.scheduler.tick.tick import Tick

RESTRICTION_POLL_INTERVAL = timedelta(seconds=1)
_LIMIT_RESEND_INTERVAL = timedelta(seconds=2)


def poll_host_restrictions(tick: Tick) -> None:
    """Reload drains and quarantines if that is due, and send a new slot limit to each worker that has a wrong one."""
    fleet = tick.state.fleet
    restrictions = fleet.restrictions
    if (
        not restrictions.is_stale
        and restrictions.polled_at is not None
        and tick.now - restrictions.polled_at < RESTRICTION_POLL_INTERVAL
    ):
        return
    restrictions.polled_at = tick.now
    restrictions.is_stale = False
    restrictions.set_suspensions(tick.tx.suspensions.load(tick.now), tick.now)
    restrictions.quarantines = _merge_pending_quarantines(
        tick, {entry.host: entry for entry in tick.tx.workers.list_quarantines()}
    )
    for quarantine in [entry for entry in restrictions.quarantines.values() if entry.is_expired(tick.now)]:
        clear_quarantine(tick, quarantine.host)
    _alert_fleet_full(tick)
    for name, duplicate in fleet.duplicates.take_resolved(
        tick.now, trusts_silence=tick.state.peers.can_trust_silence(tick.now)
    ):
        if duplicate.is_alerted:
            text = f"the worker name {name} is unique again"
            tick.alert(Alert(AlertKind.WORKER_FLEET_ERROR, name, text, resolved=True))
    closed = fleet.apply_restrictions(tick.now)
    if closed:
        _recall_dispatches(tick, closed)
    _send_slot_limits(tick)


def _alert_fleet_full(tick: Tick) -> None:
    """Raise an alert when the worker registry is full, and resolve it when there is space again."""
    fleet = tick.state.fleet
    rejected, fleet.rejected_count = fleet.rejected_count, 0
    if bool(rejected) == fleet.is_full_alerted or (fleet.is_full_alerted and fleet.list_full_pools()):
        return
    if not rejected and not tick.state.peers.can_trust_silence(tick.now):
        return
    fleet.is_full_alerted = bool(rejected)
    text = (
        f"more than {fleet.max_workers:,} workers are sending heartbeats; new workers get no tasks "
        f"(pool: {', '.join(fleet.list_full_pools())})"
        if rejected
        else "the number of workers is below the maximum again"
    )
    cause = (
        "there are more workers than WARRENER_MAX_WORKERS allows, or an unauthorized client is publishing to the broker"
    )
    tick.alert(
        Alert(
            AlertKind.WORKER_FLEET_ERROR,
            "workers",
            text,
            cause=cause,
            suggested_command="warrener workers",
            resolved=not rejected,
        )
    )


def _recall_dispatches(tick: Tick, workers: set[str]) -> None:
    """Requeue the tasks dispatched to these workers but not claimed yet, because they may take no more work."""
    for row in list(tick.state.attempts.in_flight.values()):
        if row.state is TaskState.DISPATCHED and row.worker in workers:
            requeue(tick, row)


def _send_slot_limits(tick: Tick) -> None:
    restrictions = tick.state.fleet.restrictions
    out_of_sync = {worker.name: worker for worker in tick.state.fleet if worker.limit.slots != worker.row.slot_limit}
    restrictions.sent_limits = {name: sent for name, sent in restrictions.sent_limits.items() if name in out_of_sync}
    for name, worker in out_of_sync.items():
        wanted = worker.limit
        (slots, at) = restrictions.sent_limits.get(name, (-1, tick.now))
        if slots != wanted.slots or tick.now - at >= _LIMIT_RESEND_INTERVAL:
            tick.outbox.get_replies(name, worker.instance_id).limit = wanted
            restrictions.sent_limits[name] = wanted.slots, tick.now


def save_quarantine(tick: Tick, quarantine: HostQuarantine) -> None:
    """Save a host's failure record, and raise an alert if the host is now quarantined."""
    restrictions = tick.state.fleet.restrictions
    tick.quarantines[quarantine.host] = restrictions.quarantines[quarantine.host] = quarantine
    if quarantine.is_quarantined(tick.now) and tick.reserve_storage(split_name(quarantine.host)[0], "alert"):
        tick.alert(
            Alert(
                AlertKind.HOST_QUARANTINED,
                quarantine.host,
                f"host {quarantine.host} is quarantined until {quarantine.until:%H:%M:%S} UTC, "
                "and will then get one task as a test",
                site=tick.state.fleet.get_host_site(quarantine.host),
                cause=quarantine.reason,
                suggested_command="warrener workers",
            )
        )
    restrictions.is_stale = True
    tick.state.schedule_poll(tick.now)


def clear_quarantine(tick: Tick, host: str) -> None:
    """Delete a host's failure record, and resolve its quarantine alert."""
    restrictions = tick.state.fleet.restrictions
    known = restrictions.quarantines.pop(host, None)
    if known is not None and known.quarantine_count:
        tick.alert(Alert(AlertKind.HOST_QUARANTINED, host, f"host {host} is no longer quarantined", resolved=True))
    tick.state.fleet.get_observations(split_name(host)[0]).host_failures.clear(host)
    tick.quarantines[host] = None
    restrictions.is_stale = True


def _merge_pending_quarantines(tick: Tick, stored: dict[str, HostQuarantine]) -> dict[str, HostQuarantine]:
    """Return the quarantine records as they will be stored after this tick."""
    known = {**stored, **tick.quarantines}
    return {host: quarantine for host, quarantine in known.items() if quarantine is not None}


log = structlog.get_logger(__name__)

_HOST_COMPARABLE_CAUSES = frozenset({FailureCause.ENV, FailureCause.STAGE})


def count_worker_crash(tick: Tick, worker: str, instance_id: str, tasks: Collection[TaskRef]) -> None:
    """Count a failure against a host because one of its worker instances crashed while it held these tasks.

    Nothing is counted if the host already got a failure in this tick or since that instance's last heartbeat, because
    it has the same cause. For example, all workers of a host stop in a power failure, and other schedulers see the same
    crash in their own shards.
    """
    known = tick.state.fleet.get(worker)
    if known is None or not tick.state.fleet.get_observations(known.pool).host_failures.record_crash(instance_id):
        return
    quarantine = tick.state.fleet.restrictions.quarantines.get(known.host)
    if quarantine is None or (quarantine.at <= known.get_last_heartbeat(instance_id) and quarantine.at < tick.now):
        _count_host_failure(tick, known.host, tasks, f"its worker {worker} crashed")


def record_attempt_failure(tick: Tick, row: TaskRow, worker: str, report: AttemptReport) -> None:
    """Count a failed attempt against its host if the host is at fault."""
    known = tick.state.fleet.get(worker)
    if known is None or report.cause is None:
        return
    history = tick.state.fleet.get_observations(known.pool).host_failures
    is_host_fault = report.cause in _HOST_COMPARABLE_CAUSES and history.record_failure(row, known.host, tick.now)
    if report.blames_host or is_host_fault:
        _count_host_failure(tick, known.host, {row.ref}, report.message.partition("\n")[0] or str(report.cause))


def record_attempt_success(tick: Tick, row: TaskRow, worker: str) -> None:
    """Clear a host's failures after a task has succeeded on it."""
    quarantines = tick.state.fleet.restrictions.quarantines
    if not quarantines and row.kind not in _HOST_COMPARABLE_CAUSES:
        return
    known = tick.state.fleet.get(worker)
    if known is None:
        return
    if row.kind in _HOST_COMPARABLE_CAUSES:
        tick.state.fleet.get_observations(known.pool).host_failures.record_success(row.kind, known.host, tick.now)
    quarantine = quarantines.get(known.host)
    if quarantine is not None and record_host_success(quarantine, tick.now) is None:
        clear_quarantine(tick, known.host)


def _count_host_failure(tick: Tick, host: str, tasks: Collection[TaskRef], reason: str) -> None:
    if not tick.state.fleet.get_observations(split_name(host)[0]).host_failures.record_blame(host, tasks):
        return
    known = tick.state.fleet.restrictions.quarantines.get(host)
    quarantine = record_host_failure(known, host, reason, tick.now)
    if quarantine != known:
        log.warning("host failure recorded", host=host, failures=quarantine.failure_count, reason=quarantine.reason)
        save_quarantine(tick, quarantine)
