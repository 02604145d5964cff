"""Limits of time: when a run may begin, when it expires, and how late its tasks may be."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from tests.support.scheduler_harness import START, Hand, Rig, call, job, jobber
from tests.support.schedules_harness import Office
from warrener.core.ids import RunId
from warrener.db.base import Changes
from warrener.db.rows.commands import What, Wish
from warrener.messages.submissions import RunRequest, Submit
from warrener_services.gossip.alerting.delays import Foresight

HOUR = timedelta(hours=1)


def wish(rig: Rig, run: RunId, what: What) -> None:
    rig.do(lambda tx: tx.write(Changes(wanted=[Wish(run, what, rig.now)])))
    later(rig, seconds=1)
    later(rig, seconds=1)


def later(rig: Rig, **length: float) -> None:
    rig.wait(**length)
    rig.deliver(*(hand.beat() for hand in rig.hands.values()))


def test_a_run_waits_for_its_time_through_a_crash_and_counts_from_then() -> None:
    rig = Rig()
    run = rig.submit({"a": call(deadline="1h")}, RunRequest(key="k", not_before=START + HOUR))
    later(rig, minutes=59)
    assert rig.states(run) == {}
    rig.crash()
    later(rig, minutes=2)
    assert (rig.states(run), rig.task(run).deadline_at) == ({"a": "ready"}, START + 2 * HOUR)


def test_a_run_that_waits_for_its_time_has_no_part_in_its_concurrency() -> None:
    rig, workflow = Rig(), {"workflow": "w", "concurrency": {"key": "k"}, "tasks": {"a": call()}}
    runs = [RunRequest(key="then", not_before=START + HOUR), RunRequest(key="now")]
    then, now = (one.run for one in rig.reply(Submit(owner="me", workflow=workflow, runs=runs)).results)
    for hours in (0, 2):
        later(rig, hours=hours)
        assert (rig.run(then).state, rig.run(now).state) == ("accepted", "running")
    wish(rig, now, "cancel")
    assert rig.run(then).state == "running"


@pytest.mark.parametrize("times", [{}, {"not_before": START + HOUR / 2}, {"expires": START - HOUR}])
def test_a_run_that_has_not_begun_expires_and_a_retry_begins_it(times: dict[str, Any]) -> None:
    rig = Rig()
    run = rig.submit({"a": call()}, RunRequest(**{"key": "k", "expires": START + HOUR, **times}))
    later(rig, seconds=1)
    rig.now += 2 * HOUR
    rig.hire(Hand("hand"))
    assert (rig.run(run).state, rig.orders) == ("cancelled", [])
    assert "expired" in rig.do(lambda tx: tx.intents.interventions(run))[0].reason
    wish(rig, run, "retry")
    assert len(rig.orders) == 1


@pytest.mark.parametrize(("is_claimed", "state"), [(True, "running"), (False, "cancelled")])
def test_a_start_ends_the_expiry_and_an_order_does_not(is_claimed: bool, state: str) -> None:
    rig, hand = Rig(), jobber("hand")
    rig.hire(hand)
    run = rig.submit({"a": job()}, RunRequest(key="k", expires=START + timedelta(seconds=5)))
    later(rig, seconds=1)
    if is_claimed:
        rig.grant(hand, rig.take_order())
    rig.wait(seconds=5)
    assert rig.run(run).state == state


@pytest.mark.parametrize("is_claimed", [True, False])
def test_a_grace_counts_over_all_orders_until_one_has_started(is_claimed: bool) -> None:
    rig, hand = Rig(), jobber("hand")
    rig.hire(hand)
    run = rig.submit({"a": job(grace="20s")})
    if is_claimed:
        rig.grant(hand, rig.take_order())
    rig.now += timedelta(seconds=70)
    rig.hire(jobber("other"))
    assert (rig.task(run).state == "expired") != is_claimed


@pytest.mark.parametrize(
    ("origin", "ended", "state"),
    [("ready", "50", "ordered"), ("run", "50", "expired"), ("run", "30", "ordered"), ("logical", "30", "expired")],
)
def test_a_child_whose_parent_came_too_late_expires_and_names_it(origin: str, ended: str, state: str) -> None:
    office = Office()
    office.deploy("@hourly", tasks={"parent": call(), "child": call(needs=["parent"], grace="25s", grace_from=origin)})
    office.go_to("12:00:20")
    (run,) = office.going()
    office.go_to(f"12:00:{ended}")
    office.finish()
    assert office.states(run)["child"] == state
    if state == "expired":
        assert office.task(run, 1).message == "parent ended too late for its grace of 25 s"
        wish(office, run, "retry")
        assert office.states(run)["child"] == "ordered"


@pytest.mark.parametrize(("wall", "due"), [("6:00", "29 04:00"), ("02:30", "29 01:00"), ("22:00 UTC", "29 22:00")])
def test_a_deadline_by_a_wall_time_is_the_next_one_in_the_zone_of_the_schedule(wall: str, due: str) -> None:
    office = Office("2026-03-28T12:00Z")
    office.deploy({"cron": "0 23 * * *", "zone": "Europe/Berlin"}, tasks={"a": call(deadline_at=wall)})
    office.go_to("22:00")
    assert f"{office.task(office.going()[0]).deadline_at:%d %H:%M}" == due


def test_a_deadline_is_foreseen_with_the_path_that_no_longer_fits() -> None:
    rig, foresight = Rig(), Foresight()
    tasks = {"short": call(expect="1m"), "long": call(expect="40m"), "aside": call(expect="9h")}
    rig.submit({**tasks, "end": call(needs=["short", "long"], expect="10m", deadline="1h")})
    assert rig.do(lambda tx: foresight.look(tx, START + timedelta(minutes=9))) == []
    (alert,) = rig.do(lambda tx: foresight.look(tx, START + timedelta(minutes=12)))
    assert "2m late" in alert.text
    assert "long (40m) → end (10m)." in alert.cause
