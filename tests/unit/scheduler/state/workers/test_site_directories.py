"""Hosts that call different folders by one site's name are found, and no run is spread over them."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

from tests.support.scheduler_harness import Hand, Rig, job
from warrener.core.kinds import Kind
from warrener.messages.control import Demand
from warrener.worker.host.site_inventory import site_folder_id


def test_all_who_share_a_folder_tell_the_same_id(tmp_path: Path) -> None:
    with ThreadPoolExecutor(8) as hosts:
        ids = set(hosts.map(site_folder_id, [tmp_path / "site"] * 32))
    assert len(ids) == 1
    assert ids != {site_folder_id(tmp_path / "other")}
    assert [path.name for path in (tmp_path / "site").iterdir()] == ["site-id"]


def test_a_folder_that_cannot_have_an_id_has_none(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    assert site_folder_id(tmp_path / "file") == ""
    (tmp_path / "site-id").write_text("not an id!")
    assert site_folder_id(tmp_path) == ""


def test_a_run_stays_with_the_hosts_that_share_its_files(rig: Rig) -> None:
    one, two = (Hand(name, Kind.JOB, slots=4) for name in ("one", "two"))
    rig.hands.update({"one": one, "two": two})
    rig.deliver(one.beat(folder="a1"), two.beat(folder="b2"))
    run = rig.submit({"a": job(), "b": job(needs=["a"])})
    rig.deliver(two.report(rig.grant(two, rig.take_order("a"))))
    assert rig.run(run).site == "local~b2"
    assert rig.routes[-1][:2] == ("worker.two", ["b"])
    rig.deliver(one.claim(rig.take_order("b")))
    assert one.refusals
    (alert,) = [alert for alert in rig.alerts if alert.kind == "site-torn"]
    assert "two and one do not share their files" in alert.text
    assert "WARRENER_SITE" in alert.text


def test_a_run_stays_in_the_folder_that_it_began_in_whoever_is_heard_later(rig: Rig) -> None:
    one, two = (Hand(name, Kind.JOB, slots=4) for name in ("one", "two"))
    rig.hands.update({"one": one, "two": two})
    rig.deliver(two.beat(folder="b2"))
    run = rig.submit({"a": job(), "b": job(needs=["a"])})
    grant = rig.grant(two, rig.take_order("a"))
    rig.deliver(one.beat(folder="a1"))  # an older folder of the same name, unheard until now
    rig.deliver(two.report(grant))
    assert rig.routes[-1][:2] == ("worker.two", ["b"])
    rig.deliver(one.claim(rig.take_order("b")))
    assert one.refusals
    rig.crash()
    rig.deliver(one.beat(folder="a1"))
    assert rig.task(run, 1).worker in (None, "two")
    rig.deliver(two.beat(folder="b2"))
    rig.deliver(two.report(rig.grant(two, rig.take_order("b"))))
    assert rig.run(run).state == "succeeded"


def test_the_demand_of_a_run_that_works_at_one_of_several_folders_can_be_read(rig: Rig) -> None:
    one, two = (Hand(name, Kind.JOB, slots=1) for name in ("one", "two"))
    rig.hands.update({"one": one, "two": two})
    rig.deliver(one.beat(folder="a1"), two.beat(folder="b2"))
    rig.submit({"a": job(), **{name: job(needs=["a"]) for name in ("b", "c", "d")}})
    rig.deliver(two.report(rig.grant(two, rig.take_order("a"))))
    rig.wait(seconds=6)
    demand = rig.hints[-1]
    assert isinstance(demand, Demand)
    assert demand.lanes["job"].sites == {"local": 2}


def test_a_run_goes_on_when_its_folder_is_the_only_one_left(rig: Rig) -> None:
    one, two = (Hand(name, Kind.JOB, slots=4) for name in ("one", "two"))
    rig.hands.update({"one": one, "two": two})
    rig.deliver(one.beat(folder="a1"), two.beat(folder="b2"))
    run = rig.submit({"a": job(), "b": job(needs=["a"])})
    grant = rig.grant(two, rig.take_order("a"))
    for _ in range(70):
        rig.now += timedelta(seconds=10)
        rig.deliver(two.beat(grant, folder="b2"))
    rig.deliver(two.report(grant))
    rig.deliver(two.report(rig.grant(two, rig.take_order("b"))))
    assert rig.run(run).state == "succeeded"


def test_hosts_that_share_a_folder_share_runs(rig: Rig) -> None:
    one, two = (Hand(name, Kind.JOB) for name in ("one", "two"))
    rig.hands.update({"one": one, "two": two})
    rig.deliver(one.beat(folder="a1"), two.beat(folder="a1"))
    run = rig.submit({"a": job(), "b": job(needs=["a"])})
    rig.deliver(two.report(rig.grant(two, rig.take_order("a"))))
    rig.deliver(one.report(rig.grant(one, rig.take_order("b"))))
    assert rig.run(run).state == "succeeded"
    assert not [alert for alert in rig.alerts if alert.kind == "site-torn"]


def test_a_run_begins_in_the_folder_of_a_worker_that_has_just_come_back(rig: Rig) -> None:
    """Its first claim may come before its first heartbeat, which alone names the folder."""
    one, two, reborn = Hand("one", Kind.JOB), Hand("two", Kind.JOB), Hand("two", Kind.JOB, boot="b2")
    rig.hire(one, two)
    rig.deliver(one.beat(folder="a1"), two.beat(folder="b2"))
    run = rig.submit({"a": job(), "b": job(needs=["a"])})
    rig.hands["two"] = reborn
    rig.deliver(reborn.claim(order := rig.take_order("a")))
    assert reborn.grants == []
    rig.deliver(reborn.beat(folder="b2"))
    assert rig.run(run).site == "local~b2"
    rig.deliver(reborn.report(reborn.grants[0]))
    rig.deliver(one.claim(rig.take_order("b")))
    assert one.grants == []
    assert order.task_name == "a"
