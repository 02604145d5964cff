"""Tasks whose site is lost wait, fail, or go on at another site."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from rig import Hand, Rig, begin, call, job
from warrener.errors import Cause
from warrener.ids import RunId
from warrener.kinds import Kind
from warrener.runs import RunState
from warrener.states import State
from warrener.store import Changes
from warrener.store.intents import REMAKE, What, Wish
from warrener_services.scheduler.acts import stranded

AFTER_S, LONG_S = 30, 60
PAIR = {"a": job(), "b": job(needs=["a"])}


class Sites:
    """Two sites and a worker of calls. Runs begin in the north."""

    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        rig.terms = replace(rig.terms, site_lost_after=timedelta(seconds=AFTER_S))
        rig.engine.live_by(rig.terms)
        caller = Hand("caller")
        self.north, self.south = (
            [*(Hand(f"{kind}-{site}", kind, site=site) for kind in (Kind.JOB, Kind.STAGE)), caller]
            for site in ("north", "south")
        )
        rig.hire(*self.north, *self.south)

    def begin(self, tasks: dict[str, Any], *done: str, says: str = "remake", **top: Any) -> RunId:
        run = begin(self.rig, tasks, defaults={"on_site_lost": says}, **top)
        self.rig.wait(seconds=1)
        self.do(self.north, *done)
        return run

    def do(self, hands: list[Hand], *names: str) -> None:
        for name in names:
            order = self.rig.take_order(name)
            hand = next(hand for hand in hands if hand.kind is order.task_kind)
            self.rig.deliver(hand.report(order if hand.kind is Kind.CALL else self.rig.grant(hand, order)))

    def hear_only(self, hands: list[Hand], seconds: int = LONG_S, **more: Any) -> None:
        for _ in range(seconds // 5):
            self.rig.now += timedelta(seconds=5)
            self.rig.deliver(*(hand.beat(**more) for hand in hands))
        self.rig.check()

    def remakes(self, run: RunId) -> list[Any]:
        """Return the chain of each remake, or what held it back."""
        done = self.rig.do(lambda tx: tx.intents.interventions(run))
        return [one.problem or json.loads(one.detail or "")["tasks"] for one in done if one.what == REMAKE]

    def want(self, run: RunId, what: What) -> None:
        self.rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, self.rig.now)])))


@pytest.fixture
def sites(rig: Rig) -> Sites:
    return Sites(rig)


def stage(source: str, to: str, **fields: Any) -> dict[str, Any]:
    return {"stage": [{"from": source, "to": to}], **fields}


def test_only_needed_files_are_made_again_in_their_order_though_the_site_comes_back(rig: Rig, sites: Sites) -> None:
    tasks = {
        "in": stage("file:/x", "x"), "a": job(needs=["in"]), "out": stage("x", "file:/y", needs=["a"]),
        "ask": call(needs=["a"]), "b": job(needs=["ask"], on_lost="fail"),
    }  # fmt: skip
    run = sites.begin(tasks, "in", "a", "out", "ask")
    sites.hear_only(sites.south)
    assert sites.remakes(run) == [["in", "a", "ask"]]
    assert rig.states(run)["b"] is State.WAITING
    rig.crash()
    sites.hear_only(sites.north + sites.south, 5)
    sites.do(sites.south, "in", "a", "ask", "b")
    assert (rig.run(run).state, rig.run(run).site) == (RunState.SUCCEEDED, "south")


@pytest.mark.parametrize(("says", "state"), [("wait", State.READY), ("fail", State.FAILED)])
def test_a_stranded_task_waits_or_fails(rig: Rig, sites: Sites, says: str, state: State) -> None:
    run = sites.begin(PAIR, "a", says=says)
    sites.hear_only(sites.south)
    row = rig.task(run, 1)
    assert (row.state, rig.run(run).site, sites.remakes(run)) == (state, "north", [])
    assert (row.cause == Cause.LOST and "site north is lost" in str(row.message)) == (says == "fail")


@pytest.mark.parametrize("doubt", ["restart", "broker", "one worker", "pause", "just ready"])
def test_the_time_begins_anew_after_a_doubt(rig: Rig, sites: Sites, doubt: str) -> None:
    run = sites.begin({"a": job(), "b": job(needs=["a"], delay="55s" if doubt == "just ready" else "0s")}, "a")
    sites.hear_only(sites.south, 20)
    if doubt == "restart":
        rig.crash()
    elif doubt == "broker":
        rig.wait(seconds=LONG_S)  # without an echo
    elif doubt == "one worker":
        sites.hear_only(sites.north[1:], state="draining")
    elif doubt == "pause":
        sites.want(run, "pause")
        sites.hear_only(sites.south)
        sites.want(run, "resume")
    else:
        sites.hear_only(sites.south, 35)
    sites.hear_only(sites.south, AFTER_S - 5)
    assert sites.remakes(run) == []
    sites.hear_only(sites.south, AFTER_S)
    assert sites.remakes(run) == [["a"]]


@pytest.mark.parametrize(
    ("between", "says"),
    [
        (job(on_lost="hold"), "has `on_lost: hold`"),
        (job(on_site_lost="wait"), "has `on_site_lost: wait`"),
        (stage("x", "file:/y"), "would deliver its files twice"),
        (call(once=True), "has `once`"),
    ],
)
def test_work_that_must_not_run_twice_waits_for_its_site(rig: Rig, sites: Sites, between: Any, says: str) -> None:
    run = sites.begin({"a": job(), "x": {**between, "needs": ["a"]}, "b": job(needs=["x"])}, "a")
    hand = next(hand for hand in sites.north if hand.kind in between)
    rig.deliver(hand.report(rig.grant(hand, rig.take_order("x"))))
    sites.hear_only(sites.south)
    assert sites.remakes(run) == [f"x {says}"]
    sites.hear_only(sites.north + sites.south, 5)
    sites.do(sites.north, "b")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_a_job_that_outlives_its_worker_keeps_its_run_at_the_site(rig: Rig, sites: Sites) -> None:
    run = sites.begin({**PAIR, "long": job()}, "a")
    rig.deliver(sites.north[0].beat(outlives=True))
    rig.grant(sites.north[0], rig.take_order("long"))
    sites.hear_only(sites.south)
    assert sites.remakes(run) == ["long may still be at work"]


def test_a_remake_waits_for_a_site_that_can_do_all_of_it(sites: Sites) -> None:
    run = sites.begin({**PAIR, "a": stage("file:/x", "x")}, "a")
    sites.hear_only(sites.south[:1])
    sites.hear_only(sites.south, 15)
    assert sites.remakes(run) == ["no other site has workers with enough slots for job and stage", ["a"]]


def test_a_run_leaves_only_so_many_sites(sites: Sites) -> None:
    run = sites.begin(PAIR, "a")
    for hands in (sites.south, sites.north, sites.south):
        sites.hear_only(hands, 80)  # an order in the shared lane has to lapse first
        sites.do(hands, "a")
    sites.hear_only(sites.north, 2 * LONG_S)
    assert sites.remakes(run) == [["a"]] * 3 + ["the run has left 3 lost sites already"]


def test_half_done_maps_begin_anew(rig: Rig, sites: Sites) -> None:
    tasks = {"m": job(for_each=[1, 2]), "n": job(needs=[{"task": "m", "each": True}])}
    run = sites.begin(tasks, "m[0]", "n[0]")
    sites.hear_only(sites.south, 80)
    assert sites.remakes(run)[-1] == ["m", "n"]
    sites.do(sites.south, "m[0]", "m[1]", "n[0]", "n[1]")
    assert rig.run(run).state == RunState.SUCCEEDED


def test_the_items_of_a_map_fail_without_a_wait_for_each(rig: Rig, sites: Sites) -> None:
    run = sites.begin({"m": job(for_each={"over": [1, 2, 3, 4], "max_parallel": 1})}, "m[0]", says="fail")
    sites.hear_only(sites.south)
    assert rig.run(run).state == RunState.FAILED


def test_a_cancelled_run_is_not_remade_for_its_clean_up(sites: Sites) -> None:
    run = sites.begin({**PAIR, "tidy": job(cleanup={"of": "a"})}, "a")
    sites.want(run, "cancel")
    sites.hear_only(sites.south, 2 * LONG_S)
    assert sites.remakes(run) == ["the run is being stopped"]


def test_a_look_takes_few_runs_and_those_that_wait_hide_no_others(
    rig: Rig, sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stranded, "RUNS_A_LOOK", 1)
    runs, failed = [], set()
    for says in ("wait", "fail", "fail"):
        runs.append(rig.submit({"a": job(), "b": job(needs=["a"], on_site_lost=says)}))
        sites.do(sites.north, "a")
    for _ in range(LONG_S // 5):
        sites.hear_only(sites.south, 5)
        failed.add(sum(rig.run(run).failed for run in runs))
    assert failed == {0, 1, 2}


def test_a_guest_is_not_ordered_while_the_site_of_its_run_is_silent_and_gets_a_remake(rig: Rig, sites: Sites) -> None:
    guest = {"needs": ["a"], "site": "south", "delay": "20s", "job": {"argv": ["x"], "inputs": ["x"]}}
    run = sites.begin({"a": job(), "b": guest}, "a")
    sites.hear_only(sites.south, 2 * LONG_S)
    assert sites.remakes(run) == [["a"]]
    sites.do(sites.south, "a")
    assert "b" not in [order.task_name for order in rig.orders]


def test_a_run_stays_at_the_site_that_its_workflow_names(rig: Rig, sites: Sites) -> None:
    run = sites.begin(PAIR, "a", site="north")
    sites.hear_only(sites.south)
    assert sites.remakes(run) == ["the workflow names site north for a"]
    assert rig.run(run).site == "north"
