"""A cache miss names the keys of a script's configuration that have changed."""

from __future__ import annotations

from typing import Any

import pytest

from warrener_services.control_plane.cache.cache_keys import describe_key_change
from warrener_services.control_plane.cache.value_parts import list_value_parts

PART = "script's config"
LARGE = {f"k{n}": n for n in range(200)}


@pytest.mark.parametrize(
    ("before", "after", "keys"),
    [
        ({"a": 1, "b": 2}, {"a": 1, "b": 3}, " (b)"),
        ({"plots": {"dpi": 1, "size": 2}}, {"plots": {"dpi": 2, "size": 2}}, " (plots.dpi)"),
        ({"a": 1, "b": 2}, {"a": 1, "c": {"d": 1}}, " (b, c)"),
        ({"a": {"b": 1}}, {"a": 1}, " (a)"),
        ({"a": {"k0": 0}}, {"a": LARGE}, " (a)"),
        (dict.fromkeys("abcde", 1), dict.fromkeys("abcde", 2), " (a, b, c and 2 more)"),
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}, ""),
        (LARGE, LARGE | {"k0": 1}, ""),
        (None, {"a": 1}, ""),
    ],
    ids=["key", "nested", "added", "type", "grown", "many", "order", "large", "earlier-release"],
)
def test_miss_names_the_innermost_keys_that_are_known(before: Any, after: Any, keys: str) -> None:
    old = {PART: "1", **list_value_parts(PART, before)}
    new = {PART: "2", **list_value_parts(PART, after)}
    assert describe_key_change(old, new) == f"the script's config changed{keys}"
