"""Tests for adding generated tasks to a definition, and for keeping them when the definition is revised."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes
from warrener.workflows.planning.revision import (
    add_all_generated_tasks,
    add_generated_tasks,
    has_work_changed,
    restore_generated_tasks,
)

CALL = {"call": {"function": "demo.f"}}
ADDS = {**CALL, "generates_tasks": True}
WAITS = {**CALL, "needs": [{"task": "a", "with_generated": True}]}
FILE: dict[str, Any] = {"workflow": "w", "tasks": {"a": ADDS, "b": WAITS}}
MORE = {"tasks": {"x": ADDS, "inner": {"workflow": "part"}}, "workflows": {"part": {"tasks": {"go": CALL}}}}
EXPANDED = add_all_generated_tasks(FILE, {"a": MORE, "x": {"tasks": {"y": CALL}}})


@pytest.mark.parametrize("revised", [FILE, EXPANDED])
def test_revised_definition_keeps_generated_tasks_and_workflows(revised: dict[str, Any]) -> None:
    assert restore_generated_tasks(revised, EXPANDED) == EXPANDED
    assert WorkflowDefinition.parse(EXPANDED).task_names == ("a", "b", "x", "inner", "y")


def test_generated_tasks_are_removed_with_their_generator() -> None:
    revised = {**FILE, "tasks": {"a": CALL}}
    assert restore_generated_tasks(revised, EXPANDED) == revised
    assert add_generated_tasks(EXPANDED, "a", {"tasks": {}})["tasks"] == FILE["tasks"]


def test_declared_task_overrides_generated_task_of_same_name() -> None:
    assert restore_generated_tasks({**FILE, "tasks": {"a": ADDS, "x": CALL}}, EXPANDED)["tasks"]["x"] == CALL


def test_rerun_generator_replaces_only_its_own_workflows() -> None:
    other = {"tasks": {"z": {"workflow": "part"}}, "workflows": {"part": {"tasks": {"stay": CALL}}}}
    assert add_generated_tasks(EXPANDED, "a", other)["workflows"] == other["workflows"]
    with pytest.raises(InvalidWorkflowError, match="part: the run already uses this name"):
        add_generated_tasks(EXPANDED, "x", other)


def test_name_conflict_error_names_generator_of_existing_task() -> None:
    with pytest.raises(InvalidWorkflowError, match="inner: 'a' has already added a task with this name"):
        add_generated_tasks(EXPANDED, "x", {"tasks": {"inner": CALL}})


@pytest.mark.parametrize("wrong", [3, {"needs": 3}, {"generated_by": []}])
def test_invalid_task_in_revised_definition_is_reported_normally(wrong: Any) -> None:
    with pytest.raises(InvalidWorkflowError, match=r"tasks\.b"):
        WorkflowDefinition.parse(restore_generated_tasks({**FILE, "tasks": {"a": ADDS, "b": wrong}}, EXPANDED))


def test_number_of_dependencies_on_generated_tasks_is_limited() -> None:
    many = {"tasks": {"a": ADDS, **{f"b{n}": WAITS for n in range(1_000)}}}
    with pytest.raises(InvalidWorkflowError, match="more than 1,000,000 dependencies"):
        add_generated_tasks(many, "a", {"tasks": {f"x{n}": CALL for n in range(1_000)}})


def test_dependency_on_generated_tasks_inherits_condition() -> None:
    need = {"task": "a", "with_generated": True, "on": "done"}
    first = add_generated_tasks(
        {**FILE, "tasks": {"a": ADDS, "b": {**CALL, "needs": [need]}}}, "a", {"tasks": {"x": CALL}}
    )
    assert add_generated_tasks(first, "a", {"tasks": {"y": CALL}})["tasks"]["b"]["needs"] == [
        need,
        {"task": "y", "on": "done"},
    ]


@pytest.mark.parametrize("text", [{"generates_tasks": True}, {"abort_on": {"exit": 1}}])
def test_sub_workflow_task_cannot_generate_tasks_or_abort(text: dict[str, Any]) -> None:
    with pytest.raises(InvalidWorkflowError, match=r"a sub-workflow .*; move it to a task of the sub-workflow"):
        WorkflowDefinition.parse({**FILE, **MORE, "tasks": {"a": {"workflow": "part", **text}}})


@pytest.mark.parametrize("script", ["cat data.txt", "cat data.txt; echo {{ attempt }}"], ids=["rendered", "unresolved"])
@pytest.mark.parametrize(
    ("before", "after", "is_changed"),
    [
        ({}, {"directory": "/a", "directory_inode": 7}, False),
        ({"directory": "/a"}, {"directory": "/a", "publish": ["out.txt"]}, False),
        ({}, {"directory": "/a", "source_paths": ["data.txt"]}, True),
        ({"directory": "/a"}, {"directory": "/b"}, True),
    ],
)
def test_workflow_directory_changes_a_jobs_work_only_if_it_can_affect_the_result(
    script: str, before: dict, after: dict, is_changed: bool
) -> None:
    tasks = {"a": {"shell": script, "outputs": "out.txt"}}
    first, second = (
        WorkflowDefinition.parse({"workflow": "w", "tasks": tasks, **fields}).plan({}, run=RunAttributes("r1", "me"))
        for fields in (before, after)
    )
    assert has_work_changed(first.tasks[0], second.tasks[0]) is is_changed
