"""Tests for deriving alerts from membership events and from outages of the broker, the database and gossip."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from warrener.membership.base import GossipMember, MembershipChange, MemberStatus
from warrener.membership.membership_events import (
    MembershipEvent,
    MembershipEventType,
    MembershipSnapshot,
    apply_membership_change,
)
from warrener.membership.tags import QUERY_ONLY_TAG, WorkerGossipTag, format_worker_tag
from warrener.model.alerts import AlertKind
from warrener.model.task_kinds import TaskKind
from warrener_services.alerts.health_alerts import (
    MembershipAlertTracker,
    OutageAlertTracker,
    get_monitored_components,
)

NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)
A = GossipMember("a", MemberStatus.ALIVE, "10.0.0.1:7946", {"site": "lab"})
A_FAILED = GossipMember("a", MemberStatus.FAILED, "10.0.0.1:7946", {"site": "lab"})


def list_alerts(
    alerts: MembershipAlertTracker, event_type: MembershipEventType, s: float = 0, member: GossipMember = A
) -> list[tuple[str, bool]]:
    return [
        (item.kind, item.resolved)
        for item in alerts.handle_changes([MembershipEvent(event_type, member)], NOW + timedelta(seconds=s))
    ]


def test_member_failure_raises_alert_and_recovery_resolves_it() -> None:
    alerts = MembershipAlertTracker()
    (alert,) = alerts.handle_changes([MembershipEvent(MembershipEventType.FAILED, A_FAILED)], NOW)

    assert (alert.kind, alert.subject, alert.site) == (AlertKind.MEMBER_FAILED, "a", "lab")
    assert alert.text.startswith("a (10.0.0.1:7946) has stopped responding")
    assert (AlertKind.MEMBER_FAILED, True) in list_alerts(alerts, MembershipEventType.RECOVERED, 1)


def test_site_is_taken_from_worker_tags_if_agent_has_no_site_tag() -> None:
    member_tags = {"w:job-a": format_worker_tag(WorkerGossipTag(TaskKind.JOB, 4, "lab"))}
    (alert,) = MembershipAlertTracker().handle_changes(
        [MembershipEvent(MembershipEventType.FAILED, GossipMember("a", MemberStatus.FAILED, tags=member_tags))], NOW
    )
    assert alert.site == "lab"


def test_graceful_leave_raises_no_alert() -> None:
    alerts = MembershipAlertTracker()
    assert list_alerts(alerts, MembershipEventType.LEFT) == [(AlertKind.MEMBER_FAILED, True)]


def test_members_alive_at_startup_resolve_alerts_from_before_restart() -> None:
    _, events = apply_membership_change(
        MembershipSnapshot(), MembershipChange([A, GossipMember("b", MemberStatus.FAILED)], is_snapshot=True)
    )
    alerts = MembershipAlertTracker().handle_changes(events, NOW)

    assert [(alert.kind, alert.subject, alert.resolved) for alert in alerts] == [
        (AlertKind.MEMBER_FAILED, "a", True),
        (AlertKind.MEMBER_FAILED, "b", False),
    ]


def test_flapping_member_raises_one_alert_until_stable() -> None:
    alerts = MembershipAlertTracker()
    kinds = []
    for n in range(6):
        kinds += list_alerts(alerts, MembershipEventType.FAILED, 60 * n)
        list_alerts(alerts, MembershipEventType.RECOVERED, 60 * n + 30)

    assert kinds == [(AlertKind.MEMBER_FAILED, False)] * 2 + [(AlertKind.MEMBER_FLAPPING, False)]
    assert alerts.collect_stabilized(NOW + timedelta(minutes=9)) == []
    (resolution,) = alerts.collect_stabilized(NOW + timedelta(minutes=10))
    assert (resolution.kind, resolution.resolved) == (AlertKind.MEMBER_FLAPPING, True)
    assert list_alerts(alerts, MembershipEventType.FAILED, 3600) == [(AlertKind.MEMBER_FAILED, False)]


def test_flapping_member_does_not_become_stable_while_serf_is_unavailable() -> None:
    alerts = MembershipAlertTracker()
    for n in range(3):
        list_alerts(alerts, MembershipEventType.FAILED, n)
        list_alerts(alerts, MembershipEventType.RECOVERED, n)
    alerts.pause()
    assert alerts.collect_stabilized(NOW + timedelta(minutes=20)) == []
    alerts.resume(NOW + timedelta(minutes=20))
    assert alerts.collect_stabilized(NOW + timedelta(minutes=24)) == []
    assert alerts.get_next_due_time() == NOW + timedelta(minutes=25)


def test_flapping_alert_from_before_restart_is_resolved_once_member_is_stable() -> None:
    alerts = MembershipAlertTracker()
    list_alerts(alerts, MembershipEventType.JOINED)
    list_alerts(alerts, MembershipEventType.FAILED, 60)
    list_alerts(alerts, MembershipEventType.RECOVERED, 70)
    assert alerts.collect_stabilized(NOW + timedelta(minutes=5)) == []
    (resolution,) = alerts.collect_stabilized(NOW + timedelta(minutes=6))
    assert (resolution.kind, resolution.resolved) == (AlertKind.MEMBER_FLAPPING, True)


def test_flapping_member_that_stays_down_is_reported_as_failed() -> None:
    alerts = MembershipAlertTracker()
    for n in range(3):
        list_alerts(alerts, MembershipEventType.FAILED, n)
        if n < 2:
            list_alerts(alerts, MembershipEventType.RECOVERED, n)

    resolution, failed = alerts.collect_stabilized(NOW + timedelta(minutes=6))
    assert (resolution.kind, resolution.resolved) == (AlertKind.MEMBER_FLAPPING, True)
    assert (failed.kind, failed.resolved) == (AlertKind.MEMBER_FAILED, False)


def test_flapping_member_that_left_is_not_reported_as_failed() -> None:
    alerts = MembershipAlertTracker()
    for n in range(3):
        list_alerts(alerts, MembershipEventType.FAILED, n)
        list_alerts(alerts, MembershipEventType.LEFT if n == 2 else MembershipEventType.RECOVERED, n)

    (resolution,) = alerts.collect_stabilized(NOW + timedelta(minutes=6))
    assert (resolution.kind, resolution.resolved) == (AlertKind.MEMBER_FLAPPING, True)
    assert resolution.text.endswith("has left the pool.")


def test_failure_alert_from_before_restart_is_resolved_if_member_left() -> None:
    assert (AlertKind.MEMBER_FAILED, True) in list_alerts(MembershipAlertTracker(), MembershipEventType.LEFT)


def test_recovery_resolves_alerts_regardless_of_intermediate_events() -> None:
    alerts = MembershipAlertTracker()
    for event_type in (MembershipEventType.LEFT, MembershipEventType.FAILED, MembershipEventType.LEFT):
        list_alerts(alerts, event_type)
    assert list_alerts(alerts, MembershipEventType.RECOVERED) == [(AlertKind.MEMBER_FAILED, True)]


@pytest.mark.parametrize("event_type", list(MembershipEventType))
def test_query_only_member_raises_no_alerts(event_type: MembershipEventType) -> None:
    alerts = MembershipAlertTracker()
    assert (
        list_alerts(
            alerts, event_type, member=GossipMember("find-hare-1", MemberStatus.ALIVE, tags={QUERY_ONLY_TAG: "1"})
        )
        == []
    )
    assert not alerts._departed


@pytest.mark.parametrize("before", [MembershipEventType.JOINED, MembershipEventType.FAILED, MembershipEventType.LEFT])
def test_member_forgotten_by_restarted_agent_neither_raises_nor_resolves_alerts(before: MembershipEventType) -> None:
    alerts = MembershipAlertTracker()
    list_alerts(alerts, before)
    assert list_alerts(alerts, MembershipEventType.FORGOTTEN) == []
    assert (AlertKind.MEMBER_FAILED, True) in list_alerts(alerts, MembershipEventType.JOINED)


def test_permanent_failure_is_reported_despite_agent_restart() -> None:
    alerts = MembershipAlertTracker()
    for n in range(3):
        list_alerts(alerts, MembershipEventType.FAILED, n)
    list_alerts(alerts, MembershipEventType.FORGOTTEN, 4)
    assert [alert.kind for alert in alerts.collect_stabilized(NOW + timedelta(minutes=6))][1:] == [
        AlertKind.MEMBER_FAILED
    ]


def test_forgotten_members_are_not_kept_in_memory() -> None:
    alerts = MembershipAlertTracker()
    for n in range(3):
        list_alerts(alerts, MembershipEventType.LEFT, member=GossipMember(f"container-{n}", MemberStatus.LEFT))
        list_alerts(alerts, MembershipEventType.FORGOTTEN, member=GossipMember(f"container-{n}", MemberStatus.LEFT))
    assert not alerts._departed


# ── Unavailable components ──


def at(s: float) -> datetime:
    return NOW + timedelta(seconds=s)


def test_brief_outage_raises_no_alert() -> None:
    outages = OutageAlertTracker(get_monitored_components("here"))
    outages.record_available("broker", at(0))
    outages.record_unavailable("broker", "no connection", at(1))
    assert outages.collect_due_alerts(at(5)) == []
    assert outages.record_available("broker", at(6)) == []
    assert outages.collect_due_alerts(at(60)) == []


def test_long_outage_raises_repeated_alerts_and_is_resolved_on_recovery() -> None:
    outages = OutageAlertTracker(get_monitored_components("here"))
    outages.record_unavailable("store", "no connection", at(0))
    ((alert, since),) = outages.collect_due_alerts(at(11))
    assert (alert.kind, alert.subject, since) == (AlertKind.STORE_UNAVAILABLE, "database", at(0))
    assert "no connection" in alert.text
    assert outages.collect_due_alerts(at(30)) == []
    assert len(outages.collect_due_alerts(at(75))) == 1
    ((resolution, when),) = outages.record_available("store", at(80))
    assert (resolution.resolved, when) == (True, at(80))
    assert outages.get_active_alert("store") is None


def test_first_successful_contact_resolves_alert_from_before_restart() -> None:
    outages = OutageAlertTracker(get_monitored_components("here"))
    assert [alert.resolved for alert, _ in outages.record_available("gossip", at(0))] == [True]
    assert outages.record_available("gossip", at(1)) == []
