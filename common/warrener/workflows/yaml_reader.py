"""Parses YAML and JSON documents, and knows the line of every value.

A file may be untrusted, so the tree is built from the events of the YAML parser, without recursion and within limits.
Tags and duplicate keys are rejected. An unquoted scalar has no type yet: it is `Spelled` until its reader has decided
what it stands for, so that `1.10` can still become a version.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Any

import yaml

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import (
    MAX_DEPTH,
    JsonPath,
    format_path,
)
from warrener.fs.safe_io import read_text_limited
from warrener.workflows.spec.base import get_size_error
from warrener.workflows.yaml_errors import (
    explain_colon_in_value,
    explain_pasted_text,
    explain_unquoted_template,
    find_control_character,
    format_yaml_error,
    get_mark_line,
)

MAX_ALIAS_CHARS = 16 * 1024 * 1024
"""The maximum number of characters that aliases may add to a file."""
MAX_NODES = 2_000_000
"""The maximum number of values in a file. An anchored value counts each time it is used."""

_LOADER: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_INTEGER_PATTERN = re.compile(r"[-+]?(?:0|[1-9][0-9]{0,3999})")
_FLOAT_PATTERN = re.compile(r"[-+]?(?:(?:0|[1-9][0-9]*)(?:\.[0-9]*|(?=[eE]))|\.[0-9]+)(?:[eE][-+]?[0-9]{1,4})?")
_SCALAR_KEYWORDS: dict[str, Json] = {"": None, "~": None, "null": None, "true": True, "false": False}
_STRING_TAGS = {"!", "tag:yaml.org,2002:str"}
_SURROGATE_PATTERN = re.compile(r"\\u[dD][89a-fA-F]")
"""Matches the start of an escape sequence that JSON has and YAML rejects."""

Lines = Mapping[JsonPath, int]
Locator = Callable[[JsonPath], str]


class Spelled(str):
    """A scalar without quotes, as it was written."""

    __slots__ = ()


class SpelledNumber(Spelled):
    """A number in JSON. Its author has chosen not to quote it, so it is no label."""

    __slots__ = ()


def parse_yaml(text: str, name: str) -> tuple[Json, Lines]:
    """Like `parse_spelled`, but with the result of `parse_plain_scalar` for each unquoted scalar."""
    value, lines = parse_spelled(text, name)
    return parse_scalars(value), lines


def parse_spelled(text: str, name: str) -> tuple[Json, Lines]:
    """Parse a document. It is JSON if its name ends with `.json`, or if it is a valid JSON object.

    Args:
        text: The document.
        name: Its name in error messages.

    Returns:
        The value, whose unquoted scalars and keys are `Spelled`, and the line number of every path in it.

    Raises:
        InvalidWorkflowError: If the text is invalid, or uses a feature of YAML that is not supported.
    """
    if message := get_size_error(text):
        raise InvalidWorkflowError([f"{name}: {message}"])
    if name.lower().endswith(".json") and text.strip():
        return _parse_json(text, name), _JsonLines(text)
    if text.lstrip().startswith("{"):
        with suppress(InvalidWorkflowError):
            return _parse_json(text, name), _JsonLines(text)
    return _parse_events(text, name)


def parse_scalars(value: Json) -> Json:
    """Return a value in which nothing is `Spelled`."""
    if isinstance(value, dict):
        return {str(key): parse_scalars(item) for key, item in value.items()}
    if isinstance(value, list):
        return [*map(parse_scalars, value)]
    return parse_plain_scalar(value) if isinstance(value, Spelled) else value


def parse_plain_scalar(text: str) -> Json:
    """Return the value of an unquoted scalar, as in YAML 1.2. Words such as `no`, dates and `007` are text."""
    if (word := text.lower()) in _SCALAR_KEYWORDS:
        return _SCALAR_KEYWORDS[word]
    if _INTEGER_PATTERN.fullmatch(text):
        return int(text)
    return float(text) if _FLOAT_PATTERN.fullmatch(text) else str(text)


def build_locator(name: str, lines: Lines) -> Locator:
    """Return a function that formats a field path as `name:line: field`."""

    def locate(path: JsonPath) -> str:
        nearest = next((path[:end] for end in range(len(path), -1, -1) if path[:end] in lines), ())
        location = f"{name}:{lines.get(nearest, 1)}"
        return f"{location}: {format_path(path)}" if path else location

    return locate


def _parse_json(text: str, name: str) -> Json:
    def build_object(pairs: list[tuple[str, Json]]) -> dict[str, Json]:
        found: dict[str, Json] = {}
        for key, value in pairs:
            if key in found:
                raise InvalidWorkflowError([f"{name}: duplicate key {key[:60]!r}; remove one"])
            found[key] = value
        return found

    constants = {"Infinity": ".inf", "-Infinity": "-.inf", "NaN": ".nan"}
    too_deep = InvalidWorkflowError([f"{name}: nested more than {MAX_DEPTH} levels deep"])
    try:
        value = json.loads(
            text,
            object_pairs_hook=build_object,
            parse_int=SpelledNumber,
            parse_float=SpelledNumber,
            parse_constant=lambda constant: SpelledNumber(constants[constant]),
        )
    except json.JSONDecodeError as error:
        advice = "JSON has no comments or trailing commas, and needs double quotes"
        raise InvalidWorkflowError([f"{name}:{error.lineno}: invalid JSON ({error.msg}); {advice}"]) from None
    except RecursionError:
        raise too_deep from None
    level = [value]
    count = 0
    for _ in range(MAX_DEPTH + 1):
        count += len(level)
        if count > MAX_NODES:
            raise InvalidWorkflowError([f"{name}: the file has more than {MAX_NODES:,} values"])
        containers = [item for item in level if isinstance(item, (dict, list))]
        if not containers:
            return value
        level = [inner for item in containers for inner in (item.values() if isinstance(item, dict) else item)]
    raise too_deep


class _JsonLines(Mapping[JsonPath, int]):
    """The lines of a JSON document. Its parser does not report them, so an error has YAML's parser look for them."""

    def __init__(self, text: str) -> None:
        self._text = text

    @cached_property
    def _lines(self) -> Lines:
        with suppress(InvalidWorkflowError):
            return _parse_events(_SURROGATE_PATTERN.sub(r"\\u00", self._text), "")[1]
        return {}

    def __getitem__(self, path: JsonPath) -> int:
        return self._lines[path]

    def __iter__(self) -> Iterator[JsonPath]:
        return iter(self._lines)

    def __len__(self) -> int:
        return len(self._lines)


