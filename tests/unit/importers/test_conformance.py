"""Tests importer selection, and the conformance of our importers and the one in docs/reference/plugins.md."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tests.support.plugins import register_documented_plugin, register_plugin
from warrener.workflows.loader import load_workflow
from warrener_plugins.importers.base import IMPORTERS
from warrener_plugins.testing.importers import ImporterTestSuite
from warrener_services.cli.__main__ import app

EXECUTION = {"specification": {"tasks": [{"id": "a"}]}, "execution": {"tasks": [{"id": "a", "runtimeInSeconds": 2}]}}
SAMPLES = {
    "dagman": ("x.dag", "JOB A {\nexecutable = /bin/true\n}\n"),
    "wfformat": ("x.json", json.dumps({"schemaVersion": "1.5", "workflow": EXECUTION})),
    "procfile": ("Procfile", "fetch: ./fetch.sh\nplot: python plot.py\n"),
}


@pytest.fixture(autouse=True)
def _example_importer(monkeypatch: pytest.MonkeyPatch) -> None:
    register_documented_plugin(monkeypatch, "Importers")


def write_sample(directory: Path, name: str) -> Path:
    file_name, text = SAMPLES[name]
    (directory / file_name).write_text(text)
    return directory / file_name


class TestImporters(ImporterTestSuite):
    @pytest.fixture(params=[*IMPORTERS.list_names(), "procfile"])
    def name(self, request: pytest.FixtureRequest) -> str:
        return request.param

    @pytest.fixture
    def sample(self, name: str, tmp_path: Path) -> Path:
        return write_sample(tmp_path, name)


@pytest.mark.parametrize(
    ("name", "counts"),
    [
        ("dagman", "1 node, 0 edges, 0 retries"),
        ("wfformat", "1 task, lasting 2 s in total"),
        ("procfile", "2 commands"),
    ],
)
def test_file_name_selects_importer_despite_broken_plugin(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, name: str, counts: str
) -> None:
    register_plugin(monkeypatch, IMPORTERS.group, "broken", "no_such_module:Importer")
    output = tmp_path / "out.yaml"
    result = CliRunner().invoke(app, ["workflows", "import", str(write_sample(tmp_path, name)), "-o", str(output)])
    assert result.stdout == f"{output} has {counts}.\n"
    assert "The importer 'broken' cannot be imported" in result.stderr
    assert load_workflow(output).task_names


@pytest.mark.parametrize(
    ("options", "message"),
    [(["--real"], "--real does not apply to the format procfile"), (["--from", "make"], "No importer named 'make'")],
)
def test_unsupported_option_or_format_is_rejected(tmp_path: Path, options: list[str], message: str) -> None:
    result = CliRunner().invoke(app, ["workflows", "import", str(write_sample(tmp_path, "procfile")), *options])
    assert message in str(result.exception)
