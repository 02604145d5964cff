"""Tests that hosts using different directories under one site name are detected, and that no run spans them."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job
from warrener.messages.control import SchedulerDemand
from warrener.model.site_location import SiteLocation
from warrener.model.task_kinds import TaskKind
from warrener.worker.host.site_inventory import get_site_dir_id


def test_hosts_sharing_directory_get_same_id(tmp_path: Path) -> None:
    with ThreadPoolExecutor(8) as hosts:
        ids = set(hosts.map(get_site_dir_id, [tmp_path / "site"] * 32))
    assert len(ids) == 1
    assert ids != {get_site_dir_id(tmp_path / "other")}
    assert [path.name for path in (tmp_path / "site").iterdir()] == ["site-id"]


def test_unusable_directory_has_empty_id(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    assert get_site_dir_id(tmp_path / "file") == ""
    (tmp_path / "site-id").write_text("not an id!")
    assert get_site_dir_id(tmp_path) == ""


def test_run_stays_on_hosts_that_share_its_files(harness: SchedulerHarness) -> None:
    one, two = (FakeWorker(name, TaskKind.JOB, slots=4) for name in ("one", "two"))
    harness.workers.update({"one": one, "two": two})
    harness.deliver(one.heartbeat(site_dir_id="a1"), two.heartbeat(site_dir_id="b2"))
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    harness.deliver(two.report(harness.grant(two, harness.last_dispatch("a"))))
    assert harness.get_run(run).location == SiteLocation("local", "b2")
    assert harness.routes[-1][:2] == ("worker.two", ["b"])
    harness.deliver(one.claim(harness.last_dispatch("b")))
    assert one.refusals
    (alert,) = [alert for alert in harness.alerts if alert.kind == "site-split"]
    assert "two and one do not share their files" in alert.text
    assert "WARRENER_SITE" in alert.text


def test_run_stays_in_its_directory_when_another_appears_later(harness: SchedulerHarness) -> None:
    one, two = (FakeWorker(name, TaskKind.JOB, slots=4) for name in ("one", "two"))
    harness.workers.update({"one": one, "two": two})
    harness.deliver(two.heartbeat(site_dir_id="b2"))
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    grant = harness.grant(two, harness.last_dispatch("a"))
    # An older directory with the same site name, which the scheduler has not seen before.
    harness.deliver(one.heartbeat(site_dir_id="a1"))
    harness.deliver(two.report(grant))
    assert harness.routes[-1][:2] == ("worker.two", ["b"])
    harness.deliver(one.claim(harness.last_dispatch("b")))
    assert one.refusals
    harness.crash()
    harness.deliver(one.heartbeat(site_dir_id="a1"))
    assert harness.get_task(run, 1).worker in (None, "two")
    harness.deliver(two.heartbeat(site_dir_id="b2"))
    harness.deliver(two.report(harness.grant(two, harness.last_dispatch("b"))))
    assert harness.get_run(run).state == "succeeded"


def test_demand_uses_plain_site_name_when_site_has_several_directories(harness: SchedulerHarness) -> None:
    one, two = (FakeWorker(name, TaskKind.JOB, slots=1) for name in ("one", "two"))
    harness.workers.update({"one": one, "two": two})
    harness.deliver(one.heartbeat(site_dir_id="a1"), two.heartbeat(site_dir_id="b2"))
    harness.submit({"a": job(), **{name: job(needs=["a"]) for name in ("b", "c", "d")}})
    harness.deliver(two.report(harness.grant(two, harness.last_dispatch("a"))))
    harness.advance(seconds=6)
    demand = harness.hints[-1]
    assert isinstance(demand, SchedulerDemand)
    assert demand.task_queues["job"].sites == {"local": 2}


@pytest.mark.slow
def test_run_continues_when_its_directory_is_only_one_left(harness: SchedulerHarness) -> None:
    one, two = (FakeWorker(name, TaskKind.JOB, slots=4) for name in ("one", "two"))
    harness.workers.update({"one": one, "two": two})
    harness.deliver(one.heartbeat(site_dir_id="a1"), two.heartbeat(site_dir_id="b2"))
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    grant = harness.grant(two, harness.last_dispatch("a"))
    for _ in range(70):
        harness.now += timedelta(seconds=10)
        harness.deliver(two.heartbeat(grant, site_dir_id="b2"))
    harness.deliver(two.report(grant))
    harness.deliver(two.report(harness.grant(two, harness.last_dispatch("b"))))
    assert harness.get_run(run).state == "succeeded"


def test_split_site_is_not_resolved_by_the_first_heartbeat_after_an_outage(harness: SchedulerHarness) -> None:
    one = FakeWorker("one", TaskKind.JOB)
    two = FakeWorker("two", TaskKind.JOB)
    harness.deliver(one.heartbeat(site_dir_id="a1"), two.heartbeat(site_dir_id="b2"))
    harness.advance(minutes=11)
    harness.deliver(one.heartbeat(site_dir_id="a1"))
    assert [alert.resolved for alert in harness.alerts if alert.kind == "site-split"] == [False]
    for _ in range(5):
        harness.advance(seconds=5)
        harness.deliver(one.heartbeat(site_dir_id="a1"))
    assert [alert.resolved for alert in harness.alerts if alert.kind == "site-split"] == [False, True]


def test_hosts_that_share_directory_share_runs(harness: SchedulerHarness) -> None:
    one, two = (FakeWorker(name, TaskKind.JOB) for name in ("one", "two"))
    harness.workers.update({"one": one, "two": two})
    harness.deliver(one.heartbeat(site_dir_id="a1"), two.heartbeat(site_dir_id="a1"))
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    harness.deliver(two.report(harness.grant(two, harness.last_dispatch("a"))))
    harness.deliver(one.report(harness.grant(one, harness.last_dispatch("b"))))
    assert harness.get_run(run).state == "succeeded"
    assert not [alert for alert in harness.alerts if alert.kind == "site-split"]


def test_run_is_pinned_to_directory_of_just_restarted_worker(harness: SchedulerHarness) -> None:
    """The worker's first claim may arrive before its first heartbeat, and only the heartbeat names the directory."""
    one, two, restarted = (
        FakeWorker("one", TaskKind.JOB),
        FakeWorker("two", TaskKind.JOB),
        FakeWorker("two", TaskKind.JOB, instance_id="b2"),
    )
    harness.add_workers(one, two)
    harness.deliver(one.heartbeat(site_dir_id="a1"), two.heartbeat(site_dir_id="b2"))
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    harness.workers["two"] = restarted
    harness.deliver(restarted.claim(dispatch := harness.last_dispatch("a")))
    assert restarted.grants == []
    harness.deliver(restarted.heartbeat(site_dir_id="b2"))
    assert harness.get_run(run).location == SiteLocation("local", "b2")
    harness.deliver(restarted.report(restarted.grants[0]))
    harness.deliver(one.claim(harness.last_dispatch("b")))
    assert one.grants == []
    assert dispatch.task_name == "a"