def _parse_events(text: str, name: str) -> tuple[Json, dict[JsonPath, int]]:
    builder = _YamlTreeBuilder()
    try:
        if len(text) > 2 * MAX_NODES:  # Counting the values takes a third of the time of building them.
            events = yaml.parse(text, _LOADER)
            values = (event for event in events if isinstance(event, yaml.NodeEvent))
            if excess := next(islice(values, MAX_NODES, None), None):
                raise _UnsupportedYamlError(excess, f"the file has more than {MAX_NODES} values")  # noqa: TRY301
        for event in yaml.parse(text, _LOADER):
            builder.handle_event(event)
    except _UnsupportedYamlError as unsupported:
        message = explain_unquoted_template(text, unsupported.line) or str(unsupported)
        raise InvalidWorkflowError([f"{name}:{unsupported.line}: {message}"]) from unsupported
    except yaml.MarkedYAMLError as error:
        line = get_mark_line(error.problem_mark)
        advice = explain_pasted_text(text, error) or explain_colon_in_value(text, error)
        advice = advice or explain_unquoted_template(text, line)
        raise InvalidWorkflowError([f"{name}:{line}: {advice or format_yaml_error(error)}"]) from error
    except (yaml.YAMLError, ValueError) as error:
        line, message = find_control_character(text)
        raise InvalidWorkflowError([f"{name}:{line}: {message}"]) from error
    return builder.value, builder.lines


class _UnsupportedYamlError(Exception):
    def __init__(self, event: yaml.Event, message: str) -> None:
        super().__init__(message)
        self.line = get_mark_line(event.start_mark)


@dataclass(slots=True)
class _OpenYamlContainer:
    """A YAML mapping or list that is still being parsed. `key` is the mapping key whose value comes next."""

    value: dict[str, Json] | list[Json]
    path: JsonPath
    line: int
    anchor: str | None
    first_node: int
    first_character: int
    key: str | None = None
    merging: bool = False
    merged: list[dict[str, Json]] = field(default_factory=list)


_MERGE_KEY = "<<"


