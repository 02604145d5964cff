"""Provenance is made to be published, so texts lose tokens, and values that look like secrets."""

from __future__ import annotations

import re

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


class Hider:
    """Hides values with telling names, and remembers them: a parameter turns up again in commands and errors."""

    def __init__(self) -> None:
        self._values: list[str] = []

    def text(self, text: str) -> str:
        for value in self._values:
            text = text.replace(value, _HIDDEN)
        return redacted(_QUERY.sub(rf"\1{_HIDDEN}", DEFER_TOKEN.sub(_HIDDEN, text)))

    def value(self, value: Json, name: str = "") -> Json:
        if isinstance(value, dict):
            return {key: self.value(one, name if key == "default" else key) for key, one in value.items()}
        if isinstance(value, list):  # an option names the word behind it
            options = (one if isinstance(one, str) and one.startswith("-") else name for one in ["", *value])
            return [self.value(one, option) for one, option in zip(value, options, strict=False)]
        if is_reference(text := str(value)):
            return value
        if _TELLING.search(name) and not text.startswith("{{"):
            if len(text) >= _SHORTEST and text not in self._values and len(self._values) < _MOST_VALUES:
                self._values.append(text)
            return _HIDDEN
        return self.text(value) if isinstance(value, str) else value
