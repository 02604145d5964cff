"""A heavy task starts within its stated bound though light ones come for ever, and those go on meanwhile."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.support.cluster_harness import Yard, nap, naps
from tests.support.sampling import case_count, some
from warrener.core.ids import shard_of


def stated(yard: Yard) -> list[float]:
    """Return the bounds that the reservations state, in seconds from now."""
    return [one.vacancy.in_s for rig in yard.rigs for one in rig.engine.book.lanes["job"].reservations.values()]


def busy(seed: int = 1, schedulers: int = 1, *, timeouts: bool = True) -> Yard:
    yard = Yard(schedulers, seed=seed)
    for name in "abc":
        yard.hire(name)
    for _ in range(6):
        lengths = [yard.rng.randint(1, 9) for _ in range(60)]
        yard.submit({f"t{n}": nap(s, **({"timeout": s + 2} if timeouts else {})) for n, s in enumerate(lengths)})
    yard.work(yard.rng.randint(3, 12))
    return yard


@pytest.mark.parametrize("seed", some(range(100), case_count(5)))
def test_the_heaviest_task_starts_within_its_stated_bound(seed: int) -> None:
    yard = busy(seed)
    heavy = yard.submit({"heavy": nap(1, weight=4, priority=yard.rng.choice((0, 9)))})
    yard.work(30, lambda: stated(yard) or yard.of(heavy))
    bound_s = yard.now_s + max(stated(yard), default=0)
    assert bound_s - yard.now_s <= 11
    yard.work(15, lambda: yard.of(heavy))
    assert yard.of(heavy)[0].at_s <= bound_s


@pytest.mark.parametrize("schedulers", [1, 2])
def test_heavy_tasks_start_one_after_another_without_any_figure_and_light_ones_go_on(schedulers: int) -> None:
    yard = busy(schedulers=schedulers, timeouts=False)
    before = len(yard.starts)
    yard.submit({"giant": nap(1, weight=5, priority=9)})
    heavy = yard.submit(naps(3, 1, weight=4, priority=8))
    yard.work(40)
    assert len(yard.of(heavy)) == 3
    assert len(yard.starts) - before > 60


@pytest.fixture
def yard() -> Yard:
    """Have one worker of four slots, of which one is taken, with its GPU, for half a minute."""
    found = Yard()
    found.hire("a", has={"gpus": 1})
    found.submit({"first": nap(29, timeout=30, resources={"gpus": 1})})
    found.work(1)
    return found


def names(yard: Yard) -> list[str]:
    return [one.order.task_name for one in yard.starts[1:]]


def test_only_tasks_that_end_in_time_fill_the_reserved_room(yard: Yard) -> None:
    yard.submit({"heavy": nap(1, weight=4)})
    yard.submit({"long": nap(1, timeout=60), "unknown": nap(1), "short": nap(1, timeout=10)}, priority=9)
    yard.work(32)
    assert names(yard) == ["short", "heavy", "long", "unknown"]


def test_others_may_have_the_room_that_the_heavy_task_leaves_over(yard: Yard) -> None:
    yard.submit({"heavy": nap(1, weight=2, resources={"gpus": 1})})
    yard.submit(naps(3, 99))
    yard.work(29)
    assert names(yard) == ["t0", "t1", "heavy"]


def test_a_task_with_a_reservation_holds_no_limit_and_a_cancel_frees_its_room(yard: Yard) -> None:
    yard.limit("tape", 1)
    heavy = yard.submit({"heavy": nap(1, weight=4, limits="tape")})
    yard.submit({"light": nap(99)})
    yard.work(2)
    assert (names(yard), yard.rig.engine.book.limits.used) == ([], {})
    yard.wish(heavy, "cancel")
    yard.work(2)
    assert names(yard) == ["light"]


def test_a_reservation_ends_with_its_worker(yard: Yard) -> None:
    yard.submit({"heavy": nap(1, weight=4)})
    yard.kill("a")
    yard.hire("b")
    yard.work(2)
    assert (names(yard), stated(yard)) == (["heavy"], [])


def test_schedulers_share_workers_that_the_tasks_of_both_require() -> None:
    yard = Yard(2)
    yard.hire("cpu", 8)
    yard.hire("gpu", 4, has={"gpus": 1})
    runs = [yard.submit(naps(60, 2, requires="gpu.count > 0")) for _ in range(6)]
    yard.work(60)
    starts = Counter(shard_of(one.order.run) % 2 for run in runs for one in yard.of(run))
    assert min(starts[0], starts[1]) >= 25


def test_a_mere_expectation_fills_no_reserved_room(yard: Yard) -> None:
    yard.submit({"heavy": nap(1, weight=4)})
    yard.submit({"liar": nap(999, expect=1)})
    yard.work(32)
    assert names(yard) == ["heavy", "liar"]


def test_reservations_leave_half_of_the_workers_and_a_higher_priority_gets_its_own() -> None:
    yard = Yard()
    for name in "abcd":
        yard.hire(name)
        yard.submit(naps(1, 999, requires=f"worker == '{name}'"))
    yard.submit({f"t{n}": nap(1, weight=4, requires=f"slots > {n}") for n in range(4)}, priority=0)
    yard.work(2)
    assert len(stated(yard)) == 2
    yard.submit(naps(1, 1, weight=4, requires="slots > 0"), priority=9)
    yard.work(2)
    assert len(stated(yard)) == 3


def test_a_scheduler_asks_for_no_more_slots_than_its_tasks_could_fill() -> None:
    yard = Yard(2)
    for rig, tasks in zip(yard.rigs, (naps(99, 999, resources={"gpus": 1}), naps(30, 999)), strict=True):
        while shard_of(run := yard.submit(tasks)) not in rig.epochs:
            yard.wish(run, "cancel")
    yard.work(3)
    yard.hire("a", 16, has={"gpus": 1})
    yard.work(9)
    assert len(yard.running) >= 14
