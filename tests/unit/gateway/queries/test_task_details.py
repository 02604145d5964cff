"""Tests for the views of a single run and of its tasks."""

from __future__ import annotations

import pytest

from tests.support.events_harness import EventsHarness
from tests.support.scheduler_harness import call
from warrener.core.errors import InvalidRequestError


@pytest.fixture
def harness() -> EventsHarness:
    return EventsHarness()


def test_partial_output_dir_belongs_only_to_the_final_failure(harness: EventsHarness) -> None:
    client, run = harness.client, harness.start_run({"a": call(retries=1)})
    harness.finish_attempts(cause="exit", message="no", partial_output_dir="/failed/1")
    assert client.get_task(run, "a").partial_output_dir is None
    harness.advance_and_settle(seconds=20)
    harness.finish_attempts(cause="exit", message="no", partial_output_dir="/failed/2")
    (task,) = client.list_tasks(run).tasks
    assert (task.state, task.message, task.partial_output_dir) == ("failed", "no", "/failed/2")
    assert client.get_task(harness.rerun(run), "a").partial_output_dir is None


def test_dependencies_of_an_item_are_those_of_its_map(harness: EventsHarness) -> None:
    tasks = {
        "a": call(),
        "b": call(),
        "each": call(needs=["a", "b"], for_each=[1]),
        "z": call(needs=["a", "each"]),
    }
    run = harness.start_run(tasks)
    harness.finish_attempts()
    item = harness.client.get_task_dependencies(run, "each[0]", limit=1)
    assert (item.map, item.upstream_count, item.downstream_count) == ("each", 2, 1)
    assert [task.name for task in (*item.upstream, *item.downstream)] == ["a", "z"]
    assert [task.name for task in harness.client.get_task_dependencies(run, "z").upstream] == ["each", "a"]


def test_sorted_tasks_are_paged_by_offset(harness: EventsHarness) -> None:
    run = harness.start_run({"none": call(), "long": call(needs=["none"]), "last": call(needs=["long"])})
    harness.finish_attempts()
    harness.finish_attempts()
    first = harness.client.list_tasks(run, sort="state", limit=2)
    rest = harness.client.list_tasks(run, sort="state", offset=first.next)
    assert ([task.name for task in first.tasks + rest.tasks], rest.next) == (["last", "none", "long"], None)


def test_status_without_tasks_differs_only_in_the_task_fields(harness: EventsHarness) -> None:
    run = harness.start_run({"a": call()}, tags=["t"])
    whole, brief = (harness.client.get_status(run, progress=True, tasks=tasks) for tasks in (True, False))
    assert {name for name, value in whole if value != getattr(brief, name)} == {"tasks", "counts", "etag"}


def test_deleted_run_keeps_its_workflow_and_state(harness: EventsHarness) -> None:
    run = harness.start_run({"a": call()}, name="nightly")
    harness.finish_attempts()
    with pytest.raises(InvalidRequestError, match="404"):
        harness.client.get_deleted_run(run)
    harness.advance_and_settle()
    harness.purge(run)
    view = harness.client.get_deleted_run(run)
    assert (view.id, view.project, view.workflow, view.state) == (run, "default", "nightly", "succeeded")


def test_requested_resources_are_known_before_a_task_starts(harness: EventsHarness) -> None:
    job = {"argv": ["true"], "resources": {"cpus": 2, "memory": "1GiB"}}
    run = harness.start_run({"a": call(), "b": {**job, "needs": ["a"], "retries": 2}})
    task = harness.client.get_task(run, "b")
    assert (task.requested.cpus, task.requested.memory_bytes, task.max_tries) == (2, 1024**3, 3)
