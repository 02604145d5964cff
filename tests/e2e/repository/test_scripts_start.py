"""Every script starts with only the Python packages that it installs itself."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import sysconfig
from importlib.metadata import distributions
from pathlib import Path

import pytest
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[3]
SCRIPTS = sorted(path.name for path in (ROOT / "scripts").iterdir() if path.is_file() and not path.suffix)


@pytest.fixture(scope="module")
def environments(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide the environments `test`, which is the current one, and `run`, which links to the packages of its lock."""
    directory = tmp_path_factory.mktemp("environments")
    (directory / "test").symlink_to(sys.prefix)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", directory / "run"], check=True)
    (packages,) = directory.glob("run/lib/*/site-packages")
    locked = {"warrener", *re.findall(r"(?m)^([\w-]+)==", (ROOT / "requirements/run.lock").read_text())}
    installed = sysconfig.get_path("purelib")
    records = [
        each.read_text("RECORD") for each in distributions(path=[installed]) if canonicalize_name(each.name) in locked
    ]
    for name in set(re.findall(r"(?m)^\w[^/,]*", "\n".join(records))):
        (packages / name).symlink_to(Path(installed, name))
    return directory


@pytest.mark.sampled
@pytest.mark.parametrize("script", SCRIPTS)
def test_script_prints_help_in_fresh_clone(script: str, environments: Path, tmp_path: Path) -> None:
    for name in (".python-version", "benchmarks", "docs", "tests"):
        (tmp_path / name).symlink_to(ROOT / name)
    shutil.copytree(ROOT / "scripts", tmp_path / "scripts")
    if script != "setup":  # The real script would download the same packages.
        (tmp_path / "scripts/setup").write_text(f'#!/bin/sh\nln -sfn "{environments}/$1" "{tmp_path}/.venv"\n')
    done = subprocess.run(
        [tmp_path / "scripts" / script, "--help"], cwd=environments, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert script in done.stdout
