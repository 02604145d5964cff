"""Handles worker heartbeats and membership updates, which show which workers and attempts are still alive."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta

from warrener.broker.topology import get_dispatch_queue
from warrener.core.errors import FailureCause
from warrener.messages.base import AttemptScopedModel
from warrener.messages.control import MembershipUpdate
from warrener.messages.dispatches import DuplicateWorkerNotice, StopAttemptCommand
from warrener.messages.heartbeats import EndedWorkerInstance, Heartbeat, HeartbeatAttempt
from warrener.messages.signing import is_same_token
from warrener.messages.usage_and_progress import TargetJobReport
from warrener.model.alerts import Alert, AlertKind
from warrener.model.ids import NO_ATTEMPT, get_run_shard
from warrener.model.pools import get_worker_pool
from warrener.model.task_queues import TaskQueue, get_queue_app
from warrener.model.task_states import LEASED_STATES, MONITORED_STATES, TaskState, TaskTransition
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.dispatch.circuits import record_reachability
from warrener_services.scheduler.handlers.claims import handle_claims
from warrener_services.scheduler.handlers.reports import record_job, record_progress
from warrener_services.scheduler.handlers.token_verification import (
    verify_holder_token,
    verify_instance_token,
    was_granted,
)
from warrener_services.scheduler.handlers.worker_authentication import remove_foreign_attempts
from warrener_services.scheduler.handlers.worker_failures import (
    record_direct_crash,
    record_worker_crash,
)
from warrener_services.scheduler.lifecycle.attempts import requeue
from warrener_services.scheduler.lifecycle.python import reconcile_processes
from warrener_services.scheduler.lifecycle.reuse.leases import narrow_lease
from warrener_services.scheduler.state.workers.models import DuplicateWorkerName
from warrener_services.scheduler.tick.tick import Tick

_TRANSITION_BY_PHASE = {
    "queued": TaskTransition.ENQUEUE,
    "running": TaskTransition.START,
    "suspended": TaskTransition.SUSPEND,
}


def handle_heartbeat(tick: Tick, heartbeat: Heartbeat) -> None:
    """Register the worker, extend the leases for which it has valid tokens, and tell it which attempts to stop."""
    tick.state.peers.record_delivery(tick.now)
    if heartbeat.state == "disconnected":
        _handle_disconnection(tick, heartbeat)
        return
    _register_heartbeat(tick, heartbeat)
    extended: list[AttemptScopedModel] = []
    for held in heartbeat.attempts:
        if not tick.owns(get_run_shard(held.run)):
            continue
        row = tick.state.attempts.get(held.task, held.attempt)
        if row is None or not verify_holder_token(tick, row, heartbeat, held.token):
            _stop_unowned_attempt(tick, heartbeat, held)
            continue
        lease = tick.config.get_lease_expiry(row, tick.now)
        if held.job is not None or row.state is TaskState.UNREACHABLE:
            _follow_job(tick, row, held.job, lease)
        if row.state is TaskState.CANCELLING:
            tick.outbox.stop(row, "cancelled")
        tick.state.attempts.leases[row.ref] = lease
        narrow_lease(tick, row, held.input_digest)
        if held.progress is not None:
            record_progress(tick, row, held.progress)
            record_reachability(tick, row, held.progress)
        extended.append(AttemptScopedModel(run=held.run, n=held.n, attempt=held.attempt))
    if extended:
        tick.outbox.extend(heartbeat.worker, heartbeat.instance_id, heartbeat.seq, extended)
    if tick.state.fleet.duplicates and (duplicate := tick.state.fleet.duplicates.get(heartbeat.worker)) is not None:
        _handle_duplicate_name(tick, heartbeat, duplicate, has_proof=bool(extended))
    if heartbeat.drivers:
        reconcile_processes(tick, heartbeat)
    if heartbeat.ended_instances:
        _handle_ended_instances(tick, heartbeat)


def _follow_job(tick: Tick, row: TaskRow, job: TargetJobReport | None, lease: datetime) -> None:
    """Give a task the state of its job, now that its worker has been heard from."""
    phase = "running" if row.started_at else "queued"
    if job is not None:
        record_job(tick, row, job)
        phase = job.phase
    if row.state not in LEASED_STATES or row.state == phase:
        return
    transition = _TRANSITION_BY_PHASE[phase]
    started_at = None if phase == "queued" else row.started_at or tick.now
    if row.state is TaskState.UNREACHABLE:
        transition = TaskTransition.REGAIN_CONTACT if phase == "running" else transition
        tick.transition(row, transition, started_at=started_at, due_at=row.due_at or lease, message=None)
    else:
        tick.transition(row, transition, started_at=started_at)


def _handle_duplicate_name(
    tick: Tick, heartbeat: Heartbeat, duplicate: DuplicateWorkerName, *, has_proof: bool
) -> None:
    """Raise an alert about two workers with the same name, and tell the newer one to exit."""
    if has_proof:
        duplicate.mark_verified(heartbeat.instance_id)
    if not duplicate.is_confirmed:
        return
    if not duplicate.is_alerted and tick.reserve_storage(get_worker_pool(heartbeat.worker), "alert"):
        duplicate.is_alerted = True
        hosts = " and ".join(duplicate.hosts[instance_id] for instance_id in sorted(duplicate.hosts))
        tick.alert(
            Alert(
                AlertKind.WORKER_FLEET_ERROR,
                heartbeat.worker,
                f"two workers are using the name {heartbeat.worker}: on {hosts}",
                site=heartbeat.site,
                cause="a state directory was copied, or a container was started twice",
                suggested_command=f"warrener workers {heartbeat.worker}",
            )
        )
    if heartbeat.instance_id in duplicate.superfluous:
        taken = DuplicateWorkerNotice(
            to=heartbeat.worker,
            kid=tick.config.keys.signer.kid,
            worker=heartbeat.worker,
            instance_id=heartbeat.instance_id,
            host=duplicate.hosts[duplicate.first],
        )
        tick.outbox.send_to_inboxes(f"worker.{heartbeat.worker}", taken, signed=True)


def _stop_unowned_attempt(tick: Tick, heartbeat: Heartbeat, held: HeartbeatAttempt) -> None:
    """Tell a worker to stop an attempt that is no longer assigned to it, if its token proves that it once was."""
    keys = tick.config.keys
    if was_granted(
        (keys.claims, *keys.previous_claim_keys), held, heartbeat.worker, held.instance_id or heartbeat.instance_id
    ):
        stop = StopAttemptCommand(run=held.run, n=held.n, attempt=held.attempt, reason="revoked")
        tick.outbox.get_replies(heartbeat.worker, heartbeat.instance_id).stops.append(stop)
    else:
        tick.state.count_ignored("heartbeat with invalid claim token")


def _handle_disconnection(tick: Tick, heartbeat: Heartbeat) -> None:
    """Record that a worker cannot reach its target, and raise one alert for the outage."""
    fleet = tick.state.fleet
    name = heartbeat.worker
    error = heartbeat.target_error
    if (
        fleet.record_disconnection(heartbeat, tick.now)
        and error
        and name not in fleet.alerted_disconnected
        and tick.reserve_storage(get_worker_pool(name), "alert")
    ):
        fleet.alerted_disconnected.add(name)
        text = f"Worker {name} cannot reach its target, where its jobs continue: {error}."
        tick.alert(
            Alert(AlertKind.TARGET_UNREACHABLE, name, text, site=heartbeat.site, suggested_command="warrener workers")
        )


def _register_heartbeat(tick: Tick, heartbeat: Heartbeat) -> None:
    """Update the worker registry from a heartbeat, and handle the worker's pending claims and lost queues."""
    fleet = tick.state.fleet
    pool = get_worker_pool(heartbeat.worker)
    known = fleet.record_heartbeat(heartbeat, tick.now)
    if heartbeat.needs_instance_token:
        tick.outbox.get_replies(heartbeat.worker, heartbeat.instance_id).proof = tick.config.keys.claims.token(
            NO_ATTEMPT, heartbeat.worker, heartbeat.instance_id
        )
    directories = fleet.get_observations(pool).site_directories
    trusts_silence = tick.state.peers.can_trust_silence(tick.now)
    alert = directories.take_alert(heartbeat.site, trusts_silence=trusts_silence) if heartbeat.site_dir_id else None
    if alert is not None and (alert.resolved or tick.reserve_storage(pool, "alert")):
        tick.alert(alert)
    if fleet.restrictions.is_stale:
        tick.state.schedule_poll(tick.now)
    tick.state.crashes.revive((pool, heartbeat.instance_id), tick.changes.workers)
    if not known:
        return
    _check_disks(tick, heartbeat)
    if tick.state.fleet.pending_claims:
        for message in tick.state.fleet.pending_claims.take(heartbeat.worker):
            handle_claims(tick, remove_foreign_attempts(tick, message), has_heartbeat=True)
    for lost in heartbeat.lost_queues:
        if fleet.serves(heartbeat.worker, TaskQueue(lost.task_queue)):
            tick.state.lost_queues.record_report(
                get_dispatch_queue(lost.task_queue, pool).name,
                tick.now - timedelta(seconds=lost.ago_s),
                tick.now,
            )
        else:
            tick.state.count_ignored("lost queue report for another task queue")


