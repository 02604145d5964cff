"""Tests that `warrener workflows import` reports unconverted lines, and does not submit incomplete workflows."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from warrener.workflows.loader import load_workflow
from warrener_services.cli.__main__ import app


@pytest.fixture
def dag(tmp_path: Path) -> str:
    (tmp_path / "a.sub").write_text("executable = /bin/true\nqueue\n")
    (tmp_path / "x.dag").write_text("JOB A a.sub\nJOB B a.sub\nPARENT A CHILD B\nSERVICE S a.sub\n")
    return str(tmp_path / "x.dag")


def test_check_reports_unsupported_line_and_exits_with_1(dag: str) -> None:
    checked = CliRunner().invoke(app, ["workflows", "import", dag, "--check"])
    assert checked.exit_code == 1
    assert "x.dag:4" in checked.stdout
    remarks = json.loads(CliRunner().invoke(app, ["workflows", "import", dag, "--check", "--json"]).stdout)["lines"]
    assert [remark["line"] for remark in remarks if remark["status"] == "unsupported"] == [4]


def test_output_file_starts_with_list_of_unsupported_lines(dag: str, tmp_path: Path) -> None:
    written = CliRunner().invoke(app, ["workflows", "import", dag, "-o", str(file := tmp_path / "x.yaml")])
    assert "not fully converted" in written.stderr
    assert "# Imported from x.dag. These lines were not fully converted:" in file.read_text()
    assert load_workflow(file).task_names == ("A", "B")


def test_incomplete_workflow_is_not_submitted(dag: str) -> None:
    assert "cannot be converted" in str(CliRunner().invoke(app, ["workflows", "import", dag, "--submit"]).exception)


def test_check_rejects_same_arguments_as_import(dag: str) -> None:
    checked, written = (
        CliRunner().invoke(app, ["workflows", "import", dag, "--name", "No Name", *more]) for more in (["--check"], [])
    )
    assert "--name" in str(written.exception)
    assert str(checked.exception) == str(written.exception)
