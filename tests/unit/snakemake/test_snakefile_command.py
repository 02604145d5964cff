"""Tests for the command line that Snakemake gets from `warrener run Snakefile`."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from warrener.sdk.snakefile.snakemake_command import SnakemakeCommand
from warrener.sdk.snakefile.snakemake_process import describe_unsupported
from warrener_services.cli.__main__ import app


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "Snakefile").touch()


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("a.txt -k --sdm conda -j 3", "-k --sdm conda --jobs=3 --dry-run -- a.txt"),
        ("-c4 --force", "-c4 --dry-run --forceall"),
        ("a.txt --force --report r.html", "--dry-run --force -- a.txt"),
        ("-- --profile lab -p", "--profile lab -p --dry-run"),
    ],
)
def test_unknown_options_go_to_snakemake(monkeypatch, typed, expected) -> None:
    program = Path("bin/snakemake")
    program.parent.mkdir()
    program.write_text('#!/bin/sh\nshift 3; echo "$@" > args\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(program.parent.absolute()))

    result = CliRunner().invoke(app, ["run", "Snakefile", "-n", *typed.split()])

    assert (result.exit_code, Path("args").read_text()) == (0, f"{expected}\n"), result.output


def test_snakefile_is_found_in_the_standard_layout(monkeypatch) -> None:
    Path("workflow").mkdir()
    Path("Snakefile").rename("workflow/Snakefile")
    Path("snakemake").write_text('#!/bin/sh\necho "$3" > args\n')
    Path("snakemake").chmod(0o755)
    monkeypatch.setenv("PATH", str(Path.cwd()))

    CliRunner().invoke(app, ["run", "Snakefile", "-n"])

    assert Path("args").read_text() == "--snakefile=workflow/Snakefile\n"


def test_own_values_join_those_of_the_user() -> None:
    options = ["--configfile=a.yaml", "-R", "align", "-k"]

    args = SnakemakeCommand("Snakefile", [], {"n": "007"}, options, on_cluster=True).build_args(["out"])

    assert args[1:3] + args[4:] == ["--configfile", "a.yaml", "-R", "align", "out", "-k"]
    assert json.loads(Path(args[3]).read_text()) == {"n": "007"}


def test_later_snakemake_forces_only_what_remains() -> None:
    command = SnakemakeCommand("Snakefile", ["all"], {}, ["-F", "-R", "align", "sort", "-k"], on_cluster=True)

    assert command.build_args(["out"], forces_only_these=True)[1:] == ["-k", "--forcerun", "out", "--", "all"]


def test_old_snakemake_is_refused() -> None:
    assert "needs Snakemake 9.13.5 or later, but found 7.32.4" in describe_unsupported("7.32.4")
    assert "but found 9.13.4" in describe_unsupported("9.13.4")
    assert describe_unsupported("9.13.5") == ""
    assert describe_unsupported("10.0.0") == ""
