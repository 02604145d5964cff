"""Tests for measuring disks, and for the alerts that a scheduler or a service raises about them."""

from __future__ import annotations

import shutil
from itertools import groupby
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.background import run_in_background
from tests.support.scheduler_harness import FakeWorker, SchedulerHarness
from tests.support.waiting import wait_until
from warrener.messages.heartbeats import DiskReport
from warrener.runtime.disks import measure_disks
from warrener_services.control_plane import disk_alerts
from warrener_services.control_plane.disk_alerts import DiskAlertTracker, report_service_disks

GIB = 1024**2


def build_report(free_gib: float, size_gib: int = 100, **more: int) -> DiskReport:
    return DiskReport(name="/dev/sda1 on a", path="/srv", size_kib=size_gib * GIB, free_kib=int(free_gib * GIB), **more)


def list_alerts(harness: SchedulerHarness) -> list[tuple[str, bool]]:
    rows = harness.transact(lambda tx: tx.alerts.list_unprocessed(100))
    return [(row.alert.subject, row.alert.resolved) for row in rows]


def test_directories_on_one_disk_give_one_report_even_if_they_do_not_exist(tmp_path: Path) -> None:
    (report,) = measure_disks([tmp_path / "site/new", tmp_path], "a")

    assert report.path == str(tmp_path / "site/new")
    assert report.size_kib == shutil.disk_usage(tmp_path).total // 1024
    assert report.name == measure_disks([tmp_path], "a")[0].name


@pytest.mark.parametrize(
    ("report", "text"),
    [
        (build_report(4.9), "/srv on a has 4.9 GiB of 100 GiB free."),
        (build_report(5.1), None),
        (build_report(0.9, 10), "/srv on a has 921.6 MiB of 10 GiB free."),
        (build_report(1.1, 10), None),
        (build_report(50, inodes=10**6, free_inodes=10_000), None),
        (
            build_report(50, inodes=10**6, free_inodes=9_999),
            "/srv on a has 50 GiB of 100 GiB free, and room for only 9,999 more files.",
        ),
    ],
)
def test_disk_is_nearly_full_below_a_tenth_and_a_fixed_amount(report: DiskReport, text: str | None) -> None:
    alert = DiskAlertTracker().record(report, reporter="w", host="a")

    assert getattr(alert, "text", None) == text


@given(st.lists(st.sampled_from([1, 4.9, 5.1, 7.4, 7.6, 50]), max_size=20))
def test_shared_disk_has_one_incident_each_time_that_it_fills(free_gib: list[float]) -> None:
    tracker = DiskAlertTracker()
    states = [False]
    previous = 50.0
    for free in free_gib:
        # The second worker still sends its previous measurement after the first one has sent a new one.
        for worker, measured in (("second", previous), ("first", free), ("second", previous), ("second", free)):
            alert = tracker.record(build_report(measured), reporter=worker, host="a")
            states += [] if alert is None else [not alert.resolved]
        previous = free

    clear_states = [False, *(free < 5 for free in free_gib if not 5 < free < 7.5)]
    assert [state for state, _ in groupby(states)] == [state for state, _ in groupby(clear_states)]


def test_alert_outlasts_scheduler_and_worker_until_a_report_shows_free_space() -> None:
    harness = SchedulerHarness()
    harness.deliver(FakeWorker("old").heartbeat(disks=[build_report(1)]))
    harness.crash()
    worker = FakeWorker("new")
    harness.deliver(worker.heartbeat(), worker.heartbeat(disks=[build_report(6)]))
    assert list_alerts(harness) == [("/dev/sda1 on a", False)]

    harness.deliver(worker.heartbeat(disks=[build_report(8)]))
    assert list_alerts(harness) == [("/dev/sda1 on a", False), ("/dev/sda1 on a", True)]


def test_pool_cannot_resolve_the_alert_of_another() -> None:
    tracker = DiskAlertTracker()
    tracker.record(build_report(1), reporter="w", host="a")

    assert tracker.record(build_report(50), reporter="w@lab", host="a", pool="lab") is None


async def test_service_writes_alert_about_its_own_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_alerts, "_LOW_FRACTION", 2)
    monkeypatch.setattr(disk_alerts, "_LOW_BYTES", 2**70)
    harness = SchedulerHarness()
    async with run_in_background(report_service_disks(harness.store, tmp_path, "a")):
        await wait_until(lambda: list_alerts(harness))

    assert list_alerts(harness) == [(measure_disks([tmp_path], "a")[0].name, False)]
