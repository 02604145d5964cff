"""The labels, software and load that Serf reports for each host.

A member's tags apply to the workers whose heartbeats name that member, and to no others. They never register a worker.

Labels and software stay in effect until Serf reports different ones, so an outage of Serf changes no placement. The
load does age, and the worker's own figure is then used instead.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta

import structlog

from warrener.membership.tags import HostTags, parse_host_tags
from warrener.messages.control import GossipMemberInfo
from warrener.workflows.templates.requirement_expressions import BUILT_IN_ATTRIBUTES
from warrener_services.control_plane.db.rows.workers import WorkerRow

LOAD_TTL = timedelta(seconds=30)
"""How long a reported load is used. The gossip service repeats all tags every ten seconds."""

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class _Member:
    parsed: HostTags
    reported_at: datetime
    tags: Mapping[str, str] | None = None
    is_alive: bool = False


class GossipTagRegistry:
    """The latest tags of each Serf member."""

    def __init__(self) -> None:
        self._members: dict[str, _Member] = {}

    def restore(self, rows: Iterable[WorkerRow], now: datetime) -> None:
        """Take the attributes of members that have not been reported yet from stored workers, after a restart."""
        for row in sorted(rows, key=lambda row: row.last_heartbeat_at, reverse=True):
            if row.member is not None and row.gossip_attributes is not None:
                self._members.setdefault(row.member, _Member(HostTags(row.gossip_attributes, None, ()), now))

    def record(self, members: Iterable[GossipMemberInfo], now: datetime) -> set[str]:
        """Store the tags of these members, and return the names of those whose tags have changed."""
        changed = set()
        for info in members:
            member = self._members.get(info.name)
            if member is None or member.tags != info.tags:
                parsed = parse_host_tags(info.tags, BUILT_IN_ATTRIBUTES)
                if parsed.ignored and (member is None or parsed.ignored != member.parsed.ignored):
                    log.warning(
                        "ignored Serf tags that are malformed or name a built-in attribute",
                        member=info.name,
                        tags=list(parsed.ignored),
                    )
                member = _Member(parsed, now, info.tags)
                self._members[info.name] = member
                changed.add(info.name)
            member.reported_at = now
            member.is_alive = info.status == "alive"
        return changed

    def apply(self, row: WorkerRow, now: datetime) -> WorkerRow:
        """Return a worker's row with what Serf reports about the member that the worker names."""
        member = self._members.get(row.member or "")
        if member is None:
            return row
        is_current = member.is_alive and now - member.reported_at < LOAD_TTL
        load = member.parsed.load if is_current else None
        return row._replace(gossip_attributes=member.parsed.attributes, gossip_load=load)

    def remove_unused(self, in_use: Collection[str | None], reported_before: datetime) -> None:
        """Forget the members that no worker names, and that Serf has not reported since a given time."""
        self._members = {
            name: member
            for name, member in self._members.items()
            if name in in_use or member.reported_at >= reported_before
        }
