"""Tests for `WorkerDirectory`, the gateway's list of workers, built from heartbeats and membership updates."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from warrener.core.kinds import TaskKind
from warrener.membership import tags
from warrener.messages.control import MemberInfo, MembershipUpdate
from warrener.messages.heartbeats import HEARTBEAT_TTL, Heartbeat, HostAttributes
from warrener_services.gateway.registries import DESCRIBE_RETRY_AFTER, WORKER_EXPIRES_AFTER, WorkerDirectory

NOW = datetime(2026, 11, 21, 12, tzinfo=UTC)


def beat(**fields: Any) -> Heartbeat:
    whole = {
        "worker": "job-a",
        "instance_id": "b1",
        "seq": 5,
        "task_kind": TaskKind.JOB,
        "site": "local",
        "host": "a",
        "slots": 4,
        "free": 3,
    }
    return Heartbeat(**(whole | fields))


def test_worker_is_silent_after_heartbeat_timeout() -> None:
    roll = WorkerDirectory()
    roll.record_heartbeat(beat(), NOW)
    (fresh,) = roll.list_workers(NOW + HEARTBEAT_TTL)
    (silent,) = roll.list_workers(NOW + HEARTBEAT_TTL + timedelta(seconds=1))
    assert (fresh.state, fresh.free) == ("up", 3)
    assert (silent.state, silent.free) == ("silent", 0)


def test_leaving_worker_is_listed_as_gone_and_later_removed() -> None:
    roll = WorkerDirectory()
    roll.record_heartbeat(beat(state="leaving"), NOW)
    assert roll.list_workers(NOW)[0].state == "gone"
    assert roll.list_workers(NOW + WORKER_EXPIRES_AFTER + timedelta(seconds=1)) == []


def test_expired_workers_are_removed_even_if_list_is_never_read() -> None:
    roll = WorkerDirectory()
    for n in range(5):
        roll.record_heartbeat(beat(worker="stays", seq=n), NOW + n * WORKER_EXPIRES_AFTER / 2)
        roll.record_heartbeat(
            beat(worker=f"container-{n}", attributes=HostAttributes()), NOW + n * WORKER_EXPIRES_AFTER / 2
        )
    assert list(roll._heartbeats) == ["container-2", "container-3", "stays", "container-4"]
    assert list(roll._attributes) == ["container-2", "container-3", "container-4"]


def test_worker_limit_can_change_at_runtime() -> None:
    maximum = [1]
    roll = WorkerDirectory(lambda: maximum[0])
    for name in ("a", "b"):
        roll.record_heartbeat(beat(worker=name), NOW)
    assert [one.name for one in roll.list_workers(NOW)] == ["a"]
    maximum[0] = 2
    roll.record_heartbeat(beat(worker="b"), NOW)
    assert [one.name for one in roll.list_workers(NOW)] == ["a", "b"]


def test_older_heartbeat_of_same_instance_is_ignored() -> None:
    roll = WorkerDirectory()
    roll.record_heartbeat(beat(), NOW)
    roll.record_heartbeat(beat(seq=4, free=0), NOW)
    assert roll.list_workers(NOW)[0].free == 3
    roll.record_heartbeat(beat(instance_id="b2", seq=1, free=1), NOW)
    assert roll.list_workers(NOW)[0].free == 1


def test_heartbeat_with_huge_sequence_number_does_not_hide_later_ones() -> None:
    """A forged heartbeat can have any sequence number, and must not mask the real ones that follow it."""
    roll = WorkerDirectory()
    roll.record_heartbeat(beat(seq=2**53, free=0), NOW)
    roll.record_heartbeat(beat(seq=6, free=2), NOW)
    assert roll.list_workers(NOW)[0].free == 2


def test_workers_are_listed_by_kind_and_name() -> None:
    roll = WorkerDirectory()
    for name, kind in (("z", TaskKind.ENV), ("b", TaskKind.JOB), ("a", TaskKind.JOB)):
        roll.record_heartbeat(beat(worker=name, task_kind=kind), NOW)
    assert [worker.name for worker in roll.list_workers(NOW)] == ["z", "a", "b"]


# ── Membership and host attributes ──


HAS = HostAttributes(cores=8, software=["git"])


def seen(status: Any = "alive", **reported: str) -> MemberInfo:
    return MemberInfo(name="hare-1", status=status, address="10.0.0.1:7946", tags=reported)


def tag_of(instance_id: str = "b1", digest: str = HAS.digest) -> str:
    return tags.format_worker_tag(
        tags.WorkerTag(TaskKind.JOB, "up", instance_id, 2, 4, site="local", load=0.7, digest=digest)
    )


def test_worker_shows_member_status_and_time_of_last_change() -> None:
    roll = WorkerDirectory()
    roll.record_heartbeat(beat(member="hare-1"), NOW)
    roll.record_members(MembershipUpdate(members=[seen(**{"w:job-a": tag_of()})], is_snapshot=True), NOW)
    (alive,) = roll.list_workers(NOW)
    assert (alive.gossip, alive.gossip_since) == ("alive", NOW)
    assert alive.tag is not None
    assert (alive.tag.free, alive.tag.load) == (2, 0.7)
    later = NOW + timedelta(seconds=7)
    roll.record_members(MembershipUpdate(members=[seen("failed")]), later)
    roll.record_members(MembershipUpdate(members=[seen("failed")], is_snapshot=True), later + timedelta(seconds=9))
    (failed,) = roll.list_workers(later)
    assert (failed.gossip, failed.gossip_since, failed.state) == ("failed", later, "up")


def test_tag_of_previous_worker_instance_is_ignored() -> None:
    roll = WorkerDirectory()
    roll.record_heartbeat(beat(member="hare-1", instance_id="b2"), NOW)
    roll.record_members(MembershipUpdate(members=[seen(**{"w:job-a": tag_of(instance_id="b1")})]), NOW)
    assert roll.list_workers(NOW)[0].tag is None


def test_failed_member_is_listed_with_its_workers_for_one_day() -> None:
    roll = WorkerDirectory()
    roll.record_members(MembershipUpdate(members=[seen(**{"w:job-a": tag_of()})], is_snapshot=True), NOW)
    roll.record_members(MembershipUpdate(members=[seen("failed")]), NOW)
    (member,) = roll.list_members(NOW + timedelta(hours=23))
    assert (member.status, member.workers) == ("failed", ["job-a"])
    assert roll.list_members(NOW + timedelta(hours=25)) == []
    roll.record_members(MembershipUpdate(members=[], is_snapshot=True), NOW)
    assert roll.list_members(NOW) == []


def test_query_only_member_is_flagged() -> None:
    roll = WorkerDirectory()
    seen = [MemberInfo(name="a", status="alive"), MemberInfo(name="find-b", status="alive", tags={"query-only": "1"})]
    roll.record_members(MembershipUpdate(members=seen, is_snapshot=True), NOW)
    assert [(member.name, member.is_query_only) for member in roll.list_members(NOW)] == [
        ("a", False),
        ("find-b", True),
    ]


def test_attributes_are_requested_if_unknown_or_changed() -> None:
    roll = WorkerDirectory()
    roll.record_heartbeat(beat(digest=HAS.digest), NOW)
    assert roll.take_workers_to_describe(NOW) == ["job-a"]
    assert roll.take_workers_to_describe(NOW + DESCRIBE_RETRY_AFTER / 2) == [], "not before the answer had its time"
    assert roll.take_workers_to_describe(NOW + DESCRIBE_RETRY_AFTER) == ["job-a"]
    roll.record_heartbeat(beat(digest=HAS.digest, attributes=HAS, seq=6), NOW)
    assert roll.take_workers_to_describe(NOW + 2 * DESCRIBE_RETRY_AFTER) == []
    assert roll.list_workers(NOW)[0].attributes == HAS
    roll.record_heartbeat(beat(digest="other", instance_id="b2"), NOW)
    assert roll.take_workers_to_describe(NOW + 3 * DESCRIBE_RETRY_AFTER) == ["job-a"]


def test_attributes_are_requested_if_gossip_shows_new_digest() -> None:
    roll = WorkerDirectory()
    roll.record_heartbeat(beat(digest=HAS.digest, attributes=HAS, member="hare-1"), NOW)
    roll.record_members(MembershipUpdate(members=[seen(**{"w:job-a": tag_of(digest="newer")})]), NOW)
    assert roll.take_workers_to_describe(NOW) == ["job-a"]


def test_attributes_are_not_requested_from_leaving_workers_or_without_digest() -> None:
    roll = WorkerDirectory()
    roll.record_heartbeat(beat(), NOW)
    roll.record_heartbeat(beat(worker="job-b", state="leaving", digest="d"), NOW)
    assert roll.take_workers_to_describe(NOW) == []
