"""Tests for the gateway's registry of the groups that autoscalers report."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from warrener.messages.control import AutoscalerStatus
from warrener_services.gateway.state.cluster_status import GROUP_EXPIRES_AFTER, GROUP_SILENT_AFTER, ScalingGroupRegistry

NOW = datetime(2026, 11, 21, 12, tzinfo=UTC)


def make_status(**fields: Any) -> AutoscalerStatus:
    defaults = {
        "autoscaler_id": "a",
        "host": "h",
        "group": "jobs",
        "leader_lock": "jobs.h",
        "is_leader": True,
        "minimum": 0,
        "maximum": 4,
        "desired": 2,
        "running": 1,
    }
    return AutoscalerStatus(**(defaults | fields))


def test_report_from_standby_autoscaler_is_not_listed() -> None:
    groups = ScalingGroupRegistry()
    groups.record_report(make_status(), NOW)
    groups.record_report(make_status(autoscaler_id="b", is_leader=False, desired=4), NOW)
    assert [group.desired for group in groups.list(NOW)] == [2]


def test_same_group_name_on_two_hosts_is_listed_twice() -> None:
    groups = ScalingGroupRegistry()
    groups.record_report(make_status(), NOW)
    groups.record_report(make_status(host="i", leader_lock="jobs.i"), NOW)
    assert [(group.name, group.host) for group in groups.list(NOW)] == [("jobs", "h"), ("jobs", "i")]


def test_group_without_reports_is_flagged_and_later_removed() -> None:
    groups = ScalingGroupRegistry()
    groups.record_report(make_status(), NOW)
    assert [group.silent for group in groups.list(NOW + GROUP_SILENT_AFTER + timedelta(seconds=1))] == [True]
    assert not groups.list(NOW + GROUP_EXPIRES_AFTER)
