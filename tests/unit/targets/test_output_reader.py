"""Tests for reading a job's output files, including many extra files that the job itself created."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from warrener.targets import output_reader
from warrener.targets.base import JobOutputChunk
from warrener.targets.output_reader import LocalOutputReader


class CountingList(list[int]):
    """A list that counts how often it is iterated."""

    passes = 0

    def __iter__(self) -> Iterator[int]:
        CountingList.passes += 1
        return super().__iter__()


@pytest.fixture
def crowded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalOutputReader:
    for number in range(100):
        (tmp_path / f"log.{number}").write_bytes(b"0 0\n")
    (tmp_path / "log.100").write_bytes(b"0 0\no\0\0\0\2hi")
    numbers = output_reader._list_file_numbers
    monkeypatch.setattr(output_reader, "_list_file_numbers", lambda directory: CountingList(numbers(directory)))
    monkeypatch.setattr(CountingList, "passes", 0)
    return LocalOutputReader(tmp_path)


def test_many_files_are_scanned_in_one_pass(crowded: LocalOutputReader) -> None:
    assert crowded.read(1000) == [JobOutputChunk("stdout", b"hi")]
    assert CountingList.passes == 1


def test_skip_to_tail_skips_files_while_enough_output_remains(crowded: LocalOutputReader) -> None:
    crowded.skip_to_tail(11)
    assert crowded._file_number == 99
    assert crowded.read(1000) == [JobOutputChunk("stdout", b"hi")]
    assert CountingList.passes == 2


def test_file_first_seen_while_empty_is_not_skipped(tmp_path: Path) -> None:
    reader, file = LocalOutputReader(tmp_path), tmp_path / "log.0"
    file.touch()
    assert not reader.read(100)
    file.write_bytes(b"0 0\ne\0\0\0\2no")
    assert [piece.data for piece in reader.read(100)] == [b"no"]
