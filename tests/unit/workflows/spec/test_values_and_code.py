"""Tests for the top-level workflow fields `values`, `code` and `notify`."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes

CODE = {"digest": "0" * 64}
TASKS = {"a": {"argv": ["true"]}}
BASE = {"workflow": "w", "params": {"n": {"type": "integer"}}, "values": {"prod": {"n": 2}}, "tasks": TASKS}


def test_selected_values_are_defaults_that_run_may_override() -> None:
    chosen, run = WorkflowDefinition.parse(BASE | {"values_for": "prod"}), RunAttributes("0" * 16, "ada")
    assert [chosen.plan(given, run=run).params for given in ({}, {"n": 3})] == [{"n": 2}, {"n": 3}]
    assert WorkflowDefinition.parse(BASE).params["n"].required


@pytest.mark.parametrize(
    ("top", "description"),
    [
        ({"values_for": "prdo"}, "no values for 'prdo'.*prod"),
        ({"values": {"prod": {"n": "x"}}}, "values.prod.n"),
        ({"values": {"prod": {"m": 1}}}, "no such parameter"),
        ({"code": {"digest": "../x"}}, "code.digest"),
        ({"tasks": {"a": {"argv": ["x"], "code": "0" * 64}}}, "--dir"),
        ({"notify": {"on": ["begun"]}}, "notify.on"),
        ({"notify": {"on": ["ended"], "to": "eve"}}, "notify.to"),
    ],
)
def test_invalid_field_is_rejected_with_location(top: dict[str, Any], description: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=description):
        WorkflowDefinition.parse(BASE | top)
