"""Tests for turning the bytes of users' files into text."""

from __future__ import annotations

import errno
import gzip
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from warrener.config.config_file import load_configuration
from warrener.core.errors import InvalidSettingsError
from warrener.formats.text import decode_text
from warrener.fs.confined_reader import ConfinedFileReader
from warrener.fs.safe_io import read_text_limited


@given(st.text(st.characters(codec="utf-8", exclude_characters="\0\ufeff")))
@example("°C")
@example("€")
@example("Ã©")
@example("ab")
@example("# coding: cp1252\né")
def test_unicode_is_never_taken_for_another_encoding(text: str) -> None:
    encoded = [*map(text.encode, ("utf-8", "utf-8-sig", "utf-16")), f"\ufeff{text}".encode("utf-16-be")]
    assert [*map(decode_text, encoded)] == [text] * 4


@pytest.mark.parametrize("text", ["µ", "±€", "1é", "dose\n5 µg\n", "“Müller”;Ångström"])
def test_windows_1252_is_decoded(text: str) -> None:
    assert decode_text(text.encode("cp1252")) == text


@pytest.mark.parametrize(
    "data", [gzip.compress(b"a", mtime=0), b"a\x81", "a,b".encode("utf-16-le"), "a".encode("utf-32")]
)
def test_other_content_is_refused(data: bytes) -> None:
    with pytest.raises(OSError, match="save it as text in UTF-8") as caught:
        decode_text(data)
    assert caught.value.errno == errno.EILSEQ


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_readers_of_files_agree(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "warrener.toml"
    file.write_bytes('# 5 µg\r\nproject = "liver"\r\n'.encode(encoding))
    assert read_text_limited(file) == ConfinedFileReader(tmp_path).read(file.name) == '# 5 µg\nproject = "liver"\n'
    assert load_configuration(tmp_path).get("project") == "liver"


def test_no_break_space_in_settings_is_named(tmp_path: Path) -> None:
    (tmp_path / "warrener.toml").write_bytes('project =\xa0"liver"\n'.encode())
    with pytest.raises(InvalidSettingsError, match=r"toml:1: .* has a no-break space"):
        load_configuration(tmp_path)


@pytest.mark.parametrize("data", [b"\xef\xbb\xbfZ\xc3\xbcrich,Gen\xe8ve", b"\xff\xfe\x2d\x4e\x2d"])
def test_content_that_contradicts_its_byte_order_mark_is_refused(data: bytes) -> None:
    with pytest.raises(OSError, match="its text encoding is mixed"):
        decode_text(data)
