"""In-memory lists of workers (from heartbeats and gossip) and of autoscaler pools (from status reports).

These lists are informational only. No scheduling decision depends on them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import NamedTuple

from warrener.api.admin import MemberView, PoolView, WorkerTagView, WorkerView
from warrener.core.ids import WorkerName
from warrener.core.task_queues import TaskQueue, get_kind_queues
from warrener.membership import tags
from warrener.messages.control import DEMAND_TTL_S, AutoscalerStatus, MemberInfo, MembershipUpdate, SchedulerDemand
from warrener.messages.heartbeats import HEARTBEAT_TTL, Heartbeat, HostAttributes, get_worker_resources
from warrener.scheduling.placement.costs import PlacementNode, get_host_cost_ms
from warrener.workflow.worker_matching import get_worker_attributes

WORKER_EXPIRES_AFTER = timedelta(hours=1)
FAILED_MEMBER_EXPIRES_AFTER = timedelta(hours=24)
DESCRIBE_RETRY_AFTER = timedelta(seconds=30)
_MAX_DESCRIBE_BATCH = 500
_MAX_SCHEDULERS = 32
_MAX_SEQ_LAG = 100
"""How far a heartbeat's sequence number may lag behind the same instance's latest for it to be ignored as late."""


class _HeartbeatRecord(NamedTuple):
    """A heartbeat summary, with the worker's number of attempts and the time of arrival."""

    heartbeat: Heartbeat
    attempts: int
    at: datetime


@dataclass(slots=True)
class _MemberRecord:
    seen: MemberInfo
    since: datetime
    workers: list[str] = field(default_factory=list)


