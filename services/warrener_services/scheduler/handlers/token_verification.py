"""Verifies attempt tokens. A worker may report on an attempt only with the token from its dispatch or its grant."""

from __future__ import annotations

from collections.abc import Iterable

from warrener.messages.heartbeats import EndedWorkerInstance, Heartbeat, HeartbeatAttempt
from warrener.messages.reports import AttemptReport, LogChunk
from warrener.messages.signing import ClaimTokenKey, is_same_token
from warrener.model.ids import InstanceId, WorkerName
from warrener.model.task_queues import get_queue_app
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.scheduler.tick.tick import Tick


def verify_attempt_token(tick: Tick, row: TaskRow, worker: str, part: AttemptReport | LogChunk) -> bool:
    """Return whether the token in a report or log chunk authorizes this worker to report on the attempt."""
    keys = tick.config.keys.claims
    if row.instance_id is None:
        app = get_queue_app(row.task_queue)
        return app is not None and is_same_token(part.token, keys.direct_token(part.ref, app))
    assert row.worker is not None
    return row.worker == worker and is_same_token(part.token, keys.token(part.ref, row.worker, row.instance_id))


def was_granted(
    keys: Iterable[ClaimTokenKey], part: AttemptReport | HeartbeatAttempt, worker: WorkerName, instance_id: InstanceId
) -> bool:
    """Return whether a token shows that this worker instance was granted the attempt under any of the keys.

    Pass the previous claim keys to recognise grants from before a database restore.
    """
    return any(is_same_token(part.token, key.token(part.ref, worker, instance_id)) for key in keys)


def has_known_token(tick: Tick, row: TaskRow, report: AttemptReport) -> bool:
    """Return whether a report carries a token issued for the attempt, in its dispatch or its grant."""
    keys = tick.config.keys
    app = get_queue_app(row.task_queue) or ""
    if any(
        is_same_token(report.token, key.direct_token(report.ref, app))
        for key in (keys.claims, *keys.previous_claim_keys)
    ):
        return True
    return (
        row.worker is not None
        and row.instance_id is not None
        and was_granted([keys.claims], report, row.worker, row.instance_id)
    )


def verify_instance_token(tick: Tick, heartbeat: Heartbeat, instance: EndedWorkerInstance) -> bool:
    """Return whether a heartbeat proves that an attempt was granted to a previous instance of the worker."""
    return is_same_token(
        instance.token, tick.config.keys.claims.token(instance.ref, heartbeat.worker, instance.instance_id)
    )


def verify_holder_token(tick: Tick, row: TaskRow, heartbeat: Heartbeat, token: str) -> bool:
    """Return whether a token proves that the sender of a heartbeat holds the task's current attempt."""
    if row.worker != heartbeat.worker or row.instance_id is None:
        return False
    return is_same_token(token, tick.config.keys.claims.token(row.attempt_ref, row.worker, row.instance_id))
