"""Tests for inlining the item lists and sub-workflows that a workflow file refers to."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.planning.plan import RunAttributes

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


def over(definition: WorkflowDefinition) -> object:
    return definition.definition["tasks"]["day"]["for_each"]["over"]


@pytest.mark.parametrize(
    ("fields", "text", "items"),
    [
        ("lines: list", "mon\r\n\ntue wed\n", ["mon", "tue wed"]),
        ("json_lines: list", '{"day": 1}\n[2]\n"3"', [{"day": 1}, [2], "3"]),
        ("lines: list", "", []),
    ],
)
def test_lines_of_file_become_map_items(tmp_path: Path, fields: str, text: str, items: list[object]) -> None:
    written(tmp_path, "list", text)
    assert over(load_workflow(written(tmp_path, "w.yaml", MAP % fields))) == items


@pytest.mark.parametrize(
    ("fields", "text", "description"),
    [
        ("lines: none", "", r"w.yaml:4: tasks.day.for_each.lines: there is no file .none."),
        ("json_lines: list", "1\n{a", "list, line 2 is not JSON"),
        ("lines: list, max_items: 2", "a\nb\nc", "3 items exceed"),
    ],
)
def test_missing_or_invalid_items_file_is_reported(tmp_path: Path, fields: str, text: str, description: str) -> None:
    written(tmp_path, "list", text)
    with pytest.raises(InvalidWorkflowError, match=description):
        load_workflow(written(tmp_path, "w.yaml", MAP % fields)).plan({}, run=RunAttributes("0123456789abcdef", "ana"))


def test_items_file_of_included_workflow_is_inlined(tmp_path: Path) -> None:
    written(tmp_path, "list", "mon\ntue")
    written(tmp_path, "parts/inner.yaml", MAP % "lines: list")
    outer = load_workflow(written(tmp_path, "w.yaml", OUTER)).definition
    assert outer["workflows"]["inner"]["tasks"]["day"]["for_each"] == {"over": ["mon", "tue"]}


def test_included_workflow_cannot_include_another_file(tmp_path: Path) -> None:
    written(tmp_path, "parts/inner.yaml", OUTER)
    with pytest.raises(InvalidWorkflowError, match="cannot reference another workflow file"):
        load_workflow(written(tmp_path, "w.yaml", OUTER))


@pytest.mark.parametrize("name", ["../secret", "/etc/hostname", "link"])
def test_files_outside_workflow_directory_are_not_read(tmp_path: Path, name: str) -> None:
    written(tmp_path, "secret", "x")
    (tmp_path / "inside").mkdir()
    (tmp_path / "inside/link").symlink_to(tmp_path / "secret")
    for text in (MAP % f"lines: {name}", OUTER.replace("parts/inner.yaml", name)):
        with pytest.raises(InvalidWorkflowError, match="is outside the directory"):
            load_workflow(written(tmp_path, "inside/w.yaml", text))


def test_workflow_given_as_text_cannot_read_files(tmp_path: Path) -> None:
    file = written(tmp_path, "secret", "x")
    for text in (MAP % f"lines: {file}", OUTER.replace("parts/inner.yaml", str(file))):
        with pytest.raises(InvalidWorkflowError, match=r"only the submitting client|expected a mapping"):
            load_workflow(text)


@pytest.mark.parametrize("name", ["samples.tsv", "config/my-samples.txt"])
def test_file_name_as_items_suggests_lines(name: str) -> None:
    with pytest.raises(InvalidWorkflowError, match=f"write for_each: {{lines: {name}}}"):
        load_workflow(MAP % f"over: {name}")
