"""Undeclared files stay until an equal job replaces them, or until the disk needs their space."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from warrener.files import undeclared_files
from warrener.files.undeclared_files import make_room, prune_index, replace_undeclared, take_evicted_bytes
from warrener.files.workspace import CollectedOutputs
from warrener.fs.site_layout import SiteLayout
from warrener.model.ids import AttemptRef, RunId


@pytest.fixture
def site(tmp_path: Path) -> SiteLayout:
    """Provide a site with the files of three jobs, which have 1, 2 and 3 bytes. The smallest is the oldest."""
    site = SiteLayout("test", tmp_path)
    for n in (1, 2, 3):
        ref = AttemptRef(RunId("0" * 16), n, 1)
        replace_undeclared(site, f"job{n}", ref, has_files=True)
        site.get_failed_dir(ref).mkdir(parents=True)
        (site.get_failed_dir(ref) / "model").write_text("x" * n)
        os.utime(site.failed_dir / f"undeclared/job{n}", (n, n), follow_symlinks=False)
    return site


def list_models(site: SiteLayout) -> list[str]:
    return sorted(path.read_text() for path in site.failed_dir.glob("0*/*/model"))


def test_oldest_files_make_room_and_are_reported_once(site: SiteLayout, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(undeclared_files, "get_usable_bytes", lambda _: 6 - len("".join(list_models(site))))
    make_room(site, 2)
    assert list_models(site) == ["xxx"]
    assert [take_evicted_bytes(site), take_evicted_bytes(site)] == [3, 0]


def test_replaced_files_are_not_reported(site: SiteLayout) -> None:
    replace_undeclared(site, "job2", AttemptRef(RunId("1" * 16), 2, 1), has_files=False)
    assert (list_models(site), take_evicted_bytes(site)) == (["x", "xxx"], 0)


def test_only_old_entries_without_files_are_pruned(site: SiteLayout) -> None:
    for n in (1, 3):
        shutil.rmtree(site.failed_dir / f"{'0' * 16}/{n}")
    prune_index(site, 2.5)
    assert sorted(link.name for link in site.failed_dir.glob("undeclared/*")) == ["job2", "job3"]


def test_record_of_an_earlier_version_has_no_evictions() -> None:
    assert CollectedOutputs.from_json([[], [], 0, [], "context", "", ""]).evicted_bytes == 0
