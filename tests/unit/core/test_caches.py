"""Tests for the LRU cache, which is bounded by the total length of its keys."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from warrener.core.caches import cache_by_text


def counted(characters: int) -> tuple[Callable[[str], int], list[str]]:
    made: list[str] = []

    def make(text: str) -> int:
        if text == "bad":
            raise ValueError(text)
        made.append(text)
        return len(text)

    return cache_by_text(make, capacity_chars=characters), made


def test_value_is_computed_once_per_key() -> None:
    recent, made = counted(100)
    assert [recent("abc"), recent("abc"), recent("de")] == [3, 3, 2]
    assert made == ["abc", "de"]


def test_least_recently_used_entry_is_evicted_at_capacity() -> None:
    recent, made = counted(10)
    for text in ("aaaa", "bbbb", "aaaa", "cccc", "aaaa", "bbbb"):
        recent(text)
    assert made == ["aaaa", "bbbb", "cccc", "bbbb"]


def test_key_larger_than_capacity_is_not_cached() -> None:
    recent, made = counted(3)
    recent("abcd")
    recent("abcd")
    assert made == ["abcd", "abcd"]


def test_errors_are_not_cached() -> None:
    recent, _ = counted(10)
    for _ in range(2):
        with pytest.raises(ValueError, match="bad"):
            recent("bad")
