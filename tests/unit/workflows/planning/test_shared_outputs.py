"""Jobs that may both write an output take turns, unless their conditions exclude each other."""

from __future__ import annotations

import pytest

from warrener.model.ids import RunId
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.sources import find_missing_inputs

PARAMS = {"x": True, "y": True, "mode": "a", "one": "out", "other": "out"}
X = {"when": "params.x"}
Y = {"when": "params.y"}


def parse(first, later):
    job = {"argv": ["true"], "outputs": "out/"}
    return WorkflowDefinition.parse({"workflow": "w", "params": PARAMS, "tasks": {"a": job | first, "b": job | later}})


def list_needs(first, later):
    plan = parse(first, later).plan({}, run=RunAttributes(RunId("0" * 16), "me"))
    return [[plan.tasks[n].name for n in task.needs] for task in plan.tasks]


@pytest.mark.parametrize(
    ("first", "later"),
    [
        (X, Y),
        (X, {}),
        (X, X),
        (X | {"outputs": "table.csv"}, Y | {"outputs": "table.csv"}),
        (X, Y | {"outputs": "out/b"}),
        ({"outputs": "out/*"}, {"outputs": "out/plots/b"}),
        ({"outputs": "{{ params.one }}/"}, {"outputs": "{{ params.other }}/"}),
        ({"when": "params.mode != 'b'"}, {"when": "params.mode != 'c'"}),
        ({"when": "params.mode == 'a'"}, {"when": "params.mode != 'c'"}),
    ],
)
def test_later_job_waits(first, later):
    assert list_needs(first, later) == [[], ["a"]]


def test_directory_comes_before_a_file_inside_it():
    assert list_needs(X | {"outputs": "out/a"}, Y) == [["b"], []]


@pytest.mark.parametrize(
    ("first", "later"),
    [
        (X, {"when": "not params.x"}),
        ({"when": "params.mode == 'a'"}, {"when": "params.mode == 'b'"}),
        ({"when": "params.mode != 'a'"}, {"when": "{{ params.mode == 'a' }}"}),
        (X | {"outputs": "out/a"}, Y | {"outputs": "out/b"}),
        ({"outputs": "{{ params.one }}/"}, {"outputs": "{{ params.mode }}/"}),
    ],
)
def test_jobs_that_cannot_collide_do_not_wait(first, later):
    assert list_needs(first, later) == [[], []]


@pytest.mark.parametrize(("params", "count"), [({}, 1), ({"x": False}, 0), ({"y": False}, 0)])
def test_run_in_which_both_would_run_is_refused_at_once(params, count):
    problems = find_missing_inputs(parse(X, Y | {"inputs": "https://example.org/data"}), params)
    assert ["would drop its files" in problem.message for problem in problems] == [True] * count
