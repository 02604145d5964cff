"""The folder of an attempt appears whole or not at all, whoever clears unfinished ones away meanwhile."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from warrener.fs.safe_io import replace_regular
from warrener.targets import attempt_dir
from warrener.targets.attempt_dir import attempts_in, record_intent
from warrener.targets.base import Job

pytestmark = pytest.mark.usefixtures("wrong_clock")


def left_long_ago(folder: Path) -> Path:
    folder.mkdir()
    (folder / "spec").touch()
    os.utime(folder, (folder.stat().st_mtime - 86_400,) * 2)
    return folder


def test_an_intent_in_the_making_is_not_cleared_away(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = tmp_path / "attempts"

    def write_and_list(*where: Any, **how: Any) -> None:
        replace_regular(*where, **how)
        assert not list(attempts_in(attempts))

    monkeypatch.setattr(attempt_dir, "replace_regular", write_and_list)
    assert record_intent(attempts / f"{'a' * 16}-0-1", Job(["true"], tmp_path / "run"), "the note")
    assert [found.note for found in attempts_in(attempts)] == ["the note"]


@pytest.mark.parametrize("name", [".new-1", ".old-1"])
def test_what_a_dead_worker_left_unfinished_goes(tmp_path: Path, name: str) -> None:
    left_long_ago(tmp_path / name)
    assert not list(attempts_in(tmp_path))
    assert not list(tmp_path.iterdir())


def test_a_worker_that_wakes_cannot_publish_half_an_intent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    new, unlink = left_long_ago(tmp_path / ".new-1"), os.unlink
    could_publish = []

    def watched(*what: Any, **where: Any) -> None:
        could_publish.append(new.exists())
        unlink(*what, **where)

    monkeypatch.setattr(os, "unlink", watched)
    assert not list(attempts_in(tmp_path))
    assert could_publish == [False]