class _YamlTreeBuilder:
    """Builds the value of one YAML document from parser events."""

    def __init__(self) -> None:
        self.value: Json = None
        self.lines: dict[JsonPath, int] = {}
        self._stack: list[_OpenYamlContainer] = []
        self._anchors: dict[str, tuple[Json, int, int]] = {}
        self._nodes = 0
        self._characters = 0
        self._alias_chars = 0
        self._documents = 0

    def handle_event(self, event: yaml.Event) -> None:
        if isinstance(event, yaml.ScalarEvent):
            self._handle_scalar(event)
        elif isinstance(event, (yaml.MappingStartEvent, yaml.SequenceStartEvent)):
            self._handle_start(event)
        elif isinstance(event, (yaml.MappingEndEvent, yaml.SequenceEndEvent)):
            self._handle_end(event)
        elif isinstance(event, yaml.AliasEvent):
            self._handle_alias(event)
        elif isinstance(event, yaml.DocumentStartEvent):
            self._documents += 1
            if self._documents > 1:
                raise _UnsupportedYamlError(event, "a second YAML document begins here; a file can contain only one")

    def _expects_key(self) -> bool:
        return bool(self._stack) and self._stack[-1].key is None and isinstance(self._stack[-1].value, dict)

    def _handle_scalar(self, event: yaml.ScalarEvent) -> None:
        self._count_nodes(event, 1)
        self._characters += len(event.value)
        value = _parse_scalar(event)
        if event.anchor:
            self._anchors[event.anchor] = (value, 1, len(value))
        container = self._stack[-1] if self._stack else None
        if container is not None and isinstance(container.value, list):
            if get_mark_line(event.start_mark) != container.line:  # Otherwise a locator finds the line of the list.
                self._record_path(event)
            container.value.append(value)
        elif container is not None and container.key is None:
            self._handle_key(event, value, container)
        else:
            self._store_value(event, value)

    def _handle_key(self, event: yaml.ScalarEvent, key: str, container: _OpenYamlContainer) -> None:
        if key in container.value:
            first = self.lines[(*container.path, key)]
            raise _UnsupportedYamlError(event, f"duplicate key '{key[:60]}' (first on line {first}); remove one")
        container.key = key
        container.merging = key == _MERGE_KEY and event.implicit[0]
        self.lines[(*container.path, key)] = get_mark_line(event.start_mark)

    def _handle_start(self, event: yaml.MappingStartEvent | yaml.SequenceStartEvent) -> None:
        if event.tag is not None and not event.implicit:
            raise _UnsupportedYamlError(event, f"the YAML tag {event.tag[:60]} is not supported; remove it")
        if self._expects_key():
            raise _UnsupportedYamlError(event, "a list or mapping cannot be a key; quote keys that begin with { or [")
        if len(self._stack) >= MAX_DEPTH:
            raise _UnsupportedYamlError(event, f"nested more than {MAX_DEPTH} levels deep")
        self._count_nodes(event, 1)
        path = self._record_path(event)
        value: dict[str, Json] | list[Json] = {} if isinstance(event, yaml.MappingStartEvent) else []
        self._stack.append(
            _OpenYamlContainer(value, path, self.lines[path], event.anchor, self._nodes, self._characters)
        )

    def _handle_end(self, event: yaml.Event) -> None:
        container = self._stack.pop()
        if isinstance(container.value, dict):
            for merged in container.merged:
                for name, value in merged.items():
                    container.value.setdefault(name, value)
        if container.anchor:
            size = self._nodes - container.first_node + 1, self._characters - container.first_character
            self._anchors[container.anchor] = (container.value, *size)
        self._store_value(event, container.value)

    def _handle_alias(self, event: yaml.AliasEvent) -> None:
        name = event.anchor or ""
        if name not in self._anchors:
            raise _UnsupportedYamlError(
                event, f"*{name[:60]}: there is no complete anchor &{name[:60]} before this line"
            )
        value, nodes, characters = self._anchors[name]
        if self._expects_key():
            raise _UnsupportedYamlError(event, "an alias cannot be a key; write the key itself")
        self._count_nodes(event, nodes)
        self._characters += characters
        self._alias_chars += characters
        if self._alias_chars > MAX_ALIAS_CHARS:
            raise _UnsupportedYamlError(
                event, f"aliases such as *{name[:60]} add more than {MAX_ALIAS_CHARS:,} characters to this file"
            )
        self._record_path(event)
        self._store_value(event, value)

    def _count_nodes(self, event: yaml.Event, nodes: int) -> None:
        self._nodes += nodes
        if self._nodes > MAX_NODES:
            raise _UnsupportedYamlError(event, f"the file has more than {MAX_NODES} values after expanding aliases")

    def _record_path(self, event: yaml.Event) -> JsonPath:
        """Return the path of the value that starts at this event, and record its line number."""
        if not self._stack:
            path: JsonPath = ()
        else:
            container = self._stack[-1]
            segment = container.key if isinstance(container.value, dict) else len(container.value)
            assert segment is not None
            path = (*container.path, segment)
        self.lines.setdefault(path, get_mark_line(event.start_mark))
        return path

    def _store_value(self, event: yaml.Event, value: Json) -> None:
        if not self._stack:
            self.value = value
            return
        container = self._stack[-1]
        if isinstance(container.value, list):
            container.value.append(value)
            return
        assert container.key is not None
        if container.merging:
            container.merged.extend(_get_merge_sources(event, value))
        else:
            container.value[container.key] = value
        container.key = None


def _parse_scalar(event: yaml.ScalarEvent) -> str:
    if event.tag is not None and event.tag not in _STRING_TAGS:
        raise _UnsupportedYamlError(event, f"the YAML tag {event.tag[:60]} is not supported; remove it")
    text: str = event.value
    return Spelled(text) if event.tag is None and event.implicit[0] else text


def _get_merge_sources(event: yaml.Event, value: Json) -> list[dict[str, Json]]:
    found = value if isinstance(value, list) else [value]
    if not all(isinstance(item, dict) for item in found):
        raise _UnsupportedYamlError(event, "<<: takes a mapping, or a list of mappings")
    return found


def read_source_file(path: Path, name: str) -> str:
    """Return the text of a file. Raise `InvalidWorkflowError` if it cannot be read."""
    try:
        return read_text_limited(path)
    except OSError as error:
        if "\n" in name:
            reason = "expected a file name, got text with several lines"
            raise InvalidWorkflowError([f"workflow: {reason}; write it to a file, or pass a mapping"]) from error
        raise InvalidWorkflowError([f"{name}: cannot be read: {error.strerror or error}"]) from error
