"""Tests for how many tasks may be dispatched, and in what batch sizes."""

from __future__ import annotations

import math
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener_services.scheduler.state.dispatch_credit import (
    FREE_SOON_WINDOW,
    LONG_TASK_DURATION,
    MAX_BATCH_SIZE,
    PREFETCH_WINDOW,
    DispatchCredit,
    UnreservedSlotShare,
    choose_next_scheduler,
    compute_batch_size,
    compute_credit,
    divide_slots,
    divide_strict_slots,
    round_to_messages,
    smooth_rate,
)

NUMBERS = st.integers(0, 10_000)
RATES = st.floats(0, 1e6, allow_nan=False)


@given(slots=NUMBERS, in_flight=st.integers(-5, 20_000), per_second=RATES)
def test_credit_covers_free_slots_plus_prefetch_window(slots: int, in_flight: int, per_second: float) -> None:
    granted = compute_credit(slots=slots, in_flight=in_flight, per_second=per_second).total
    maximum = slots + math.ceil(per_second * PREFETCH_WINDOW.total_seconds()) if slots else 0
    assert granted == max(0, maximum - in_flight) if slots else granted == 0


@given(slots=NUMBERS, in_flight=st.integers(-5, 20_000), per_second=RATES, few=st.sampled_from([0, 1, 7]))
def test_prefetch_is_limited_to_slots_about_to_become_free(
    slots: int, in_flight: int, per_second: float, few: int
) -> None:
    whole, _, free = compute_credit(slots=slots, in_flight=in_flight, per_second=per_second)
    assert free == (max(0, slots - in_flight) if slots else 0)
    ending = compute_credit(slots=slots, in_flight=in_flight, per_second=per_second, ending_soon=few)
    assert (ending.total, ending.free) == (whole, free)
    assert free <= ending.long <= min(whole, free + few)


def test_bulk_refill_waits_until_half_of_the_prefetch_is_used_up() -> None:
    totals = [compute_credit(slots=2, in_flight=n, per_second=20, refills_in_bulk=True).total for n in (0, 7, 8, 12)]
    assert totals == [12, 5, 0, 0]


def test_no_credit_without_workers() -> None:
    assert compute_credit(slots=0, in_flight=0, per_second=1e6) == (0, 0, 0)


DEMANDS = st.dictionaries(st.sampled_from("abcdef"), st.one_of(st.just(0), NUMBERS), min_size=1)


@given(slots=NUMBERS, demands=DEMANDS)
def test_shares_cover_all_slots_with_at_least_one_per_busy_scheduler(slots: int, demands: dict[str, int]) -> None:
    granted = divide_slots(slots, demands)
    busy = [name for name, demand in demands.items() if demand]
    assert granted.keys() == demands.keys()
    assert all(granted[name] >= min(1, slots) for name in busy)
    assert all(granted[name] == 0 for name in demands if name not in busy)
    if busy:
        assert slots <= sum(granted.values()) <= slots + len(busy)


@given(slots=NUMBERS, demands=DEMANDS)
def test_shares_follow_demand(slots: int, demands: dict[str, int]) -> None:
    granted, demand = divide_slots(slots, demands), sum(demands.values())
    for name, own in demands.items():
        assert own == 0 or abs(granted[name] - slots * own / demand) <= 1
    if demand <= slots:
        assert all(granted[name] >= own for name, own in demands.items())


@given(slots=NUMBERS, own=st.integers(1, 10_000), others=st.sets(st.sampled_from("bcdef")))
def test_only_scheduler_with_demand_gets_all_slots(slots: int, own: int, others: set[str]) -> None:
    assert divide_slots(slots, {"a": own, **dict.fromkeys(others, 0)})["a"] == slots


