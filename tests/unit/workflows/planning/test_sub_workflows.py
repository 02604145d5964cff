"""Tests for the storage, digests and size limits of sub-workflows."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition

JOB = {"argv": ["true"]}


def parse(**workflows: Any) -> WorkflowDefinition:
    return WorkflowDefinition.parse({"workflow": "w", "tasks": {"a": {"workflow": "one"}}, "workflows": workflows})


def test_sub_workflow_definitions_are_shared_not_copied() -> None:
    outer = parse(one={"tasks": {"a": {"workflow": "two"}}}, two={"tasks": {"b": JOB}})
    body: Any = outer.definition["workflows"]
    inner: Any = outer.children["one"].definition["workflows"]
    assert inner["two"] is body["two"]
    assert outer.children["two"].definition["tasks"] is body["two"]["tasks"]


def test_sub_workflow_has_same_digest_when_parsed_alone() -> None:
    child = parse(one={"tasks": {"a": {"workflow": "two"}}}, two={"tasks": {"b": JOB}}).children["one"]
    assert WorkflowDefinition.parse(child.definition).digest == child.digest


def test_order_of_switch_cases_in_sub_workflow_affects_digest() -> None:
    cases = {"params.x > 1": "some", "params.x > 2": "many"}
    turned = dict(reversed(cases.items()))
    first, second = (
        parse(one={"params": {"x": 3}, "tasks": {"s": {"switch": {"cases": some}}}}) for some in (cases, turned)
    )
    assert first.digest != second.digest


@pytest.mark.parametrize(("each", "tasks"), [({}, 10), ({"for_each": [1, 2, 3, 4, 5]}, 2)])
def test_exponential_number_of_nested_tasks_is_rejected(each: dict[str, Any], tasks: int) -> None:
    levels: dict[str, Any] = {
        f"w{n}": {"tasks": {f"t{t}": {"workflow": f"w{n + 1}", **each} for t in range(tasks)}} for n in range(8)
    }
    with pytest.raises(InvalidWorkflowError, match=r"workflows: the workflow has [0-9,]{9,} tasks"):
        parse(one={"tasks": {"a": {"workflow": "w0"}}}, **levels, w8={"tasks": {"b": JOB}})


def test_workflow_with_sub_workflows_has_lower_size_limit() -> None:
    with pytest.raises(
        InvalidWorkflowError, match=r"workflows: a workflow with sub-workflows can have at most 524,288 characters"
    ):
        parse(one={"tasks": {"b": {"argv": ["x" * 600_000]}}})
