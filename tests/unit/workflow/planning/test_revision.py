"""Definitions with the tasks that their tasks have added."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflow
from warrener.workflow.planning.definition import Definition
from warrener.workflow.planning.revision import with_added, with_added_of, with_all_added

CALL = {"call": {"function": "demo.f"}}
ADDS = {**CALL, "adds": True}
WAITS = {**CALL, "needs": [{"task": "a", "with_added": True}]}
FILE: dict[str, Any] = {"workflow": "w", "tasks": {"a": ADDS, "b": WAITS}}
MORE = {"tasks": {"x": ADDS, "inner": {"workflow": "part"}}, "workflows": {"part": {"tasks": {"go": CALL}}}}
GROWN = with_all_added(FILE, {"a": MORE, "x": {"tasks": {"y": CALL}}})


@pytest.mark.parametrize("mended", [FILE, GROWN])
def test_a_mended_definition_keeps_the_added_tasks_and_workflows(mended: dict[str, Any]) -> None:
    assert with_added_of(mended, GROWN) == GROWN
    assert Definition.parse(GROWN).task_names == ("a", "b", "x", "inner", "y")


def test_added_tasks_go_with_the_task_that_added_them() -> None:
    mended = {**FILE, "tasks": {"a": CALL}}
    assert with_added_of(mended, GROWN) == mended
    assert with_added(GROWN, "a", {"tasks": {}})["tasks"] == FILE["tasks"]


def test_a_task_of_the_file_wins_over_an_added_one() -> None:
    assert with_added_of({**FILE, "tasks": {"a": ADDS, "x": CALL}}, GROWN)["tasks"]["x"] == CALL


def test_a_task_that_runs_again_replaces_its_workflows_but_not_those_of_others() -> None:
    other = {"tasks": {"z": {"workflow": "part"}}, "workflows": {"part": {"tasks": {"stay": CALL}}}}
    assert with_added(GROWN, "a", other)["workflows"] == other["workflows"]
    with pytest.raises(InvalidWorkflow, match="part: the run has one of this name"):
        with_added(GROWN, "x", other)


def test_a_name_that_is_taken_is_told_with_the_task_that_added_it() -> None:
    with pytest.raises(InvalidWorkflow, match="inner: 'a' has added one of this name"):
        with_added(GROWN, "x", {"tasks": {"inner": CALL}})


@pytest.mark.parametrize("wrong", [3, {"needs": 3}, {"added_by": []}])
def test_a_wrong_task_of_a_mended_definition_is_told_as_ever(wrong: Any) -> None:
    with pytest.raises(InvalidWorkflow, match=r"tasks\.b"):
        Definition.parse(with_added_of({**FILE, "tasks": {"a": ADDS, "b": wrong}}, GROWN))


def test_the_needs_of_those_that_wait_for_added_tasks_are_bounded() -> None:
    many = {"tasks": {"a": ADDS, **{f"b{n}": WAITS for n in range(1_000)}}}
    with pytest.raises(InvalidWorkflow, match="more than 1,000,000 needs"):
        with_added(many, "a", {"tasks": {f"x{n}": CALL for n in range(1_000)}})


def test_added_tasks_are_needed_with_the_condition_of_the_task_that_adds_them() -> None:
    need = {"task": "a", "with_added": True, "on": "done"}
    first = with_added({**FILE, "tasks": {"a": ADDS, "b": {**CALL, "needs": [need]}}}, "a", {"tasks": {"x": CALL}})
    assert with_added(first, "a", {"tasks": {"y": CALL}})["tasks"]["b"]["needs"] == [need, {"task": "y", "on": "done"}]


@pytest.mark.parametrize("said", [{"adds": True}, {"abort_on": {"exit": 1}}])
def test_a_task_that_runs_a_workflow_neither_adds_nor_aborts(said: dict[str, Any]) -> None:
    with pytest.raises(InvalidWorkflow, match="a task with workflow"):
        Definition.parse({**FILE, **MORE, "tasks": {"a": {"workflow": "part", **said}}})
