"""Tests that run archives stay readable after interrupted writes and file corruption."""

from __future__ import annotations

import gzip
import os
import re
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner

from warrener.core.ids import RunId
from warrener.db.rows.retention import ArchiveRow
from warrener.maintenance.archive import ArchiveWriter, RunArchiveReader
from warrener_services.cli.__main__ import app

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
RUN = RunId("a" * 16)


def row(table: str = "tasks", run: RunId = RUN, at: datetime = NOON, **fields: Any) -> ArchiveRow:
    name = "id" if table == "runs" else "run"
    return ArchiveRow(table, run, at, fields if table == "workflows" else {name: run, **fields})


def rows(directory: Path) -> list[Mapping[str, Any]]:
    return RunArchiveReader(directory).read_run(RUN)


def numbers(archived: RunArchiveReader) -> set[int]:
    return {found["n"] for found in archived.read_run(RUN)}


def flipped(content: bytes, at: int) -> bytes:
    return content[:at] + bytes([content[at] ^ 0x10]) + content[at + 1 :]


def files(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def test_each_day_and_writer_has_its_own_file(tmp_path: Path) -> None:
    ArchiveWriter(tmp_path / "new", "one").append([row(n=0), row(n=1, at=NOON + timedelta(days=1))])
    ArchiveWriter(tmp_path / "new", "two").append([row(n=2)])
    assert files(tmp_path / "new") == ["2026-03-01.one.jsonl.gz", "2026-03-01.two.jsonl.gz", "2026-03-02.one.jsonl.gz"]
    assert [found["n"] for found in rows(tmp_path / "new")] == [0, 2, 1]


def test_run_is_read_with_its_definition_and_without_duplicates(tmp_path: Path) -> None:
    archive = ArchiveWriter(tmp_path, "one")
    archive.append([row(n=0, state="failed")])
    archive.append([row("workflows", digest="d", definition="{}"), row("workflows", digest="other")])
    for _ in range(2):
        archive.append([row(n=0, state="failed"), row("runs", digest="d"), row(n=0, run=RunId("b" * 16))])
    found = rows(tmp_path)
    assert [item["table"] for item in found] == ["tasks", "runs", "workflows"]
    assert found[2]["digest"] == "d"
    assert [run for run, _ in RunArchiveReader(tmp_path).iter_runs()] == [RUN, RUN]
    assert RunArchiveReader(tmp_path).read_run("c" * 16) == []


def test_records_after_corrupt_member_are_still_read(tmp_path: Path) -> None:
    archive = ArchiveWriter(tmp_path, "one")
    for n in range(10):
        archive.append([row(n=n, text="\u2028 \x85 \x0b \r\n")])
    (path,) = tmp_path.iterdir()
    before = path.read_bytes()
    third = [match.start() for match in re.finditer(b"\x1f\x8b\x08", before)][2]
    damaged = flipped(before, third + 20)
    path.write_bytes(damaged)
    ArchiveWriter(tmp_path, "one").append([row(n=10)])
    assert path.read_bytes() == damaged
    archived = RunArchiveReader(tmp_path)
    assert numbers(archived) == {0, 1, 3, 4, 5, 6, 7, 8, 9, 10}
    assert len(archived.corruptions) == 1


@pytest.mark.parametrize("torn_bytes", [1, 5, 12, 40])
def test_restarted_writer_starts_new_file_after_truncated_member(tmp_path: Path, torn_bytes: int) -> None:
    ArchiveWriter(tmp_path, "one").append([row(n=0)])
    (path,) = tmp_path.iterdir()
    with path.open("ab") as file:
        file.write(gzip.compress(b'{"table": "tasks", "run": "x"}\n' * 3)[:torn_bytes])
    for n in (1, 2):
        ArchiveWriter(tmp_path, "one").append([row(n=n)])
    assert files(tmp_path) == ["2026-03-01.one.2.jsonl.gz", "2026-03-01.one.jsonl.gz"]
    archived = RunArchiveReader(tmp_path)
    assert [found["n"] for found in archived.read_run(RUN)] == [0, 1, 2]
    assert [damage.path for damage in archived.corruptions] == [path]


def test_writer_starts_new_file_at_size_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("warrener.maintenance.archive._MAX_FILE_BYTES", 1)
    archive = ArchiveWriter(tmp_path, "one")
    for n in range(12):
        archive.append([row(n=n)])
    assert len(files(tmp_path)) == 12
    assert [found["n"] for found in rows(tmp_path)] == list(range(12))


def test_expired_files_are_deleted_by_date(tmp_path: Path) -> None:
    for writer in ("one", "one-more"):
        ArchiveWriter(tmp_path, writer).append([row(n=day, at=NOON + timedelta(days=day)) for day in range(3)])
    for path in files(tmp_path):
        os.utime(tmp_path / path, (NOON.timestamp(), NOON.timestamp()))
    gone = ArchiveWriter(tmp_path, "one").delete_expired(NOON + timedelta(days=2, hours=3), timedelta(days=1))
    assert [path.name for path in gone] == ["2026-03-01.one.jsonl.gz"]
    assert len(files(tmp_path)) == 5


@pytest.mark.parametrize("ahead", [timedelta(0), timedelta(days=30)], ids=["same clock", "the disk's is behind"])
def test_recently_written_file_is_kept_even_if_its_date_is_old(tmp_path: Path, ahead: timedelta) -> None:
    """A run that finished long ago may have stayed in the store until now, or been restored from the archive."""
    archive = ArchiveWriter(tmp_path, "one")
    archive.append([row(at=NOON - timedelta(days=400))])
    assert archive.delete_expired(datetime.now(UTC) + ahead, timedelta(days=7)) == []
    assert len(files(tmp_path)) == 1


def test_concurrent_writers_with_same_name_do_not_corrupt_file(tmp_path: Path) -> None:
    def write(first: int) -> None:
        archive = ArchiveWriter(tmp_path, "one")
        for n in range(first, first + 50):
            archive.append([row(n=n)])

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(write, (0, 100, 200)))
    archived = RunArchiveReader(tmp_path)
    assert len(numbers(archived)) == 150
    assert not archived.corruptions
    assert len(files(tmp_path)) == 1


