"""From news of members to alerts."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from warrener.core.kinds import TaskKind
from warrener.membership.base import Member, MembershipChange, MemberStatus
from warrener.membership.snapshot import (
    MembershipEvent,
    MembershipEventType,
    MembershipSnapshot,
    apply_membership_change,
)
from warrener.membership.tags import QUERY_ONLY_TAG, WorkerTag, format_worker_tag
from warrener.scheduling.alerts import AlertKind
from warrener_services.gossip.alerting.health_alerts import MemberAlerts, OutageAlerts, get_monitored_components

NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)
A = Member("a", MemberStatus.ALIVE, "10.0.0.1:7946", {"site": "lab"})
A_FAILED = Member("a", MemberStatus.FAILED, "10.0.0.1:7946", {"site": "lab"})


def list_alerts(
    alerts: MemberAlerts, updates: MembershipEventType, s: float = 0, member: Member = A
) -> list[tuple[str, bool]]:
    return [
        (one.kind, one.resolved)
        for one in alerts.handle_changes([MembershipEvent(updates, member)], NOW + timedelta(seconds=s))
    ]


def test_a_failure_is_alerted_and_its_end() -> None:
    alerts = MemberAlerts()
    (alert,) = alerts.handle_changes([MembershipEvent(MembershipEventType.FAILED, A_FAILED)], NOW)

    assert (alert.kind, alert.subject, alert.site) == (AlertKind.MEMBER_FAILED, "a", "lab")
    assert alert.text.startswith("a (10.0.0.1:7946) does not answer")
    assert (AlertKind.MEMBER_FAILED, True) in list_alerts(alerts, MembershipEventType.RECOVERED, 1)


def test_the_site_is_told_by_the_workers_beside_a_foreign_agent() -> None:
    reported = {"w:job-a": format_worker_tag(WorkerTag(TaskKind.JOB, "up", "b1", 3, 4, site="lab"))}
    (alert,) = MemberAlerts().handle_changes(
        [MembershipEvent(MembershipEventType.FAILED, Member("a", MemberStatus.FAILED, tags=reported))], NOW
    )
    assert alert.site == "lab"


def test_leaving_is_alerted_unless_it_only_takes_out_who_had_failed() -> None:
    alerts = MemberAlerts()
    assert (AlertKind.MEMBER_LEFT, False) in list_alerts(alerts, MembershipEventType.LEFT)
    assert (AlertKind.MEMBER_LEFT, True) in list_alerts(alerts, MembershipEventType.JOINED)
    list_alerts(alerts, MembershipEventType.FAILED)
    assert list_alerts(alerts, MembershipEventType.LEFT) == [(AlertKind.MEMBER_FAILED, True)]


def test_who_is_here_at_the_start_ends_what_an_earlier_life_alerted() -> None:
    _, notices = apply_membership_change(
        MembershipSnapshot(), MembershipChange([A, Member("b", MemberStatus.FAILED)], is_snapshot=True)
    )
    alerts = MemberAlerts().handle_changes(notices, NOW)

    assert [(one.kind, one.subject, one.resolved) for one in alerts] == [
        (AlertKind.MEMBER_FAILED, "a", True),
        (AlertKind.MEMBER_LEFT, "a", True),
        (AlertKind.MEMBER_FAILED, "b", False),
    ]


def test_who_comes_and_goes_is_told_of_once_until_it_is_stable() -> None:
    alerts = MemberAlerts()
    kinds = []
    for n in range(6):
        kinds += list_alerts(alerts, MembershipEventType.FAILED, 60 * n)
        list_alerts(alerts, MembershipEventType.RECOVERED, 60 * n + 30)

    assert kinds == [(AlertKind.MEMBER_FAILED, False)] * 2 + [(AlertKind.MEMBER_FLAPPING, False)]
    assert alerts.collect_stabilized(NOW + timedelta(minutes=9)) == []
    (over,) = alerts.collect_stabilized(NOW + timedelta(minutes=10))
    assert (over.kind, over.resolved) == (AlertKind.MEMBER_FLAPPING, True)
    assert list_alerts(alerts, MembershipEventType.FAILED, 3600) == [(AlertKind.MEMBER_FAILED, False)]


def test_who_is_gone_after_all_is_told_of() -> None:
    alerts = MemberAlerts()
    for n in range(3):
        list_alerts(alerts, MembershipEventType.FAILED, n)
        if n < 2:
            list_alerts(alerts, MembershipEventType.RECOVERED, n)

    over, failed = alerts.collect_stabilized(NOW + timedelta(minutes=6))
    assert (over.kind, over.resolved) == (AlertKind.MEMBER_FLAPPING, True)
    assert (failed.kind, failed.resolved) == (AlertKind.MEMBER_FAILED, False)


def test_who_came_and_went_and_was_taken_out_is_not_told_as_failed_for_ever() -> None:
    alerts = MemberAlerts()
    for n in range(3):
        list_alerts(alerts, MembershipEventType.FAILED, n)
        list_alerts(alerts, MembershipEventType.LEFT if n == 2 else MembershipEventType.RECOVERED, n)

    (over,) = alerts.collect_stabilized(NOW + timedelta(minutes=6))
    assert (over.kind, over.resolved) == (AlertKind.MEMBER_FLAPPING, True)
    assert over.text.endswith("is out of the pool.")


def test_what_an_earlier_life_alerted_ends_also_when_the_member_has_left_meanwhile() -> None:
    assert (AlertKind.MEMBER_FAILED, True) in list_alerts(MemberAlerts(), MembershipEventType.LEFT)


def test_a_failure_ends_when_the_member_is_back_whatever_was_heard_between() -> None:
    alerts = MemberAlerts()
    for updates in (MembershipEventType.LEFT, MembershipEventType.FAILED, MembershipEventType.LEFT):
        list_alerts(alerts, updates)
    assert list_alerts(alerts, MembershipEventType.RECOVERED) == [
        (AlertKind.MEMBER_FAILED, True),
        (AlertKind.MEMBER_LEFT, True),
    ]


@pytest.mark.parametrize("updates", list(MembershipEventType))
def test_who_only_asks_is_no_host(updates: MembershipEventType) -> None:
    alerts = MemberAlerts()
    assert (
        list_alerts(alerts, updates, member=Member("find-hare-1", MemberStatus.ALIVE, tags={QUERY_ONLY_TAG: "1"})) == []
    )
    assert not alerts._departed


@pytest.mark.parametrize("before", [MembershipEventType.JOINED, MembershipEventType.FAILED, MembershipEventType.LEFT])
def test_an_agent_that_was_started_anew_and_knows_nobody_ends_and_begins_nothing(before: MembershipEventType) -> None:
    alerts = MemberAlerts()
    list_alerts(alerts, before)
    assert list_alerts(alerts, MembershipEventType.FORGOTTEN) == []
    assert (AlertKind.MEMBER_FAILED, True) in list_alerts(alerts, MembershipEventType.JOINED)


def test_who_failed_for_good_is_told_of_though_an_agent_was_started_anew_meanwhile() -> None:
    alerts = MemberAlerts()
    for n in range(3):
        list_alerts(alerts, MembershipEventType.FAILED, n)
    list_alerts(alerts, MembershipEventType.FORGOTTEN, 4)
    assert [alert.kind for alert in alerts.collect_stabilized(NOW + timedelta(minutes=6))][1:] == [
        AlertKind.MEMBER_FAILED
    ]


def test_names_that_never_come_again_are_not_kept() -> None:
    alerts = MemberAlerts()
    for n in range(3):
        list_alerts(alerts, MembershipEventType.LEFT, member=Member(f"container-{n}", MemberStatus.LEFT))
        list_alerts(alerts, MembershipEventType.FORGOTTEN, member=Member(f"container-{n}", MemberStatus.LEFT))
    assert not alerts._departed


# ── parts that are away ──────────────────────────────────────────────────────────────────────────────────────


def at(s: float) -> datetime:
    return NOW + timedelta(seconds=s)


def test_a_part_that_is_away_for_a_moment_is_no_alert() -> None:
    troubles = OutageAlerts(get_monitored_components("here"))
    troubles.record_available("broker", at(0))
    troubles.record_unavailable("broker", "no connection", at(1))
    assert troubles.collect_due_alerts(at(5)) == []
    assert troubles.record_available("broker", at(6)) == []
    assert troubles.collect_due_alerts(at(60)) == []


def test_a_part_that_stays_away_is_alerted_again_and_again_and_its_return() -> None:
    troubles = OutageAlerts(get_monitored_components("here"))
    troubles.record_unavailable("store", "no connection", at(0))
    ((alert, since),) = troubles.collect_due_alerts(at(11))
    assert (alert.kind, alert.subject, since) == (AlertKind.STORE_UNAVAILABLE, "database", at(0))
    assert "no connection" in alert.text
    assert troubles.collect_due_alerts(at(30)) == []
    assert len(troubles.collect_due_alerts(at(75))) == 1
    ((over, when),) = troubles.record_available("store", at(80))
    assert (over.resolved, when) == (True, at(80))
    assert troubles.get_active_alert("store") is None


def test_the_first_sight_of_a_part_ends_what_an_earlier_life_alerted() -> None:
    troubles = OutageAlerts(get_monitored_components("here"))
    assert [alert.resolved for alert, _ in troubles.record_available("gossip", at(0))] == [True]
    assert troubles.record_available("gossip", at(1)) == []
