"""Tests for adding generated tasks to a definition."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.generated_tasks import add_generated_tasks, remove_generated_tasks

CALL = {"call": {"function": "demo.f"}}
ADDS = {**CALL, "generates_tasks": True}
WAITS = {**CALL, "needs": [{"task": "a", "with_generated": True}]}
FILE: dict[str, Any] = {"workflow": "w", "tasks": {"a": ADDS, "b": WAITS}}
MORE = {"tasks": {"x": ADDS, "inner": {"workflow": "part"}}, "workflows": {"part": {"tasks": {"go": CALL}}}}
EXPANDED = add_generated_tasks(add_generated_tasks(FILE, "a", MORE), "x", {"tasks": {"y": CALL}})


def test_generated_tasks_can_be_removed_for_a_linked_run() -> None:
    assert WorkflowDefinition.parse(EXPANDED).task_names == ("a", "b", "x", "inner", "y")
    assert remove_generated_tasks(EXPANDED)["tasks"] == FILE["tasks"]


def test_generator_can_redefine_only_a_workflow_that_no_task_uses() -> None:
    other = {"tasks": {"z": {"workflow": "part"}}, "workflows": {"part": {"tasks": {"stay": CALL}}}}
    assert add_generated_tasks(remove_generated_tasks(EXPANDED), "a", other)["workflows"] == other["workflows"]
    with pytest.raises(InvalidWorkflowError, match="part: the run already uses this name"):
        add_generated_tasks(EXPANDED, "x", other)


def test_name_conflict_error_names_generator_of_existing_task() -> None:
    with pytest.raises(InvalidWorkflowError, match="inner: 'a' has already added a task with this name"):
        add_generated_tasks(EXPANDED, "x", {"tasks": {"inner": CALL}})


def test_number_of_dependencies_on_generated_tasks_is_limited() -> None:
    many = {"tasks": {"a": ADDS, **{f"b{n}": WAITS for n in range(1_000)}}}
    with pytest.raises(InvalidWorkflowError, match="more than 1,000,000 dependencies"):
        add_generated_tasks(many, "a", {"tasks": {f"x{n}": CALL for n in range(1_000)}})


def test_dependency_on_generated_tasks_inherits_condition() -> None:
    need = {"task": "a", "with_generated": True, "on": "done"}
    extended = add_generated_tasks({"tasks": {"a": ADDS, "b": {**CALL, "needs": [need]}}}, "a", {"tasks": {"y": CALL}})
    assert extended["tasks"]["b"]["needs"] == [need, {"task": "y", "on": "done"}]


@pytest.mark.parametrize("text", [{"generates_tasks": True}, {"abort_on": {"exit": 1}}])
def test_sub_workflow_task_cannot_generate_tasks_or_abort(text: dict[str, Any]) -> None:
    with pytest.raises(InvalidWorkflowError, match=r"a sub-workflow .*; move it to a task of the sub-workflow"):
        WorkflowDefinition.parse({**FILE, **MORE, "tasks": {"a": {"workflow": "part", **text}}})
