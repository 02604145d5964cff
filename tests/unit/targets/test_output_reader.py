"""The record of a job that has put files of its own among those of its runner."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from warrener.targets import output_reader
from warrener.targets.base import OutputChunk
from warrener.targets.output_reader import LocalOutputReader


class Counted(list[int]):
    """A list that counts how often somebody goes through it."""

    passes = 0

    def __iter__(self) -> Iterator[int]:
        Counted.passes += 1
        return super().__iter__()


@pytest.fixture
def crowded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalOutputReader:
    for number in range(100):
        (tmp_path / f"printed.{number}").write_bytes(b"0 0\n")
    (tmp_path / "printed.100").write_bytes(b"0 0\no\0\0\0\2hi")
    numbers = output_reader._list_file_numbers
    monkeypatch.setattr(output_reader, "_list_file_numbers", lambda directory: Counted(numbers(directory)))
    monkeypatch.setattr(Counted, "passes", 0)
    return LocalOutputReader(tmp_path)


def test_many_files_are_gone_through_once(crowded: LocalOutputReader) -> None:
    assert crowded.read(1000) == [OutputChunk("stdout", b"hi")]
    assert Counted.passes == 1


def test_many_files_are_skipped_as_far_as_there_is_enough_behind_them(crowded: LocalOutputReader) -> None:
    crowded.skip_to_tail(11)
    assert crowded._file_number == 99
    assert crowded.read(1000) == [OutputChunk("stdout", b"hi")]
    assert Counted.passes == 2


def test_a_file_is_not_passed_over_that_was_seen_before_its_first_line(tmp_path: Path) -> None:
    reader, file = LocalOutputReader(tmp_path), tmp_path / "printed.0"
    file.touch()
    assert not reader.read(100)
    file.write_bytes(b"0 0\ne\0\0\0\2no")
    assert [piece.data for piece in reader.read(100)] == [b"no"]