def _check_disks(tick: Tick, heartbeat: Heartbeat) -> None:
    pool = get_worker_pool(heartbeat.worker)
    for disk in heartbeat.disks:
        alert = tick.state.fleet.disks.record(
            disk,
            reporter=heartbeat.worker,
            host=heartbeat.host,
            pool=pool,
            site=heartbeat.site,
            may_store=lambda: tick.reserve_storage(pool, "alert"),
        )
        if alert is not None:
            tick.alert(alert)


def request_worker_attributes(tick: Tick) -> None:
    """Request the attributes of workers whose heartbeats carry an unknown attribute digest."""
    if names := tick.state.fleet.take_attribute_requests(tick.now):
        tick.outbox.request_heartbeats(names)


def _handle_ended_instances(tick: Tick, heartbeat: Heartbeat) -> None:
    """Requeue the attempts that a restarted worker reports as lost with its previous process.

    Each previous process, or *instance*, must be identified by a valid claim token.
    """
    ended = {
        instance.instance_id: instance
        for instance in heartbeat.ended_instances
        if verify_instance_token(tick, heartbeat, instance)
    }
    direct = [
        instance
        for instance in heartbeat.ended_instances
        if instance.instance_id not in ended and tick.owns(get_run_shard(instance.run))
    ]
    if direct:
        _record_direct_crashes(tick, heartbeat, direct)
    if not ended:
        return
    listed = {held.task for held in heartbeat.attempts}
    # A job that runs outside the worker process cannot have crashed it.
    is_harmless = heartbeat.detached_jobs or heartbeat.state == "leaving"
    for row in list(tick.state.attempts.in_flight.values()):
        if row.worker != heartbeat.worker or row.instance_id not in ended or row.ref in listed:
            continue
        if row.state is TaskState.CANCELLING:
            tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
        elif row.state not in LEASED_STATES or row.policy.on_lost != "retry":
            continue
        elif is_harmless or ended[row.instance_id].graceful or not record_worker_crash(tick, row):
            requeue(tick, row, "its worker was stopped" if heartbeat.state == "leaving" else None)


