"""Tests for the limits on the work of resolving a map's items."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.cpu_clock import create_counting_clock
from warrener.core.cpu_limit import CpuTimeLimit
from warrener.workflows.planning.map_items import MAX_ITEMS_CHARS, iter_items, resolve_values
from warrener.workflows.templates.filters import TemplateError, TemplateOutputBudget

DIGITS = list(range(10))


def items(**fields: Any) -> list[Any]:
    fields = {"as": "item", "max_items": 1_000_000, **fields}
    context = {"params": {"long": [1] * 1_000}}
    return [*iter_items(fields, resolve_values(fields, context, TemplateOutputBudget(MAX_ITEMS_CHARS)), context)]


@pytest.mark.parametrize(
    "fields",
    [
        {"matrix": dict.fromkeys("abcdef", DIGITS)},
        {"matrix": dict.fromkeys("abcd", DIGITS), "exclude": [{"a": 77}] * 1_000},
        {"matrix": dict.fromkeys("abcd", DIGITS), "exclude": [{"a": DIGITS * 1_000}]},
    ],
)
def test_matrix_too_expensive_to_expand_is_rejected(fields: dict[str, Any]) -> None:
    with CpuTimeLimit(create_counting_clock(0.1)), pytest.raises(TemplateError, match="CPU time limit"):
        items(**fields)


def test_matrix_with_too_many_combinations_is_rejected() -> None:
    with pytest.raises(TemplateError, match="1,000 combinations exceed max_items"):
        items(matrix=dict.fromkeys("abc", DIGITS), exclude=[{"a": 1}], max_items=99)


def test_matrix_with_too_much_total_text_is_rejected() -> None:
    with pytest.raises(TemplateError, match="may produce at most"):
        items(matrix={"text": ["x" * 10_000], **dict.fromkeys("abcd", DIGITS)})


def test_large_matrix_within_limits_is_expanded() -> None:
    assert len(items(matrix=dict.fromkeys("abcd", DIGITS), exclude=[{"a": 1}])) == 9_000


def test_all_keys_of_map_share_one_cpu_limit() -> None:
    costly = "(params.long == params.long) ~ '-' ~ item"
    with CpuTimeLimit(create_counting_clock(0.01)):
        assert len(items(over=DIGITS, key=costly)) == 10
    with CpuTimeLimit(create_counting_clock(0.01)), pytest.raises(TemplateError, match="CPU time limit"):
        items(over=list(range(1_000)), key=costly)
