"""Tests for the view of a run's files."""

from __future__ import annotations

from pathlib import Path

from warrener.files.manifest import Manifest
from warrener.files.run_directory import STAGING_DIR, update_run_directory
from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout


def test_update_leaves_an_unfinished_download_alone(tmp_path: Path) -> None:
    download = tmp_path / "run" / STAGING_DIR / "0" / "data.csv"
    download.parent.mkdir(parents=True)
    download.write_text("half")
    update_run_directory(tmp_path / "run", Manifest(), open_store(SiteLayout("s", tmp_path), "default"))
    assert download.read_text() == "half"
