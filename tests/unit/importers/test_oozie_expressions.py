"""Tests that Oozie expressions keep their value when they are translated."""

from __future__ import annotations

import pytest

from warrener.workflows.templates.compiler import evaluate_condition
from warrener.workflows.templates.filters import TemplateCostBudget, TemplateOutputBudget
from warrener_plugins.importers.oozie.expressions import (
    OozieExpressionNameResolver,
    UntranslatableError,
    translate_condition,
)

NAMES = OozieExpressionNameResolver(lambda name: f"params.{name}", lambda node, key: f"tasks.{node}.output.{key}")
KNOWN = {"params": {"n": "10", "yes": "TRUE", "nil": "", "half": "ue"}, "tasks": {"a": {"output": {"k": " v "}}}}


@pytest.mark.parametrize(
    ("written", "holds"),
    [
        ("${n gt 9}", True), ("${n gt '9'}", False), ("${1 + n * 2 eq 21}", True), ("${(1 + n) * 2 eq 21}", False),
        ("${-n lt 0}", True), ("${n * KB eq 10240}", True), ("${not yes}", False), ("${yes eq true}", True),
        ("${empty nil and empty n}", False), ("${true or false and false}", True), ("${n lt 5 ? true : false}", False),
        ("${concat(n, nil) eq wf:conf('n')}", True), ("${trim(wf:actionData('a')['k']) eq 'v'}", True),
        ("tr${half}", True), ("True", True), ("yes", False),
    ],
)  # fmt: skip
def test_condition_evaluates_as_in_oozie(written: str, holds: bool) -> None:
    assert (
        evaluate_condition(translate_condition(written, NAMES), KNOWN, TemplateOutputBudget(TemplateCostBudget()))
        is holds
    )


@pytest.mark.parametrize(
    ("written", "description"),
    [
        ("${n", "is not closed"), ("${n n}", "unexpected"), ("${(n}", "expected '\\)'"),
        ("${n + )}", "expected a value"),
        ("${n # 1}", "is not a valid expression"), ("${fs:exists(n)}", "is not supported"),
        ("${" + "9" * 99 + "}", "too long"),
        ("${" + "(" * 99 + "}", "levels deep"), ("${" + "!" * 99 + "n}", "levels deep"),
    ],
    ids=lambda text: text[:12],
)  # fmt: skip
def test_untranslatable_expression_error_gives_reason(written: str, description: str) -> None:
    with pytest.raises(UntranslatableError, match=description):
        translate_condition(written, NAMES)
