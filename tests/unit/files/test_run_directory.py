"""Tests for the view of a run's files."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from warrener.files.directory_store import DirectoryStore
from warrener.files.manifest import Entry, Manifest
from warrener.files.run_directory import BACKUPS_DIR, STAGING_DIR, update_run_directory
from warrener.files.workspace import open_store
from warrener.fs.site_layout import SiteLayout

LARGE_BYTES = 1024 * 1024


def test_update_leaves_an_unfinished_download_alone(tmp_path: Path) -> None:
    download = tmp_path / "run" / STAGING_DIR / "0" / "data.csv"
    download.parent.mkdir(parents=True)
    download.write_text("half")
    update_run_directory(tmp_path / "run", Manifest(), open_store(SiteLayout("s", tmp_path), "default"))
    assert download.read_text() == "half"


@pytest.fixture
def store(tmp_path: Path) -> DirectoryStore:
    return open_store(SiteLayout("s", tmp_path), "default")


def show(directory: Path, store: DirectoryStore, **files: bytes) -> None:
    entries = (Entry(name, "file", 0o644, 0, len(data), store.add_bytes(data)) for name, data in files.items())
    update_run_directory(directory, Manifest(entries), store)


@pytest.mark.parametrize("later", [{}, {"out": b"old"}, {"out": b"new"}], ids=["cleaned", "unchanged", "rerun"])
@pytest.mark.parametrize(
    "edit",
    [
        "sed -i s/old/own/ out",
        "cp out copy; sed -i s/old/own/ copy",
        "chmod u+w out; printf own > out",
        "rm -f out; mkdir out; printf own > out/a; chmod a-w out/a",
        "printf own > a; chmod a-w a; ln a b",
    ],
)
def test_update_keeps_what_a_person_has_written(
    tmp_path: Path, store: DirectoryStore, edit: str, later: dict[str, bytes]
) -> None:
    show(directory := tmp_path / "run", store, out=b"old")
    subprocess.run(["sh", "-ec", edit], cwd=directory, check=True)
    show(directory, store, **later)
    assert {path.read_bytes() for path in (directory / BACKUPS_DIR).rglob("*") if path.is_file()} == {b"own"}
    assert {path.name: path.read_bytes() for path in directory.iterdir() if path.name != BACKUPS_DIR} == later


@pytest.mark.parametrize("size_bytes", [1, LARGE_BYTES])
@pytest.mark.parametrize("parent", ["runs", "copy"])
def test_own_files_are_removed_even_if_the_store_has_lost_them(
    tmp_path: Path, store: DirectoryStore, size_bytes: int, parent: str
) -> None:
    show(tmp_path / "runs/run", store, out=bytes(size_bytes))
    subprocess.run(["cp", "-r", "runs", "copy"], cwd=tmp_path, check=True)
    shutil.rmtree(store.root)
    show(tmp_path / parent / "run", store)
    assert [path.name for path in (tmp_path / parent).rglob("*")] == ["run"]


def test_equal_contents_keep_the_read_permissions_of_their_own_files(tmp_path: Path, store: DirectoryStore) -> None:
    digest = store.add_bytes(b"same")
    modes = {"group": 0o660, "key": 0o600, "public": 0o666, "secret/file": 0o644}
    files = [Entry(name, "file", mode, 0, 4, digest) for name, mode in modes.items()]
    update_run_directory(tmp_path / "run", Manifest([*files, Entry("secret", "directory", 0o700)]), store)
    shown = {name: (tmp_path / "run" / name).stat().st_mode & 0o777 for name in ("group", "key", "public", "secret")}
    assert shown == {"group": 0o440, "key": 0o400, "public": 0o444, "secret": 0o700}
