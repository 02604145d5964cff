"""Fills placeholders such as `{day}` in commands, paths and the names of data sets.

Placeholders have the syntax of `str.format`. A constant is filled in at once, and a pending value becomes a template.
Both give the same text, which is that of the value as plain JSON. A constant is never taken for a template.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from string import Formatter
from typing import Any

from warrener.client.tracing.pending import DeclaredFile, Pending, Reference, get_main_type, get_reference
from warrener.core.json_utils import Json
from warrener.core.validation_messages import suggest_name
from warrener.sdk.values import to_parameter

_FIELD_PATTERN = re.compile(r"([^\W\d]\w*)((?:\.\w+|\[[^\[\]]+\])*)")
_ACCESSOR_PATTERN = re.compile(r"\.(\w+)|\[([^\[\]]+)\]")
_TEMPLATE_PATTERN = re.compile(r"\{\{ ([^{}]*) \}\}")
"""Matches the templates that this module writes, whose strings have no unescaped braces."""
_DATETIME_FORMAT = "%Y-%m-%dT%H:%M:%S"
_BRACES_ADVICE = "write {{ and }} for literal braces"


class UsageError(ValueError):
    """A call in a workflow function is invalid. The tracer adds the location to the message."""


@dataclass(frozen=True)
class Text:
    """A string that can contain pending values."""

    template: str
    pattern: str
    """The same, but as a glob that covers all items of a map."""

    @property
    def expression(self) -> str:
        """The template as a single expression."""
        pieces = _TEMPLATE_PATTERN.split(self.template)
        return "(" + " ~ ".join(f"({piece})" if n % 2 else quote(piece) for n, piece in enumerate(pieces)) + ")"


def quote(value: Json) -> str:
    """Return a template expression for a JSON value."""
    if isinstance(value, str):
        return "'" + "".join(c if c.isalnum() or c in " _-./,=+@%*" else _escape_character(c) for c in value) + "'"
    if isinstance(value, list):
        return f"[{', '.join(map(quote, value))}]"
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{quote(key)}: {quote(item)}" for key, item in value.items()) + " }"
    return "none" if value is None else json.dumps(value)


def _escape_character(character: str) -> str:
    return f"\\x{ord(character):02x}" if character.isascii() else f"\\U{ord(character):08x}"


def escape(text: str) -> str:
    """Return a template that renders to exactly this text."""
    return f"{{{{ {quote(text)} }}}}" if "{" in text or "\r" in text or text.startswith("secret:") else text


def iter_fields(text: str) -> Iterator[tuple[str, str | None, str]]:
    """Yield each piece of literal text, with the name and the format of the placeholder after it, if there is one."""
    try:
        pieces = [*Formatter().parse(text)]
    except ValueError as error:
        raise UsageError(f"{text[:60]!r} is not valid: {str(error).lower()}; {_BRACES_ADVICE}") from None
    for literal, field, spec, conversion in pieces:
        if field is not None and (conversion or not _FIELD_PATTERN.fullmatch(field)):
            raise UsageError(f"{{{field[:40]}}} is not a placeholder such as {{name}}; {_BRACES_ADVICE}")
        yield literal, field, spec or ""


class Placeholders:
    """The values that the placeholders of one call can name.

    Args:
        values: The arguments of the call.
        use: Registers that the task uses a pending value, and returns its reference.
        item: The reference of the current item, if the call is a map.
    """

    def __init__(self, values: Mapping[str, Any], use: Callable[[Pending], Reference], item: Reference | None) -> None:
        self._values, self._use, self._item = values, use, item
        self.used_names: set[str] = set()

    def has(self, name: str) -> bool:
        """Return whether there is a value with this name."""
        return name in self._values

    def get(self, field: str, files: Mapping[str, Mapping[str, Json]] | None = None) -> Any:
        """Return the value of a placeholder such as `sample` or `sample.name`. The names in `files` are for errors."""
        found = _FIELD_PATTERN.fullmatch(field)
        assert found is not None
        if (name := found[1]) not in self._values:
            named = (name for groups in (files or {}).values() for name in groups if not name.endswith("_"))
            known = [*self._values, *named]
            raise UsageError(
                f"there is no value for {{{name}}} (available: {', '.join(known) or 'none'}); {_BRACES_ADVICE}"
                + suggest_name(name, known)
            )
        self.used_names.add(name)
        value = self._values[name]
        for attribute, index in _ACCESSOR_PATTERN.findall(found[2]):
            key = attribute or (int(index) if index.removeprefix("-").isdecimal() else index)
            try:
                value = getattr(value, attribute) if attribute and not isinstance(value, Mapping) else value[key]
            except (LookupError, AttributeError, TypeError):
                raise UsageError(f"{{{field}}}: the {type(value).__name__} has no part {key!r}") from None
        return value

    def format(self, text: str) -> Text:
        """Fill the placeholders in a path or a name."""
        parts: list[Text] = []
        for literal, field, spec in iter_fields(text):
            parts.append(Text(escape(literal), escape(literal)))
            if field is not None:
                parts.append(self.to_text(self.get(field), spec, f"{{{field}}}"))
        return Text("".join(part.template for part in parts), "".join(part.pattern for part in parts))

    def to_text(self, value: Any, spec: str = "", label: str = "a value") -> Text:
        """Return a single value as text."""
        if not isinstance(value, Pending):
            if (plain := _format_constant(value, spec)) is None:
                raise UsageError(f"{label} is None, which has no form as text; give it a value")
            text = escape(plain if isinstance(plain, str) else json.dumps(plain, ensure_ascii=False))
            return Text(text, text)
        reference, template = get_reference(value), f"{{{{ {self.to_expression(value, spec)} }}}}"
        if isinstance(reference.files, DeclaredFile) and not reference.is_map:
            return Text(reference.files.template or template, reference.files.pattern)
        is_item = self._item is not None and reference.source.root == self._item.source.root
        return Text(template, "*" + "/*" * spec.count("/") if is_item else template)

    def to_expression(self, value: Any, spec: str = "") -> str:
        """Return a template expression for a value, which can be a list that contains pending values."""
        if isinstance(value, (list, tuple)) and not spec:
            return f"[{', '.join(map(self.to_expression, value))}]"
        if not isinstance(value, Pending):
            plain = _format_constant(value, spec)
            # In a script, a bare string with braces would be part of the script instead of a value.
            return f"({quote(plain)} | string)" if isinstance(plain, str) and {"{", "}"} & {*plain} else quote(plain)
        reference = self._use(value)
        expression, hint = reference.source.expression, get_main_type(reference.hint)
        spec = spec or (_DATETIME_FORMAT if hint is datetime else "")
        if not spec:
            return f"({expression} | float)" if hint is float and reference.is_parameter else expression
        if "%" not in spec.removesuffix("%"):
            raise reference.owner.reject(
                reference, f"formatted with :{spec}", "format it in a task; only dates can have a format, such as :%Y"
            )
        return f"({expression} | date({quote(spec)}))"


def _format_constant(value: Any, spec: str) -> Json:
    spec = spec or (_DATETIME_FORMAT if isinstance(value, datetime) else "")
    if not spec:
        return to_parameter(value)
    try:
        is_date_text = isinstance(value, str) and "%" in spec
        return format(datetime.fromisoformat(value) if is_date_text else value, spec)
    except (TypeError, ValueError) as error:
        raise UsageError(f"{value!r:.60} cannot be formatted with :{spec}: {error}") from None
