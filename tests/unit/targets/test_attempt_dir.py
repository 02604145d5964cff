"""Tests that an attempt directory is created atomically, even while unfinished ones are being cleaned up."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from warrener.fs.safe_io import write_atomically
from warrener.targets import attempt_dir
from warrener.targets.attempt_creation import create_attempt_dir
from warrener.targets.attempt_dir import iter_attempts
from warrener.targets.base import Job

pytestmark = pytest.mark.usefixtures("wrong_clock")


def make_abandoned_dir(directory: Path) -> Path:
    directory.mkdir()
    (directory / "spec").touch()
    os.utime(directory, (directory.stat().st_mtime - 86_400,) * 2)
    return directory


def test_directory_being_created_is_not_cleaned_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = tmp_path / "attempts"

    def write_and_list(*where: Any, **how: Any) -> None:
        write_atomically(*where, **how)
        assert not list(iter_attempts(attempts))

    monkeypatch.setattr(attempt_dir, "write_atomically", write_and_list)
    assert create_attempt_dir(attempts / f"{'a' * 16}-0-1", Job(["true"], tmp_path / "run"), "the note")
    assert [found.metadata for found in iter_attempts(attempts)] == ["the note"]


@pytest.mark.parametrize("name", [".new-1", ".old-1"])
def test_unfinished_directory_of_dead_worker_is_removed(tmp_path: Path, name: str) -> None:
    make_abandoned_dir(tmp_path / name)
    assert not list(iter_attempts(tmp_path))
    assert not list(tmp_path.iterdir())


def test_stalled_worker_cannot_publish_partly_removed_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new, unlink = make_abandoned_dir(tmp_path / ".new-1"), os.unlink
    could_publish = []

    def watched(*what: Any, **where: Any) -> None:
        could_publish.append(new.exists())
        unlink(*what, **where)

    monkeypatch.setattr(os, "unlink", watched)
    assert not list(iter_attempts(tmp_path))
    assert could_publish == [False]
