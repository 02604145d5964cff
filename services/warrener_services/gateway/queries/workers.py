"""Build the views of workers from their rows, and from the suspensions and quarantines that apply to them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime
from functools import partial

from warrener.api.admin import SuspensionView, WorkerTaskView, WorkerView
from warrener.core.caches import LatestResultCache
from warrener.messages.heartbeats import HEARTBEAT_OVERDUE_AFTER, get_worker_resources
from warrener.model.site_location import SiteLocation
from warrener.model.task_queues import TaskQueue
from warrener.scheduling.ordering import NEVER
from warrener.scheduling.placement.costs import PlacementNode, get_host_cost_ms
from warrener_services.control_plane.db.base import Transaction
from warrener_services.control_plane.db.rows.shards import ShardLeaseRow
from warrener_services.control_plane.db.rows.suspensions import (
    ActiveSuspensions,
    SuspensionRow,
    list_worker_suspension_keys,
)
from warrener_services.control_plane.db.rows.tasks import TaskRow
from warrener_services.control_plane.db.rows.workers import MAX_CACHED_WORKERS, WORKER_TABLE_SHARD, WorkerRow
from warrener_services.control_plane.rules.quarantine import QUARANTINE_THRESHOLD, HostQuarantine, get_allowed_slots
from warrener_services.control_plane.runs.worker_matching import get_worker_attributes
from warrener_services.gateway.explanation_formatting import format_time
from warrener_services.gateway.queries.visibility import hide_shared_error, is_visible_name

_views = LatestResultCache[WorkerView](MAX_CACHED_WORKERS)
"""Most live pages need all workers about once a second, but an idle worker's row changes only every 10 s."""


def build_worker_views(tx: Transaction, workers: Sequence[WorkerRow], now: datetime) -> list[WorkerView]:
    """Return the views of workers. A worker that gets less work than it could take has a note with the reason."""
    suspensions = tx.suspensions.load(now)
    quarantines = {item.host: item for item in tx.workers.list_quarantines() if not item.is_expired(now)}
    views = [_build_restricted_view(worker, suspensions, quarantines.get(worker.host), now) for worker in workers]
    if any(view.state == "silent" for view in views) and not _is_table_maintained(tx, now):
        note = "no scheduler is recording heartbeats, so it may still be running"
        return [view.model_copy(update={"note": note}) if view.state == "silent" else view for view in views]
    return views


def _is_table_maintained(tx: Transaction, now: datetime) -> bool:
    """Return whether the scheduler that records worker heartbeats in the database is alive."""
    return has_live_leader(tx.shards.list_all()[WORKER_TABLE_SHARD], now)


def has_live_leader(shard: ShardLeaseRow, now: datetime) -> bool:
    """Return whether a scheduler leads a shard, and has renewed its lease recently."""
    return shard.leader is not None and (shard.at is None or now - shard.at < HEARTBEAT_OVERDUE_AFTER)


def add_worker_tasks(tx: Transaction, workers: Sequence[WorkerView]) -> list[WorkerView]:
    """Return the views of workers with the tasks that occupy their slots. Those of other projects are only counted."""
    by_worker = defaultdict[str | None, list[TaskRow]](list)
    in_flight = tx.tasks.list_by_workers([worker.name for worker in workers])
    for row in sorted(in_flight, key=lambda row: (row.started_at or row.dispatched_at or NEVER, row.ref)):
        by_worker[row.worker].append(row)

    def add_tasks(worker: WorkerView) -> WorkerView:
        tasks = [
            WorkerTaskView.from_row(row, task=row.name, since=row.started_at or row.dispatched_at)
            for row in by_worker[worker.name]
            if tx.tasks.is_visible(row.project)
        ]
        hidden = [row.slots for row in by_worker[worker.name] if not tx.tasks.is_visible(row.project)]
        return worker.model_copy(update={"tasks": tasks, "other_tasks": len(hidden), "other_slots": sum(hidden)})

    return [*map(add_tasks, workers)]


def _get_view(worker: WorkerRow, now: datetime) -> WorkerView:
    is_silent = worker.is_silent(now)
    return _views.get(worker.name, (worker, is_silent), partial(_build_view, worker, is_silent=is_silent))


