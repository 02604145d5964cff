"""Removes control characters from untrusted text before it is displayed."""

from __future__ import annotations

import re

_ESCAPE_SEQUENCES = re.compile(
    r"\x1b(?:\[[0-?]*+[ -/]*+[@-~]|[\]PX^_][^\x07\x1b\n]*+(?:\x07|\x1b\\)?|[ -/]*+[0-~])|\x9b[0-?]*+[ -/]*+[@-~]"
)
# Control characters, bidirectional overrides, invisible characters (except joiners, which some scripts need), and lone
# surrogates, which cannot be encoded.
_UNSAFE_CHARACTERS = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u202a-\u202e\u2060-\u2069\ufeff\ud800-\udfff]"
)


def strip_control_characters(text: str) -> str:
    """Remove characters that could control a terminal or corrupt an email. Newlines and tabs are kept."""
    text = text.replace("\r\n", "\n").replace("\r", "\n").replace("\u2028", "\n").replace("\u2029", "\n")
    return _UNSAFE_CHARACTERS.sub("", _ESCAPE_SEQUENCES.sub("", text) if "\x1b" in text or "\x9b" in text else text)


MAX_REASON_CHARS = 2_000
"""The length up to which an error's first line, or the reason for a wait, is passed on and shown whole."""


def shorten_reason(text: str, max_chars: int = MAX_REASON_CHARS) -> str:
    """Return an error or the reason for a wait as one line of at most `max_chars` characters.

    A longer text loses its middle, because it starts with what went wrong and ends with what to do about it.
    """
    line = " ".join(strip_control_characters(text.encode("utf-8", "replace").decode()).split())
    half = (max_chars - 1) // 2
    return line if len(line) <= max_chars else f"{line[:half]}…{line[-half:]}"