def _record_direct_crashes(tick: Tick, heartbeat: Heartbeat, instances: Sequence[EndedWorkerInstance]) -> None:
    """Record the crashes of worker processes that were running direct function calls, which start without a claim.

    The token from the call's dispatch message proves that the worker had received the call.
    """
    stored = tick.tx.tasks.load([instance.task for instance in instances])
    for instance in instances:
        row = tick.tasks.get_current(stored[instance.task]) if instance.task in stored else None
        if (
            row is None
            or row.attempt != instance.attempt
            or row.state not in (TaskState.DISPATCHED, TaskState.READY, *LEASED_STATES)
        ):
            continue
        if is_same_token(
            instance.token, tick.config.keys.claims.direct_token(instance.ref, get_queue_app(row.task_queue) or "")
        ):
            held_tasks = {other.task for other in instances if other.instance_id == instance.instance_id}
            record_direct_crash(tick, row, heartbeat.worker, instance.instance_id, held_tasks)


def handle_members(tick: Tick, message: MembershipUpdate) -> None:
    """Mark the attempts on failed hosts as unreachable. Their leases stay valid, because the host may come back."""
    if tick.state.fleet.record_members(message, tick.now) and (lost := tick.state.fleet.list_lost()):
        for row in list(tick.state.attempts.in_flight.values()):
            if row.state in MONITORED_STATES and row.worker in lost:
                tick.transition(row, TaskTransition.LOSE_CONTACT)
