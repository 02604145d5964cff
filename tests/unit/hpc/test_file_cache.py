"""Tests for the input file cache on the remote host, including eviction and full disks."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from hashlib import sha256
from pathlib import Path

import pytest

from warrener.fs.cleanup_policy import SiteCleanupPolicy, select_removals
from warrener.fs.job_files import JobFile
from warrener.fs.site_layout import SiteLayout
from warrener.maintenance.site_cleanup import LocalSiteCleaner
from warrener.targets.base import DiskFullError
from warrener_plugins.hpc.remote.file_cache import JobFileCache


def provide_file(cache: JobFileCache, attempt: Path, data: bytes) -> bool:
    """Provide a file to an attempt, and return whether it had to be uploaded."""
    file, directory = JobFile("data", "file", 0o600, len(data), sha256(data).hexdigest()), attempt / "files"
    if missing := cache.fill_from_cache(directory, [file]):
        cache.write(directory, file.sha256, 0, data)
        assert cache.finish(directory, file.sha256)
        assert not cache.fill_from_cache(directory, [file])
    assert (directory / "data").read_bytes() == data
    return bool(missing)


def test_cache_stays_within_size_limit_and_keeps_files_in_use(tmp_path: Path) -> None:
    cache = JobFileCache(tmp_path / "inputs", "hpc", 500)
    provide_file(cache, tmp_path / "long", b"x" * 100)
    for n in range(20):
        provide_file(cache, tmp_path / "short", bytes([n]) * 100)
        cache.remove(tmp_path / "short")
        assert len(list(tmp_path.glob("inputs/*"))) <= 5
    assert not provide_file(cache, tmp_path / "late", b"x" * 100)


def test_file_larger_than_cache_is_reused_by_consecutive_jobs(tmp_path: Path) -> None:
    cache, uploaded = JobFileCache(tmp_path / "inputs", "hpc", 10), []
    for n in range(3):
        uploaded.append(provide_file(cache, tmp_path / "job", b"x" * 100))
        (tmp_path / "job/files/out").write_text(str(n))
        cache.cache_outputs(tmp_path / "job/files", ["out"])
        cache.remove(tmp_path / "job")
    assert uploaded == [True, False, False]


@pytest.mark.parametrize("tamper", [os.mkfifo, Path.mkdir, lambda path: path.symlink_to("/dev/zero"), Path.touch])
def test_file_is_uploaded_again_if_job_tampered_with_cache_entry(
    tmp_path: Path, tamper: Callable[[Path], None]
) -> None:
    (tmp_path / "inputs").mkdir()
    tamper(tmp_path / "inputs" / sha256(b"right").hexdigest())
    assert provide_file(JobFileCache(tmp_path / "inputs", "hpc", 500), tmp_path / "job", b"right")


def test_cache_is_emptied_if_disk_fills_during_upload(small_disk: Path) -> None:
    cache = JobFileCache(small_disk / "inputs", "hpc", 10**9)
    provide_file(cache, small_disk / "earlier", b"x" * 1000)
    cache.remove(small_disk / "earlier")
    with pytest.raises(DiskFullError, match="No space left on device"):
        cache.write(small_disk / "job/files", "0" * 64, 0, bytes(2 * 1024 * 1024))
    assert not [path for path in small_disk.rglob("*") if path.is_file()]


def test_disk_space_is_reserved_for_one_attempt_only(small_disk: Path) -> None:
    cache = JobFileCache(small_disk / "inputs", "hpc", 10**9)
    one, other = ([JobFile("data", "file", 0o600, 400_000, digit * 64)] for digit in "12")
    assert cache.fill_from_cache(small_disk / "one/files", one)
    with pytest.raises(DiskFullError):
        cache.fill_from_cache(small_disk / "other/files", other)
    cache.remove(small_disk / "one")
    assert cache.fill_from_cache(small_disk / "other/files", other)


def test_partial_upload_of_cancelled_job_is_evicted_after_some_minutes(small_disk: Path) -> None:
    cache = JobFileCache(small_disk / "inputs", "hpc", 10**9)
    cache.write(small_disk / "cancelled/files", "0" * 64, 0, bytes(800_000))
    (part,) = small_disk.glob("inputs/.*")
    provide_file(cache, small_disk / "earlier", b"too small to help")
    cache.remove(small_disk / "earlier")
    with pytest.raises(DiskFullError):
        provide_file(cache, small_disk / "job", bytes(200_000))
    assert len(list(small_disk.glob("inputs/*"))) == 2
    os.utime(part, (0, part.stat().st_mtime - 600))
    assert provide_file(cache, small_disk / "job", bytes(200_000))


def test_copy_from_lost_connection_waits_for_lock_and_skips_started_job(tmp_path: Path) -> None:
    cache, attempt = JobFileCache(tmp_path / "inputs", "hpc", 500), tmp_path / "work/job"
    provide_file(cache, attempt, b"input")
    file = JobFile("data", "file", 0o600, 5, sha256(b"input").hexdigest())
    with ThreadPoolExecutor(1) as old_helper, (attempt / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        late = old_helper.submit(cache.fill_from_cache, attempt / "files", [file])
        assert not wait([late], 0.1).done
        (tmp_path / "attempts/job").mkdir(parents=True)
        (attempt / "files/data").write_text("result")
    assert (attempt / "files/data").read_text() == "result"


def test_cleanup_keeps_files_in_use_and_uploads_in_progress(tmp_path: Path) -> None:
    cache, policy = JobFileCache(tmp_path / "inputs", "hpc", 10**9), SiteCleanupPolicy(older_than_s=0)
    for name in ("held", "unused"):
        provide_file(cache, tmp_path / name, name.encode())
    cache.remove(tmp_path / "unused")
    cache.write(tmp_path / "held/files", "0" * 64, 0, b"arriving")
    cleaner = LocalSiteCleaner(SiteLayout("there", tmp_path), lambda _: {})
    cleaner.remove(select_removals(cleaner.scan(policy), policy, 0))
    assert sorted(path.read_text() for path in tmp_path.glob("inputs/*")) == ["arriving", "held"]
