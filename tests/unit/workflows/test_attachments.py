"""Tests for inlining the sub-workflows that a workflow file refers to."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.loader import load_workflow

MAP = """\
workflow: days
tasks:
  day:
    for_each: {%s}
    argv: [plot, "{{ item }}"]
"""
OUTER = "workflow: outer\nworkflows: {inner: parts/inner.yaml}\ntasks: {a: {workflow: inner}}\n"


def written(directory: Path, name: str, text: str) -> Path:
    file = directory / name
    file.parent.mkdir(exist_ok=True)
    file.write_text(text)
    return file


def test_included_workflow_cannot_include_another_file(tmp_path: Path) -> None:
    written(tmp_path, "parts/inner.yaml", OUTER)
    with pytest.raises(InvalidWorkflowError, match="cannot reference another workflow file"):
        load_workflow(written(tmp_path, "w.yaml", OUTER))


@pytest.mark.parametrize("name", ["../secret", "/etc/hostname", "link"])
def test_files_outside_workflow_directory_are_not_read(tmp_path: Path, name: str) -> None:
    written(tmp_path, "secret", "x")
    (tmp_path / "inside").mkdir()
    (tmp_path / "inside/link").symlink_to(tmp_path / "secret")
    text = OUTER.replace("parts/inner.yaml", name)
    with pytest.raises(InvalidWorkflowError, match="is outside the directory"):
        load_workflow(written(tmp_path, "inside/w.yaml", text))


def test_workflow_given_as_text_cannot_read_files(tmp_path: Path) -> None:
    file = written(tmp_path, "secret", "x")
    text = OUTER.replace("parts/inner.yaml", str(file))
    with pytest.raises(InvalidWorkflowError, match="expected a mapping"):
        load_workflow(text)


@pytest.mark.parametrize(("name", "field"), [("samples.tsv", "table"), ("config/my-samples.txt", "lines")])
def test_file_name_as_items_suggests_the_field(name: str, field: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=f"write for_each: {{{field}: {name}}}"):
        load_workflow(MAP % f"over: {name}")
