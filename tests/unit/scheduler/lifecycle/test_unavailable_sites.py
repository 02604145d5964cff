"""Tasks whose site is lost wait or fail."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import Hand, Rig, begin, job
from warrener.core.errors import Cause
from warrener.core.ids import RunId
from warrener.core.kinds import Kind
from warrener.core.run_states import RunState
from warrener.core.task_states import IN_FLIGHT, State
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener_services.scheduler.lifecycle import lost_sites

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

    def begin(self, tasks: dict[str, Any], *done: str, says: str = "fail", **top: Any) -> RunId:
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

    def want(self, run: RunId, what: What) -> None:
        self.rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, self.rig.now)])))


@pytest.fixture
def sites(rig: Rig) -> Sites:
    return Sites(rig)


@pytest.mark.parametrize(("says", "state"), [("wait", State.READY), ("fail", State.FAILED)])
def test_a_stranded_task_waits_or_fails(rig: Rig, sites: Sites, says: str, state: State) -> None:
    run = sites.begin(PAIR, "a", says=says)
    sites.hear_only(sites.south)
    row = rig.task(run, 1)
    assert (row.state, rig.run(run).site) == (state, "north")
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
    assert rig.states(run)["b"] is not State.FAILED
    sites.hear_only(sites.south, AFTER_S)
    assert rig.states(run)["b"] is State.FAILED


def test_a_job_that_outlives_its_worker_is_not_failed_with_its_site(rig: Rig, sites: Sites) -> None:
    run = sites.begin({**PAIR, "long": job()}, "a")
    rig.deliver(sites.north[0].beat(outlives=True))
    rig.grant(sites.north[0], rig.take_order("long"))
    sites.hear_only(sites.south)
    assert rig.states(run)["b"] is State.FAILED
    assert rig.states(run)["long"] in IN_FLIGHT


def test_the_items_of_a_map_fail_without_a_wait_for_each(rig: Rig, sites: Sites) -> None:
    run = sites.begin({"m": job(for_each={"over": [1, 2, 3, 4], "max_parallel": 1})}, "m[0]", says="fail")
    sites.hear_only(sites.south)
    assert rig.run(run).state == RunState.FAILED


def test_a_cancelled_run_ends_although_its_cleanup_is_stranded(rig: Rig, sites: Sites) -> None:
    run = sites.begin({**PAIR, "tidy": job(cleanup={"of": "a"})}, "a")
    sites.want(run, "cancel")
    sites.hear_only(sites.south, 2 * LONG_S)
    assert rig.states(run)["tidy"] is State.FAILED
    assert rig.run(run).finished_at is not None


def test_a_look_takes_few_runs_and_those_that_wait_hide_no_others(
    rig: Rig, sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lost_sites, "RUNS_A_LOOK", 1)
    runs, failed = [], set()
    for says in ("wait", "fail", "fail"):
        runs.append(rig.submit({"a": job(), "b": job(needs=["a"], on_site_lost=says)}))
        sites.do(sites.north, "a")
    for _ in range(LONG_S // 5):
        sites.hear_only(sites.south, 5)
        failed.add(sum(rig.run(run).failed for run in runs))
    assert failed == {0, 1, 2}


def test_a_guest_is_not_ordered_while_the_site_of_its_run_is_silent_and_fails(rig: Rig, sites: Sites) -> None:
    guest = {"needs": ["a"], "site": "south", "delay": "20s", "job": {"argv": ["x"], "inputs": ["x"]}}
    run = sites.begin({"a": job(), "b": guest}, "a")
    sites.hear_only(sites.south, 2 * LONG_S)
    assert rig.states(run)["b"] is State.FAILED
    assert "b" not in [order.task_name for order in rig.orders]
