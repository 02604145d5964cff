"""Workflows within a workflow: how they are kept and named."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflow.planning.definition import WorkflowDefinition

JOB = {"job": {"argv": ["true"]}}


def parse(**workflows: Any) -> WorkflowDefinition:
    return WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": {"workflow": "one"}}, "workflows": workflows})


def test_inner_workflows_share_what_they_run() -> None:
    outer = parse(one={"tasks": {"a": {"workflow": "two"}}}, two={"tasks": {"b": JOB}})
    body: Any = outer.definition["workflows"]
    inner: Any = outer.children["one"].definition["workflows"]
    assert inner["two"] is body["two"]
    assert outer.children["two"].definition["tasks"] is body["two"]["tasks"]


def test_an_inner_workflow_has_the_same_name_by_itself() -> None:
    child = parse(one={"tasks": {"a": {"workflow": "two"}}}, two={"tasks": {"b": JOB}}).children["one"]
    assert WorkflowDefinition.parse(child.definition).digest == child.digest


def test_the_order_of_cases_within_is_part_of_the_name() -> None:
    cases = {"params.x > 1": "some", "params.x > 2": "many"}
    turned = dict(reversed(cases.items()))
    first, second = (
        parse(one={"params": {"x": 3}, "tasks": {"s": {"switch": {"cases": some}}}}) for some in (cases, turned)
    )
    assert first.digest != second.digest


@pytest.mark.parametrize(("each", "tasks"), [({}, 10), ({"for_each": [1, 2, 3, 4, 5]}, 2)])
def test_a_few_words_make_no_endless_number_of_runs(each: dict[str, Any], tasks: int) -> None:
    levels: dict[str, Any] = {
        f"w{n}": {"tasks": {f"t{t}": {"workflow": f"w{n + 1}", **each} for t in range(tasks)}} for n in range(8)
    }
    with pytest.raises(
        InvalidWorkflowError, match=r"workflows: with the workflows that it runs, it has [0-9,]{9,} tasks"
    ):
        parse(one={"tasks": {"a": {"workflow": "w0"}}}, **levels, w8={"tasks": {"b": JOB}})


def test_a_workflow_with_others_is_short_as_it_is_read_again_for_each_of_them() -> None:
    with pytest.raises(
        InvalidWorkflowError, match=r"workflows: a workflow with others within it has 524,288 characters"
    ):
        parse(one={"tasks": {"b": {"job": {"argv": ["x" * 600_000]}}}})
