"""Installs the example transfer plug-in as a third party would, and uses it without any change to Warrener."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

import pytest
from uv import find_uv_bin

from tests.support.terminal import Terminal

EXAMPLE = Path(__file__).parents[3] / "examples/transfer-plugin"


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Install the package into a temporary directory, and provide the environment variables that make it importable."""
    directory = tmp_path_factory.mktemp("plugin")
    source, target = shutil.copytree(EXAMPLE, directory / "source"), directory / "site-packages"
    options = ["--offline", "--no-cache", "--no-config", "--no-build-isolation", "--no-deps"]
    subprocess.run(
        [find_uv_bin(), "pip", "install", *options, "--python", sys.executable, "--target", target, source], check=True
    )
    return {"PYTHONPATH": os.pathsep.join(filter(None, [str(target), os.environ.get("PYTHONPATH")]))}


@pytest.mark.slow
def test_example_passes_conformance_suite(installed: dict[str, str], tmp_path: Path) -> None:
    source = shutil.copytree(EXAMPLE, tmp_path / "examples/transfer-plugin")
    shutil.copytree(EXAMPLE.parents[1] / "tests/contract/suites", tmp_path / "tests/contract/suites")
    command = [sys.executable, "-m", "pytest", "-q", "-W", "error", f"--basetemp={tmp_path / 'tmp'}"]
    done = subprocess.run(command, cwd=source, env=os.environ | installed, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert " passed" in done.stdout


@pytest.mark.slow
def test_workflow_from_readme_runs_only_with_plugin(installed: dict[str, str]) -> None:
    (workflow,) = re.findall(r"```yaml\n(.*?)```", (EXAMPLE / "README.md").read_text(), re.DOTALL)
    with tempfile.TemporaryDirectory(prefix="warrener-") as name:  # The path of a Unix socket must be short.
        directory = Path(name)
        (directory / "unzip.yaml").write_text(workflow)
        (directory / "mistake.yaml").write_text(workflow.replace("{{ params.archive }}!/", "/"))
        with zipfile.ZipFile(directory / "data.zip", "w") as archive:
            archive.writestr("greeting.txt", "hello")
        without_plugin, terminal = Terminal.create(directory), Terminal.create(directory, **installed)

        rejected = without_plugin.run("validate", "unzip.yaml")
        assert "not zip:" in rejected.stdout + rejected.stderr
        rejected = terminal.run("validate", "mistake.yaml")
        assert "write zip:ARCHIVE!/MEMBER" in rejected.stdout + rejected.stderr

        with terminal.run_up():
            terminal.submit("unzip.yaml", "-p", f"archive={directory}/data.zip", "--watch")
        assert (directory / "extracted.txt").read_text() == "hello"
