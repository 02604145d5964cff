"""Tests that the gateway shows a chain of linked runs as one piece of work."""

from __future__ import annotations

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from warrener.model.ids import AttemptRef, RunId
from warrener_services.gateway.queries.monitoring import build_stats
from warrener_services.gateway.queries.overview import build_overview
from warrener_services.gateway.queries.runs import find_log_source, find_task

TASKS = {"a": call(produces="table/1"), "b": call(needs=["a"], retries=0)}


@pytest.fixture
def harness() -> EventsHarness:
    return EventsHarness()


@pytest.fixture
def chain(harness: EventsHarness) -> tuple[RunId, RunId]:
    """Provide a run whose second task has failed, and the linked run in which it has succeeded."""
    first = harness.start_run(TASKS)
    harness.finish_attempts()
    harness.finish_attempts(cause="exit")
    harness.advance_and_settle(seconds=1)
    linked = harness.rerun(first)
    harness.finish_attempts()
    return first, linked


def test_list_has_the_latest_run(harness: EventsHarness, chain: tuple[RunId, RunId]) -> None:
    first, linked = chain
    assert [run.id for run in harness.client.list_runs().runs] == [linked]
    assert harness.client.list_runs(state=["failed"]).runs == []
    assert [run.id for run in harness.client.list_runs(continued=True).runs] == [linked, first]


@pytest.mark.usefixtures("chain")
def test_overview_does_not_count_a_continued_failure(harness: EventsHarness) -> None:
    overview = harness.transact(lambda tx: build_overview(tx, harness.now.replace(hour=0), harness.now, ""))
    assert overview.failures == []
    assert [(hour.succeeded, hour.failed) for hour in overview.hourly[-1:]] == [(1, 0)]


@pytest.mark.usefixtures("chain")
def test_statistics_count_each_task_once(harness: EventsHarness) -> None:
    stats = harness.transact(lambda tx: build_stats(tx, "w", None))
    assert stats.runs == 1
    assert {task.task: (task.count, task.failed, task.cached) for task in stats.tasks} == {
        "a": (1, 0, 0),
        "b": (1, 0, 0),
    }


def test_provenance_has_the_attempts_that_computed_the_results(
    harness: EventsHarness, chain: tuple[RunId, RunId]
) -> None:
    first, linked = chain
    entities = harness.client.get_provenance(linked)["@graph"]
    attempts = {item["name"]: item for item in entities if ", attempt" in item.get("name", "")}
    assert first in attempts["a, attempt 1"]["@id"]
    assert linked in attempts["b, attempt 1"]["@id"]
    assert len(attempts["a, attempt 1"]["result"]) == 1


def test_schedule_history_follows_the_rerun_of_a_manual_trigger(harness: EventsHarness) -> None:
    harness.deploy_workflow("w", {"a": call(retries=0)}, schedule={"cron": "0 0 1 1 *"})
    first = RunId(harness.client.trigger("w").id)
    harness.advance_and_settle()
    harness.finish_attempts(cause="exit")
    linked = harness.rerun(first)
    assert [occurrence.run for occurrence in harness.list_occurrences("default/w")] == [linked]


def test_approval_applies_to_the_latest_run(harness: EventsHarness) -> None:
    first = harness.start_run({"a": call(retries=0)})
    harness.finish_attempts(cause="exit")
    linked = harness.rerun(first, workflow={"workflow": "w", "tasks": {"ask": {"approve": {"fields": {"n": 1}}}}})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("warrener_services.gateway.runs.run_commands.COMMAND_TIMEOUT_S", 0)
        harness.client.approve(first, "ask", {"n": 2})
    harness.advance_and_settle()
    assert harness.client.get_task(linked, "ask").output == {"n": 2}


def test_failure_that_was_not_repeated_has_the_earlier_log(harness: EventsHarness) -> None:
    first = harness.start_run(TASKS)
    harness.finish_attempts()
    harness.finish_attempts(cause="exit")
    harness.advance_and_settle(seconds=1)
    linked = harness.rerun(first, "a", only=True)
    harness.finish_attempts()
    harness.advance_and_settle(seconds=1)
    task = harness.transact(lambda tx: find_task(tx, linked, "b")[1])
    assert harness.transact(lambda tx: find_log_source(tx, task, None)).ref == AttemptRef(first, 1, 1)


def test_explanation_of_a_failed_task_points_to_the_latest_run(
    harness: EventsHarness, chain: tuple[RunId, RunId]
) -> None:
    first, linked = chain
    assert harness.client.explain_task(first, "b").explanation.endswith(f"see `warrener why {linked}/b`.")
