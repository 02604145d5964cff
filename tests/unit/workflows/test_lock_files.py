"""A job gets the variables that a pixi project sets, or the project is rejected."""

from __future__ import annotations

from pathlib import Path

import pytest

from warrener.fs.confined_reader import UnreadableFileError
from warrener.workflows.lock_files import LockedSoftware, read_lock_file

EMPTY_LOCK = "version: 6\nenvironments:\n  default:\n    channels: []\n    packages: {}\npackages: []\n"


def read(directory: Path, manifest: str) -> LockedSoftware:
    (directory / "pixi.toml").write_text(manifest)
    (directory / "pixi.lock").write_text(EMPTY_LOCK)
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
