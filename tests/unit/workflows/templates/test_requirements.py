"""Tests for requirement expressions, which match the attributes of a worker."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.workflows.templates.requirement_expressions import parse_requirement

ATTRIBUTES = {
    "memory": 64 * 1024**3,
    "gpu.count": 2,
    "site": "east",
    "ssd": True,
    "cuda": "12.10",
    "level": "9",
    "beta": "2.0-rc1",
    "software": ("gcc", "gcc/12.2"),
    "scratch": "2TB",
    "rack": "a[1]",
}


@pytest.mark.parametrize(
    ("text", "truth"),
    [
        ("memory >= 64GiB", True),
        ("memory > 64GiB", False),
        ("{{ gpu.count >= 1 }}", True),
        ("scratch > 500GB", True),
        ("level < 10", True),
        ("level in [8, 9]", True),
        ("rack > 3", None),
        ("rack != 3", None),
        ("ssd == 1", None),
        ("site in ['east', 'west']", True),
        ("site not in ['east']", False),
        ("'gcc' in software", True),
        ("software like 'gcc/12.*'", True),
        ("site not like 'e*' or ssd", True),
        ("rack like 'a[1]'", True),
        ("site like 'eas?'", False),
        ("site == '30m like'", False),
        ("version(cuda) >= version('12.4')", True),
        ("version(cuda) == version('12.10.0')", True),
        ("version(beta) < version('2')", True),
        ("version(beta) < version('2.0-rc10')", True),
        ("version(rack) > version('1')", None),
        ("spot", None),
        ("not spot", None),
        ("spot != 'x'", None),
        ("spot not in []", None),
        ("spot not like 'x'", None),
        ("spot or ssd", True),
        ("spot and ssd", None),
        ("spot and not ssd", False),
        ("spot is undefined", True),
        ("not spot | default(false)", True),
        ("rack", None),
    ],
)
def test_requirement_evaluates_to_true_false_or_unknown(text: str, truth: bool | None) -> None:
    assert parse_requirement(text).evaluate(ATTRIBUTES) is truth
    assert parse_requirement(text).matches(ATTRIBUTES) == bool(truth)


@pytest.mark.parametrize(
    ("text", "description"),
    [
        ("gpu.cout > 1", "did you mean 'gpu.count'"),
        ("memory >= 64", "add a unit"),
        ("memory > 64G", "an unknown unit"),
        ("cpus == 'many'", "a number with text"),
        ("cuda > '12'", "version("),
        ("cuda > version('1')", "version with text"),
        ("gpu.count", "compare it"),
        ("params.x > 1", "only worker attributes, not params.x"),
        ("cpus > {{ params.n }}", "not templates"),
        ("version(cuda) > version(12.4)", "in quotes"),
        ("'a' in site", "needs a list"),
        ("cpus * 2 > 1", "can contain only attributes"),
        ("site in [1]", "a number with text"),
        ("x in software | default(5)", "has to be a list"),
        ("", "the template is empty"),
        ("x" * 301, "at most 300"),
    ],
)
def test_invalid_requirement_error_describes_problem(text: str, description: str) -> None:
    with pytest.raises(ValueError, match=re.escape(description)):
        parse_requirement(text)


_TOKENS = "ssd memory software rack spot 1 2GiB 'a' [ ] ( ) , . == < in not and or like is defined version( |default("


@given(st.lists(st.sampled_from(_TOKENS.split()), max_size=7))
def test_any_text_is_rejected_or_can_be_evaluated(words: list[str]) -> None:
    try:
        found = parse_requirement(" ".join(words))
    except ValueError:
        return
    assert found.evaluate(ATTRIBUTES) in (True, False, None)
