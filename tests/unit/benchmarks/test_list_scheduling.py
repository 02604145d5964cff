"""Tests for computing the makespan of an ideal scheduler without overhead."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from benchmarks.list_scheduling import compute_lower_bound_s, simulate_list_scheduling_s

SECONDS = st.lists(st.floats(0.001, 100), min_size=1, max_size=20)


def test_chain_takes_sum_of_durations_regardless_of_slots() -> None:
    assert simulate_list_scheduling_s([[], [0], [1]], [1, 2, 3], 8) == 6


def test_critical_path_is_scheduled_first() -> None:
    # With two slots, the chain of tasks 0 and 1 must not wait for the short independent tasks.
    needs: list[list[int]] = [[], [0], [], [], []]
    assert simulate_list_scheduling_s(needs, [2, 4, 2, 2, 2], 2) == 6
    assert compute_lower_bound_s(needs, [2, 4, 2, 2, 2], 2) == 6


def test_slots_freed_at_same_time_are_assigned_together() -> None:
    needs: list[list[int]] = [[], [], [0, 1], [0]]
    assert simulate_list_scheduling_s(needs, [1, 1, 5, 1], 2) == 6


@given(SECONDS, st.integers(1, 8))
def test_independent_tasks_finish_within_grahams_bound(seconds: list[float], slots: int) -> None:
    needs: list[list[int]] = [[] for _ in seconds]
    least = compute_lower_bound_s(needs, seconds, slots)
    makespan = simulate_list_scheduling_s(needs, seconds, slots)
    assert least - 1e-6 <= makespan <= (2 - 1 / slots) * least + 1e-6


@given(SECONDS)
def test_makespan_with_one_slot_is_sum_of_durations(seconds: list[float]) -> None:
    needs = [[n - 1] if n % 3 else [] for n in range(len(seconds))]
    assert simulate_list_scheduling_s(needs, seconds, 1) == pytest.approx(sum(seconds))
