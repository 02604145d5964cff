"""Handles claims. A worker claims an attempt before running it, and the first valid claim is granted."""

from __future__ import annotations

from datetime import timedelta

from warrener.core.errors import FailureCause
from warrener.messages.dispatches import ClaimRejection
from warrener.messages.reports import AttemptClaim, ClaimBatch
from warrener.model.ids import get_run_shard
from warrener.model.resources import ONE_SLOT
from warrener.model.site_location import SiteLocation
from warrener.model.task_states import LEASED_STATES, TaskFlag, TaskState, TaskTransition
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.dispatch.grants import build_grant, grant_attempt
from warrener_services.scheduler.dispatch.placement_inputs import explain_worker_mismatch
from warrener_services.scheduler.lifecycle.attempts import expire_if_late, requeue
from warrener_services.scheduler.lifecycle.reuse.entries import preload_entries
from warrener_services.scheduler.lifecycle.reuse.leases import is_still_miss, recall
from warrener_services.scheduler.lifecycle.sites import (
    get_required_location,
    uses_run_directory,
)
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.state.workers.pending_claims import HEARTBEAT_WAIT
from warrener_services.scheduler.state.workers.site_directory_conflicts import build_stable_location
from warrener_services.scheduler.tick.tick import Tick

RECLAIM_WINDOW = timedelta(milliseconds=500)
"""How long a dispatch can still be claimed after a claim was refused because that worker cannot run the task."""


def handle_claims(tick: Tick, message: ClaimBatch, *, has_heartbeat: bool = False) -> None:
    """Answer a worker's requests to run attempts. The first worker to claim an attempt gets it, and others are refused.

    Claims from an unknown worker wait for its heartbeat. `has_heartbeat` is set when that heartbeat has arrived.
    """
    foreign = [claim for claim in message.claims if not tick.owns(get_run_shard(claim.run))]
    if foreign:
        tick.outbox.forward(message, "claims", foreign)
        own = [claim for claim in message.claims if tick.state.owns(get_run_shard(claim.run))]
        message = message.model_copy(update={"claims": own})
    worker = tick.state.fleet.get(message.worker)
    if worker is not None and (has_heartbeat or not _may_have_changed(tick, worker, message)):
        _answer_claims(tick, worker, message)
    elif message.claims:
        tick.state.fleet.pending_claims.add(message, tick.now)
        tick.state.schedule_poll(tick.now + HEARTBEAT_WAIT)


def _may_have_changed(tick: Tick, worker: WorkerRecord, message: ClaimBatch) -> bool:
    """Return whether the claim is from a restarted worker whose task queues, site or directory may have changed.

    Such a claim must wait for a heartbeat, because only heartbeats identify the directory to which a run gets pinned.
    """
    if message.instance_id <= worker.instance_id:
        return False
    rows = (tick.state.attempts.in_flight.get(claim.task) for claim in message.claims)
    return any(
        row is not None
        and (
            not _serves_task(worker, row, message)
            or (uses_run_directory(row) and worker.row.site_dir_id)
            or row.policy.requires
        )
        for row in rows
    )


def _serves_task(worker: WorkerRecord, row: TaskRow, message: ClaimBatch) -> bool:
    return row.task_queue in worker.task_queues and message.site == worker.site


def _answer_claims(tick: Tick, worker: WorkerRecord, message: ClaimBatch) -> None:
    replies = tick.outbox.get_replies(message.worker, message.instance_id)
    location = build_stable_location(
        message.site, worker.row.site_dir_id if worker.instance_id == message.instance_id else ""
    )
    preload_entries(tick, message.claims)
    for claim in message.claims:
        if claim.releases is not None:
            _release(tick, message, claim)
            replies.refusals.append(_build_refusal(message, claim, "released"))
            continue
        refusal = (
            _check_claim(tick, worker, message, claim) or _check_pause(tick, claim) or _check_cache_lease(tick, claim)
        )
        if refusal is not None:
            replies.refusals.append(_build_refusal(message, claim, refusal))
            continue
        row = tick.state.attempts.in_flight[claim.task]
        if row.state is TaskState.DISPATCHED:
            tick.state.fleet.mark_responsive(message.worker)
            grant_attempt(tick, row, worker, message.instance_id, location)
        else:  # The claim is a repeat. The worker measures its lease from this claim, so extend the lease to match.
            tick.state.attempts.leases[row.ref] = tick.config.get_lease_expiry(row, tick.now)
        replies.grants.append(build_grant(tick, row, worker, location, message.seq))


def process_pending_claims(tick: Tick) -> None:
    """Refuse claims whose worker sent no heartbeat in time, and request heartbeats for the claims that still wait.

    A refused worker returns the dispatch to the queue, so that a known worker can take it. Heartbeats are also
    requested for worker names that several instances may be using.
    """
    pending = tick.state.fleet.pending_claims
    for message in pending.take_expired(tick.now):
        replies = tick.outbox.get_replies(message.worker, message.instance_id)
        reason = f"no heartbeat was received from {message.worker}"
        replies.refusals += [_build_refusal(message, claim, reason, requeue=True) for claim in message.claims]
        tick.state.count_ignored("claim from worker without heartbeat")
    if names := [
        *pending.take_heartbeat_requests(tick.now),
        *tick.state.fleet.duplicates.take_heartbeat_requests(tick.now),
    ]:
        tick.outbox.request_heartbeats(names)


