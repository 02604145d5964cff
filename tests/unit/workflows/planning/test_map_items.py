"""Tests for the limits on the work of resolving a map's items."""

from __future__ import annotations

from typing import Any

import pytest

from warrener.workflows.planning.map_items import iter_items, resolve_values
from warrener.workflows.templates.filters import TemplateError, TemplateOutputBudget

DIGITS = list(range(10))


def items(**fields: Any) -> list[Any]:
    fields, context, budget = (
        {"as": "item", "max_items": 1_000_000, **fields},
        {"params": {"long": [1] * 1_000}},
    )
    return [*iter_items(fields, resolve_values(fields, context, TemplateOutputBudget(budget)), context, budget)]


@pytest.mark.parametrize(
    "fields",
    [
        {"matrix": dict.fromkeys("abcdefg", DIGITS)},
        {"matrix": dict.fromkeys("abcd", DIGITS), "exclude": [{"a": 77}] * 1_000},
        {"matrix": dict.fromkeys("abcd", DIGITS), "exclude": [{"a": DIGITS * 1_000}]},
    ],
)
def test_matrix_too_expensive_to_expand_is_rejected(fields: dict[str, Any]) -> None:
    with pytest.raises(TemplateError, match="too long to expand"):
        items(**fields)


def test_matrix_with_too_much_total_text_is_rejected() -> None:
    with pytest.raises(TemplateError, match="may produce at most"):
        items(matrix={"text": ["x" * 1_000], **dict.fromkeys("abcd", DIGITS)})


def test_large_matrix_within_limits_is_expanded() -> None:
    assert len(items(matrix=dict.fromkeys("abcd", DIGITS), exclude=[{"a": 1}])) == 9_000


@pytest.mark.slow
def test_all_keys_of_map_share_one_evaluation_budget() -> None:
    costly = "(params.long == params.long) ~ '-' ~ item"
    assert len(items(over=DIGITS, key=costly)) == 10
    with pytest.raises(TemplateError, match="may scan at most"):
        items(over=list(range(1_000)), key=costly)
