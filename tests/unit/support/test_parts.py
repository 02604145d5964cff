"""Tests for the division of the tests into parts."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path, PurePosixPath

import pytest

from tests.parts import PARTS, find_part, main
from tests.tiers import REQUIREMENTS

TESTS = Path(__file__).parents[2]
PATHS = [path for part in PARTS.values() for path in part.paths.split()]


def test_each_path_exists_and_has_one_part() -> None:
    assert [path for path in PATHS if not (TESTS / path).exists()] == []
    assert [path for path, count in Counter(PATHS).items() if count > 1] == []


@pytest.mark.parametrize(
    ("file", "part"),
    [
        ("e2e/workflows/test_containers.py", "containers"),
        ("e2e/workflows/test_data.py", "workflows"),
        ("unit/workflows_of_tomorrow/test_new.py", "library"),
    ],
)
def test_file_belongs_to_the_part_with_the_longest_path_above_it(file: str, part: str) -> None:
    assert find_part(PurePosixPath(file)) == part


def test_unknown_part_is_rejected_with_the_nearest_name(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["cli", "sheduler"]) == 2
    assert "there is no part 'sheduler'. Did you mean scheduler?" in capsys.readouterr().err


def test_setup_script_knows_every_component_that_a_part_can_need() -> None:
    (names,) = re.findall(r'(?m)^names="(.*)"$', (TESTS.parent / "scripts/setup").read_text())
    needed = {name for each in (*PARTS.values(), *REQUIREMENTS.values()) for name in each.setup}
    assert needed - set(names.split(", ")) == set()
