"""Gives attempts to workers, in reply to a claim or together with the dispatch.

A claim decides between workers, and tells the scheduler that the attempt is about to start. If a queue has only one
worker and that has a free slot, the claim protects nothing, so the commit of the dispatch also grants the attempt.

The worker must count its lease from a time that is not later than the grant, without comparing clocks. The grant
therefore names the worker's latest heartbeat. If too little remains of a lease that began when that was sent, the
worker claims the attempt after all, which renews the lease or is refused.
"""

from __future__ import annotations

from collections.abc import Sequence

from warrener.messages.dispatches import ClaimGrant
from warrener.model.ids import InstanceId
from warrener.model.site_location import SiteLocation
from warrener.model.task_kinds import TaskKind
from warrener.model.task_states import FILE_REQUEST_ROLES, TaskFlag, TaskTransition
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.lifecycle.sites import get_cross_site_origin, get_required_location, pin_run_to_site
from warrener_services.scheduler.state.workers.models import WorkerRecord
from warrener_services.scheduler.state.workers.site_directory_conflicts import build_stable_location
from warrener_services.scheduler.tick.tick import Tick


def grant_attempt(
    tick: Tick, row: TaskRow, worker: WorkerRecord, instance_id: InstanceId, location: SiteLocation
) -> None:
    """Give a dispatched attempt to an instance of a worker, and start its lease."""
    tick.state.attempts.leases.pop(row.ref, None)  # The dispatch may have got an extension when the state was reloaded.
    outlives = worker.row.detached_jobs and row.role not in FILE_REQUEST_ROLES
    if outlives or row.flags:
        tick.tasks.set_flag(row, TaskFlag.SURVIVES_WORKER, value=outlives)
    tick.transition(
        row,
        TaskTransition.ENQUEUE if outlives else TaskTransition.GRANT,
        worker=worker.name,
        instance_id=instance_id,
        started_at=None if outlives else tick.now,
        due_at=tick.config.get_lease_expiry(row, tick.now),
    )
    pin_run_to_site(tick, row, location)


def build_grant(tick: Tick, row: TaskRow, worker: WorkerRecord, location: SiteLocation, seq: int) -> ClaimGrant:
    """Return what tells a worker that it holds an attempt. Its lease counts from its message with the number `seq`."""
    assert row.instance_id is not None
    keys = tick.config.keys.claims
    # A pickle would let a confined job run code in a long-running worker, outside its container.
    is_in_workflow = row.policy.is_dynamic or row.policy.is_workflow_function
    has_key = row.kind == TaskKind.JOB or (is_in_workflow and row.pool not in tick.state.fleet.pools.confined)
    return ClaimGrant(
        run=row.run,
        n=row.n,
        attempt=row.attempt,
        token=keys.token(row.attempt_ref, worker.name, row.instance_id),
        seq=seq,
        run_site=get_cross_site_origin(tick, row, location),
        pickle_key=keys.pickle_key(row.project, row.owner or "", worker.pool) if has_key else "",
        dispatched_at=row.dispatched_at,
    )


def find_only_taker(tick: Tick, workers: Sequence[WorkerRecord], in_flight: int) -> WorkerRecord | None:
    """Return the only one of a queue's workers, if it has a slot for each of the queue's attempts `in_flight`."""
    state = tick.state
    if len(workers) != 1 or len(state.epochs) != tick.config.shards:  # Another scheduler would not count these slots.
        return None
    (worker,) = workers
    is_healthy = state.fleet.is_alive(worker.name, tick.now) and not state.fleet.is_unresponsive(worker.name, tick.now)
    has_room = max(in_flight, state.attempts.used_slots.get(worker.name, 0)) <= worker.slots
    return worker if worker.accepts_grants and is_healthy and has_room and not worker.row.detached_jobs else None


def grant_with_dispatch(tick: Tick, row: TaskRow, worker: WorkerRecord) -> ClaimGrant | None:
    """Grant an attempt that has just been dispatched, unless it would matter that it counts as started.

    A lost dispatch then looks like a lost attempt, so each task takes that risk only until it has been requeued once.
    """
    policy = row.policy
    is_harmless = policy.on_lost == "retry" and policy.start_timeout_s is None and not (policy.once or row.requeues)
    if not is_harmless or get_required_location(tick, row, worker.pool) not in (None, worker.location):
        return None
    location = build_stable_location(worker.site, worker.row.site_dir_id)
    grant_attempt(tick, row, worker, worker.instance_id, location)
    return build_grant(tick, row, worker, location, worker.seq)
