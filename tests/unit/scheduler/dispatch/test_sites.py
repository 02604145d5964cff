"""Tasks that name their sites, the site of a run, and guests."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, job
from warrener.core.errors import Cause
from warrener.core.kinds import Kind
from warrener.messages.control import LaneDemand
from warrener.messages.dispatches import Grant, RunSite
from warrener.messages.reports import Outcome
from warrener_services.scheduler.dispatch.demand import _described
from warrener_services.scheduler.dispatch.dispatcher import MOST_STEPS

FILES = {"argv": ["x"], "outputs": ["x"]}
STAGE = {"stage": [{"from": "x", "to": "file:/x"}]}


def hired(rig: Rig, site: str, kind: Kind = Kind.JOB, *, target: str = "", folder: str = "") -> Hand:
    hand = Hand(f"{kind}{target}-{site}", kind, site=site)
    hand.apps = [target] if target else []
    rig.hire(hand)
    rig.deliver(hand.beat(folder=folder or site))
    return hand


def done(rig: Rig, hand: Hand, name: str) -> Grant:
    grant = rig.grant(hand, rig.take_order(name))
    rig.deliver(hand.report(grant))
    return grant


def test_a_job_works_at_the_site_that_it_names_and_hears_where_its_files_are(rig: Rig) -> None:
    east, west = hired(rig, "east"), hired(rig, "west")
    tasks = {"a": job(), "b": {"needs": ["a"], "site": "west", "job": FILES}, "c": {"needs": ["b"], "job": FILES}}
    run = begin(rig, tasks)
    done(rig, east, "a")
    rig.deliver(east.claim(rig.take_order("b")))
    assert east.refusals
    assert done(rig, west, "b").run_site == RunSite(name="east", folder="east")
    assert rig.task(run, 2).worker == east.name
    assert done(rig, east, "c").run_site is None


def test_a_job_that_is_lost_after_a_restart_stands_in_the_same_line_in_book_and_store(rig: Rig) -> None:
    run, _ = rig.start(hired(rig, "east"))
    rig.crash()
    rig.wait(seconds=700)
    row = rig.task(run)
    assert rig.engine.book.ready[row.ref].line == row.line


def test_two_names_of_one_folder_need_no_way_between_them(rig: Rig) -> None:
    east, hpc = hired(rig, "east"), hired(rig, "login", target="hpc", folder="east")
    begin(rig, {"a": job(), "b": {"needs": ["a"], "job": FILES | {"target": "hpc"}}})
    done(rig, east, "a")
    assert done(rig, hpc, "b").run_site is None


def test_a_job_of_a_target_goes_to_its_worker_at_the_site_of_the_run(rig: Rig) -> None:
    east, near, _ = hired(rig, "east"), hired(rig, "east", target="hpc"), hired(rig, "west", target="hpc")
    run = begin(rig, {"a": job(), "b": {"needs": ["a"], "job": FILES | {"target": "hpc"}}})
    done(rig, east, "a")
    assert rig.task(run, 1).worker == near.name


@pytest.mark.parametrize(("more", "top", "site"), [
    ({}, {}, "west"),
    ({}, {"site": "east"}, "east"),
    ({"out": STAGE | {"needs": ["a"]}}, {}, "east"),
    ({"out": STAGE | {"needs": ["a"], "site": "nord"}}, {}, "nord"),
])  # fmt: skip
def test_a_run_that_begins_at_a_target_has_its_folder_where_the_rest_can_work(
    rig: Rig, more: dict[str, Any], top: dict[str, Any], site: str
) -> None:
    hpc, _, _ = hired(rig, "west", target="hpc"), hired(rig, "east", Kind.STAGE), hired(rig, "nord", Kind.STAGE)
    run = begin(rig, {"a": {"job": FILES | {"target": "hpc"}}, **more}, **top)
    grant = rig.grant(hpc, rig.take_order("a"))
    assert grant.run_site == (None if site == "west" else RunSite(name=site, folder=site))
    assert rig.run(run).site == f"{site}~{site}"


@pytest.mark.parametrize("site", ["west", "misspelt"])
def test_tasks_that_wait_for_their_site_hide_no_others(rig: Rig, site: str) -> None:
    east, west = hired(rig, "east"), hired(rig, "west")
    rig.submit({f"t{n}": job(site=site, priority=9) for n in range(MOST_STEPS + 10)})
    rig.crash()
    rig.deliver(east.beat(), west.beat())
    rig.submit({"other": job(priority=0)})
    assert rig.orders[-1].task_name == "other"
    assert len({order.task for order in rig.orders}) == 1 + (west.slots if site == "west" else 0)


@pytest.mark.parametrize(("named", "weight"), [({"site": "west"}, 4), ({}, 1)])
def test_a_full_site_leaves_no_other_one_idle(rig: Rig, named: dict[str, str], weight: int) -> None:
    east, west = hired(rig, "east"), hired(rig, "west")
    rig.submit({"a": job(**named)} | {f"t{n}": job(needs=["a"], weight=weight, **named) for n in range(250)})
    done(rig, west, "a")
    for _ in range(4):
        rig.wait(seconds=1)
        rig.deliver(east.beat(), west.beat())
    run = rig.submit({f"e{n}": job(site="east", priority=0) for n in range(east.slots)})
    assert sum(order.run == run for order in rig.orders) == east.slots


def test_added_tasks_cannot_move_the_folder_of_their_run(rig: Rig) -> None:
    east, _ = hired(rig, "east"), hired(rig, "west", Kind.STAGE)
    run = rig.submit({"a": job(adds=True)})
    rig.deliver(east.report(rig.grant(east, rig.take_order("a")), output={"tasks": {"b": STAGE | {"site": "west"}}}))
    for _ in range(3):
        rig.wait(seconds=1)
    assert "has its folder at site east" in str(rig.task(run, 1).message)


def test_the_words_of_a_worker_on_a_lost_attempt_are_kept(rig: Rig) -> None:
    west = hired(rig, "west")
    _, grant = rig.start(west)
    rig.deliver(west.report(grant, Outcome.FAILED, cause=Cause.LOST, message="its node has failed"))
    assert [one.message for one in rig.do(lambda tx: tx.tasks.attempts(grant.task))] == ["its node has failed"]


def test_the_demand_names_only_the_sites_with_the_most_work(rig: Rig) -> None:
    for part in "ab":
        rig.submit({f"t{n}": job(site=f"{part}{n}") for n in range(600)} | {"real": job(site="west")})
    tick = SimpleNamespace(book=rig.engine.book, now=rig.now)
    sites = _described(tick, "job", LaneDemand(in_flight=0, ready=0), 1).sites
    assert (len(sites), sites["west"]) == (1_000, 2)
