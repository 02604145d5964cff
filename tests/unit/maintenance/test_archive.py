"""Tests that run archives stay readable after interrupted writes and file corruption."""

from __future__ import annotations

import fcntl
import gzip
import os
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from tests.support.archives import read_archive
from warrener.core.ids import RunId
from warrener.db.rows.retention import ArchiveRow
from warrener.maintenance.archive import ArchiveWriter

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
RUN = RunId("a" * 16)


def row(table: str = "tasks", run: RunId = RUN, at: datetime = NOON, **fields: Any) -> ArchiveRow:
    name = "id" if table == "runs" else "run"
    return ArchiveRow(table, run, at, fields if table == "workflows" else {name: run, **fields})


def files(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def test_each_day_and_writer_has_its_own_file(tmp_path: Path) -> None:
    ArchiveWriter(tmp_path / "new", "one").append([row(n=0), row(n=1, at=NOON + timedelta(days=1))])
    ArchiveWriter(tmp_path / "new", "two").append([row(n=2)])
    assert files(tmp_path / "new") == ["2026-03-01.one.jsonl.gz", "2026-03-01.two.jsonl.gz", "2026-03-02.one.jsonl.gz"]
    assert [found["n"] for found in read_archive(tmp_path / "new")] == [0, 2, 1]


@pytest.mark.parametrize(
    "tail", [bytes(30), *(gzip.compress(bytes(range(99)), mtime=0)[:n] for n in (1, 5, 12, 40))], ids=len
)
def test_restarted_writer_starts_new_file_after_truncated_member(tmp_path: Path, tail: bytes) -> None:
    ArchiveWriter(tmp_path, "one").append([row(n=0)])
    (path,) = tmp_path.iterdir()
    with path.open("ab") as file:
        file.write(tail)
    for n in (1, 2):
        ArchiveWriter(tmp_path, "one").append([row(n=n)])
    assert files(tmp_path) == ["2026-03-01.one.2.jsonl.gz", "2026-03-01.one.jsonl.gz"]
    assert [found["n"] for found in read_archive(tmp_path, "*.2.jsonl.gz")] == [1, 2]


def test_writer_starts_new_file_at_size_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.maintenance.archive._MAX_FILE_BYTES", 1)
    archive = ArchiveWriter(tmp_path, "one")
    for n in range(12):
        archive.append([row(n=n)])
    assert len(files(tmp_path)) == 12
    assert sorted(found["n"] for found in read_archive(tmp_path)) == list(range(12))


def test_expired_files_of_all_writers_are_deleted_by_date(tmp_path: Path) -> None:
    for writer in ("one", "one-more"):
        ArchiveWriter(tmp_path, writer).append([row(n=day, at=NOON + timedelta(days=day)) for day in range(3)])
    for path in files(tmp_path):
        os.utime(tmp_path / path, (NOON.timestamp(), NOON.timestamp()))
    gone = ArchiveWriter(tmp_path, "one").delete_expired(NOON + timedelta(days=2, hours=3), timedelta(days=1))
    assert [path.name for path in gone] == ["2026-03-01.one-more.jsonl.gz", "2026-03-01.one.jsonl.gz"]
    assert len(files(tmp_path)) == 4


@pytest.mark.parametrize("ahead", [timedelta(0), timedelta(days=30)], ids=["same clock", "the disk's is behind"])
def test_recently_written_file_is_kept_even_if_its_date_is_old(tmp_path: Path, ahead: timedelta) -> None:
    """A run that finished long ago may have stayed in the store until now."""
    archive = ArchiveWriter(tmp_path, "one")
    archive.append([row(at=NOON - timedelta(days=400))])
    assert archive.delete_expired(datetime.now(UTC) + ahead, timedelta(days=7)) == []
    assert len(files(tmp_path)) == 1


def test_rows_are_kept_if_their_file_expires_while_the_writer_waits_for_its_lock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    archive = ArchiveWriter(tmp_path, "one")
    archive.append([row(n=0)])
    os.utime(tmp_path / "2026-03-01.one.jsonl.gz", (NOON.timestamp(), NOON.timestamp()))

    def lock_after_expiry(file: int, operation: int) -> None:
        monkeypatch.undo()
        ArchiveWriter(tmp_path, "two").delete_expired(NOON + timedelta(days=3), timedelta(days=1))
        fcntl.flock(file, operation)

    monkeypatch.setattr(fcntl, "flock", lock_after_expiry)
    archive.append([row(n=1)])
    assert [found["n"] for found in read_archive(tmp_path)] == [1]


def test_concurrent_writers_with_same_name_do_not_corrupt_file(tmp_path: Path) -> None:
    def write(first: int) -> None:
        archive = ArchiveWriter(tmp_path, "one")
        for n in range(first, first + 50):
            archive.append([row(n=n)])

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(write, (0, 100, 200)))
    assert len(read_archive(tmp_path)) == 150
    assert len(files(tmp_path)) == 1


def test_full_disk_leaves_no_partial_member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    archive = ArchiveWriter(tmp_path, "one")
    archive.append([row(n=0)])

    def full(_handle: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(OSError, match="No space"):
        archive.append([row(n=1)])
    monkeypatch.undo()
    archive.append([row(n=2)])
    assert [found["n"] for found in read_archive(tmp_path)] == [0, 2]
