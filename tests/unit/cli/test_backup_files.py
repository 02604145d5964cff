"""Tests that backup manifests, key files and ignore files are validated and read with a size limit."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from warrener.core.errors import InvalidRequestError, InvalidSettingsError
from warrener.messages.signing import read_submit_key
from warrener.packaging.source_trees import IGNORE_FILE
from warrener.packaging.uploads import read_directory
from warrener_services.cli.backup import verify_backup

EMPTY_MANIFEST = json.dumps({"format": 2, "files": {}, "store": {"revision": 1}})


@pytest.mark.slow
def test_an_oversized_manifest_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "manifest.json").write_text(EMPTY_MANIFEST + " " * 2**26)
    with pytest.raises(InvalidRequestError, match="missing or damaged"):
        verify_backup(tmp_path)


def test_a_key_that_the_manifest_does_not_list_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "manifest.json").write_text(EMPTY_MANIFEST)
    (tmp_path / "keys").mkdir()
    verify_backup(tmp_path)
    (tmp_path / "keys" / "dispatch.pub").write_text("00" * 32)
    with pytest.raises(InvalidRequestError, match=r"dispatch\.pub is not in its manifest"):
        verify_backup(tmp_path)


def test_an_oversized_key_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "submit.key").touch(0o600)
    (tmp_path / "submit.key").write_text("00" * 32 + " " * 5_000)
    with pytest.raises(InvalidSettingsError, match="longer than the limit"):
        read_submit_key(tmp_path)


def test_an_oversized_ignore_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / IGNORE_FILE).write_text("x\n" * 40_000)
    with pytest.raises(InvalidRequestError, match="longer than the limit"):
        read_directory(tmp_path)
