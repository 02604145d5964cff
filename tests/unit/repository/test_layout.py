"""Tests that the test files are where tests/README.md says."""

from __future__ import annotations

from pathlib import Path

import pytest

TESTS = Path(__file__).parents[2]
PACKAGES = ("common/warrener", "services/warrener_services", "plugins/warrener_plugins")
NOT_MIRRORED = ("benchmarks", "repository", "support")


def mirrors_product(file: Path) -> bool:
    """Return whether the file's directory names a package or module. A file without a directory must name a module."""
    names = [file.parent, f"{file.parent}.py"] if file.parent.name else [file.name.removeprefix("test_")]
    return any((TESTS.parent / package / name).exists() for package in PACKAGES for name in names)


@pytest.mark.parametrize("kind", ["unit", "integration"])
def test_directories_mirror_packages(kind: str) -> None:
    files = [path.relative_to(TESTS / kind) for path in (TESTS / kind).rglob("test_*.py")]
    misplaced = [str(file) for file in files if file.parts[0] not in NOT_MIRRORED and not mirrors_product(file)]
    assert misplaced == [], "Move these files to the directory of the package that they test. See tests/README.md."


def test_end_to_end_tests_are_grouped_by_subject() -> None:
    assert list(TESTS.glob("e2e/test_*.py")) == [], "Move these files to the directory of their subject."
