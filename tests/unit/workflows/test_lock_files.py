"""A job gets the software that a lock file describes, or the project is rejected."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest
from rattler import Subdir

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
