"""Tests for the implicit dependencies of cleanup tasks, and for their validation."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.scheduling.joins import ON_SUCCEEDED
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes

CALL = {"call": {"function": "demo.f"}}


def edges(tasks: dict[str, Any], **top: Any) -> dict[str, dict[str, str]]:
    plan = WorkflowDefinition.parse({"workflow": "w", "tasks": tasks, **top}).plan({}, run=RunAttributes("r", "me"))
    names = [task.name for task in plan.tasks]
    return {task.name: {names[n]: task.conditions.get(n, ON_SUCCEEDED).on for n in task.needs} for task in plan.tasks}


def test_cleanup_task_waits_for_all_direct_dependents_of_its_task() -> None:
    tasks = {
        "make": CALL,
        "use": {**CALL, "needs": ["make"]},
        "later": {**CALL, "needs": ["use"]},
        "other": CALL,
        "drop": {**CALL, "cleanup": {"of": "make"}},
    }
    assert edges(tasks)["drop"] == {"make": "started", "use": "finished"}


@pytest.mark.parametrize(
    ("tasks", "description"),
    [
        ({"b": {"cleanup": {"of": "c"}}}, "tasks.b.cleanup.of: there is no task 'c'"),
        ({"b": {"cleanup": {"of": "a"}, "needs": ["a"]}}, "cannot have needs"),
        (
            {"b": {"cleanup": {"of": "a"}}, "c": {"needs": ["b"]}},
            "tasks.c: cannot depend on 'b', which is a cleanup task",
        ),
        (
            {"b": {"cleanup": {"of": "a"}}, "c": {"cleanup": {"of": "b"}}},
            "'b' is itself a cleanup or finally task, so it cannot have a cleanup",
        ),
        ({"b": {"cleanup": {"of": "b"}}}, "'b' is itself a cleanup or finally task"),
    ],
)
def test_invalid_cleanup_task_is_rejected(tasks: dict[str, Any], description: str) -> None:
    with pytest.raises(InvalidWorkflowError) as caught:
        WorkflowDefinition.parse(
            {"workflow": "w", "tasks": {"a": CALL, **{name: {**CALL, **task} for name, task in tasks.items()}}}
        )
    assert description in str(caught.value)


def test_too_many_cleanup_dependencies_are_rejected() -> None:
    used = {"make": CALL} | {f"use{n}": {**CALL, "needs": ["make"]} for n in range(500)}
    dropped = {f"drop{n}": {**CALL, "cleanup": {"of": "make"}} for n in range(500)}
    with pytest.raises(InvalidWorkflowError, match="tasks: the cleanup tasks have 250,000 dependencies"):
        WorkflowDefinition.parse({"workflow": "w", "tasks": used | dropped})


def test_cleanup_task_cannot_be_in_finally() -> None:
    with pytest.raises(InvalidWorkflowError, match="both a cleanup task and a finally task"):
        edges({"a": CALL, "b": {**CALL, "cleanup": {"of": "a"}}}, **{"finally": ["b"]})
