"""Cleaning a site deletes nothing outside it, whatever links a job has left there."""

from __future__ import annotations

import shutil
import time
from contextlib import suppress
from pathlib import Path

import pytest

from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout
from warrener.maintenance.site_cleanup import SiteCleanupPlan, clean_site
from warrener.model.ids import RunId

RUN = RunId("0123456789abcdef")


def list_files(directory: Path) -> list[Path]:
    return sorted(path.relative_to(directory) for path in directory.rglob("*") if path.is_file())


@pytest.mark.parametrize("depth", [1, 2, 3])
@pytest.mark.parametrize("place", ["work_dir", "failed_dir", "attempts_dir"])
def test_links_are_not_followed(tmp_path: Path, place: str, depth: int) -> None:
    site, outside = SiteLayout("here", tmp_path / "site"), tmp_path / "outside"
    directory: Path = getattr(site, place)
    (inner := directory / f"{RUN}-1-1/inner").mkdir(parents=True)
    (inner / "data").write_text("the user's")
    link = (directory, inner.parent, inner)[depth - 1]
    shutil.move(link, outside)
    link.symlink_to(outside)
    before, later_s = list_files(outside), time.time() + 60

    with suppress(OSError):  # One of the site's own directories may not be a link.
        clean_site(site, SiteCleanupPlan("default", {RUN: "expired"}, later_s, later_s, [], is_dry_run=False))

    assert list_files(outside) == before != []
    assert inner.parent.exists() is (depth == 1)


@pytest.mark.parametrize(("verdicts", "left"), [({RUN: "finished"}, []), ({}, [".staging/0/partial"])])
def test_partial_downloads_of_finished_run_are_deleted(tmp_path: Path, verdicts: dict, left: list[str]) -> None:
    site = SiteLayout("here", tmp_path)
    view = site.get_run_dir(RUN)
    (view / ".staging/0").mkdir(parents=True)
    (view / ".staging/0/partial").touch()
    (view / "result").touch()
    later_s = time.time() + 60

    clean_site(site, SiteCleanupPlan("default", verdicts, later_s, later_s, [], is_dry_run=False))

    assert list_files(view) == [*map(Path, left), Path("result")]


def test_second_copy_that_version_0_2_has_linked_is_deleted(tmp_path: Path) -> None:
    site = SiteLayout("here", tmp_path)
    store = open_store(site, "default")
    key = store.add_bytes(b"input")
    Path(f"{store.locate(key)}.644.1799158455023429025").write_bytes(b"input")
    assert [content.size_bytes for content in store.list_contents()] == [5]

    clean_site(site, SiteCleanupPlan("default", {}, 0, 0, [], is_dry_run=False))

    assert list_files(store.root) == [Path(key[:2], key)]
