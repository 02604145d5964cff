"""A run can be named by its ID, by a unique prefix of its ID, or by `last`."""

from __future__ import annotations

import pytest

from tests.support.events_harness import EventsHarness
from warrener.client.requests import HttpRequest
from warrener.core.errors import InvalidRequestError
from warrener.model.ids import new_run_id
from warrener_services.control_plane.runs import run_admission

TASKS = {"a": {"argv": ["true"]}}


def start_runs(harness: EventsHarness, count: int) -> list[str]:
    runs: list[str] = []
    for _ in range(count):
        harness.advance_and_settle()
        runs.append(harness.start_run(TASKS))
    return runs


def resolve(harness: EventsHarness, name: str) -> str:
    return harness.client.get_status(name).id


@pytest.fixture
def shared_prefix(monkeypatch: pytest.MonkeyPatch) -> str:
    """Make the IDs of all submitted runs start with the returned prefix."""
    prefix = "k7f2"
    monkeypatch.setattr(run_admission, "new_run_id", lambda *args: prefix + new_run_id(*args)[len(prefix) :])
    return prefix


def test_last_is_newest_run() -> None:
    harness = EventsHarness()
    with pytest.raises(InvalidRequestError, match=r"^404 .*there is no last run"):
        resolve(harness, "last")
    _, newest = start_runs(harness, 2)
    assert resolve(harness, "last") == newest
    assert harness.client._send(HttpRequest("GET", "/runs/last/tasks/a/explanation"))["task"] == "a"


def test_prefix_of_any_length_names_run_if_it_is_unique() -> None:
    harness = EventsHarness()
    (run,) = start_runs(harness, 1)
    assert {resolve(harness, run[:length]) for length in (1, 4, 16)} == {run}


def test_ambiguous_prefix_lists_ten_candidates(shared_prefix: str) -> None:
    harness = EventsHarness()
    *listed, omitted = sorted(start_runs(harness, 11))
    with pytest.raises(InvalidRequestError, match=r"^409 .*and others; give a longer prefix") as raised:
        resolve(harness, shared_prefix)
    assert all(f"{run} (w, running)" in str(raised.value) for run in listed)
    assert omitted not in str(raised.value)


def test_bulk_command_resolves_names_and_applies_once_per_run(shared_prefix: str) -> None:
    harness = EventsHarness()
    first, second = start_runs(harness, 2)
    with pytest.raises(InvalidRequestError, match=r"^409 "):
        harness.client.cancel_many([first, shared_prefix])
    harness.settle()
    assert harness.get_run(first).state == "running"

    results = harness.client.cancel_many(["last", first[:14], second])
    assert [(result.run, result.problem) for result in results] == [(second, ""), (first, "")]
