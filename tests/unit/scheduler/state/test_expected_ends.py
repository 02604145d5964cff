"""Tests for tracking which in-flight tasks are expected to finish soon."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from hypothesis import given
from hypothesis import strategies as st

from warrener.model.ids import RunId, TaskRef
from warrener_services.scheduler.state.dispatch_credit import FREE_SOON_WINDOW
from warrener_services.scheduler.state.run_times import TaskEndTimeTracker, compute_expected_end

NOW = datetime(2026, 3, 1, tzinfo=UTC)


def ref(n: int) -> TaskRef:
    return TaskRef(RunId("0" * 16), n)


@given(
    st.lists(st.floats(0.05, 2), max_size=30),
    st.sets(st.integers(0, 29)),
    st.lists(st.floats(0.001, 0.5), min_size=1, max_size=20),
)
def test_counts_in_flight_tasks_expected_to_finish_about_now(
    seconds: list[float], finished: set[int], steps: list[float]
) -> None:
    tracker, now = TaskEndTimeTracker(), NOW
    in_flight = {ref(n) for n in range(len(seconds))}
    for n, duration_s in enumerate(seconds):
        tracker.add(ref(n), compute_expected_end(NOW, duration_s), in_flight, len(in_flight))
    in_flight -= {ref(n) for n in finished}
    for step in steps:
        now += timedelta(seconds=step)
        ends = {ref(n): compute_expected_end(NOW, duration_s) for n, duration_s in enumerate(seconds)}
        ending_soon = [task for task in in_flight if now - FREE_SOON_WINDOW <= ends[task] <= now + FREE_SOON_WINDOW]
        assert tracker.count_ending_soon(now, in_flight) == len(ending_soon)


def test_tasks_that_finish_early_do_not_stay_in_memory() -> None:
    tracker = TaskEndTimeTracker()
    for n in range(20_000):
        tracker.add(ref(n), compute_expected_end(NOW, 3600), {ref(n)}, 1)
    assert len(tracker) <= 1_002


def test_huge_expected_duration_does_not_overflow() -> None:
    assert compute_expected_end(NOW, 3650 * 86_400 * 1e9) > NOW
