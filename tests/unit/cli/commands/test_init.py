"""Tests that `warrener workflows init` writes valid starter workflows and never overwrites a file."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from warrener.core.errors import InvalidRequestError
from warrener.workflows.loader import load_workflow
from warrener_services.cli.__main__ import app
from warrener_services.cli.commands.init import _TEMPLATES_DIR, TEMPLATES, write_template
from warrener_services.cli.sweep import iter_param_rows


@pytest.mark.parametrize("template", TEMPLATES)
def test_template_has_valid_workflow_and_param_rows(template: str, tmp_path: Path) -> None:
    written = write_template(template, tmp_path / "new")
    definition = load_workflow(tmp_path / "new" / f"{template}.yaml")
    assert definition.name == template
    rows = [
        row
        for path in written
        if path.suffix == ".csv"
        for row in iter_param_rows(path, path.read_text(), definition.params)
    ]
    assert not [row.problems for row in rows if row.problems]


def test_every_template_directory_is_listed() -> None:
    assert {path.name for path in _TEMPLATES_DIR.iterdir() if path.is_dir() and path.name != "__pycache__"} == set(
        TEMPLATES
    )


def test_nothing_is_written_if_any_file_already_exists(tmp_path: Path) -> None:
    (tmp_path / "prices.py").write_text("mine")
    with pytest.raises(InvalidRequestError, match=r"prices\.py already exists, so nothing was written"):
        write_template("calls", tmp_path)
    assert [path.read_text() for path in tmp_path.iterdir()] == ["mine"]


def test_init_lists_templates_and_suggests_nearest_name() -> None:
    assert all(name in CliRunner().invoke(app, ["workflows", "init"]).stdout for name in TEMPLATES)
    assert [
        item["template"] for item in json.loads(CliRunner().invoke(app, ["workflows", "init", "--json"]).stdout)
    ] == [*TEMPLATES]
    assert "did you mean 'sweep'" in str(CliRunner().invoke(app, ["workflows", "init", "sweeep"]).exception)