def damage(content: bytes, corruption: str, at: int, length: int) -> bytes:
    """Return `content` corrupted in one of the ways that disks, copy tools and people corrupt files."""
    return {
        "flip": flipped(content, at),
        "cut": content[:at],
        "zero": content[:at] + bytes(min(length, len(content) - at)) + content[at + length :],
        "lose": content[:at] + content[at + length :],
        "double": content[: at + length] + content[at:],
        "append": content + content[at : at + length],
    }[corruption]


INTACT_MEMBERS = [
    gzip.compress(f'{{"table": "tasks", "run": "{RUN}", "n": {n}, "text": "{"xyz" * n}"}}\n'.encode()) for n in range(8)
]


@given(
    st.sampled_from(["flip", "cut", "zero", "lose", "double", "append"]),
    st.integers(0, sum(map(len, INTACT_MEMBERS)) - 1),
    st.integers(1, 400),
)
def test_intact_members_of_corrupt_file_are_read_and_preserved(corruption: str, at: int, length: int) -> None:
    with TemporaryDirectory() as name:
        directory = Path(name)
        path = directory / "2026-03-01.one.jsonl.gz"
        damaged = damage(b"".join(INTACT_MEMBERS), corruption, at, length)
        path.write_bytes(damaged)
        untouched = {n for n, member in enumerate(INTACT_MEMBERS) if member in damaged}
        ArchiveWriter(directory, "one").append([row(n=100)])
        assert path.read_bytes().startswith(damaged)
        archived = RunArchiveReader(directory)
        found = numbers(archived)
        assert found >= untouched | {100}
        assert archived.corruptions or len(found) == len(INTACT_MEMBERS) + 1 or corruption in ("cut", "lose", "double")


def test_files_that_are_not_archives_are_reported(tmp_path: Path) -> None:
    ArchiveWriter(tmp_path, "one").append([row(n=0)])
    (tmp_path / "folder.jsonl.gz").mkdir()
    (tmp_path / "empty.jsonl.gz").write_bytes(b"")
    (tmp_path / "text.jsonl.gz").write_text("no gzip at all")
    (tmp_path / "other.jsonl.gz").write_bytes(gzip.compress(b"[]\n{}\n\xff\n" + b'{"table": "runs", \n'))
    archived = RunArchiveReader(tmp_path)
    assert not list(archived.iter_runs())
    assert sorted(damage.path.name.split(".")[0] for damage in archived.corruptions) == ["folder", "other", "text"]


def test_cli_prints_intact_runs_and_reports_corruption(tmp_path: Path) -> None:
    run = row("runs", workflow="w", owner="o", state="failed", finished_at="2026-03-01")
    ArchiveWriter(tmp_path, "one").append([run])
    (path,) = tmp_path.iterdir()
    path.write_bytes(path.read_bytes() * 2 + b"?")
    for command in (["list"], ["show", RUN]):
        result = CliRunner().invoke(app, ["admin", "archive", *command, "--dir", str(tmp_path)])
        assert result.exit_code == 1
        assert RUN in result.stdout
        assert "1 damaged parts" in result.stderr
        assert "Traceback" not in result.output


def test_archive_list_shows_time_since_run_finished(tmp_path: Path) -> None:
    finished = datetime.now(UTC) - timedelta(days=2, hours=3, minutes=1)
    written = f"{finished:%Y-%m-%dT%H:%M:%S}"
    ArchiveWriter(tmp_path, "one").append([row("runs", workflow="w", owner="o", state="failed", finished_at=written)])
    listed = CliRunner().invoke(app, ["admin", "archive", "list", "--dir", str(tmp_path)])
    assert listed.stdout.splitlines()[-1].endswith("2 d 3 h ago")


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
    assert [found["n"] for found in rows(tmp_path)] == [0, 2]
