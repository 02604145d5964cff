"""Tests that tasks are ordered by priority, then deadline, then age, and that none waits forever."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime, timedelta
from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from warrener.model.ids import RunId
from warrener.scheduling.ordering import (
    AGEING_INTERVAL,
    ARRIVAL_WINDOW,
    BOTTOM_LEVEL,
    TOP_LEVEL,
    QueueTimeAssigner,
    StarvationGuard,
    TaskSortKey,
    get_aged_level,
    get_initial_level,
)

NOW = datetime(2026, 3, 1, tzinfo=UTC)
PRIORITIES = st.integers(0, 9)
WAITS = st.timedeltas(timedelta(0), timedelta(days=400))


def test_highest_priority_maps_to_top_level() -> None:
    assert get_initial_level(9) == TOP_LEVEL
    assert get_initial_level(0) == BOTTOM_LEVEL


def test_sort_key_orders_by_level_then_deadline_then_age_then_number() -> None:
    run, later = RunId("a" * 16), NOW + timedelta(hours=1)
    sort_keys = [
        TaskSortKey(0, later, later, 0, later, run, 9),
        TaskSortKey(1, NOW, later, 0, later, run, 0),
        TaskSortKey(1, later, NOW, 0, later, run, 8),
        TaskSortKey(1, later, later, -30, later, run, 7),
        TaskSortKey(1, later, later, -20, NOW, run, 5),
        TaskSortKey(1, later, later, -20, later, run, 1),
        TaskSortKey(1, later, later, -20, later, run, 2),
    ]
    assert sorted({*sort_keys}) == sort_keys


@given(PRIORITIES, WAITS)
def test_aging_raises_level_stepwise_by_at_most_two(priority: int, waited: timedelta) -> None:
    highest = max(0, get_initial_level(priority) - 2)
    assert get_aged_level(priority, waited + AGEING_INTERVAL) == max(highest, get_aged_level(priority, waited) - 1)


@given(st.sets(st.integers(0, 9), min_size=2), st.integers(0, 400))
def test_every_waiting_priority_gets_minimum_share_of_starts(waiting: set[int], first: int) -> None:
    guard, starts = StarvationGuard(), []
    for _ in range(first + 400):
        owed = guard.get_owed_priority(waiting, max(waiting), 20)
        guard = guard.record_start(owed, 20)
        starts.append(max(waiting) if owed is None else owed)
    counts = Counter(starts[first:])
    assert counts[min(waiting)] == 20
    assert counts[max(waiting)] >= 360
    assert all(counts[item] >= 2 for item in waiting)


def test_clock_going_backwards_does_not_lower_priority() -> None:
    assert get_aged_level(4, timedelta(hours=-5)) == get_initial_level(4)


@given(st.lists(st.tuples(st.sampled_from("abc"), st.sampled_from([0, 0.4, 1, 90])), max_size=30))
def test_only_same_run_or_simultaneous_arrivals_share_queue_time(arriving: list[tuple[str, float]]) -> None:
    arrivals, now, queued = QueueTimeAssigner(), NOW, []
    for run, pause_s in arriving:
        now += timedelta(seconds=pause_s)
        queued.append((run, now, arrivals.assign(RunId(run), now)))
    for (run, ready_at, queued_at), (later_run, later_ready_at, later_queued_at) in combinations(queued, 2):
        assert later_queued_at > queued_at or later_run == run or later_ready_at - ready_at < ARRIVAL_WINDOW
    if len({run for run, _, _ in queued}) == 1:
        assert len({queued_at for _, _, queued_at in queued}) == 1
