"""Tests for `GossipMemberRegistry`, the gateway's list of gossip members."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from warrener.api.admin import WorkerView
from warrener.membership import tags
from warrener.messages.control import GossipMemberInfo, MembershipUpdate
from warrener.model.task_kinds import TaskKind
from warrener_services.gateway.state.cluster_status import GossipMemberRegistry

NOW = datetime(2026, 11, 21, 12, tzinfo=UTC)


WORKER = WorkerView(
    name="job-a",
    instance_id="b1",
    kind="job",
    site="local",
    host="a",
    member="hare-1",
    slots=4,
    free=3,
    last_heartbeat_at=NOW,
)


def seen(status: Any = "alive", **member_tags: str) -> GossipMemberInfo:
    return GossipMemberInfo(name="hare-1", status=status, address="10.0.0.1:7946", tags=member_tags)


def tag_of() -> str:
    return tags.format_worker_tag(tags.WorkerGossipTag(TaskKind.JOB, 4, "local"))


def test_worker_shows_member_status_and_time_of_last_change() -> None:
    members = GossipMemberRegistry()
    members.record_update(MembershipUpdate(members=[seen(**{"w:job-a": tag_of()})], is_snapshot=True), NOW)
    alive = members.add_gossip_status(WORKER)
    assert (alive.gossip, alive.gossip_since) == ("alive", NOW)
    assert alive.tag is not None
    assert (alive.tag.kind, alive.tag.slots) == ("job", 4)
    later = NOW + timedelta(seconds=7)
    members.record_update(MembershipUpdate(members=[seen("failed")]), later)
    members.record_update(MembershipUpdate(members=[seen("failed")], is_snapshot=True), later + timedelta(seconds=9))
    failed = members.add_gossip_status(WORKER)
    assert (failed.gossip, failed.gossip_since, failed.state) == ("failed", later, "up")


def test_failed_member_is_listed_with_its_workers_for_one_day() -> None:
    members = GossipMemberRegistry()
    members.record_update(MembershipUpdate(members=[seen(**{"w:job-a": tag_of()})], is_snapshot=True), NOW)
    members.record_update(MembershipUpdate(members=[seen("failed")]), NOW)
    (member,) = members.list(NOW + timedelta(hours=23))
    assert (member.status, member.workers) == ("failed", ["job-a"])
    assert members.list(NOW + timedelta(hours=25)) == []
    members.record_update(MembershipUpdate(members=[], is_snapshot=True), NOW)
    assert members.list(NOW) == []


def test_query_only_member_is_flagged() -> None:
    members = GossipMemberRegistry()
    seen = [
        GossipMemberInfo(name="a", status="alive"),
        GossipMemberInfo(name="find-b", status="alive", tags={"query-only": "1"}),
    ]
    members.record_update(MembershipUpdate(members=seen, is_snapshot=True), NOW)
    assert [(member.name, member.is_query_only) for member in members.list(NOW)] == [
        ("a", False),
        ("find-b", True),
    ]
