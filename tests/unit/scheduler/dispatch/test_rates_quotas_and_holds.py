"""Limits beyond one attempt, rates, quotas and holds; and that no limit is ever exceeded or leaked."""

from __future__ import annotations

import os
from datetime import timedelta
from typing import Any

import pytest

from tests.support.cluster_harness import Yard, nap, naps
from tests.support.sampling import case_count, some
from warrener.core.ids import RunId
from warrener.db.rows.limits import Hold
from warrener.scheduling.limits import StartRate


@pytest.fixture
def yard() -> Yard:
    found = Yard()
    found.limit("tape", 1)
    found.limit("writer:*", 1)
    found.hire("a", 20)
    return found


@pytest.mark.parametrize(("keep", "order"), [("attempt", "aba"), ("task", "aab")])
def test_a_task_may_keep_a_limit_between_its_tries(yard: Yard, keep: str, order: str) -> None:
    limit = {"name": "tape", "keep": keep}
    yard.submit({"a": nap(1, fails=True, retry={"count": 1, "delay": 6}, limits=limit), "b": nap(1, limits=limit)})
    yard.work(3)
    yard.rig.crash()
    yard.work(12)
    assert "".join(one.order.task_name for one in yard.starts) == order


def test_the_name_of_a_limit_may_come_from_parameters(yard: Yard) -> None:
    tasks, top = naps(1, 9, limits="writer:{{ params.tile }}"), {"params": {"tile": ""}}
    runs = [yard.submit(tasks, top=top, params={"tile": tile}) for tile in "xxy"]
    yard.work(2)
    assert [one.order.run for one in yard.starts] == [runs[0], runs[2]]
    assert "is no name of a limit" in yard.ask(tasks, top=top, params={"tile": "a@call.b"}).problems[0]


def test_light_tasks_pass_a_heavy_one_for_a_while_only(yard: Yard) -> None:
    yard.apply(max_pass="10s")
    yard.limit("tape", 3)
    yard.submit({f"t{n}": nap(3 if n > 2 else n + 1, limits="tape") for n in range(99)})
    heavy = yard.submit(naps(1, 1, limits={"name": "tape", "weight": 3}))
    yard.work(20)
    assert 10 < yard.of(heavy)[0].at_s < 18


def test_a_task_gets_two_limits_that_are_never_free_at_once(yard: Yard) -> None:
    yard.apply(max_pass="5s")
    for name in ("tape", "writer:x"):
        yard.submit(naps(20, 4, limits=name))
        yard.work(2)
    both = yard.submit(naps(1, 1, limits=["tape", "writer:x"]), priority=9)
    yard.work(20)
    assert yard.of(both)


def test_a_heavy_task_gets_its_room_and_a_busy_limit_at_once(yard: Yard) -> None:
    yard.apply(max_pass="5s")
    yard.hire("b", 1)
    yard.submit(naps(20, 5, limits="tape", requires="worker == 'b'"))
    yard.submit({f"t{n}": nap(10 + n % 7, requires="worker == 'a'") for n in range(99)})
    heavy = yard.submit(naps(1, 1, weight=20, limits="tape", delay=3), priority=9)
    yard.work(40)
    assert yard.of(heavy)


@pytest.mark.parametrize(
    ("heavy", "also", "is_kept"),
    [({}, [], True), ({"requires": "nowhere"}, [], False), ({"priority": 0}, [], False), ({}, ["writer:x"], False)],
)
def test_no_limit_is_kept_free_in_vain(yard: Yard, heavy: dict[str, Any], also: list[str], is_kept: bool) -> None:
    yard.apply(max_pass="3s")
    yard.limit("tape", 2)
    yard.submit(naps(1, 999, limits=["tape", "writer:x"]))
    yard.work(2)
    yard.submit(naps(1, 1, limits=[{"name": "tape", "weight": 2}, *also], **heavy))
    light = yard.submit(naps(9, 1, limits="tape"))
    yard.work(15)
    assert (len(yard.of(light)) < 9) == is_kept


@pytest.mark.parametrize("schedulers", [1, 2])
def test_a_rate_lets_its_burst_start_and_then_its_number(schedulers: int) -> None:
    yard = Yard(schedulers)
    yard.limit("api", rate=StartRate(30, 60, 5))
    yard.hire("a", 50)
    for _ in range(6):
        yard.submit(naps(10, 1, limits="api"))
    for _ in range(4):
        yard.work(10)
        assert yard.now_s / 2 + 1 <= len(yard.starts) <= yard.now_s / 2 + 5
        yard.rig.crash()
        yard.beat()


