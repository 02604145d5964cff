"""A run is refused before its first job if it must fail, and never if it might succeed."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.cache_harness import CacheHarness
from warrener.local.early_stops import may_stop
from warrener.workflows.planning.definition import WorkflowDefinition

pytestmark = pytest.mark.expensive

PROJECT = {"workdir": "project"}
FIRST = {"shell": "work", "inputs": "in", "outputs": "first"}
LAST = {"shell": "work", "inputs": "first", "outputs": "last"} | PROJECT
COUNT = {"shell": "work", "for_each": ["a", "b"], "inputs": "in", "outputs": "counts/{{ item }}"}


@pytest.fixture
def harness(tmp_path: Path) -> CacheHarness:
    harness = CacheHarness(tmp_path)
    harness.write("in", "1")
    return harness


def is_predicted(harness: CacheHarness, tasks: dict[str, Any], **top: Any) -> bool:
    definition = WorkflowDefinition.parse({"workflow": "w", "tasks": tasks, "directory": str(harness.project), **top})
    return may_stop(definition, {}, None)


def list_stops(harness: CacheHarness, tasks: dict[str, Any], **top: Any) -> dict[str, str]:
    stops = {name: task.reason for name, task in harness.dry_run(tasks, top).items() if task.stops_run}
    assert is_predicted(harness, tasks, **top) or not stops
    return stops


@pytest.mark.parametrize("first", [{}, PROJECT, {"cache": False}])
def test_old_output_of_a_later_job_stops_the_run(harness: CacheHarness, first: dict[str, Any]) -> None:
    harness.write("last", "old")
    assert "add `old_outputs: replace`" in list_stops(harness, {"first": FIRST | first, "last": LAST})["last"]


@pytest.mark.parametrize(
    ("first", "last"),
    [
        (PROJECT | {"outputs": []}, {"needs": ["first"], "inputs": []}),
        (PROJECT | {"cache": False}, {}),
        (PROJECT | {"shell": "rm -f last; work"}, {}),
        ({"optional": True}, {}),
        ({"allow_failure": True}, {}),
        ({}, {"allow_failure": True}),
        ({}, {"delay": "1h"}),
        ({}, {"when": "tasks.first.output.ok"}),
        ({}, {"for_each": {"over": ["last", "other"], "tolerate": 1}, "outputs": "{{ item }}"}),
    ],
)
def test_run_that_might_succeed_starts(harness: CacheHarness, first: dict[str, Any], last: dict[str, Any]) -> None:
    harness.write("last", "old")
    assert list_stops(harness, {"first": FIRST | first, "last": LAST | last}) == {}


def test_handled_failure_does_not_stop_the_run(harness: CacheHarness) -> None:
    harness.write("last", "old")
    handler = {"shell": "work", "needs": [{"task": "last", "on": "failed"}], "handles_failure": True}
    assert list_stops(harness, {"first": FIRST, "last": LAST, "handler": handler}) == {}


def test_job_that_may_turn_out_cached_does_not_stop_the_run(harness: CacheHarness) -> None:
    tasks = {"first": FIRST, "last": LAST}
    harness.fixed_outputs["first"] = "same"
    harness.run(tasks)
    harness.write("in", "2")
    assert list_stops(harness, tasks) == {}
    assert [*harness.run(tasks)] == ["first"]


@pytest.mark.parametrize("count", [{}, PROJECT])
def test_stale_input_stops_the_run(harness: CacheHarness, count: dict[str, Any]) -> None:
    harness.write("counts/c", "old")
    stops = list_stops(harness, {"count": COUNT | count, "last": LAST | {"inputs": "counts/"}})
    assert "counts/c, which no task of this run has written" in stops["last"]


def test_input_that_must_be_declared_stops_the_run_before_its_upstream_tasks(harness: CacheHarness) -> None:
    harness.write("../settings.json", "{}")
    harness.write("plot.py", "open('../settings.json')")
    plot = {"shell": "python plot.py", "inputs": "counts/{{ item }}", "outputs": "plots/{{ item }}"}
    stops = list_stops(harness, {"count": COUNT, "plot": plot})
    assert [*stops] == ["plot[a]", "plot[b]"]
    assert "add that to inputs" in stops["plot[a]"]


def test_missing_input_stops_the_run_unless_a_task_may_create_it(harness: CacheHarness) -> None:
    last = {"shell": "work", "needs": ["first"], "inputs": "absent", "outputs": "last"}
    assert "absent is not an output" in list_stops(harness, {"first": FIRST, "last": last})["last"]
    assert list_stops(harness, {"first": FIRST | {"outputs": []}, "last": last}) == {}


def test_directory_that_is_known_only_in_the_run_drops_no_file(harness: CacheHarness) -> None:
    first = FIRST | {"outputs": "plots/a"}
    tasks = {"first": first, "last": FIRST | {"needs": ["first"], "outputs": "{{ params.to }}"}}
    harness.run(tasks, {"params": {"to": "plots"}})
    assert "would drop plots/a of an earlier task" in harness.list_views(harness.last_run)["last"].message


@pytest.mark.parametrize("fields", [{}, PROJECT | {"old_outputs": "replace"}])
def test_ordinary_runs_need_no_dry_run(harness: CacheHarness, fields: dict[str, Any]) -> None:
    total = {"shell": "work", "inputs": "counts/*", "outputs": "total"}
    tasks = {"count": COUNT | fields, "total": total | fields}
    assert not is_predicted(harness, tasks)
    harness.run(tasks)
    assert not is_predicted(harness, tasks)


@pytest.mark.parametrize("reader", [{}, PROJECT])
@pytest.mark.parametrize(
    "writer",
    [
        {"stage": [{"from": "file:{{ tasks.find.output.path }}", "to": "made/a"}]},
        {"shell": "work", "outputs": "made/{{ tasks.find.output.name }}"},
        {"shell": "work {{ tasks.find.output.name }}", "outputs": "made/a"},
        {"shell": "work", "outputs": "made/a", "when": "tasks.find.output.ok"},
        {"shell": "work", "outputs": "made/{{ item }}", "for_each": "tasks.find.output.names"},
        {"shell": "work", "outputs": "made/{{ item }}", "for_each": {"lines": "list"}, "needs": ["find"]},
    ],
)
def test_input_from_a_task_that_is_not_known_yet_stops_nothing(
    harness: CacheHarness, writer: dict[str, Any], reader: dict[str, Any]
) -> None:
    last = {"needs": ["writer"], "inputs": "made/a", "outputs": "last", "shell": "work", **reader}
    assert not list_stops(harness, {"find": {"shell": "work", "outputs": "list"}, "writer": writer, "last": last})
