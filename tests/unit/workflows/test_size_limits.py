"""`validate` names each limit that a workflow or its files exceed, and applies the same ones as a run."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

from warrener.core.errors import InvalidWorkflowError
from warrener.workflows import item_sources
from warrener.workflows.loader import load_workflow
from warrener.workflows.planning import map_items
from warrener.workflows.sources import KnownRun, find_missing_inputs

TEN = [*range(10)]


@pytest.fixture
def project(tmp_path: Path) -> Path:
    for n in range(30):
        (tmp_path / f"{n}.png").touch()
    (tmp_path / "rows.csv").write_text("name\n" + "".join(f"s{n}\n" for n in range(30)))
    return tmp_path


def save(project: Path, **fields: Any) -> Path:
    tasks = {"first": {"shell": "true", "outputs": "parts/"}, "a": {"shell": "true", **fields}}
    (project / "w.yaml").write_text(json.dumps({"workflow": "w", "tasks": tasks}))
    return project / "w.yaml"


def validate(project: Path, **fields: Any) -> str:
    try:
        definition = load_workflow(save(project, **fields))
    except InvalidWorkflowError as error:
        return str(error)
    return "\n".join(problem.message for problem in find_missing_inputs(definition, {}))


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"for_each": {"over": "*.png", "max_items": 3}}, "more than 3 files match; narrow the glob, or raise max_i"),
        ({"for_each": {"over": "*.png", "max_items": 1, "batch": 3}}, "more than 3 files match"),
        ({"for_each": {"over": "*.png", "max_items": 3}, "needs": ["first"]}, "more than 3 files match"),
        ({"for_each": {"table": "rows.csv", "max_items": 3}}, "there are more than 3 rows"),
        ({"for_each": {"lines": "rows.csv", "max_items": 3}}, "has more than 3 lines"),
        ({"for_each": {"matrix": dict.fromkeys("abcdef", TEN)}}, "1,000,000 items exceed max_items (100,000)"),
        (
            {"for_each": {"matrix": {"a": TEN, "b": TEN}, "exclude": [{"a": 1}], "max_items": 10}},
            "there are more than 10 rows; raise max_items",
        ),
        ({"shell": "echo {{ 1 }}" + " " * 70_000}, "at most 65536 characters"),
        ({"shell": "echo {{ " + "-" * 50 + "1 }}"}, "nested more than 40 levels deep"),
        ({"inputs": [f"{n}*" for n in range(201)]}, "more than 200 inputs or outputs with a *"),
        ({"outputs": "a/" * 1_000 + "b"}, "more than 100 directories deep"),
        ({"files": {"a": "x" * 300_000}}, "more than 256 KiB in total"),
    ],
)
def test_exceeded_limit_is_named(project: Path, fields: dict[str, Any], message: str) -> None:
    assert message in validate(project, **fields)


def test_glob_has_a_limit_that_max_items_does_not_raise(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(map_items, "MAX_GLOB_MATCHES", 3)
    assert "more than 3 files match, which is the limit for a glob" in validate(project, for_each="*.png")


def test_files_that_an_upstream_task_replaces_do_not_count(project: Path) -> None:
    (project / "parts").symlink_to(".")
    assert validate(project, for_each={"over": "parts/*.png", "max_items": 3}, needs=["first"]) == ""


def test_huge_table_is_refused_without_reading_it_all(project: Path) -> None:
    os.truncate(project / "rows.csv", 2**40)
    assert "rows.csv has more than 16,777,216 bytes" in validate(project, for_each={"table": "rows.csv"})


@pytest.mark.parametrize("for_each", ["*.png", {"table": "rows.csv"}])
def test_stored_sizes_are_checked_before_the_run(project: Path, monkeypatch: pytest.MonkeyPatch, for_each: Any) -> None:
    monkeypatch.setattr(map_items, "MAX_BUILT_ITEMS_CHARS", 100)
    assert "the items have more than 100 characters" in validate(project, for_each=for_each)
    monkeypatch.setattr(item_sources, "MAX_LISTING_BYTES", 100)
    assert "has more than 100 bytes as JSON" in validate(project, for_each=for_each)


@pytest.mark.slow
def test_custom_keys_have_no_limit_of_their_own(project: Path) -> None:
    (project / "rows.csv").write_text("name\n" + "".join(f"s{n}\n" for n in range(20_001)))
    definition = load_workflow(save(project, for_each={"table": "rows.csv", "key": "name"}))
    assert KnownRun(definition, {}).items[1][-1].key == "s20000"


def test_no_source_path_is_forgotten(project: Path) -> None:
    names = [f"{n}.txt" for n in range(1_001)]
    for name in names:
        (project / name).touch()
    assert load_workflow(save(project, inputs=names)).definition["source_paths"] == sorted(names)
