"""Secrets of a job: fetched at launch, and removed from its output."""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from warrener.core.json_utils import Json

_HIDDEN = "***"
_LEAST = 8
"""The shortest part of a secret that is hidden, in characters: a shorter one also stands in innocent text."""
_FEW = 16


class Redaction:
    """Replaces secrets by ***, and their other forms: single lines, escapes, texts out of JSON."""

    def __init__(self, values: Iterable[str]) -> None:
        # The longest first: one value may begin another.
        hidden = {part for value in values if value for part in _parts(value)}
        self._values = sorted(hidden, key=len, reverse=True)
        self._by_first: dict[str, list[str]] = {}
        for value in self._values:
            self._by_first.setdefault(value[0], []).append(value)
        self._pattern = re.compile("|".join(map(_any_of, self._by_first.values()))) if self._values else None

    def text(self, text: str) -> str:
        return self._pattern.sub(_HIDDEN, text) if self._pattern else text

    def message(self, text: str) -> str:
        """Redact a text that may have been truncated in the middle of a secret."""
        text = self.text(text)
        cut = self.held_back(text)
        return text[:-cut] + _HIDDEN if cut >= _LEAST else text

    def json(self, value: Json) -> Json:
        if not self._pattern:
            return value
        if isinstance(value, str):
            return self.text(value)
        if isinstance(value, list):
            return [self.json(item) for item in value]
        if isinstance(value, dict):
            return {self.text(key): self.json(item) for key, item in value.items()}
        return self.text(str(value)) if str(value) in self._values else value

    def held_back(self, text: str) -> int:
        """Return how many characters at the end of a text may be the beginning of a value."""
        for start in range(max(0, len(text) - len(self._values[0]) + 1) if self._values else len(text), len(text)):
            few = text[start : start + _FEW]
            for value in self._by_first.get(text[start], ()):
                if value.startswith(few) and len(value) > len(text) - start and value.startswith(text[start:]):
                    return len(text) - start
        return 0


def _parts(value: str) -> Iterator[str]:
    """Yield a secret and its secret parts: its lines, the texts in it if it is JSON, and all of them escaped."""
    found = [value, *(line.strip() for line in value.splitlines())]
    with suppress(ValueError, RecursionError):
        found += _texts(json.loads(value))
    for part in found:
        if part == value or len(part) >= _LEAST:
            yield part
            yield json.dumps(part)[1:-1]
            yield repr(part)[1:-1]


def _texts(value: Json) -> list[str]:
    """Return the texts in a JSON value, and their lines. A value that is a single text is taken as plain text."""
    if isinstance(value, str):
        return [value, *(line.strip() for line in value.splitlines())]
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return [text for one in inner for text in _texts(one)]


def _any_of(values: Sequence[str]) -> str:
    """Match one of some values that begin alike: a regular expression is quick to see that none begins here."""
    return f"{re.escape(values[0][0])}(?:{'|'.join(re.escape(value[1:]) for value in values)})"


class RedactedText:
    """Turns the bytes of a stream, as they come, into text without secrets, even if a piece ends within one."""

    def __init__(self, redaction: Redaction) -> None:
        self._redaction = redaction
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._rest = ""

    def feed(self, data: bytes, *, final: bool = False) -> str:
        # NUL becomes the sign for bytes that are no text: databases do not take it.
        text = self._rest + self._decoder.decode(data, final).replace("\0", "\ufffd")
        text = self._redaction.text(text)
        keep = 0 if final else self._redaction.held_back(text)
        self._rest = text[len(text) - keep :]
        return text[: len(text) - keep]
