"""The cache of files on the host of the jobs: what stays in it, and what goes."""

from __future__ import annotations

import os
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path

import pytest

from warrener.target import JobFile, NoRoom
from warrener.targets.remote.cached_files import CachedFiles, remove


def bring(cache: CachedFiles, attempt: Path, data: bytes) -> bool:
    """Give an attempt a file; return whether it had to travel."""
    file, folder = JobFile("data", "file", 0o600, len(data), sha256(data).hexdigest()), attempt / "files"
    if missing := cache.fill(folder, [file]):
        cache.write(folder, file.sha256, 0, data)
        assert cache.finish(folder, file.sha256)
        assert not cache.fill(folder, [file])
    assert (folder / "data").read_bytes() == data
    return bool(missing)


def test_the_cache_stays_below_its_mark_and_keeps_what_an_attempt_holds(tmp_path: Path) -> None:
    cache = CachedFiles(tmp_path / "inputs", "hpc", 500)
    bring(cache, tmp_path / "long", b"x" * 100)
    for n in range(20):
        bring(cache, tmp_path / "short", bytes([n]) * 100)
        remove(tmp_path / "short")
        assert len(list(tmp_path.glob("inputs/*"))) <= 5
    assert not bring(cache, tmp_path / "late", b"x" * 100)


def test_a_file_that_is_larger_than_the_cache_serves_job_after_job(tmp_path: Path) -> None:
    cache, travelled = CachedFiles(tmp_path / "inputs", "hpc", 10), []
    for n in range(3):
        travelled.append(bring(cache, tmp_path / "job", b"x" * 100))
        (tmp_path / "job/files/out").write_text(str(n))
        cache.keep(tmp_path / "job/files", ["out"])
        remove(tmp_path / "job")
    assert travelled == [True, False, False]


@pytest.mark.parametrize("spoil", [os.mkfifo, Path.mkdir, lambda path: path.symlink_to("/dev/zero"), Path.touch])
def test_a_file_comes_anew_whatever_a_job_has_put_in_its_place(tmp_path: Path, spoil: Callable[[Path], None]) -> None:
    (tmp_path / "inputs").mkdir()
    spoil(tmp_path / "inputs" / sha256(b"right").hexdigest())
    assert bring(CachedFiles(tmp_path / "inputs", "hpc", 500), tmp_path / "job", b"right")


def test_a_disk_that_fills_up_meanwhile_gets_all_its_room_back(small_disk: Path) -> None:
    cache = CachedFiles(small_disk / "inputs", "hpc", 10**9)
    bring(cache, small_disk / "earlier", b"x" * 1000)
    remove(small_disk / "earlier")
    with pytest.raises(NoRoom, match="the disk or our quota is full"):
        cache.write(small_disk / "job/files", "0" * 64, 0, bytes(2 * 1024 * 1024))
    assert not [path for path in small_disk.rglob("*") if path.is_file()]
