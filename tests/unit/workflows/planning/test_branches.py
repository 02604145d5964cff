"""Tests for validating conditional branches, and for evaluating `when` and `switch` at run time."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError, TaskFailedError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes, RunPlan
from warrener.workflows.planning.unresolved_spec import evaluate_switch, evaluate_when

CALL = {"call": {"function": "x.y"}}
SWITCH = {"switch": {"on": "params.n", "cases": {"1": "one", "2": "two"}, "default": "many"}}


def plan(tasks: dict[str, Any], **params: Any) -> RunPlan:
    return WorkflowDefinition.parse({"workflow": "w", "params": {"n": 1, "items": []}, "tasks": tasks}).plan(
        params, run=RunAttributes("0123456789abcdef", "ana")
    )


def problems(**tasks: Any) -> str:
    with pytest.raises(InvalidWorkflowError) as caught:
        plan(tasks)
    return "\n".join(caught.value.problems)


@pytest.mark.parametrize(
    ("tasks", "description"),
    [
        (
            {"a": CALL, "b": {**CALL, "needs": [{"task": "a", "on": "fail"}]}},
            "tasks.b.needs[0].on: expected 'succeeded'",
        ),
        (
            {"a": CALL, "b": {**CALL, "needs": [{"task": "a", "case": "x"}]}},
            "'a' is not a switch, so it has no cases",
        ),
        (
            {"s": SWITCH, "b": {**CALL, "needs": [{"task": "s", "case": "tow"}]}},
            "has no case 'tow'; did you mean 'two'?",
        ),
        ({"a": CALL, "b": {**CALL, "needs": ["a", {"task": "a", "on": "failed"}]}}, "'a' is listed twice"),
        ({"a": CALL, "b": {**CALL, "needs": [7]}}, "tasks.b.needs[0]: expected a task's name, or {task: …, on: …}"),
        ({"a": CALL, "b": {**CALL, "needs": [{"task": "a", "added": True}]}}, "unknown field 'added'"),
        (
            {"a": CALL, "b": {**CALL, "needs": ["a"], "handles_failure": True}},
            "tasks.b: handles_failure: the task does not depend on a failure",
        ),
        ({"a": {**CALL, "when": "params.items"}}, "tasks.a.when: expected true or false, got a list"),
        ({"a": {**CALL, "when": "params.n > 1 }} or {{ 2"}}, "expected one expression"),
        ({"a": {**CALL, "when": "params.m"}}, "tasks.a.when: params.m: the workflow has no such parameter"),
        ({"a": CALL, "b": {**CALL, "when": "tasks.a.state == 'failed'"}}, "tasks.a.state: add 'a' to needs"),
        ({"s": {"switch": {"cases": {}}}}, "tasks.s.switch.cases: "),
        ({"s": {"switch": {"on": "params.n", "cases": {"1": "a,b"}}}}, "tasks.s.switch.cases.1: "),
    ],
)
def test_invalid_branch_is_rejected_with_location(tasks: dict[str, Any], description: str) -> None:
    assert description in problems(**tasks)


def test_join_of_mutually_exclusive_branches_is_rejected() -> None:
    one, two = ({**CALL, "needs": [{"task": "s", "case": case}]} for case in ("one", "two"))
    tasks: dict[str, Any] = {"s": SWITCH, "one": one, "two": two, "then": {**CALL, "needs": ["two"]}}
    description = problems(**tasks, after={**CALL, "needs": ["one", "then"]})
    assert (
        "tasks.after: the task would always be skipped: 'one' and 'then' are mutually exclusive branches of 's'"
        in description
    )
    plan({**tasks, "after": {**CALL, "needs": ["one", "then"], "join": "none_failed"}})
    plan({**tasks, "after": {**CALL, "needs": ["s", "then"]}})


def test_join_of_success_and_failure_branches_is_rejected() -> None:
    tasks = {"a": CALL, "b": {**CALL, "needs": ["a"]}, "repair": {**CALL, "needs": [{"task": "a", "on": "failed"}]}}
    assert "mutually exclusive branches of 'a'" in problems(**tasks, c={**CALL, "needs": ["b", "repair"]})
    plan({**tasks, "c": {**CALL, "needs": ["b", "repair"], "join": "any"}})


def test_condition_true_at_submission_is_resolved_immediately() -> None:
    first = {
        "call": {"function": "x.y", "args": {"first": "{{ params.items[0] }}"}},
        "when": "params.items | length > 0",
    }
    assert not plan({"a": first}, items=[7]).tasks[0].is_unresolved
    unresolved = plan({"a": first}, items=[]).tasks[0]  # The template that the condition guards is not rendered.
    assert unresolved.is_unresolved
    assert not evaluate_when(unresolved.spec, {})


def test_condition_that_cannot_be_evaluated_fails_task_instead_of_skipping() -> None:
    task = {**CALL, "needs": ["a"], "when": "tasks.a.output.n > 0"}
    unresolved = plan({"a": CALL, "b": task}).tasks[1].spec
    assert evaluate_when(unresolved, {"a": {"state": "succeeded", "output": {"n": 1}}})
    for end in ({"state": "succeeded", "output": {}}, {"state": "skipped"}):
        with pytest.raises(TaskFailedError, match="task 'b', when: "):
            evaluate_when(unresolved, {"a": end})


@pytest.mark.parametrize(("n", "case"), [(1, "one"), (2, "two"), (3, "many"), ("2", "two"), (2.0, "many")])
def test_switch_selects_case_by_value(n: Any, case: str) -> None:
    switch = {"switch": {**SWITCH["switch"], "on": "params.items[0]"}}
    assert evaluate_switch(plan({"s": switch}, items=[n]).tasks[0].spec, {}) == case


def test_switch_without_value_selects_first_true_case() -> None:
    cases = {"params.n > 10": "large", "params.n > 5": "middle"}
    for n, case in [(11, "large"), (6, "middle")]:
        assert evaluate_switch(plan({"s": {"switch": {"cases": cases}}}, n=n).tasks[0].spec, {}) == case
    with pytest.raises(TaskFailedError, match="task 's': no case matches, and the switch has no default"):
        evaluate_switch(plan({"s": {"switch": {"cases": cases}}}, n=1).tasks[0].spec, {})


def test_order_of_switch_conditions_affects_digest() -> None:
    cases = {"params.n > 10": "large", "params.n > 5": "middle"}
    one, other = (
        WorkflowDefinition.parse(
            {"workflow": "w", "params": {"n": 1}, "tasks": {"s": {"switch": {"cases": dict(items)}}}}
        )
        for items in (cases.items(), reversed(cases.items()))
    )
    assert one.digest != other.digest
