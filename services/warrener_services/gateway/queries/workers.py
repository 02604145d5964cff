"""Build the views of workers from their rows, and from the drains and quarantines that apply to them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import datetime

from warrener.api.admin import DrainView, WorkerView
from warrener.core.kinds import TaskKind
from warrener.core.task_queues import TaskQueue, get_kind_queues
from warrener.db.base import Transaction
from warrener.db.rows.host_restrictions import DrainRow, list_worker_drain_keys
from warrener.db.rows.workers import WORKER_TABLE_SHARD, WorkerRow
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER, get_worker_resources
from warrener.scheduling.fleet.quarantine import QUARANTINE_THRESHOLD, HostQuarantine, get_allowed_slots
from warrener.scheduling.placement.costs import PlacementNode, get_host_cost_ms
from warrener.workflow.worker_matching import get_worker_attributes
from warrener_services.gateway.formatting import format_time

TARGET_PAUSED_NOTE = "its target was paused"
PLANNED_DRAIN_NOTE = "a drain scheduled from"
_DRAIN_NOTES = {
    "worker": "drained",
    "host": "its host was drained",
    "target": TARGET_PAUSED_NOTE,
    "site": "its site was paused",
}


def build_worker_views(tx: Transaction, workers: Sequence[WorkerRow], now: datetime) -> list[WorkerView]:
    """Return the views of workers. A worker that gets less work than it could take has a note with the reason."""
    drains: dict[tuple[str, str], DrainRow] = {
        (drain.scope, drain.name): drain for drain in tx.host_restrictions.list_drains()
    }
    quarantines = {item.host: item for item in tx.host_restrictions.list_quarantines() if not item.is_expired(now)}
    views = [_apply_restrictions(_build_view(worker, now), drains, quarantines, now) for worker in workers]
    if any(view.state == "silent" for view in views) and not _is_table_maintained(tx, now):
        note = "no scheduler is recording heartbeats, so it may still be running"
        return [view.model_copy(update={"note": note}) if view.state == "silent" else view for view in views]
    return views


def _is_table_maintained(tx: Transaction, now: datetime) -> bool:
    """Return whether the scheduler that writes the `workers` table is alive."""
    shard = tx.shards.list_all()[WORKER_TABLE_SHARD]
    return shard.leader is not None and (shard.at is None or now - shard.at < HEARTBEAT_OVERDUE_AFTER)


def _build_view(worker: WorkerRow, now: datetime) -> WorkerView:
    is_silent = worker.is_silent(now)
    return WorkerView(
        name=worker.name,
        instance_id=worker.instance_id,
        kind=worker.kind,
        apps=list(worker.apps),
        site=worker.site,
        host=worker.host,
        member=worker.member,
        slots=worker.slots,
        free=0 if is_silent or worker.state == "leaving" else worker.free,
        load=worker.load,
        state="gone" if worker.state == "leaving" else "silent" if is_silent else worker.state,
        attempts=worker.attempts,
        last_heartbeat_at=worker.last_heartbeat_at,
        withheld=worker.withheld,
        limit=worker.slot_limit,
        attributes=worker.attributes,
        standby_hosts=list(worker.standby_hosts),
        dedicated=list(worker.dedicated),
        speed=worker.speed,
    )


def build_placement_nodes(workers: Sequence[WorkerRow], task_queue: TaskQueue) -> list[PlacementNode]:
    """Return the workers of a task queue, including unavailable ones, as placement nodes without tasks."""
    nodes = []
    for worker in workers:
        if task_queue in worker.task_queues:
            resources = get_worker_resources(worker.attributes, is_remote=worker.detached_jobs)
            capacity = resources._replace(slots=worker.slots)
            nodes.append(
                PlacementNode(
                    worker.name,
                    capacity=capacity,
                    free=capacity,
                    site=worker.site,
                    attributes=get_worker_attributes(worker),
                    delay_ms=get_host_cost_ms(worker.load),
                    dedicated=frozenset(worker.dedicated),
                    cached=worker.cached,
                    speed=worker.speed,
                )
            )
    return nodes


def build_drain_view(drain: DrainRow) -> DrainView:
    """Build the API view of a drain or pause."""
    return DrainView(**asdict(drain))


def list_open_drains(tx: Transaction, now: datetime) -> list[DrainRow]:
    """Return the drains and pauses that are active or scheduled."""
    return [item for item in tx.host_restrictions.list_drains() if item.is_active(now) or item.is_planned(now)]


def list_drain_scopes(worker: WorkerView | WorkerRow) -> list[tuple[str, str]]:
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
