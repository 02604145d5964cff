"""Tests that the estimate of the time left is close to the truth, or else absent."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.api.tasks import MapItemsView, TaskView
from warrener.local.time_left import TimeLeft, TimeLeftEstimator

START = datetime(2026, 11, 21, tzinfo=UTC)
MINUTE = timedelta(minutes=1)
MERGE = TaskView(n=1, name="merge", kind="job", task_queue="job", state="waiting", priority=5)


def make_map(size: int, *, succeeded: int, running: int, cached: int = 0) -> TaskView:
    counts = {"succeeded": succeeded, "running": running}
    items = MapItemsView(size=size, counts=counts, cached=cached, started_at=START)
    return MERGE.model_copy(update={"name": "align", "state": "deferred", "items": items})


@given(slots=st.integers(1, 16), size=st.integers(1, 100), cached=st.integers(0, 50))
def test_estimate_at_the_end_of_a_round_is_off_by_less_than_one_item(slots: int, size: int, cached: int) -> None:
    rounds = -(-size // slots)
    estimator = TimeLeftEstimator()
    estimates = []
    for n in range(rounds):
        running = min(slots, size - n * slots)
        task = make_map(cached + size, succeeded=cached + n * slots, running=running, cached=cached)
        estimates.append(estimator.update([task], START + n * MINUTE))
    errors = [abs(START + rounds * MINUTE - estimate.ends_at) for estimate in filter(None, estimates)]
    assert max(errors, default=timedelta()) < MINUTE
    assert errors or rounds <= 4


@pytest.mark.parametrize(("succeeded", "running"), [(0, 8), (2, 2), (3, 8), (60, 40)])
def test_there_is_no_estimate_within_the_first_or_only_round(succeeded: int, running: int) -> None:
    task = make_map(100, succeeded=succeeded, running=running)
    assert TimeLeftEstimator().update([task, MERGE], START + MINUTE) is None


def test_estimate_counts_down_names_what_it_omits_and_ends_when_overdue() -> None:
    estimator = TimeLeftEstimator()
    tasks = [make_map(30, succeeded=10, running=2), MERGE]
    expected = TimeLeft(START + 30 * MINUTE, ["merge"])
    assert estimator.update(tasks, START + 10 * MINUTE) == expected
    assert estimator.update(tasks, START + 20 * MINUTE) == expected
    assert expected.format(START + 17.7 * MINUTE) == "about 12 min left, plus merge"
    assert estimator.update(tasks, START + 31 * MINUTE) is None