@given(rate=RATES, completed=NUMBERS, elapsed_s=st.floats(0, 100, allow_nan=False))
def test_rate_is_finite_and_non_negative(rate: float, completed: int, elapsed_s: float) -> None:
    smooth = smooth_rate(rate, completed, elapsed_s)
    assert smooth >= 0
    assert smooth < math.inf or elapsed_s < 1e-300


def test_rate_converges_to_steady_value_and_decays() -> None:
    rate = 0.0
    for _ in range(100):
        rate = smooth_rate(rate, 5, 0.05)
    assert math.isclose(rate, 100, rel_tol=0.01)
    for _ in range(100):
        rate = smooth_rate(rate, 0, 0.05)
    assert rate < 0.1


def size_of(dispatches: int, workers: int, mean_us: int, *, has_history: bool = True) -> int:
    return compute_batch_size(
        dispatches=dispatches, workers=workers, mean=timedelta(microseconds=mean_us), has_history=has_history
    )


@given(dispatches=NUMBERS, workers=st.integers(0, 1_000), mean_s=st.floats(0, 10), has_history=st.booleans())
def test_batch_is_never_empty_or_oversized(dispatches: int, workers: int, mean_s: float, has_history: bool) -> None:
    size = compute_batch_size(
        dispatches=dispatches, workers=workers, mean=timedelta(seconds=mean_s), has_history=has_history
    )
    assert 1 <= size <= MAX_BATCH_SIZE
    if timedelta(seconds=mean_s) > LONG_TASK_DURATION:
        assert size == 1
    elif size > 1:
        assert math.ceil(dispatches / size) >= min(dispatches, max(workers, 1)) / 2  # Most workers get something to do.
        assert size * timedelta(seconds=mean_s) <= FREE_SOON_WINDOW


@pytest.mark.parametrize(("total", "long", "expected"), [(70, 2, 64), (31, 2, 31), (40, 36, 40)])
def test_prefetch_of_jobs_ends_with_a_full_message(total: int, long: int, expected: int) -> None:
    assert round_to_messages(DispatchCredit(total, long, 0), 32) == (expected, long, 0)


def test_dispatches_are_not_batched_when_workers_outnumber_them() -> None:
    assert size_of(3, 4, 1_000) == 1


def test_calls_known_to_be_short_are_sent_in_one_message_per_worker() -> None:
    assert (size_of(35, 1, 20), size_of(35, 4, 20)) == (35, 8)


def test_other_calls_are_sent_in_two_messages_per_worker() -> None:
    assert (size_of(35, 1, 0), size_of(35, 1, 1_000), size_of(35, 4, 1_000)) == (17, 17, 4)
    assert size_of(35, 1, 20, has_history=False) == 17


def test_few_calls_of_unknown_duration_are_not_batched() -> None:
    assert (size_of(9, 3, 0), size_of(12, 4, 50, has_history=False)) == (1, 1)


@given(st.integers(1, 30), st.lists(st.tuples(st.integers(0, 12), st.integers(0, 12)), min_size=1, max_size=5))
def test_each_free_slot_outside_strict_reserve_is_allocated_once(
    slots: int, allocation_values: list[tuple[int, int]]
) -> None:
    allocations = {str(n): UnreservedSlotShare(*item) for n, item in enumerate(allocation_values)}
    more = sum(
        max(0, maximum - allocations[name].taken) for name, maximum in divide_strict_slots(slots, allocations).items()
    )
    free = max(0, slots - sum(taken for _, taken in allocation_values))
    assert more == min(free, sum(max(0, share - taken) for share, taken in allocation_values))


def test_schedulers_take_turns_only_while_task_is_larger_than_its_share() -> None:
    others = {"busy": UnreservedSlotShare(2, 2), "light": UnreservedSlotShare(2, 0, 1.0, 1)}
    assert choose_next_scheduler({**others, "heavy": UnreservedSlotShare(2, 0, 5.0, 2)}) is None
    assert choose_next_scheduler({**others, "heavy": UnreservedSlotShare(2, 0, 5.0, 3)}) == "light"