def test_a_task_that_waits_for_a_token_holds_no_other_limit(yard: Yard) -> None:
    yard.limit("api", rate=StartRate(1, 3600, 1))
    yard.submit(naps(2, 1, limits=["api", "tape"]), priority=9)
    yard.submit({"other": nap(1, limits="tape")})
    yard.work(5)
    assert [one.order.task_name for one in yard.starts] == ["t0", "other"]


def test_a_hold_keeps_tasks_out_until_its_time_is_over(yard: Yard) -> None:
    now = yard.rig.now
    yard.rig.do(lambda tx: tx.limits.hold(Hold("h", "writer:x", 1, "anna", "", now, now + timedelta(seconds=5))))
    yard.submit({name: nap(1, limits=f"writer:{name}") for name in "xy"})
    yard.work(9)
    assert [(one.order.task_name, one.at_s > 5) for one in yard.starts] == [("y", False), ("x", True)]


def test_quotas_bound_the_tasks_and_the_runs_of_each_owner(yard: Yard) -> None:
    yard.apply(quotas={"*": {"max_running": 2, "max_queued": 1}, "ada": {"max_running": 5}})
    runs = [yard.submit(naps(6, 9), owner) for owner in ("ada", "bob", "eve")]
    yard.work(2)
    assert [len(yard.of(run)) for run in runs] == [5, 2, 2]
    assert "bob has 1 unfinished runs, and may have 1" in yard.ask(naps(1, 1), "bob").problems[0]
    yard.work(30)
    yard.submit(naps(1, 1), "bob")


MOST = {"tape": 1, "seat": 3}


class Trouble:
    """Runs with limits, and all that can strike them. The check reads the starts of the workers alone."""

    def __init__(self, seed: int) -> None:
        self.yard = Yard(2 + (seed % 4 == 0), seed=seed, step_s=5)
        self.rng, self.runs = self.yard.rng, dict[RunId, list[dict[str, Any]]]()
        for name, most in MOST.items():
            self.yard.limit(name, most)
        self.yard.hire("w", 9)

    def submit(self) -> None:
        rng, keep = self.rng, self.rng.choice(("attempt", "attempt", "task", "task"))
        names = rng.choice((["tape"], ["seat"], ["tape", "seat"]))
        limits = [{"name": name, "weight": rng.randint(1, MOST[name]), "keep": keep} for name in names]
        tasks = naps(2, rng.choice((5, 10)), fails=rng.random() < 0.3, retry={"count": 1, "delay": 1}, lease=10)
        self.runs[self.yard.submit(tasks, top={"defaults": {"limits": limits}})] = limits

    def strike(self) -> None:
        yard, rig = self.yard, self.rng.choice(self.yard.rigs)
        match self.rng.choice(("crash", "move", "cancel", "retry", "worker")):
            case "crash":
                rig.crash()
            case "move":  # its owner does not know yet
                rig.own([self.rng.randrange(4)])
            case "worker":
                yard.kill(*yard.hands)
                yard.hire(f"w{yard.now_s:.0f}", 9)
            case what:
                yard.wish(self.rng.choice([*self.runs]), what)

    def is_over(self) -> bool:
        """Check the limits, and tell whether all runs have ended."""
        taken = {
            (limit["name"], limit["weight"], one.order.ref)
            for one in self.yard.running
            for limit in self.runs[one.order.run]
        }
        for name, most in MOST.items():
            assert sum(weight for its, weight, _ in taken if its == name) <= most
        return not self.yard.running and all(self.yard.rig.do(lambda tx: tx.runs.over(self.runs)).values())


@pytest.mark.parametrize("seed", some(range(int(os.environ.get("TEST_LIMITS", "200"))), case_count(20)))
def test_no_limit_is_exceeded_or_leaked_whatever_strikes(seed: int) -> None:
    trouble = Trouble(seed)
    yard = trouble.yard
    for _ in range(4):
        trouble.submit()
        trouble.strike()
        yard.work(5)
        trouble.is_over()
    yard.work(900, trouble.is_over)
    assert trouble.is_over()
    whole = yard.submit(naps(1, 5, limits=[{"name": name, "weight": most} for name, most in MOST.items()]))
    yard.work(200, lambda: yard.of(whole))
    assert yard.of(whole), "a part of a limit is lost"
