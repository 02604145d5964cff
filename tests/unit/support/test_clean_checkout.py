"""Tests leave no files in the checkout."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.isolation import IsolationError, forbid_new_files


def test_only_new_files_that_git_does_not_ignore_fail_the_run(tmp_path: Path) -> None:
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    (tmp_path / ".gitignore").write_text("cache\n")
    (tmp_path / "runs").mkdir()
    with forbid_new_files(tmp_path):
        (tmp_path / "cache").touch()
    with pytest.raises(IsolationError, match=r": runs/fetched\. "), forbid_new_files(tmp_path):
        (tmp_path / "runs/fetched").touch()
