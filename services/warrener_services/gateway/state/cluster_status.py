"""The latest gossip members, scheduler demand reports and scaling groups, as received from the broker.

These lists are informational only. No scheduling decision depends on them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from cachetools import FIFOCache

from warrener.api.admin import GossipMemberView, ScalingGroupView, WorkerGossipTagView, WorkerView
from warrener.membership import tags
from warrener.messages.control import (
    DEMAND_TTL_S,
    AutoscalerStatus,
    GossipMemberInfo,
    MembershipUpdate,
    SchedulerDemand,
)

_MEMBER_RETENTION = {"left": timedelta(hours=1), "failed": timedelta(hours=24)}
_MAX_SCHEDULERS = 32


class _GossipMemberRecord(NamedTuple):
    info: GossipMemberInfo
    since: datetime
    workers: list[str]


class GossipMemberRegistry:
    """Tracks the status of the members of the Serf cluster."""

    def __init__(self, get_max_members: Callable[[], int] = lambda: 5_000) -> None:
        """Create an empty registry. `get_max_members` returns the current limit on its size."""
        self._get_max_members = get_max_members
        self._members: dict[str, _GossipMemberRecord] = {}

    def record_update(self, message: MembershipUpdate, now: datetime) -> None:
        """Apply a membership update from the gossip service. A full snapshot replaces the member list."""
        for info in message.members:
            known = self._members.get(info.name)
            since = known.since if known is not None and known.info.status == info.status else now
            # A member that has left no longer has tags, so remember its workers here.
            workers = sorted(
                name.removeprefix(tags.WORKER_TAG_PREFIX)
                for name in info.tags
                if name.startswith(tags.WORKER_TAG_PREFIX)
            )
            if not workers and known is not None and info.status != "alive":
                workers = known.workers
            self._members[info.name] = _GossipMemberRecord(info, since, workers)
        if message.is_snapshot:
            named = {info.name for info in message.members}
            self._members = {name: member for name, member in self._members.items() if name in named}
        while len(self._members) > self._get_max_members():
            del self._members[next(iter(self._members))]

    def list(self, now: datetime) -> Sequence[GossipMemberView]:
        """Return the members sorted by name. Members that have left or failed are listed only for a limited time."""
        return [
            GossipMemberView(
                name=name,
                status=info.status,
                since=since,
                address=info.address,
                workers=workers,
                is_query_only=tags.QUERY_ONLY_TAG in info.tags,
            )
            for name, (info, since, workers) in sorted(self._members.items())
            if now - since < _MEMBER_RETENTION.get(info.status, timedelta.max)
        ]

    def add_gossip_status(self, worker: WorkerView) -> WorkerView:
        """Return a worker's view with Serf's information added: its host's status, and the worker's own tag."""
        member = self._members.get(worker.member or "")
        if member is None:
            return worker
        update: dict[str, object] = {"gossip": member.info.status, "gossip_since": member.since}
        tag = tags.parse_worker_tag(member.info.tags.get(tags.get_worker_tag_key(worker.name), ""))
        if tag is not None:
            update["tag"] = WorkerGossipTagView.from_row(tag)
        return worker.model_copy(update=update)


class SchedulerDemandRegistry:
    """Keeps each scheduler's latest report of its demand for workers and of the capacity that it has reserved."""

    def __init__(self) -> None:
        self._reports: FIFOCache[str, tuple[SchedulerDemand, datetime]] = FIFOCache(_MAX_SCHEDULERS)

    def record_report(self, report: SchedulerDemand, now: datetime) -> None:
        self._reports[report.scheduler] = report, now

    def list(self, now: datetime) -> Sequence[tuple[SchedulerDemand, datetime]]:
        """Return the schedulers' demand reports that have not expired, each with its time of arrival."""
        return [(report, at) for report, at in self._reports.values() if (now - at).total_seconds() < DEMAND_TTL_S]


GROUP_SILENT_AFTER = timedelta(seconds=15)
GROUP_EXPIRES_AFTER = timedelta(hours=1)
MAX_GROUPS = 1_000
"""The maximum number of groups to track. The groups with the most recent reports are kept."""


class ScalingGroupRegistry:
    """Keeps the latest status of each scaling group, as reported by the autoscaler that manages it."""

    def __init__(self) -> None:
        self._reports: FIFOCache[str, tuple[AutoscalerStatus, datetime]] = FIFOCache(MAX_GROUPS)

    def record_report(self, report: AutoscalerStatus, now: datetime) -> None:
        if report.is_leader:
            self._reports[report.leader_lock] = report, now

    def list(self, now: datetime) -> Sequence[ScalingGroupView]:
        """Return the scaling groups sorted by name, except those without a status report in the last hour."""
        views = [
            ScalingGroupView.from_row(
                report, name=report.group, silent=now - at > GROUP_SILENT_AFTER, last_heartbeat_at=at
            )
            for report, at in self._reports.values()
            if now - at < GROUP_EXPIRES_AFTER
        ]
        return sorted(views, key=lambda group: (group.name, group.host))
