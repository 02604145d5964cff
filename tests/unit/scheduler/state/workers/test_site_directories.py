"""Hosts that call different folders by one site's name are found, and no run is spread over them."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

from tests.support.scheduler_harness import FakeWorker, SchedulerHarness, job
from warrener.core.kinds import TaskKind
from warrener.messages.control import SchedulerDemand
from warrener.worker.host.site_inventory import get_site_dir_id


def test_all_who_share_a_folder_tell_the_same_id(tmp_path: Path) -> None:
    with ThreadPoolExecutor(8) as hosts:
        ids = set(hosts.map(get_site_dir_id, [tmp_path / "site"] * 32))
    assert len(ids) == 1
    assert ids != {get_site_dir_id(tmp_path / "other")}
    assert [path.name for path in (tmp_path / "site").iterdir()] == ["site-id"]


def test_a_folder_that_cannot_have_an_id_has_none(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    assert get_site_dir_id(tmp_path / "file") == ""
    (tmp_path / "site-id").write_text("not an id!")
    assert get_site_dir_id(tmp_path) == ""


def test_a_run_stays_with_the_hosts_that_share_its_files(harness: SchedulerHarness) -> None:
    one, two = (FakeWorker(name, TaskKind.JOB, slots=4) for name in ("one", "two"))
    harness.workers.update({"one": one, "two": two})
    harness.deliver(one.heartbeat(folder="a1"), two.heartbeat(folder="b2"))
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    harness.deliver(two.report(harness.grant(two, harness.last_dispatch("a"))))
    assert harness.get_run(run).site == "local~b2"
    assert harness.routes[-1][:2] == ("worker.two", ["b"])
    harness.deliver(one.claim(harness.last_dispatch("b")))
    assert one.refusals
    (alert,) = [alert for alert in harness.alerts if alert.kind == "site-torn"]
    assert "two and one do not share their files" in alert.text
    assert "WARRENER_SITE" in alert.text


def test_a_run_stays_in_the_folder_that_it_began_in_whoever_is_heard_later(harness: SchedulerHarness) -> None:
    one, two = (FakeWorker(name, TaskKind.JOB, slots=4) for name in ("one", "two"))
    harness.workers.update({"one": one, "two": two})
    harness.deliver(two.heartbeat(folder="b2"))
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    grant = harness.grant(two, harness.last_dispatch("a"))
    harness.deliver(one.heartbeat(folder="a1"))  # an older folder of the same name, unheard until now
    harness.deliver(two.report(grant))
    assert harness.routes[-1][:2] == ("worker.two", ["b"])
    harness.deliver(one.claim(harness.last_dispatch("b")))
    assert one.refusals
    harness.crash()
    harness.deliver(one.heartbeat(folder="a1"))
    assert harness.get_task(run, 1).worker in (None, "two")
    harness.deliver(two.heartbeat(folder="b2"))
    harness.deliver(two.report(harness.grant(two, harness.last_dispatch("b"))))
    assert harness.get_run(run).state == "succeeded"


def test_the_demand_of_a_run_that_works_at_one_of_several_folders_can_be_read(harness: SchedulerHarness) -> None:
    one, two = (FakeWorker(name, TaskKind.JOB, slots=1) for name in ("one", "two"))
    harness.workers.update({"one": one, "two": two})
    harness.deliver(one.heartbeat(folder="a1"), two.heartbeat(folder="b2"))
    harness.submit({"a": job(), **{name: job(needs=["a"]) for name in ("b", "c", "d")}})
    harness.deliver(two.report(harness.grant(two, harness.last_dispatch("a"))))
    harness.advance(seconds=6)
    demand = harness.hints[-1]
    assert isinstance(demand, SchedulerDemand)
    assert demand.lanes["job"].sites == {"local": 2}


def test_a_run_goes_on_when_its_folder_is_the_only_one_left(harness: SchedulerHarness) -> None:
    one, two = (FakeWorker(name, TaskKind.JOB, slots=4) for name in ("one", "two"))
    harness.workers.update({"one": one, "two": two})
    harness.deliver(one.heartbeat(folder="a1"), two.heartbeat(folder="b2"))
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    grant = harness.grant(two, harness.last_dispatch("a"))
    for _ in range(70):
        harness.now += timedelta(seconds=10)
        harness.deliver(two.heartbeat(grant, folder="b2"))
    harness.deliver(two.report(grant))
    harness.deliver(two.report(harness.grant(two, harness.last_dispatch("b"))))
    assert harness.get_run(run).state == "succeeded"


def test_hosts_that_share_a_folder_share_runs(harness: SchedulerHarness) -> None:
    one, two = (FakeWorker(name, TaskKind.JOB) for name in ("one", "two"))
    harness.workers.update({"one": one, "two": two})
    harness.deliver(one.heartbeat(folder="a1"), two.heartbeat(folder="a1"))
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    harness.deliver(two.report(harness.grant(two, harness.last_dispatch("a"))))
    harness.deliver(one.report(harness.grant(one, harness.last_dispatch("b"))))
    assert harness.get_run(run).state == "succeeded"
    assert not [alert for alert in harness.alerts if alert.kind == "site-torn"]


def test_a_run_begins_in_the_folder_of_a_worker_that_has_just_come_back(harness: SchedulerHarness) -> None:
    """Its first claim may come before its first heartbeat, which alone names the folder."""
    one, two, reborn = (
        FakeWorker("one", TaskKind.JOB),
        FakeWorker("two", TaskKind.JOB),
        FakeWorker("two", TaskKind.JOB, instance_id="b2"),
    )
    harness.add_workers(one, two)
    harness.deliver(one.heartbeat(folder="a1"), two.heartbeat(folder="b2"))
    run = harness.submit({"a": job(), "b": job(needs=["a"])})
    harness.workers["two"] = reborn
    harness.deliver(reborn.claim(dispatch := harness.last_dispatch("a")))
    assert reborn.grants == []
    harness.deliver(reborn.heartbeat(folder="b2"))
    assert harness.get_run(run).site == "local~b2"
    harness.deliver(reborn.report(reborn.grants[0]))
    harness.deliver(one.claim(harness.last_dispatch("b")))
    assert one.grants == []
    assert dispatch.task_name == "a"
