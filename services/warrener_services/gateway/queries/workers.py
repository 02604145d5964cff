"""Combine the states that workers report with the drains and quarantines stored in the database."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import datetime

from warrener.api.admin import DrainView, WorkerView
from warrener.core.kinds import TaskKind
from warrener.core.task_queues import get_kind_queues
from warrener.db.base import Transaction
from warrener.db.rows.host_restrictions import DrainRow, list_worker_drain_keys
from warrener.scheduling.fleet.quarantine import QUARANTINE_THRESHOLD, HostQuarantine, get_allowed_slots
from warrener_services.gateway.formatting import format_time

TARGET_PAUSED_NOTE = "its target was paused"
PLANNED_DRAIN_NOTE = "a drain scheduled from"
_DRAIN_NOTES = {
    "worker": "drained",
    "host": "its host was drained",
    "target": TARGET_PAUSED_NOTE,
    "site": "its site was paused",
}


def apply_host_restrictions(workers: Sequence[WorkerView], tx: Transaction, now: datetime) -> list[WorkerView]:
    """Return the workers with their states adjusted for drains and quarantines, each with a note giving the reason."""
    drains: dict[tuple[str, str], DrainRow] = {
        (drain.scope, drain.name): drain for drain in tx.host_restrictions.list_drains()
    }
    quarantines = {item.host: item for item in tx.host_restrictions.list_quarantines() if not item.is_expired(now)}
    return [_apply_restrictions(worker, drains, quarantines, now) for worker in workers]


def build_drain_view(drain: DrainRow) -> DrainView:
    """Build the API view of a drain or pause."""
    return DrainView(**asdict(drain))


def list_open_drains(tx: Transaction, now: datetime) -> list[DrainRow]:
    """Return the drains and pauses that are active or scheduled."""
    return [item for item in tx.host_restrictions.list_drains() if item.is_active(now) or item.is_planned(now)]


def list_drain_scopes(worker: WorkerView) -> list[tuple[str, str]]:
    """Return the (scope, name) pairs under which a worker can be drained."""
    return list_worker_drain_keys(
        worker.name, worker.host, worker.site, get_kind_queues(TaskKind(worker.kind), worker.apps)
    )


def _apply_restrictions(
    worker: WorkerView,
    drains: Mapping[tuple[str, str], DrainRow],
    quarantines: Mapping[str, HostQuarantine],
    now: datetime,
) -> WorkerView:
    matching = [drains[item] for item in list_drain_scopes(worker) if item in drains]
    drain = next((item for item in matching if item.is_active(now)), None)
    if drain is not None:
        ended = worker.limit == 0 and not worker.attempts
        state = ("drained" if ended else "draining") if worker.state in ("up", "draining") else worker.state
        label = _DRAIN_NOTES[drain.scope]
        reason = f": {drain.reason}" if drain.reason else ""
        return worker.model_copy(
            update={"state": state, "note": f"{label} by {drain.by}{_format_drain_end(drain, now)}{reason}"}
        )
    quarantine = quarantines.get(worker.host)
    if quarantine is not None and worker.state == "up":
        return _apply_quarantine(worker, quarantine, now)
    for item in matching:
        if item.begins_at is not None and item.is_planned(now):
            return worker.model_copy(
                update={
                    "note": f"{PLANNED_DRAIN_NOTE} {format_time(item.begins_at, now)}{_format_drain_end(item, now)}"
                }
            )
    if worker.withheld:
        withheld = "1 slot" if worker.withheld == 1 else f"{worker.withheld} slots"
        return worker.model_copy(
            update={"note": f"{withheld} withheld because of high host load (WARRENER_LOAD_THROTTLE)"}
        )
    return worker


def _apply_quarantine(worker: WorkerView, quarantine: HostQuarantine, now: datetime) -> WorkerView:
    allowed_slots = get_allowed_slots(quarantine, worker.slots, now, is_only_host=worker.limit != 0)
    if allowed_slots is None:
        return worker
    if quarantine.is_quarantined(now):
        until = f"quarantined until {quarantine.until:%H:%M:%S} UTC"
        status = until if allowed_slots == 0 else f"{until}, but running one task at a time because no other host can"
        state = "quarantined" if allowed_slots == 0 else worker.state
        return worker.model_copy(update={"state": state, "note": f"{status}: {quarantine.reason}"})
    capacity = (
        "on probation with one task at a time"
        if quarantine.failure_count >= QUARANTINE_THRESHOLD
        else f"limited to {allowed_slots} of {worker.slots} slots"
    )
    return worker.model_copy(update={"note": f"{capacity} after failures: {quarantine.reason}"})


def _format_drain_end(drain: DrainRow, now: datetime) -> str:
    return "" if drain.ends_at is None else f" until {format_time(drain.ends_at, now)}"
