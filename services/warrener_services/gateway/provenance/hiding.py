"""Provenance is made to be published, so texts lose tokens, and values that look like secrets."""

from __future__ import annotations

import re
from bisect import insort
from collections.abc import Callable

from warrener.rules.alerts import redacted
from warrener.values.json_text import Json
from warrener.values.secrets import is_reference
from warrener_services.gateway.data.callbacks import DEFER_TOKEN

_HIDDEN = "***"
_TELLING = re.compile(
    r"(?i)(?:password|passwd|secret|token|authorization|credentials?|(?:api|access|private|secret).?key)\Z"
)
_QUERY = re.compile(r"""(://[^\s?"']{1,500}+\?)[^\s"']++""")
_SHORTEST, _MOST_VALUES = 4, 1_000
_NAME_ENDING = 20
_DECLARING = ("tasks", "finally", "workflows", "params")


class Hider:
    """Hides values with telling names, and remembers them: a parameter turns up again in commands and errors."""

    def __init__(self) -> None:
        self._values: list[str] = []

    def text(self, text: str) -> str:
        for value in self._values:
            text = text.replace(value, _HIDDEN)
        return redacted(_QUERY.sub(rf"\1{_HIDDEN}", DEFER_TOKEN.sub(_HIDDEN, text)))

    def value(self, value: Json, name: str = "") -> Json:
        """Hide in two passes, because a secret may turn up before its name."""
        return _mapped(_mapped(value, name, self._by_name), name, self._by_text)

    def _by_name(self, value: Json, name: str) -> Json:
        if not _TELLING.search(name) or is_reference(text := str(value)) or text.startswith("{{"):
            return value
        if len(text) >= _SHORTEST and len(self._values) < _MOST_VALUES and text not in self._values:
            insort(self._values, text, key=lambda one: -len(one))  # a secret may be a part of another
        return _HIDDEN

    def _by_text(self, value: Json, _name: str) -> Json:
        return self.text(value) if isinstance(value, str) and not is_reference(value) else value


def _mapped(value: Json, name: str, change: Callable[[Json, str], Json], above: str = "") -> Json:
    """Change each plain value, by its name. A telling name holds for all within it, unless it names a declaration."""
    name = name[-_NAME_ENDING:]
    if isinstance(value, dict):
        is_secret = above not in _DECLARING and _TELLING.search(name)
        return {
            key: _mapped(one, name if is_secret or key == "default" else key, change, name)
            for key, one in value.items()
        }
    if isinstance(value, list):  # an option names the word behind it
        options = (one if isinstance(one, str) and one.startswith("-") else name for one in ["", *value])
        return [_mapped(one, option, change) for one, option in zip(value, options, strict=False)]
    return change(value, name)
