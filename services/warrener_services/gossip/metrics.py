"""The Prometheus metrics of the gossip service."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from warrener.membership.base import GossipMember, MemberStatus
from warrener.membership.tags import QUERY_ONLY_TAG
from warrener.runtime.metrics import Metric, Sample

MEMBERS = Metric(
    "warrener_gossip_members",
    "gauge",
    "Hosts in the Serf cluster that are `alive`, `leaving`, `left` or `failed`, as this service sees them. "
    "Each gossip service sees the whole pool, so combine several with `max`.",
    ("status",),
)


def build_member_samples(members: Iterable[GossipMember]) -> list[Sample]:
    """Count the members by status, except for those that have joined only to send a query."""
    counts = Counter(member.status for member in members if QUERY_ONLY_TAG not in member.tags)
    return [MEMBERS.sample(counts[status], status) for status in MemberStatus]
