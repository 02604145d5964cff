"""Tests for the gateway's registry of the pools that autoscalers report."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from warrener.messages.control import AutoscalerStatus
from warrener_services.gateway.cluster_status import POOL_EXPIRES_AFTER, POOL_SILENT_AFTER, AutoscalerPoolRegistry

NOW = datetime(2026, 11, 21, 12, tzinfo=UTC)


def make_status(**fields: Any) -> AutoscalerStatus:
    defaults = {
        "autoscaler_id": "a",
        "host": "h",
        "pool": "jobs",
        "leader_lock": "jobs.h",
        "is_leader": True,
        "minimum": 0,
        "maximum": 4,
        "desired": 2,
        "running": 1,
    }
    return AutoscalerStatus(**(defaults | fields))


def test_report_from_standby_autoscaler_is_not_listed() -> None:
    pools = AutoscalerPoolRegistry()
    pools.record_report(make_status(), NOW)
    pools.record_report(make_status(autoscaler_id="b", is_leader=False, desired=4), NOW)
    assert [pool.desired for pool in pools.list(NOW)] == [2]


def test_same_pool_name_on_two_hosts_is_listed_twice() -> None:
    pools = AutoscalerPoolRegistry()
    pools.record_report(make_status(), NOW)
    pools.record_report(make_status(host="i", leader_lock="jobs.i"), NOW)
    assert [(pool.name, pool.host) for pool in pools.list(NOW)] == [("jobs", "h"), ("jobs", "i")]


def test_pool_without_reports_is_flagged_and_later_removed() -> None:
    pools = AutoscalerPoolRegistry()
    pools.record_report(make_status(), NOW)
    assert [pool.silent for pool in pools.list(NOW + POOL_SILENT_AFTER + timedelta(seconds=1))] == [True]
    assert not pools.list(NOW + POOL_EXPIRES_AFTER)