class WorkerDirectory:
    """Tracks each worker's latest heartbeat, its host attributes, and the gossip status of its Serf member."""

    def __init__(self, get_max_workers: Callable[[], int] = lambda: 5_000) -> None:
        """Create an empty directory. `get_max_workers` returns the current limit on workers, and on members."""
        self._get_max_workers = get_max_workers
        self._heartbeats: dict[str, _HeartbeatRecord] = {}
        self._undescribed: dict[str, None] = {}
        self._attributes: dict[str, HostAttributes] = {}
        self._requested_at: dict[str, datetime] = {}
        self._members: dict[str, _MemberRecord] = {}
        self._demands: dict[str, tuple[datetime, SchedulerDemand]] = {}

    def record_heartbeat(self, heartbeat: Heartbeat, now: datetime) -> None:
        self._expire(now)
        known = self._heartbeats.get(heartbeat.worker)
        if known is None and not self._ensure_capacity(now):
            return
        if (
            known is not None
            and known.heartbeat.instance_id == heartbeat.instance_id
            and 0 < known.heartbeat.seq - heartbeat.seq <= _MAX_SEQ_LAG
        ):
            return
        self._heartbeats.pop(heartbeat.worker, None)
        self._heartbeats[heartbeat.worker] = _HeartbeatRecord(heartbeat.to_summary(), heartbeat.attempt_count, now)
        if heartbeat.attributes is not None:
            self._attributes[heartbeat.worker] = heartbeat.attributes
        self._update_undescribed([heartbeat.worker])

    def record_members(self, message: MembershipUpdate, now: datetime) -> None:
        """Apply a membership update from the gossip service. A full snapshot replaces the member list."""
        for seen in message.members:
            known = self._members.get(seen.name)
            since = known.since if known is not None and known.seen.status == seen.status else now
            # A member that has left no longer has tags, so remember its workers here.
            workers = sorted(
                name.removeprefix(tags.WORKER_TAG_PREFIX)
                for name in seen.tags
                if name.startswith(tags.WORKER_TAG_PREFIX)
            )
            if not workers and known is not None and seen.status != "alive":
                workers = known.workers
            self._members[seen.name] = _MemberRecord(seen, since, workers)
            self._update_undescribed(workers)
        if message.is_snapshot:
            named = {seen.name for seen in message.members}
            self._members = {name: member for name, member in self._members.items() if name in named}
        while len(self._members) > self._get_max_workers():
            del self._members[next(iter(self._members))]

    def record_demand(self, message: SchedulerDemand, now: datetime) -> None:
        """Store a scheduler's demand report, which includes its reservations and the measured speeds of hosts."""
        self._demands.pop(message.scheduler, None)
        self._demands[message.scheduler] = now, message
        if len(self._demands) > _MAX_SCHEDULERS:
            del self._demands[next(iter(self._demands))]

    def list_demands(self, now: datetime) -> list[tuple[datetime, SchedulerDemand]]:
        """Return the latest unexpired report of each scheduler, with its time of arrival."""
        return [entry for entry in list(self._demands.values()) if (now - entry[0]).total_seconds() < DEMAND_TTL_S]

    def list_places(self, task_queue: TaskQueue, now: datetime) -> list[PlacementNode]:
        """Return all known workers of a task queue, including unavailable ones, as placement nodes without tasks."""
        found = []
        # Iterate over a copy, because this method may be called from a database thread.
        for heartbeat, _, _ in list(self._heartbeats.values()):
            if task_queue in get_kind_queues(heartbeat.task_kind, heartbeat.apps):
                attributes, speed = self._attributes.get(heartbeat.worker), self._get_speed(heartbeat.worker, now)
                capacity = get_worker_resources(attributes, is_remote=heartbeat.detached_jobs)._replace(
                    slots=heartbeat.slots
                )
                details = (
                    get_worker_attributes(heartbeat, attributes, speed),
                    get_host_cost_ms(heartbeat.load),
                    frozenset(heartbeat.dedicated),
                    heartbeat.cached,
                )
                found.append(PlacementNode(heartbeat.worker, capacity, capacity, heartbeat.site, *details, speed))
        return found

    def _get_speed(self, worker: WorkerName, now: datetime) -> float:
        return next((entry.speeds[worker] for _, entry in self.list_demands(now) if worker in entry.speeds), 1.0)

    def take_workers_to_describe(self, now: datetime) -> Sequence[str]:
        """Return the workers whose attributes are unknown or outdated, and were not requested recently."""
        self._update_undescribed(list(self._undescribed))
        wanted = [name for name in self._undescribed if self._can_request(name, now)][:_MAX_DESCRIBE_BATCH]
        self._requested_at.update(dict.fromkeys(wanted, now))
        return wanted

    def list_workers(self, now: datetime) -> Sequence[WorkerView]:
        """Return all workers sorted by kind and name, except those that have been gone for a long time."""
        self._expire(now)
        views = [self._build_view(record, now) for record in self._heartbeats.values()]
        return sorted(views, key=lambda worker: (worker.kind, worker.name))

    def list_members(self, now: datetime) -> Sequence[MemberView]:
        """Return the members sorted by name. Members that have left or failed are listed only for a limited time."""
        retention = {"left": WORKER_EXPIRES_AFTER, "failed": FAILED_MEMBER_EXPIRES_AFTER}
        return [
            _build_member_view(member)
            for _, member in sorted(self._members.items())
            if now - member.since < retention.get(member.seen.status, timedelta.max)
        ]

    def _expire(self, now: datetime) -> None:
        """Remove the workers that have been silent for too long. `_heartbeats` is ordered by time of arrival."""
        while (oldest := next(iter(self._heartbeats), None)) and now - self._heartbeats[
            oldest
        ].at > WORKER_EXPIRES_AFTER:
            self._remove(oldest)

    def _ensure_capacity(self, now: datetime) -> bool:
        """Return whether another worker can be added, evicting the longest-silent one if its heartbeat has expired."""
        if len(self._heartbeats) >= self._get_max_workers() and (oldest := next(iter(self._heartbeats))):
            if now - self._heartbeats[oldest].at <= HEARTBEAT_TTL:
                return False
            self._remove(oldest)
        return True

    def _remove(self, worker: str) -> None:
        for index in (self._heartbeats, self._attributes, self._requested_at, self._undescribed):
            index.pop(worker, None)

    def _update_undescribed(self, workers: Sequence[str]) -> None:
        """Record which of these workers must be asked for their attributes."""
        for name in workers:
            if name in self._heartbeats and self._has_stale_attributes(name):
                self._undescribed[name] = None
            else:
                self._undescribed.pop(name, None)

    def _has_stale_attributes(self, worker: str) -> bool:
        heartbeat = self._heartbeats[worker].heartbeat
        known = self._attributes.get(worker)
        tag = self._get_tag(heartbeat)
        digests = {heartbeat.digest} | ({tag.digest} if tag is not None and tag.digest else set())
        return bool(heartbeat.digest) and heartbeat.state != "leaving" and (known is None or {known.digest} != digests)

    def _can_request(self, worker: str, now: datetime) -> bool:
        requested_at = self._requested_at.get(worker)
        return requested_at is None or now - requested_at >= DESCRIBE_RETRY_AFTER

    def _get_tag(self, heartbeat: Heartbeat) -> tags.WorkerTag | None:
        """Return a worker's Serf tag if it belongs to the worker's current instance."""
        member = self._members.get(heartbeat.member or "")
        text = None if member is None else member.seen.tags.get(tags.get_worker_tag_key(heartbeat.worker))
        tag = None if text is None else tags.parse_worker_tag(text)
        return tag if tag is not None and tag.instance_id == heartbeat.instance_id else None

    def _build_view(self, record: _HeartbeatRecord, now: datetime) -> WorkerView:
        heartbeat, attempts, at = record
        silent = now - at > HEARTBEAT_TTL
        gone = heartbeat.state == "leaving"
        member = self._members.get(heartbeat.member or "")
        tag = self._get_tag(heartbeat)
        return WorkerView(
            name=heartbeat.worker,
            kind=heartbeat.task_kind,
            apps=heartbeat.apps,
            site=heartbeat.site,
            host=heartbeat.host,
            member=heartbeat.member,
            slots=heartbeat.slots,
            free=0 if gone or silent else heartbeat.free,
            load=heartbeat.load,
            state="gone" if heartbeat.state == "leaving" else "silent" if silent else heartbeat.state,
            attempts=attempts,
            last_heartbeat_at=at,
            withheld=heartbeat.withheld,
            limit=heartbeat.limit,
            gossip=None if member is None else member.seen.status,
            gossip_since=None if member is None else member.since,
            tag=None if tag is None else WorkerTagView(state=tag.state, free=tag.free, slots=tag.slots, load=tag.load),
            digest=heartbeat.digest,
            attributes=self._attributes.get(heartbeat.worker),
            standby_hosts=heartbeat.standby_hosts,
            dedicated=heartbeat.dedicated,
            speed=self._get_speed(heartbeat.worker, now),
        )


