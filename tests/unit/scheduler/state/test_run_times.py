"""Tests that the history of task run times follows real changes, ignores noise, and stays bounded in size."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener_services.scheduler.state import run_times
from warrener_services.scheduler.state.run_times import MIN_RUN_TIME_S, RunTimeHistory

NOW = datetime(2026, 3, 1, tzinfo=UTC)


def unsaved(known: RunTimeHistory) -> dict[tuple[str, str], float]:
    return {(row.workflow, row.task): row.mean_s for row in known.list_unsaved(1_000, NOW)}


def test_first_run_time_becomes_estimate() -> None:
    known = RunTimeHistory()
    assert known.get_expected_s("w", "t") is None
    known.record("w", "t", 8)
    assert known.get_expected_s("w", "t") == 8
    assert known.get_expected_s("w", "other") is None


def test_mean_follows_changing_run_times() -> None:
    known = RunTimeHistory()
    known.record("w", "t", 1)
    for _ in range(30):
        known.record("w", "t", 100)
    assert known.get_expected_s("w", "t") == pytest.approx(100, rel=0.11)


@given(st.lists(st.floats(0.95, 1.05), min_size=1, max_size=200))
def test_noise_does_not_change_estimate_and_is_not_saved(seconds: list[float]) -> None:
    known = RunTimeHistory()
    known.record("w", "t", 1)
    version = known.get_version("w")
    known.mark_saved(known.list_unsaved(10, NOW))
    for one in seconds:
        known.record("w", "t", one)
    assert known.get_expected_s("w", "t") == 1
    assert known.get_version("w") == version
    assert not known.has_unsaved


@given(st.lists(st.floats(0, MIN_RUN_TIME_S), min_size=1))
def test_very_short_run_times_are_rounded_up_to_minimum(seconds: list[float]) -> None:
    known = RunTimeHistory()
    for one in seconds:
        known.record("w", "t", one)
    assert known.get_expected_s("w", "t") == MIN_RUN_TIME_S


def test_changed_estimates_are_saved_once() -> None:
    known = RunTimeHistory()
    known.record("w", "a", 1)
    known.record("w", "b", 2)
    assert unsaved(known) == {("w", "a"): 1, ("w", "b"): 2}
    known.mark_saved(known.list_unsaved(1, NOW))
    assert unsaved(known) == {("w", "b"): 2}


def test_stored_run_times_do_not_replace_newer_observations() -> None:
    known = RunTimeHistory()
    known.record("w", "a", 1)
    assert not known.is_loaded("w")
    known.load("w", {"a": 50, "b": 60})
    assert known.is_loaded("w")
    assert (known.get_expected_s("w", "a"), known.get_expected_s("w", "b")) == (1, 60)
    assert unsaved(known) == {("w", "a"): 1}


def test_least_recently_used_workflows_are_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_times, "MAX_WORKFLOWS", 3)
    known = RunTimeHistory()
    for name in ("a", "b", "c"):
        known.record(name, "t", 1)
    known.is_loaded("a")
    known.record("d", "t", 1)
    assert [known.get_expected_s(name, "t") for name in ("a", "b", "c", "d")] == [1, None, 1, 1]
    assert unsaved(known).keys() == {("a", "t"), ("c", "t"), ("d", "t")}
    assert len(known) == 3


def test_history_size_is_limited_by_task_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_times, "MAX_TASKS_PER_WORKFLOW", 20)
    monkeypatch.setattr(run_times, "MAX_TASKS", 50)
    known = RunTimeHistory()
    for workflow in range(30):
        known.load(f"w{workflow}", {f"t{task}": 1.0 for task in range(15)})
        for task in range(100):
            known.record(f"w{workflow}", f"t{task}", 1)
    assert len(known) == 40
    assert len(known._unsaved) <= 50
