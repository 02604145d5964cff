"""Proofs of attempts: only a worker with the token of the order or the grant may speak of an attempt."""

from __future__ import annotations

from collections.abc import Iterable

from warrener.core.ids import BootId, WorkerName
from warrener.core.task_queues import app_of
from warrener.db.rows.tasks import TaskRow
from warrener.messages.heartbeats import EndedLife, Heartbeat, Held
from warrener.messages.reports import LogChunk, Report
from warrener.messages.signing import ClaimKey, same_token
from warrener_services.scheduler.tick.tick import Tick


def proved(tick: Tick, row: TaskRow, worker: str, part: Report | LogChunk) -> bool:
    """Tell whether the token of a part proves that this worker may speak of the attempt."""
    keys = tick.terms.keys.claims
    if row.boot is None:
        app = app_of(row.lane)
        return app is not None and same_token(part.token, keys.direct_token(part.ref, app))
    assert row.worker is not None
    return row.worker == worker and same_token(part.token, keys.token(part.ref, row.worker, row.boot))


def was_granted(keys: Iterable[ClaimKey], part: Report | Held, worker: WorkerName, boot: BootId) -> bool:
    """Tell whether this life of a worker was granted an attempt; past keys are those before a restore."""
    return any(same_token(part.token, key.token(part.ref, worker, boot)) for key in keys)


def knows_token(tick: Tick, row: TaskRow, report: Report) -> bool:
    """Tell whether a report carries the token of its order, or that of the attempt's holder."""
    keys = tick.terms.keys
    app = app_of(row.lane) or ""
    if any(same_token(report.token, key.direct_token(report.ref, app)) for key in (keys.claims, *keys.past)):
        return True
    return row.worker is not None and row.boot is not None and was_granted([keys.claims], report, row.worker, row.boot)


def proves_life(tick: Tick, beat: Heartbeat, life: EndedLife) -> bool:
    """Tell whether a worker proves that an attempt was granted to its earlier life."""
    return same_token(life.token, tick.terms.keys.claims.token(life.ref, beat.worker, life.boot))


def holds(tick: Tick, row: TaskRow, beat: Heartbeat, token: str) -> bool:
    """Tell whether a token proves that a worker holds an attempt."""
    if row.worker != beat.worker or row.boot is None:
        return False
    return same_token(token, tick.terms.keys.claims.token(row.attempt_ref, row.worker, row.boot))
