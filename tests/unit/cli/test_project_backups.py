"""`warrener clean --backups` deletes only a project's backups."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from warrener_services.cli.project_backups import clean_backups


@pytest.mark.parametrize(
    ("older_than_s", "dry_run", "left"),
    [(None, False, []), (None, True, ["new", "old"]), (3600, False, ["new"])],
)
def test_backups_are_deleted_by_age(tmp_path: Path, monkeypatch, older_than_s, dry_run, left) -> None:
    backups = tmp_path / ".warrener/backups"
    for name in ("old", "new"):
        (backups / name).mkdir(parents=True)
        (backups / name / "notes.txt~").write_text("mine")
    (tmp_path / "data").mkdir()
    (tmp_path / "data/a.txt").touch()
    (backups / "old/data~").symlink_to(tmp_path / "data")
    os.utime(backups / "old", (0, 0))
    monkeypatch.chdir(tmp_path)
    assert [item.kind for item in clean_backups(older_than_s=older_than_s, dry_run=dry_run).items] == ["backups"]
    assert sorted(path.name for path in backups.iterdir()) == left
    assert (tmp_path / "data/a.txt").exists()
