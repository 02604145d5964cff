"""Decisions about a task use its typed fields, and not the text of its spec or the form of its name."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
PACKAGES = ("common/warrener", "services/warrener_services", "plugins/warrener_plugins")
SPEC_TEXT_USE = r"\bin [\w.]*spec\.text\b|spec\.text\.\w+\(|loads\([\w.]*spec\.text|c\.spec\.(contains|like)\("
ROLE_FROM_NAME = (
    r"name\.(endswith|like|contains|removesuffix)\(\(?\"[^\"]*\[(|inputs|merge|delete|recreate)\]"
    r"|name (==|!=) PUBLISH_TASK_NAME"
    r"|name\.startswith\(GENERATED_TASK_PREFIX"
)
NAME_VALIDATORS = ["python.py", "task_parser.py"]
"""The modules that reject reserved names."""


def find_modules(pattern: str) -> list[str]:
    """Return the names of the product's modules that match a regular expression."""
    files = (file for package in PACKAGES for file in (ROOT / package).rglob("*.py"))
    return sorted(file.name for file in files if re.search(pattern, file.read_text()))


@pytest.mark.parametrize(
    ("pattern", "allowed", "advice"),
    [
        (SPEC_TEXT_USE, [], "Use a property of StoredSpec, or add one."),
        (ROLE_FROM_NAME, NAME_VALIDATORS, "Use the role of the task."),
    ],
    ids=["spec", "role"],
)
def test_facts_are_not_read_from_text(pattern: str, allowed: list[str], advice: str) -> None:
    assert [name for name in find_modules(pattern) if name not in allowed] == [], advice
