"""No task starves within its priority, and `why` counts every task that is ahead of it."""

from __future__ import annotations

from datetime import timedelta
from itertools import permutations
from typing import Any

import pytest

from tests.support.cluster_harness import Yard, nap, naps
from tests.support.events_harness import Mill
from tests.support.sampling import case_count, some
from tests.support.scheduler_harness import Hand, Rig, call, job, jobber
from warrener.core.ids import RunId
from warrener.messages.control import Demand
from warrener.scheduling.ordering import SIMULTANEOUS
from warrener.workflow.scheduling_policy import read_scheduling
from warrener_services.gateway.explain.placement import Outlook
from warrener_services.gateway.registries import Roll


def two_workers(**file: Any) -> Yard:
    yard = Yard(**file)
    yard.hire("a", 3)
    yard.hire("b", 3)
    return yard


def wait_under_load(yard: Yard, task: dict[str, Any], load: dict[str, Any], seconds: int) -> RunId:
    """Submit a task while other runs keep every slot busy and a few more waiting."""
    submitted, run = 0, None
    for second in range(seconds):
        while submitted - len(yard.starts) < (8 if run is None else 16):
            yard.submit({"load": nap(yard.rng.randint(1, 3), **load)})
            submitted += 1
        yard.work(1)
        run = yard.submit({"late": task}) if second == 2 else run
        if run is not None and yard.of(run):
            break
    assert run is not None
    return run


@pytest.mark.parametrize(("weight", "schedulers"), [(1, 1), (3, 1), (3, 2)])
def test_a_short_task_is_not_starved_by_longer_ones_of_younger_runs(weight: int, schedulers: int) -> None:
    yard = two_workers(schedulers=schedulers)
    assert yard.of(wait_under_load(yard, nap(1, weight=weight, expect="100ms"), {"expect": 2, "timeout": 20}, 15))


@pytest.mark.parametrize("weight", [1, 3])
def test_a_task_without_a_deadline_is_not_starved_by_tasks_with_one(weight: int) -> None:
    yard = two_workers()
    assert yard.of(wait_under_load(yard, nap(1, weight=weight), {"deadline": "1h"}, 20))


def test_a_lifo_class_overtakes_for_max_pass_at_most() -> None:
    yard = two_workers(classes={"default": {"within": "lifo"}}, max_pass="6s")
    assert yard.of(wait_under_load(yard, nap(1), {}, 18))


@pytest.mark.parametrize("seed", some(range(100), case_count(6)))
def test_no_task_is_overtaken_by_a_younger_task_of_another_run(seed: int) -> None:
    """The tasks have no timeouts, so none may fill the room that is reserved for a heavy one."""
    yard = Yard(seed=seed)
    pick = yard.rng.choice
    yard.hire("a", 4)
    tasks = 0
    for _ in range(12):
        run = {}
        for n in range(pick((1, 1, 3))):
            needs = ["t0"] if n and pick((False, True)) else []
            run[f"t{n}"] = nap(pick((1, 2, 3)), weight=pick((1, 1, 4)), expect=pick((0.1, 5, 900)), needs=needs)
        yard.submit(run)
        tasks += len(run)
        yard.work(pick((0, 1, 2)))
    yard.work(200, lambda: len(yard.starts) == tasks)
    assert len(yard.starts) == tasks
    rows = [yard.rig.task(one.order.run, one.order.n) for one in yard.starts]
    for old, young in permutations(rows, 2):
        if old.run != young.run and young.ready_at - old.ready_at >= SIMULTANEOUS:
            assert old.ordered_at <= young.ordered_at
    yard.rig.check()


def test_a_run_that_is_alone_follows_its_longest_path_however_long_its_tasks_take(rig: Rig) -> None:
    hand = Hand("call-a", slots=1)
    rig.hire(hand)
    rig.submit({"leaf": call(expect=1), "first": call(expect=9), "second": call(expect=9, needs=["first"])})
    rig.now += timedelta(seconds=50)
    rig.deliver(hand.beat(), hand.report(rig.take_order("first"), seconds=50))
    assert [order.task_name for order in rig.orders] == ["first", "second"]


def test_age_decides_between_runs_after_a_restart_too(rig: Rig) -> None:
    rig.submit({"old": job(expect=1)})
    rig.wait(seconds=2)
    rig.submit({"young": job(expect="1h")})
    rig.crash()
    rig.hire(jobber("a"))
    assert [order.task_name for order in rig.orders] == ["old"]


@pytest.mark.parametrize("weight", [6, 7])
def test_short_tasks_pass_a_heavy_one_that_waits_beside_a_reserve_without_delaying_it(weight: int) -> None:
    yard = Yard(classes={"urgent": {"reserve": {"job": 2}}})
    yard.hire("a", 8)
    yard.submit({"first": nap(19, timeout=20)})
    yard.work(2)
    heavy = yard.submit({"heavy": nap(1, weight=weight)})
    yard.work(2)
    yard.submit({"long": nap(99, timeout="1h", expect="1h"), "unknown": nap(99), **naps(40, 3, timeout=5)})
    yard.work(2)
    assert len(yard.running) == 6
    yard.work(16)
    assert yard.of(heavy)
    assert {"long", "unknown"}.isdisjoint(
        one.order.task_name for one in yard.starts if one.at_s < yard.of(heavy)[0].at_s
    )


def test_why_counts_the_tasks_ahead_in_every_queue_of_its_workers() -> None:
    mill = Mill()
    first = mill.submit({"heavy": job(weight=3), "other_workers": call()})
    mill.wait(seconds=2)
    mill.submit({"urgent": job(priority=9), "low": job(priority=0), "plain": job()})
    mill.wait(seconds=2)
    last = mill.submit({"a": job(weight=2)})
    assert "3 ready tasks are ahead of it, first urgent of run" in mill.why(last)
    assert "1 ready task is ahead of it: urgent of run" in mill.why(first, "heavy")


def test_why_names_the_task_that_holds_a_reservation(rig: Rig) -> None:
    hand, roll = jobber("a", slots=2), Roll()
    rig.hire(hand)
    rig.start(hand)
    heavy = rig.submit({"heavy": job(weight=2)})
    light = rig.submit({"light": job()})
    rig.wait(seconds=1)
    roll.hear(hand.beat(), rig.now)
    roll.hear_demand([hint for hint in rig.hints if isinstance(hint, Demand)][-1], rig.now)
    task, run, file = rig.task(light), rig.run(light), read_scheduling({})
    says = rig.do(lambda tx: Outlook(tx, roll, roll.call(rig.now), file, rig.now).placement(task, run))
    assert f"room on a is reserved for heavy of run {heavy}" in says