def _build_refusal(message: ClaimBatch, claim: AttemptClaim, reason: str, *, requeue: bool = False) -> ClaimRejection:
    return ClaimRejection(
        run=claim.run, n=claim.n, attempt=claim.attempt, reason=reason, seq=message.seq, requeue=requeue
    )


# one return per reason
def _check_claim(tick: Tick, worker: WorkerRecord, message: ClaimBatch, claim: AttemptClaim) -> str | None:  # noqa: PLR0911
    """Return why a claim must be refused, or None if the worker may take the attempt or already holds it."""
    row = tick.state.attempts.get(claim.task, claim.attempt)
    if row is None:
        return "superseded"
    if not _serves_task(worker, row, message):
        tick.state.count_ignored("claim for another task queue or site")
        return f"{worker.name} does not serve {row.task_queue} at site {message.site}"
    if row.state in LEASED_STATES:
        is_holder = row.worker == message.worker and row.instance_id == message.instance_id
        return None if is_holder else "another worker holds it"
    if row.state is TaskState.CANCELLING:
        if row.instance_id is None:
            tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
        return "cancelled"
    if row.worker not in (None, message.worker):
        return "it was dispatched to another worker"
    # A claim with a token is for a direct call that has already started.
    if claim.token is None and expire_if_late(tick, row):
        return "its start timeout has passed"
    drain = tick.state.fleet.restrictions.find_drain(worker)
    if claim.token is None and drain is not None:
        _schedule_requeue(tick, row)
        return f"{message.worker} is drained by {drain.by}"
    if row.worker is not None and (mismatch := explain_worker_mismatch(worker, row)) is not None:
        _schedule_requeue(tick, row)
        return f"{message.worker} no longer matches the task ({mismatch})"
    required = get_required_location(tick, row, worker.pool)
    location = worker.location if worker.instance_id == message.instance_id else SiteLocation(message.site)
    if required is not None and required != location:
        _schedule_requeue(tick, row)
        subject = "it" if row.site == required.site else "its run"
        qualifier = "another directory that is also called " if required.site == message.site else ""
        return f"{subject} is bound to {qualifier}site {required.site}"
    return None


def _check_pause(tick: Tick, claim: AttemptClaim) -> str | None:
    """Return why a valid claim must be refused after all, if its run was paused while the dispatch was in a queue."""
    row = tick.state.attempts.in_flight[claim.task]
    has_started = row.state is not TaskState.DISPATCHED or claim.token is not None
    if has_started or row.run not in tick.state.runs.paused:
        return None
    requeue(tick, row, "its run was paused before it started", counts=False)
    return "its run is paused"


def _check_cache_lease(tick: Tick, claim: AttemptClaim) -> str | None:
    """Return why a valid claim must be refused after all, if another scheduler has dispatched the same work."""
    row = tick.state.attempts.in_flight[claim.task]
    if row.state is not TaskState.DISPATCHED or is_still_miss(tick, row):
        return None
    recall(tick, row)
    return "another task has begun to compute the same result"


def can_be_claimed(tick: Tick, row: TaskRow) -> bool:
    """Return whether the worker that a task was dispatched to may still run it. If not, the task must be requeued."""
    worker = tick.state.fleet.get(row.worker or "")
    if worker is None:
        return True
    drained = tick.state.fleet.restrictions.find_drain(worker) is not None
    return not drained and get_required_location(tick, row, worker.pool) in (None, worker.location)


def _schedule_requeue(tick: Tick, row: TaskRow) -> None:
    """Schedule a task for requeueing after a refused claim, unless another worker claims it first.

    If the refused worker really had the dispatch, it has now dropped it. If the claim was forged, the real claim
    arrives within `RECLAIM_WINDOW`.
    """
    due_at = tick.now + RECLAIM_WINDOW
    tick.state.attempts.leases.pop(row.ref, None)
    if row.due_at is None or due_at < row.due_at:
        tick.set_timer(row, due_at)


def _release(tick: Tick, message: ClaimBatch, claim: AttemptClaim) -> None:
    """Take back an unused grant. The worker then returns the dispatch to its queue, so the attempt keeps its number."""
    row = tick.state.attempts.get(claim.task, claim.attempt)
    grant = (message.worker, message.instance_id, claim.releases)
    if row is None or (row.worker, row.instance_id, row.dispatched_at) != grant:
        return
    if row.state is TaskState.CANCELLING:
        tick.transition(row, TaskTransition.CONFIRM_CANCEL, cause=FailureCause.CANCELLED)
        return
    tick.state.attempts.leases.pop(row.ref, None)
    tick.tasks.set_flag(row, TaskFlag.SURVIVES_WORKER, value=False)
    tick.transition(
        row,
        TaskTransition.RELEASE,
        worker=None,
        instance_id=None,
        dispatched_at=tick.now,
        started_at=None,
        due_at=tick.config.get_dispatch_due_time(tick.now, is_shared=True),
    )
    if row.scheduling_key.need != ONE_SLOT:  # Its dispatch is in one worker's queue, and not every other would fit.
        requeue(tick, row, "its worker had no room for it", counts=False)
