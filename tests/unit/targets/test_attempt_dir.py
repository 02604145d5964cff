"""The folder of an attempt appears whole or not at all, whoever clears unfinished ones away meanwhile."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from warrener.fs.safe_io import write_atomically
from warrener.targets import attempt_dir
from warrener.targets.attempt_dir import create_attempt_dir, iter_attempts
from warrener.targets.base import Job

pytestmark = pytest.mark.usefixtures("wrong_clock")


def left_long_ago(directory: Path) -> Path:
    directory.mkdir()
    (directory / "spec").touch()
    os.utime(directory, (directory.stat().st_mtime - 86_400,) * 2)
    return directory


def test_an_intent_in_the_making_is_not_cleared_away(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = tmp_path / "attempts"

    def write_and_list(*where: Any, **how: Any) -> None:
        write_atomically(*where, **how)
        assert not list(iter_attempts(attempts))

    monkeypatch.setattr(attempt_dir, "write_atomically", write_and_list)
    assert create_attempt_dir(attempts / f"{'a' * 16}-0-1", Job(["true"], tmp_path / "run"), "the note")
    assert [found.metadata for found in iter_attempts(attempts)] == ["the note"]


@pytest.mark.parametrize("name", [".new-1", ".old-1"])
def test_what_a_dead_worker_left_unfinished_goes(tmp_path: Path, name: str) -> None:
    left_long_ago(tmp_path / name)
    assert not list(iter_attempts(tmp_path))
    assert not list(tmp_path.iterdir())


def test_a_worker_that_wakes_cannot_publish_half_an_intent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    new, unlink = left_long_ago(tmp_path / ".new-1"), os.unlink
    could_publish = []

    def watched(*what: Any, **where: Any) -> None:
        could_publish.append(new.exists())
        unlink(*what, **where)

    monkeypatch.setattr(os, "unlink", watched)
    assert not list(iter_attempts(tmp_path))
    assert could_publish == [False]
