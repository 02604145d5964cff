"""Tests that the history of task run times follows real changes, ignores noise, and stays bounded in size."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener_services.scheduler.state import run_times
from warrener_services.scheduler.state.run_times import MIN_RUN_TIME_S, RunTimeHistory

NOW = datetime(2026, 3, 1, tzinfo=UTC)


def unsaved(history: RunTimeHistory) -> dict[tuple[str, str], float]:
    return {(row.workflow, row.task): row.mean_s for row in history.list_unsaved(1_000, NOW)}


def test_first_run_time_becomes_estimate() -> None:
    history = RunTimeHistory()
    assert history.get_expected_s("w", "t") is None
    history.record("w", "t", 8)
    assert history.get_expected_s("w", "t") == 8
    assert history.get_expected_s("w", "other") is None


def test_mean_follows_changing_run_times() -> None:
    history = RunTimeHistory()
    history.record("w", "t", 1)
    for _ in range(30):
        history.record("w", "t", 100)
    assert history.get_expected_s("w", "t") == pytest.approx(100, rel=0.11)


@given(st.lists(st.floats(0.95, 1.05), min_size=1, max_size=200))
def test_noise_does_not_change_estimate_and_is_not_saved(seconds: list[float]) -> None:
    history = RunTimeHistory()
    history.record("w", "t", 1)
    version = history.get_version("w")
    history.mark_saved(history.list_unsaved(10, NOW))
    for value in seconds:
        history.record("w", "t", value)
    assert history.get_expected_s("w", "t") == 1
    assert history.get_version("w") == version
    assert not history.has_unsaved


@given(st.lists(st.floats(0, MIN_RUN_TIME_S), min_size=1))
def test_very_short_run_times_are_rounded_up_to_minimum(seconds: list[float]) -> None:
    history = RunTimeHistory()
    for value in seconds:
        history.record("w", "t", value)
    assert history.get_expected_s("w", "t") == MIN_RUN_TIME_S


def test_changed_estimates_are_saved_once() -> None:
    history = RunTimeHistory()
    history.record("w", "a", 1)
    history.record("w", "b", 2)
    assert unsaved(history) == {("w", "a"): 1, ("w", "b"): 2}
    history.mark_saved(history.list_unsaved(1, NOW))
    assert unsaved(history) == {("w", "b"): 2}


def test_stored_run_times_do_not_replace_newer_observations() -> None:
    history = RunTimeHistory()
    history.record("w", "a", 1)
    assert not history.is_loaded("w")
    history.load("w", {"a": 50, "b": 60})
    assert history.is_loaded("w")
    assert (history.get_expected_s("w", "a"), history.get_expected_s("w", "b")) == (1, 60)
    assert unsaved(history) == {("w", "a"): 1}


def test_least_recently_used_workflows_are_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_times, "MAX_WORKFLOWS", 3)
    history = RunTimeHistory()
    for name in ("a", "b", "c"):
        history.record(name, "t", 1)
    history.is_loaded("a")
    history.record("d", "t", 1)
    assert [history.get_expected_s(name, "t") for name in ("a", "b", "c", "d")] == [1, None, 1, 1]
    assert unsaved(history).keys() == {("a", "t"), ("c", "t"), ("d", "t")}
    assert len(history) == 3


def test_history_size_is_limited_by_task_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_times, "MAX_TASKS_PER_WORKFLOW", 20)
    monkeypatch.setattr(run_times, "MAX_TASKS", 50)
    history = RunTimeHistory()
    for workflow in range(30):
        history.load(f"w{workflow}", {f"t{task}": 1.0 for task in range(15)})
        for task in range(100):
            history.record(f"w{workflow}", f"t{task}", 1)
    assert len(history) == 40
    assert len(history._unsaved) <= 50
