"""Names that differ only in case never lose a result. The tests for a Mac need a `--basetemp` that ignores case."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.files.test_delivery import Project, read

COLLISIONS = [{"out/A": "1", "out/a": "2"}, {"out/A/x": "1", "out/a/y": "2"}]


def create_project(directory: Path, *, ignores_case: bool) -> Project:
    project = Project(directory)
    if (directory / "PROJECT").exists() != ignores_case:
        pytest.skip(f"These tests need a file system that {'ignores' if ignores_case else 'respects'} case.")
    return project


@pytest.mark.parametrize("tree", COLLISIONS)
def test_both_names_are_published_where_they_differ(tree: dict[str, str], tmp_path: Path) -> None:
    project = create_project(tmp_path, ignores_case=False)
    project.publish(tree, 1)
    assert read(project.results) == tree


@pytest.mark.parametrize("tree", COLLISIONS)
def test_nothing_is_published_where_they_collide(tree: dict[str, str], tmp_path: Path) -> None:
    project = create_project(tmp_path, ignores_case=True)
    with pytest.raises(OSError, match="out/A and out/a would be the same file"):
        project.publish(tree, 1)
    assert read(project.results) == {}


@pytest.mark.parametrize("name", ["out/A/x", "out/a/X"])
def test_result_survives_a_change_of_its_case(name: str, tmp_path: Path) -> None:
    project = Project(tmp_path)
    project.publish({name: "1"}, 1)
    project.publish({"out/a/x": "1"}, 2)
    assert read(project.results) == {"out/a/x": "1"}
