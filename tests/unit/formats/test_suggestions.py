"""A "did you mean" suggestion ends with a question mark, so nothing may follow it in a message."""

from __future__ import annotations

import re
from pathlib import Path

from warrener.workflows.templates.evaluator import format_unknown_name

ROOT = Path(__file__).parents[3]
CLAUSE_AFTER_SUGGESTION = re.compile(r"\{(suggestion|suggest_name\([^{}]*\))\}[;,.]")


def test_suggestion_follows_list_of_valid_names() -> None:
    assert format_unknown_name("parms", []) == (
        "unknown name 'parms'; templates can use attempt, params, run and tasks; did you mean 'params'?"
    )


def test_no_message_continues_after_suggestion() -> None:
    paths = [path for name in ("common", "services", "plugins") for path in (ROOT / name).rglob("*.py")]
    assert paths
    assert [path for path in paths if CLAUSE_AFTER_SUGGESTION.search(path.read_text(encoding="utf-8"))] == []
