"""Whose turn it is: the floor, fair shares, reserved slots and pauses."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from types import SimpleNamespace

import pytest

from tests.support.cluster_harness import Yard, nap, naps
from tests.support.sampling import case_count, some
from warrener.core.task_states import State
from warrener.scheduling.alerts import AlertKind
from warrener_services.gateway.context import Gateway
from warrener_services.gateway.routes.scheduling_policy import scheduling


def test_under_urgent_load_every_priority_has_its_part_of_any_400_starts() -> None:
    yard = Yard()
    runs = {yard.submit(naps(700 if level == 9 else 50, 1), priority=level): level for level in range(10)}
    yard.hire("a", 20)
    yard.work(100, lambda: len(yard.starts) >= 700)
    levels = [runs[one.order.run] for one in yard.starts]
    for first in range(300):
        counts = Counter(levels[first : first + 400])
        assert counts[0] >= 20
        assert counts[9] >= 350
        assert all(counts[level] >= 2 for level in range(10))


def test_without_a_floor_priorities_are_strict() -> None:
    yard = Yard(floor="0%")
    low, _ = yard.submit(naps(1, 1), priority=0), yard.submit(naps(60, 1), priority=9)
    yard.hire("a", 10)
    yard.work(10)
    assert yard.starts[-1].order.run == low


def slot_seconds(yard: Yard, since_s: float = 0) -> dict[str, float]:
    """Return the part of all slot-seconds that each owner has had."""
    owners = {run: yard.rig.run(run).owner for run in yard.rig.all_runs()}
    used: dict[str, float] = defaultdict(float)
    for one in yard.starts:
        used[owners[one.order.run]] += max(0, min(one.ends_s, yard.now_s) - max(one.at_s, since_s))
    return {owner: seconds / sum(used.values()) for owner, seconds in used.items()}


@pytest.mark.parametrize(("schedulers", "runs"), [(1, 1), *some([(2, 1), (2, 6), (3, 6)], 1)])
@pytest.mark.slow
def test_owners_get_their_shares_of_ten_minutes_whatever_the_lengths_of_their_tasks(schedulers: int, runs: int) -> None:
    yard = Yard(schedulers, step_s=2, shares={"weights": {"ada": 3, "bob": 2}})
    for owner, seconds, tasks in [("ada", 14, 900), ("bob", 30, 300), ("eve", 4, 1200)] * runs:
        each = {"over": [*range(tasks // runs * min(runs, 2))], "max_items": 10_000}
        yard.submit({"each": nap(seconds, for_each=each)}, owner, {"workflow": owner})
    yard.work(4)
    yard.hire("a", 24)
    yard.work(600)
    assert slot_seconds(yard) == pytest.approx({"ada": 3 / 6, "bob": 2 / 6, "eve": 1 / 6}, rel=0.03)


@pytest.mark.parametrize("was_paused", [False, True])
def test_an_owner_who_comes_late_has_saved_up_nothing(was_paused: bool) -> None:
    yard = Yard(shares={})
    yard.rig.drain("owner", "bob")
    yard.work(1)
    for owner in ["ada", "bob"][: 1 + was_paused]:
        yard.submit(naps(400, 1, expect=1), owner)
    yard.hire("a", 8)
    yard.work(20)
    assert slot_seconds(yard) == {"ada": 1}
    yard.rig.do(lambda tx: tx.restraints.undrain("owner", "bob"))
    yard.work(1)
    yard.submit(naps(100, 1, expect=1), "bob")
    since_s = yard.now_s + 1
    yard.work(11)
    assert slot_seconds(yard, since_s)["bob"] == pytest.approx(0.5, abs=0.06)


def test_a_huge_expectation_of_one_owner_is_not_charged_to_the_next_one() -> None:
    yard = Yard(shares={})
    yard.hire("a", 2)
    yard.submit(naps(2, 2, expect="300d"), "eve")
    for owner in ("eve", "ada"):
        yard.submit(naps(40, 2), owner)
    yard.work(30)
    assert slot_seconds(yard)["ada"] > 0.4


def test_a_newcomer_does_not_begin_as_far_behind_as_an_owner_with_a_narrow_limit() -> None:
    yard = Yard(shares={})
    yard.limit("tape", 1)
    yard.hire("a", 6)
    slow, _ = yard.submit(naps(40, 3, limits="tape"), "ada"), yard.submit(naps(200, 2), "bob")
    yard.work(40, lambda: yard.now_s > 30 and yard.starts[-1].order.run == slow)
    yard.submit(naps(60, 2), "eve")
    yard.work(16)
    assert slot_seconds(yard, yard.now_s - 12)["bob"] > 0.3


def test_shares_hold_for_tasks_that_waited_before_there_were_any() -> None:
    yard = Yard()
    yard.submit(naps(1500, 1), "ada")
    late = yard.submit(naps(10, 1), "bob")
    yard.apply(shares={})
    yard.hire("a", 4)
    yard.work(8)
    assert len(yard.of(late)) == 10
    yard.rig.check()


@pytest.mark.parametrize("seed", some(range(100), 4))
def test_urgent_tasks_start_in_their_reserved_slots_and_those_beyond_expire(seed: int) -> None:
    yard = Yard(1 + seed % 2, seed=seed, classes={"urgent": {"grace": "5s", "reserve": {"job": 3, "strict": True}}})
    for name in "abc":
        yard.hire(name)
    for level in range(4):
        yard.submit({f"t{n}": nap(yard.rng.choice((1, 2, 999))) for n in range(40)}, priority=level)
    yard.work(60, lambda: sum(one.ends_s > 900 for one in yard.running) >= 9)
    yard.work(3)
    urgent = yard.submit(naps(5, 60), task_class="urgent")
    yard.work(8)
    assert Counter(yard.rig.states(urgent).values()) == {State.RUNNING: 3, State.EXPIRED: 2}
    assert AlertKind.GRACE_MISSED in {alert.kind for rig in yard.rigs for alert in rig.alerts}


def test_slots_are_reserved_at_each_site() -> None:
    yard = Yard(classes={"urgent": {"reserve": {"job": 1}}})
    yard.hire("e", site="east")
    yard.hire("w", site="west")
    yard.submit(naps(20, 99), top={"site": "east"})
    yard.work(2)
    assert len(yard.running) == 3
    urgent = yard.submit(naps(1, 99), top={"site": "east", "class": "urgent"})
    yard.work(2)
    assert yard.of(urgent)
    next(iter(yard.running)).ends_s = 0
    yard.work(2)
    assert len(yard.running) == 4, "a reserve that is in use keeps nothing else free"


@pytest.mark.parametrize("taker", ["the floor", "the heaviest", "all, beside a dedicated worker"])
def test_nobody_takes_strictly_reserved_slots(taker: str) -> None:
    yard = Yard(classes={"urgent": {"reserve": {"job": 3, "strict": True}}})
    if taker == "the floor":
        yard.submit(naps(4, 999), priority=7)
        yard.submit(naps(30, 1), priority=6)
    if "dedicated" in taker:
        yard.hire("d", dedicated=["owner=ada"])
    yard.submit(naps(9, 999, weight={"the floor": 4, "the heaviest": 8}.get(taker, 1)), priority=1)
    yard.hire("a", 8)
    yard.work(25)
    urgent = yard.submit(naps(3, 99), task_class="urgent")
    yard.work(3)
    assert len(yard.of(urgent)) == 3


def test_backfill_leaves_a_strict_reserve_free() -> None:
    yard = Yard(classes={"urgent": {"reserve": {"job": 3, "strict": True}}})
    yard.hire("a", 8)
    for weight, timeout, priority in [(4, "1h", 5), (5, "1h", 5), (4, "1m", 4)]:  # runs; has a reservation; would fit
        yard.submit(naps(1, 50, weight=weight, timeout=timeout), priority=priority)
        yard.work(3)
    assert len(yard.starts) == 1


def test_lent_slots_are_used_by_others_and_come_back_as_their_tasks_end() -> None:
    yard = Yard(classes={"batch": {"reserve": {"job": 2, "lend": True}}})
    yard.hire("a")
    yard.submit(naps(40, 3), priority=9)
    yard.work(2)
    assert len(yard.running) == 4
    batch = yard.submit(naps(9, 99), task_class="batch")
    yard.work(6)
    assert len(yard.of(batch)) == 2


@pytest.mark.parametrize("paused", ["workflow=w", "owner=me", "class=batch", "limit=tape"])
def test_paused_tasks_hide_no_others_and_keep_their_grace(paused: str) -> None:
    yard, (what, name) = Yard(), paused.split("=")
    yard.limit("tape")
    fields = {"class": {"class": "batch"}, "limit": {"limits": "tape"}}.get(what, {})
    held = yard.submit(naps(300, 1, grace="10s", priority=4, **fields))
    other = yard.submit(naps(1, 1), "you", {"workflow": "other"})
    yard.rig.drain(what, name)
    yard.work(1)
    yard.hire("a", 300)
    yard.work(30)
    assert [one.order.run for one in yard.starts] == [other]
    yard.rig.do(lambda tx: tx.restraints.undrain(what, name))
    yard.work(4)
    assert yard.rig.run(held).state == "succeeded"


@pytest.mark.parametrize(("within", "order"), [("path", [1, 2, 0]), ("fifo", [0, 1, 2]), ("lifo", [2, 1, 0])])
def test_a_class_says_the_order_within_it(within: str, order: list[int]) -> None:
    yard = Yard(classes={"default": {"within": within}})
    runs = [yard.submit(naps(1, 1, expect=seconds)) for seconds in (1, 9, 5)]
    yard.hire("a", 1)
    yard.work(5)
    assert [runs.index(one.order.run) for one in yard.starts] == order


def test_a_task_keeps_its_age_when_its_priority_changes() -> None:
    yard = Yard(step_s=660)
    run = yard.submit(naps(1, 1))
    ready_at = yard.rig.task(run).ready_at
    yard.wish(run, "change", priority=6)
    yard.work(1)
    row = yard.rig.task(run)
    assert (row.ready_at, row.priority, row.level, row.line) == (ready_at, 6, 2, "job?p6")


@pytest.mark.parametrize("seed", some(range(100), case_count(6)))
def test_tasks_of_any_weight_leave_a_strict_reserve_free_and_all_start(seed: int) -> None:
    classes = {"urgent": {"reserve": {"job": 3, "strict": True}}}
    yard = Yard(1 + seed % 3, seed=seed, step_s=(1, 0.1)[seed % 5 == 4], classes=classes)
    pick, workers = yard.rng.choice, 1 + seed % 2
    for name in "ab"[:workers]:
        yard.hire(name, 8)

    def have_all_started() -> bool:
        assert sum(one.order.weight for one in yard.running) <= 8 * workers - 3
        return len(yard.starts) == 18

    for _ in range(6):
        yard.submit(naps(3, pick((1, 3)), weight=pick((1, 2, 4, 5)), timeout=pick(("5s", "1h"))), priority=pick((3, 4)))
        yard.work(pick((0, 0, 0.3, 2)), have_all_started)
    yard.work(200, have_all_started)
    assert have_all_started()


def test_schedulers_share_a_lane_by_the_slots_of_their_tasks() -> None:
    yard = Yard(2, classes={"urgent": {"reserve": {"job": 2, "strict": True}}})
    yard.hire("a", 16)
    yard.submit(naps(3, 99, weight=4))
    yard.work(4)
    assert len(yard.running) == 3


def test_very_short_tasks_of_owners_start_a_quantum_at_a_time() -> None:
    yard = Yard(shares={})
    ada, bob = (yard.submit(naps(9, 1, expect=0.04), owner) for owner in ("ada", "bob"))
    yard.hire("a", 9)
    yard.work(1)
    assert [one.order.run for one in yard.starts] == [ada] * 3 + [bob] * 3 + [ada] * 3


@pytest.mark.parametrize("schedulers", [1, 2])
def test_a_broken_strict_reserve_is_reported_until_it_is_restored(schedulers: int) -> None:
    yard = Yard(schedulers)
    yard.hire("a", 6)
    for _ in range(5):
        yard.submit(naps(1, 20))
    yard.work(4)
    yard.apply(classes={"urgent": {"reserve": {"job": 2, "strict": True}}})

    def reported() -> list[str]:
        gateway = Gateway(yard.rig.store, None, SimpleNamespace(now=lambda: yard.rig.now), yard.rng, "g", shards=4)
        return asyncio.run(scheduling(gateway)).broken_reserves

    yard.work(3)
    assert reported() == []
    yard.work(4)
    assert reported() == ["job"]
    yard.work(14)
    assert [alert.over for alert in yard.rig.alerts if alert.kind == AlertKind.RESERVE_BROKEN] == [False, True]
