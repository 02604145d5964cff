"""Tests for the worker registry, which combines the heartbeats of workers with the membership status of their hosts."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from warrener.messages.control import GossipMemberInfo, MembershipUpdate
from warrener.messages.heartbeats import HEARTBEAT_TTL, Heartbeat
from warrener.model.task_kinds import TaskKind
from warrener_services.scheduler.state.workers.registry import WORKER_EXPIRY, WorkerRegistry

NOW = datetime(2026, 3, 1, tzinfo=UTC)
LATER = NOW + timedelta(seconds=1)


def make_heartbeat(name: str = "w", kind: TaskKind = TaskKind.JOB, **more: Any) -> Heartbeat:
    fields = {"instance_id": "b1", "seq": 1, "site": "local", "host": "h", "member": "m", "slots": 4, "free": 4}
    return Heartbeat(worker=name, task_kind=kind, **{**fields, **more})


def make_membership_update(status: Any, *, full: bool = False, name: str = "m") -> MembershipUpdate:
    return MembershipUpdate(members=[GossipMemberInfo(name=name, status=status)], is_snapshot=full)


def names(fleet: WorkerRegistry, task_queue: str = "job", now: datetime = NOW) -> list[str]:
    return [worker.name for worker in fleet.list_available(task_queue, now)]


@pytest.fixture
def fleet() -> WorkerRegistry:
    fleet = WorkerRegistry()
    fleet.record_heartbeat(make_heartbeat(), NOW)
    return fleet


def test_worker_serves_task_queues_of_its_kind(fleet: WorkerRegistry) -> None:
    fleet.record_heartbeat(make_heartbeat("c", TaskKind.CALL, apps=["demo", "other"]), NOW)
    assert names(fleet) == ["w"]
    assert names(fleet, "call.demo") == names(fleet, "call.other") == ["c"]
    assert names(fleet, "env") == names(fleet, "call.none") == []


def test_worker_without_recent_heartbeat_is_unavailable(fleet: WorkerRegistry) -> None:
    assert names(fleet, now=NOW + HEARTBEAT_TTL - timedelta(seconds=1)) == ["w"]
    assert names(fleet, now=NOW + HEARTBEAT_TTL) == []


@pytest.mark.parametrize("more", [{"state": "draining"}, {"state": "leaving"}, {"slots": 0}])
def test_draining_leaving_or_slotless_worker_is_unavailable(fleet: WorkerRegistry, more: dict[str, Any]) -> None:
    fleet.record_heartbeat(make_heartbeat(**more), LATER)
    assert names(fleet) == []
    fleet.record_heartbeat(make_heartbeat(), LATER)
    assert names(fleet) == ["w"]


def test_worker_on_failed_host_is_unavailable_until_next_heartbeat(fleet: WorkerRegistry) -> None:
    fleet.record_members(make_membership_update("failed"), NOW)
    assert (names(fleet), fleet.list_lost()) == ([], {"w"})
    fleet.record_members(make_membership_update("failed"), LATER + timedelta(seconds=1))
    fleet.record_heartbeat(make_heartbeat(), LATER)
    assert (names(fleet, now=LATER), fleet.list_lost()) == (["w"], set())


@pytest.mark.parametrize(
    "updates",
    [make_membership_update("alive"), make_membership_update("left"), MembershipUpdate(members=[], is_snapshot=True)],
)
def test_worker_is_not_lost_once_its_host_is_no_longer_failed(fleet: WorkerRegistry, updates: MembershipUpdate) -> None:
    fleet.record_members(make_membership_update("failed"), NOW)
    fleet.record_members(updates, NOW)
    assert fleet.list_lost() == set()


def test_partial_membership_update_does_not_affect_other_hosts(fleet: WorkerRegistry) -> None:
    fleet.record_members(make_membership_update("failed"), NOW)
    fleet.record_members(make_membership_update("alive", name="another"), NOW)
    assert fleet.list_lost() == {"w"}


def test_worker_without_member_name_is_never_lost_by_membership(fleet: WorkerRegistry) -> None:
    fleet.record_heartbeat(make_heartbeat(member=None), NOW)
    fleet.record_members(make_membership_update("failed"), NOW)
    assert fleet.list_lost() == set()


def test_long_silent_worker_is_removed(fleet: WorkerRegistry) -> None:
    fleet.record_heartbeat(make_heartbeat("c"), NOW + WORKER_EXPIRY)
    fleet.remove_expired(NOW + WORKER_EXPIRY)
    assert fleet.get("w") is None
    assert fleet.get("c") is not None
