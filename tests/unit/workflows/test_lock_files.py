"""A job gets the software that a lock file describes, or the project is rejected."""

from __future__ import annotations

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from rattler import Subdir
from uv import find_uv_bin

from tests.support.wheels import write_wheel
from warrener.fs.confined_reader import UnreadableFileError
from warrener.targets.environments.base import EnvironmentRequest
from warrener.workflows.lock_files import LockedSoftware, read_lock_file
from warrener_services.env_setup.builders import conda, conda_installer

EMPTY_LOCK = "version: 6\nenvironments:\n  default:\n    channels: []\n    packages: {}\npackages: []\n"
VARIANTS_LOCK = """
version: 7
platforms:
- {name: osx-64}
- {name: p1, subdir: linux-64, virtual-packages: [__glibc=2.28]}
- {name: p2, subdir: linux-64, virtual-packages: [__cuda=12, __glibc=2.28]}
environments:
  default:
    channels: []
    packages:
      osx-64: []
      p1: [{pypi: "https://example.org/torch-1-py3-none-any.whl"}]
      p2: [{pypi: "https://example.org/torch-2-py3-none-any.whl"}]
packages:
- {pypi: "https://example.org/torch-1-py3-none-any.whl", name: torch, version: "1", sha256: DIGEST}
- {pypi: "https://example.org/torch-2-py3-none-any.whl", name: torch, version: "2", sha256: DIGEST}
""".replace("DIGEST", "a" * 64)
GPU = '{platform = "linux-64", cuda = "12"}'


def read(directory: Path, manifest: str, lock: str = EMPTY_LOCK) -> LockedSoftware:
    (directory / "pixi.toml").write_text(manifest)
    (directory / "pixi.lock").write_text(lock)
    return read_lock_file(directory / "pixi.lock", directory, builds_local=False)


def test_plain_variables_are_set(tmp_path: Path) -> None:
    assert read(tmp_path, '[activation.env]\nSEED = "7"').fields["conda"]["variables"] == {"SEED": "7"}


@pytest.mark.parametrize(
    "manifest",
    [
        '[activation]\nscripts = ["setup.sh"]',
        '[activation.env]\nDATA = "$PIXI_PROJECT_ROOT/data"',
        '[target.linux-64.activation.env]\nSEED = "7"',
    ],
)
def test_activation_that_needs_pixi_is_rejected(tmp_path: Path, manifest: str) -> None:
    with pytest.raises(UnreadableFileError, match="only pixi can apply"):
        read(tmp_path, manifest)


@pytest.mark.parametrize(
    ("platforms", "expected"),
    [
        (f'"osx-64", {GPU}, "linux-64"', ["linux-64 __cuda=12", "linux-64", "osx-64"]),
        (f'"linux-64", {GPU}, "osx-64"', ["linux-64", "linux-64 __cuda=12", "osx-64"]),
    ],
)
def test_variants_keep_the_order_of_the_manifest(tmp_path: Path, platforms: str, expected: list[str]) -> None:
    lock = read(tmp_path, f"workspace.platforms = [{platforms}]", VARIANTS_LOCK).fields["conda"]["lock"]
    assert lock.split("\n# platform: ")[1:] == expected


@pytest.mark.parametrize(("cuda", "expected"), [("12.4", ["2"]), ("11.8", ["1"]), ("", ["1"])])
def test_host_gets_the_first_variant_that_fits(tmp_path: Path, monkeypatch, capsys, cuda, expected) -> None:
    monkeypatch.setattr(Subdir, "current", lambda: "linux-64")
    monkeypatch.setenv("CONDA_OVERRIDE_CUDA", cuda)
    manifest = """
        workspace.platforms = [{name = "gpu", platform = "linux-64", cuda = "12"}, "linux-64"]
        target.linux-64.pypi-dependencies.torch = "==1"
        target.gpu.pypi-dependencies.torch = "==2"
    """
    fields = read(tmp_path, manifest, VARIANTS_LOCK).fields["conda"]

    conda_installer._select_platform(fields["lock"])
    pip = conda._select_platform(EnvironmentRequest("pip", text=fields["pip"]["text"]), capsys.readouterr().out)

    assert [package["version"] for package in tomllib.loads(pip.text)["packages"]] == expected


def lock_uv_project(directory: Path, monkeypatch: pytest.MonkeyPatch, fields: str = "") -> LockedSoftware:
    monkeypatch.setenv("UV_PYTHON", sys.executable)
    monkeypatch.setenv("UV_OFFLINE", "1")
    project = f'[project]\nname = "lab"\nversion = "1"\nrequires-python = ">=3.11"\n{fields}'
    (directory / "pyproject.toml").write_text(project)
    subprocess.run([find_uv_bin(), "lock", "--quiet"], cwd=directory, check=True)
    return read_lock_file(directory / "uv.lock", directory, builds_local=False)


@pytest.mark.parametrize(
    ("pin", "expected"),
    [("3.14.2", "3.14"), ("3.14t", "3.14t"), ("3.14.2t", "3.14t"), ("cpython-3.14.2+freethreaded-linux", "3.14t")],
)
def test_pinned_python_may_be_free_threaded(tmp_path: Path, monkeypatch, pin: str, expected: str) -> None:
    (tmp_path / ".python-version").write_text(pin)
    assert lock_uv_project(tmp_path, monkeypatch).fields["pip"]["python"] == expected


def test_project_without_dependencies_still_requires_its_python(tmp_path: Path, monkeypatch) -> None:
    text = lock_uv_project(tmp_path, monkeypatch).fields["pip"]["text"]
    assert tomllib.loads(text)["requires-python"] == ">=3.11"


def test_wheel_in_the_project_travels_with_the_workflow(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "vendor").mkdir()
    write_wheel(tmp_path / "vendor", "tools", 1)
    fields = 'dependencies = ["tools"]\n[tool.uv.sources]\ntools.path = "vendor/tools-1-py3-none-any.whl"'

    pip = lock_uv_project(tmp_path, monkeypatch, fields).fields["pip"]

    assert [*pip["wheels"]] == ["tools-1-py3-none-any.whl"]
    assert tomllib.loads(pip["text"])["packages"][0]["archive"]["path"] == "tools-1-py3-none-any.whl"
