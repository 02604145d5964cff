"""Redacts a job's secrets from its logs and its error messages, and keeps them out of its result."""

from __future__ import annotations

import binascii
import codecs
import re
from collections.abc import Iterable, Sequence
from typing import Any

from warrener.sdk.encoding import MIN_SECRET_PART_CHARS, SECRET_MASK, iter_secret_variants, strip_previews

SECRET_IN_RESULT_MESSAGE = (
    "the result contains one of the task's secrets, so it cannot be stored; "  # noqa: S105
    "write it to an output file, leave the secret out, or pass a value that is not confidential in `env`"
)
_WITHHELD_KEY = "$withheld"
_MIN_ENCODED_CHARS = 5
"""A shorter secret could appear by chance when ordinary text is decoded as Base64."""
_PREFIX_CHARS = 16
_EXCERPT_CHARS = 12
"""Messages quote long values in part: `int` the start, and pydantic and `reprlib` both ends."""


class SecretRedactor:
    """Replaces secrets with `***`, including their individual lines, escaped forms, and strings in JSON secrets.

    Args:
        values: The secrets.
        masks: The secrets among a call's arguments. They are replaced in texts too, but a result may contain them.

    Attributes:
        values: All forms of them, the longest first.
    """

    def __init__(self, values: Iterable[str], masks: Sequence[str] = ()) -> None:
        values = [*values]
        self._for_results = SecretRedactor(values) if masks else self
        # Match the longest values first, because one value may be a prefix of another.
        hidden = {part for value in (*values, *masks) if value for part in iter_secret_variants(value)}
        self.values = sorted(hidden, key=len, reverse=True)
        self._by_first: dict[str, list[str]] = {}
        for value in self.values:
            self._by_first.setdefault(value[0], []).append(value)
        self._pattern = re.compile("|".join(map(_build_alternation, self._by_first.values()))) if self.values else None

    def redact_text(self, text: str) -> str:
        """Replace the secrets in a text, and any start or end of one that has at least twelve characters."""
        return self.redact_excerpts(self.redact_whole(text))

    def redact_whole(self, text: str) -> str:
        """Replace only the complete secrets."""
        return self._pattern.sub(SECRET_MASK, text) if self._pattern else text

    def redact_excerpts(self, text: str) -> str:
        """Replace only the starts and the ends of secrets."""
        for value in self.values:
            if len(value) > _EXCERPT_CHARS:
                text = _redact_starts(text, value)
                if value[-_EXCERPT_CHARS:] in text:
                    text = _redact_starts(text[::-1], value[::-1])[::-1]
        return text

    def redact_message(self, text: str) -> str:
        """Redact a text that may have been truncated in the middle of a secret."""
        text = self.redact_whole(text)
        cut = self.count_partial_match(text)
        return self.redact_excerpts(text[:-cut] + SECRET_MASK if cut >= MIN_SECRET_PART_CHARS else text)

    def redact_json(self, value: Any) -> Any:
        if self._for_results is not self:
            return self._for_results.redact_json(value)
        if not self._pattern:
            return value
        if isinstance(value, str):
            return SECRET_MASK if self._is_in_base64(value) else self.redact_whole(value)
        if isinstance(value, list):
            return [self.redact_json(item) for item in value]
        if isinstance(value, dict):
            return {self.redact_whole(key): self.redact_json(item) for key, item in value.items()}
        return self.redact_whole(str(value)) if str(value) in self.values else value

    def _is_in_base64(self, text: str) -> bool:
        """Return whether a text encodes a secret. The bytes and data frames of a Python result have this form."""
        try:
            decoded = binascii.a2b_base64(text, strict_mode=True).decode(errors="replace")
        except ValueError:
            return False
        found = self._pattern.findall(decoded) if self._pattern else []
        return any(len(secret) >= _MIN_ENCODED_CHARS for secret in found)

    def withhold_result(self, result: Any) -> Any:
        """Return a result that may leave the job's host. If it had to be redacted, `is_in_result` still rejects it."""
        if self.redact_json(result) == result:
            return result
        result = strip_previews(result)  # A stored table may contain a secret, as any output file may.
        if (redacted := self.redact_json(result)) == result:
            return result
        return {**(redacted if isinstance(redacted, dict) else {}), _WITHHELD_KEY: True}

    def is_in_result(self, result: Any) -> bool:
        """Return whether a result contains a secret. Its task must then fail, because a redacted result is wrong."""
        result = self.withhold_result(result)
        return isinstance(result, dict) and _WITHHELD_KEY in result

    def count_partial_match(self, text: str) -> int:
        """Return how many characters at the end of a text could be the start of a secret."""
        for start in range(max(0, len(text) - len(self.values[0]) + 1) if self.values else len(text), len(text)):
            prefix = text[start : start + _PREFIX_CHARS]
            for value in self._by_first.get(text[start], ()):
                if value.startswith(prefix) and len(value) > len(text) - start and value.startswith(text[start:]):
                    return len(text) - start
        return 0


def _redact_starts(text: str, secret: str) -> str:
    """Replace each part of a text that agrees with at least `_EXCERPT_CHARS` characters at the start of a secret."""
    pieces = []
    position = 0
    while (start := text.find(secret[:_EXCERPT_CHARS], position)) >= 0:
        pieces += [text[position:start], SECRET_MASK]
        position = start + _EXCERPT_CHARS
        end = min(len(text), start + len(secret))
        while position < end and text[position] == secret[position - start]:
            position += 1
    return "".join([*pieces, text[position:]])


def _build_alternation(values: Sequence[str]) -> str:
    """Return a regular expression that matches any of the values, which must all start with the same character.

    That character is factored out, so that text which does not match is skipped quickly.
    """
    return f"{re.escape(values[0][0])}(?:{'|'.join(re.escape(value[1:]) for value in values)})"


class StreamRedactor:
    """Decodes and redacts a byte stream incrementally, even if a chunk ends in the middle of a secret."""

    def __init__(self, redactor: SecretRedactor) -> None:
        self._redactor = redactor
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._rest = ""

    def feed(self, data: bytes, *, final: bool = False) -> str:
        # Replace NUL with the Unicode replacement character, because databases reject it.
        text = self._rest + self._decoder.decode(data, final).replace("\0", "\ufffd")
        text = self._redactor.redact_whole(text)
        keep = 0 if final else self._redactor.count_partial_match(text)
        self._rest = text[len(text) - keep :]
        return self._redactor.redact_excerpts(text[: len(text) - keep])