def _build_member_view(member: _MemberRecord) -> MemberView:
    seen = member.seen
    return MemberView(
        name=seen.name, status=seen.status, since=member.since, address=seen.address, workers=member.workers,
        is_query_only=tags.QUERY_ONLY_TAG in seen.tags,
    )  # fmt: skip


POOL_SILENT_AFTER = timedelta(seconds=15)
POOL_EXPIRES_AFTER = timedelta(hours=1)
MAX_POOLS = 1_000
"""The maximum number of pools to track. The pools with the most recent reports are kept."""


class PoolRegistry:
    """Tracks the latest status report for each pool from the autoscaler that leads it."""

    def __init__(self) -> None:
        self._reports: dict[str, tuple[AutoscalerStatus, datetime]] = {}

    def record_report(self, report: AutoscalerStatus, now: datetime) -> None:
        if report.is_leader:
            self._reports.pop(report.leader_lock, None)
            self._reports[report.leader_lock] = report, now
        while len(self._reports) > MAX_POOLS:
            del self._reports[next(iter(self._reports))]

    def list(self, now: datetime) -> Sequence[PoolView]:
        """Return all pools sorted by name, except those that have been silent for a long time."""
        self._reports = {key: entry for key, entry in self._reports.items() if now - entry[1] < POOL_EXPIRES_AFTER}
        views = [_build_pool_view(report, at, now) for report, at in self._reports.values()]
        return sorted(views, key=lambda pool: (pool.name, pool.host))


def _build_pool_view(report: AutoscalerStatus, at: datetime, now: datetime) -> PoolView:
    return PoolView(
        name=report.pool,
        host=report.host,
        task_queues=report.task_queues,
        site=report.site,
        minimum=report.minimum,
        maximum=report.maximum,
        desired=report.desired,
        running=report.running,
        draining=report.draining,
        reason=report.reason,
        action=report.action,
        action_at=report.action_at,
        error=report.error,
        silent=now - at > POOL_SILENT_AFTER,
        last_heartbeat_at=at,
    )
