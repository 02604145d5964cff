"""Tests for terminal output. In particular, task output must not be able to send control sequences to the terminal."""

from __future__ import annotations

import json
import unicodedata

import pytest
from hypothesis import given
from hypothesis import strategies as st

from warrener.formats.control_characters import strip_control_characters
from warrener.formats.durations import format_duration
from warrener_services.cli.formatting.terminal import format_json, format_one_line, print_table


@given(st.text(alphabet=st.characters(exclude_categories=[])))
def test_only_newline_and_tab_remain_of_control_characters(text: str) -> None:
    left = {char for char in strip_control_characters(text) if unicodedata.category(char) == "Cc"}
    assert left <= {"\n", "\t"}


@pytest.mark.parametrize(
    ("printed", "displayed"),
    [
        ("\x1b[31mred\x1b[0m", "red"),
        ("\x1b]0;a title\x07text", "text"),
        ("\x1b]8;;http://x\x1b\\link\x1b]8;;\x1b\\", "link"),
        ("10%\r20%\r\n", "10%\n20%\n"),
        ("a\x08b\x07c\x9b2J", "abc"),
        ("ok \u202eevil", "ok evil"),
        ("a\u200bb\ufeff\ud800", "ab"),
        ("\x1b]0;a title without an end\nan error", "\nan error"),
        ("\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645", "\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645"),
        ("naïve ✓", "naïve ✓"),
    ],
)
def test_escape_sequences_and_control_characters_are_stripped(printed: str, displayed: str) -> None:
    assert strip_control_characters(printed) == displayed


def test_lines_are_joined_and_truncated() -> None:
    assert format_one_line("a\n\n  b\tc") == "a · b c"
    assert format_one_line("x" * 50, 10) == "xxxxxxxxx…"


def test_table_is_truncated_only_if_terminal_width_is_known(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    rows = [("a", "x" * 300), ("b", "y")]
    monkeypatch.delenv("COLUMNS", raising=False)
    print_table(("NAME", "WHAT"), rows)
    assert capsys.readouterr().out.splitlines() == ["NAME  WHAT", f"a     {'x' * 300}", "b     y"]
    monkeypatch.setenv("COLUMNS", "60")
    print_table(("NAME", "WHAT"), rows)
    assert max(map(len, capsys.readouterr().out.splitlines())) == 60


def test_json_output_is_lossless_and_has_no_control_characters() -> None:
    data = {"text": "\x1b[31mred\u202e \u200bnaïve"}
    assert json.loads(format_json(data)) == data
    assert strip_control_characters(format_json(data)) == format_json(data)
    assert "ï" in format_json({"text": "naïve"})


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0.04, "0.0 s"), (9.9, "9.9 s"), (12.4, "12 s"), (60, "1 min"), (185, "3 min 5 s"), (7260, "2 h 1 min"),
        (90_000, "1 d 1 h"), (-1, "0.0 s"),
    ],
)  # fmt: skip
def test_duration_is_formatted_in_readable_units(seconds: float, text: str) -> None:
    assert format_duration(seconds) == text
