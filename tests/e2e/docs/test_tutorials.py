"""Follow the README, the tutorials and the pages for users of other systems, as their readers would."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.page_reader import follow_page

ROOT = Path(__file__).parents[3]
GUIDES = [
    str(page.relative_to(ROOT))
    for section in ("tutorials", "coming-from")
    for page in sorted((ROOT / "docs" / section).glob("*.md"))
    if page.name not in ("README.md", "dagman-and-oozie.md", "nextflow.md")  # These have no terminal session.
]


@pytest.mark.parametrize(
    "page", ["README.md", *(pytest.param(page, marks=[pytest.mark.slow, pytest.mark.timeout(900)]) for page in GUIDES)]
)
def test_reader_sees_what_the_page_shows(page: str, tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").touch()  # A reader who has installed Warrener with `uv add` works below this file.
    count = 0
    for outcome in follow_page(ROOT / page, tmp_path):
        assert outcome.is_as_shown, f"$ {outcome.command.text}\n{outcome.screen}\n(exit code {outcome.exit_code})"
        count += 1
    assert count == len(re.findall(r"^ *\$ ", (ROOT / page).read_text(), re.MULTILINE)) > 0


@pytest.mark.parametrize(
    ("command", "shown", "is_as_shown"),
    [
        ("echo one; echo two", "one\ntwo", True),
        ("echo one; echo two", "one", False),
        ("echo one; echo two", "two\none", False),
        ("echo one; echo two", "…\ntwo", True),
        ("echo 3 ran in 1.5 s", "3 ran in 0.2 s", True),
        ("echo 3 ran in 1.5 s", "2 ran in 1.5 s", False),
        (r"printf 'old\n\033[1A\033[2Knew\n'", "new", True),
        ("echo one; false", "one", False),
    ],
)
def test_only_ids_and_times_may_differ(command: str, shown: str, is_as_shown: bool, tmp_path: Path) -> None:
    (tmp_path / "page.md").write_text(f"```console\n$ {command}\n{shown}\n```\n")
    assert [outcome.is_as_shown for outcome in follow_page(tmp_path / "page.md", tmp_path)] == [is_as_shown]
