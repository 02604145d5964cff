"""Tests for the globs in `for_each`."""

from __future__ import annotations

import re
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.workflows.spec.globs import is_glob, match_glob


@pytest.mark.parametrize("text", ["data/*.fastq", "*", "{sample}.fq", "run*", "a*b.csv", "{{ params.dir }}/*.fq"])
def test_glob_is_recognized(text: str) -> None:
    assert is_glob(text)


@pytest.mark.parametrize("text", ["params.days", "[params.n * 2]", "{{ [1 * 2] }}", "params.a if params.n * 2 else []"])
def test_expression_is_not_a_glob(text: str) -> None:
    assert not is_glob(text)


@pytest.mark.parametrize(("glob", "paths", "items"), [
    ("./d/*.fq", ["d/b.fq", "d/a.fq", "d/.c.fq", "d/e/f.fq", "d/g.fq.gz"], ["d/a.fq", "d/b.fq"]),
    ("{s}.fq", [".fq", "a b.fq", "[x]?.fq", "{{ y }}.fq"], ["[x]?", "a b", "{{ y }}"]),
    ("{s}_R*.fq", ["a_R1.fq", "a_R2.fq", "b_R1.fq"], ["a", "b"]),
    ("{s}/{s}_{n}.fq", ["a/a_b_1.fq", "a/b_1.fq"], [{"s": "a", "n": "b_1"}]),
    ("[a]?*", ["ab", "[a]?"], ["[a]?"]),
])  # fmt: skip
def test_matches_become_sorted_items(glob: str, paths: list[str], items: list[Any]) -> None:
    assert [*match_glob(glob, paths).values()] == items


@given(texts=st.lists(st.text("ab", max_size=2), min_size=3, max_size=3), name=st.text("ab", min_size=1, max_size=8))
def test_variables_match_like_a_greedy_regular_expression(texts: list[str], name: str) -> None:
    first, middle, last = texts
    expected = re.fullmatch(f"{first}(?P<x>.+){middle}(?P<y>.+){last}", name)
    assert match_glob(f"{first}{{x}}{middle}{{y}}{last}", [name]) == ({name: expected.groupdict()} if expected else {})