def _build_view(worker: WorkerRow, *, is_silent: bool) -> WorkerView:
    return WorkerView.from_row(
        worker,
        free=0 if is_silent or worker.state == "leaving" else worker.free,
        state="gone" if worker.state == "leaving" else "silent" if is_silent else worker.state,
        limit=worker.slot_limit,
        load=worker.host_load,
        load_source="heartbeat" if worker.gossip_load is None else "serf",
    )


def build_placement_nodes(workers: Sequence[WorkerRow], task_queue: TaskQueue) -> list[PlacementNode]:
    """Convert the workers of a task queue into inputs for the placement algorithm, with all their capacity free.

    Workers that are currently unavailable are included.
    """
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
                    location=SiteLocation(worker.site),
                    attributes=get_worker_attributes(worker),
                    delay_ms=get_host_cost_ms(worker.host_load),
                    dedicated=frozenset(worker.dedicated),
                    cached=worker.cached,
                    speed=worker.speed,
                )
            )
    return nodes


def describe_planned_drain(drain: SuspensionRow, now: datetime) -> str:
    """Describe when a scheduled drain, during which workers get no new tasks, begins and ends."""
    return f"a drain scheduled from {format_time(drain.begins_at or drain.at, now)}{_format_drain_end(drain, now)}"


def _build_restricted_view(
    row: WorkerRow, suspensions: ActiveSuspensions, quarantine: HostQuarantine | None, now: datetime
) -> WorkerView:
    worker = _get_view(row, now)
    keys = list_worker_suspension_keys(row)
    if worker.dedicated:
        worker = worker.model_copy(update={"dedicated": [*map(_hide_foreign_selector, worker.dedicated)]})
    if worker.state == "disconnected":
        return worker.model_copy(update={"note": row.target_error})
    if drains := [suspensions.active[key] for key in keys if key in suspensions.active]:
        ended = worker.limit == 0 and not worker.attempts
        state = ("drained" if ended else "draining") if worker.state in ("up", "draining") else worker.state
        note = "; ".join(drain.format_worker_note(_format_drain_end(drain, now)) for drain in drains)
        views = [*map(SuspensionView.from_row, drains)]
        return worker.model_copy(update={"state": state, "note": note, "suspension": views[0], "suspensions": views})
    if quarantine is not None and worker.state == "up":
        return _apply_quarantine(worker, quarantine, now)
    if (drain := suspensions.find_planned(keys)) is not None:
        return worker.model_copy(update={"note": describe_planned_drain(drain, now)})
    if worker.withheld:
        withheld = "1 slot" if worker.withheld == 1 else f"{worker.withheld} slots"
        return worker.model_copy(
            update={"note": f"{withheld} withheld because of high host load (WARRENER_LOAD_THROTTLE)"}
        )
    return worker


def _hide_foreign_selector(selector: str) -> str:
    kind, _, name = selector.partition("=")
    return "another project" if kind == "project" and not is_visible_name(kind, name) else selector


def _apply_quarantine(worker: WorkerView, quarantine: HostQuarantine, now: datetime) -> WorkerView:
    allowed_slots = get_allowed_slots(quarantine, worker.slots, now, is_only_host=worker.limit != 0)
    if allowed_slots is None:
        return worker
    reason = hide_shared_error(quarantine.reason)
    if quarantine.is_quarantined(now):
        until = f"quarantined until {quarantine.until:%H:%M:%S} UTC"
        status = until if allowed_slots == 0 else f"{until}, but running one task at a time because no other host can"
        state = "quarantined" if allowed_slots == 0 else worker.state
        return worker.model_copy(update={"state": state, "note": f"{status}: {reason}"})
    capacity = (
        "on probation with one task at a time"
        if quarantine.failure_count >= QUARANTINE_THRESHOLD
        else f"limited to {allowed_slots} of {worker.slots} slots"
    )
    return worker.model_copy(update={"note": f"{capacity} after failures: {reason}"})


def _format_drain_end(drain: SuspensionRow, now: datetime) -> str:
    return "" if drain.ends_at is None else f" until {format_time(drain.ends_at, now)}"
