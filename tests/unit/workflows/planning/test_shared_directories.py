"""A task is refused if its output directory would drop the files of another task, and only then."""

from __future__ import annotations

import json
from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.model.ids import RunId
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes

PROJECT = {"workdir": "project"}


def build(first: dict[str, Any], later: dict[str, Any], **top: Any) -> dict[str, Any]:
    job = {"argv": ["true"], "inputs": "reads", "outputs": "plots/"}
    tasks = {"a": job | first, "b": job | {"needs": ["a"]} | later}
    return {"workflow": "w", "params": {"p": "x"}, "tasks": tasks, **top}


def list_problems(workflow: dict[str, Any]) -> list[str]:
    try:
        WorkflowDefinition.parse(workflow)
    except InvalidWorkflowError as error:
        return [*error.problems]
    return []


@pytest.mark.parametrize(
    ("first", "later"),
    [
        ({}, {}),
        ({"outputs": "plots/a.svg"}, {"outputs": "plots"}),
        ({"outputs": "plots/deep/*.svg"}, {}),
        ({"outputs": "plots/{{ item }}.svg", "for_each": [1, 2]}, {}),
        ({"outputs": "{{ params.p }}/"}, {"outputs": "{{ params.p }}/"}),
        (
            {"outputs": "{{ item }}/a", "for_each": [1, 2]},
            {"inputs": "{{ item }}.in", "outputs": "{{ item }}/", "for_each": [1, 2]},
        ),
        ({}, {"when": "params.p == 'x'"}),
        (PROJECT, {}),
        ({}, PROJECT | {"inputs": [], "old_outputs": "keep"}),
    ],
)
def test_later_task_must_list_the_directory_in_its_inputs(first: dict[str, Any], later: dict[str, Any]) -> None:
    [problem] = list_problems(build(first, later))
    assert problem.startswith("tasks.b.outputs: ")
    assert "would drop what 'a' has written there; list" in problem


@pytest.mark.parametrize(
    ("first", "later"),
    [
        ({}, {"inputs": ["reads", "plots/"]}),
        ({}, {"inputs": []}),
        ({"outputs": "plots/a.svg"}, {"inputs": "plots/a.svg"}),
        ({}, {"outputs": "plots/*.svg"}),
        ({}, {"outputs": "plots/b.svg"}),
        ({"outputs": "table"}, {"outputs": "table"}),
        ({"outputs": "plots/raw", "temporary": True}, {}),
        ({}, {"needs": [{"task": "a", "on": "failed"}]}),
        ({"when": "params.p == 'x'"}, {"when": "params.p != 'x'", "needs": []}),
        (PROJECT, PROJECT),
    ],
)
def test_task_that_drops_nothing_is_accepted(first: dict[str, Any], later: dict[str, Any]) -> None:
    assert [problem for problem in list_problems(build(first, later)) if "as a whole" in problem] == []


def test_cases_of_a_switch_may_share_a_directory() -> None:
    workflow = build(*({"needs": [{"task": "fork", "case": case}]} for case in ("left", "right")), max_parallel=1)
    workflow["tasks"]["fork"] = {"switch": {"on": "params.p", "cases": {"x": "left"}, "default": "right"}}
    assert list_problems(workflow) == []


def test_advice_for_unordered_tasks_keeps_the_files() -> None:
    assert "and list plots in the inputs of the later one too" in list_problems(build({}, {"needs": []}))[0]
    assert "to needs and plots/ to inputs" in list_problems(build({}, {"needs": []}, max_parallel=1))[0]


def test_items_that_take_turns_cannot_share_a_directory() -> None:
    workflow = build({"for_each": [1, 2]}, {"outputs": "other"}, max_parallel=1)
    assert "every item would replace plots/ as a whole" in list_problems(workflow)[0]


def test_definition_that_an_earlier_version_has_accepted_still_loads() -> None:
    definition = WorkflowDefinition.load_stored(json.dumps(build({}, {"inputs": "{{ params.p }}.txt"})))
    assert [task.name for task in definition.plan({}, run=RunAttributes(RunId("0" * 16), "me")).tasks] == ["a", "b"]
