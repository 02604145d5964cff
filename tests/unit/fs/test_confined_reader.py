"""Tests for reading the files of a workflow without leaving its directory."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from warrener.fs.confined_reader import ConfinedFileReader, UnreadableFileError


@pytest.fixture
def reader(tmp_path: Path) -> ConfinedFileReader:
    directory = tmp_path / "project"
    directory.mkdir()
    (tmp_path / "secret").write_text("secret")
    (directory / "text").write_text("text")
    (directory / "inside").symlink_to("text")
    (directory / "outside").symlink_to("../secret")
    (directory / "bytes").write_bytes(b"a\0")
    os.mkfifo(directory / "fifo")
    return ConfinedFileReader(directory)


def test_symlink_within_directory_is_followed(reader: ConfinedFileReader) -> None:
    assert reader.read("inside") == "text"


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("../secret", "'../secret' is outside the directory"),
        ("outside", "'outside' is outside the directory"),
        ("/etc/passwd", "'/etc/passwd' is outside the directory"),
        ("missing", "there is no file 'missing'"),
        ("fifo", "'fifo' cannot be read: it is not a file"),
        (".", "'.' cannot be read"),
        ("bytes", "'bytes' cannot be read: it is binary"),
    ],
)
def test_only_text_files_inside_the_directory_are_read(reader: ConfinedFileReader, name: str, message: str) -> None:
    with pytest.raises(UnreadableFileError) as raised:
        reader.read(name)
    assert str(raised.value).startswith(message)
