"""Converts Oozie properties to workflow parameters.

A property gets its default value from `job.properties` or `<parameters>`. If it has none, each run must supply it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.validation_messages import format_name
from warrener.fs.confined_reader import ConfinedFileReader, MissingFileError, SourceLocation, UnreadableFileError
from warrener_plugins.importers.base import make_unique_name
from warrener_plugins.importers.oozie.expressions import UntranslatableError
from warrener_plugins.importers.oozie.xml_parser import XmlElement, parse_xml

DIRECTORY_PARAM = "source_dir"
"""The parameter that the importer adds for the workflow's directory."""
MAX_VALUE_LENGTH = 64 * 1024
"""The maximum number of characters in a property after its references are expanded."""

MAX_PARAMETERS = 1_000

_MAX_EXPANSION_ROUNDS = 20
_MAX_NESTING = 10
_PROPERTY_PATTERN = re.compile(r"\$\{([\w.-]{1,200})\}")
_REFERENCE_PATTERN = re.compile(r"""\$\{\s*(?:([\w.-]{1,200})|wf:conf\(\s*['"]([\w.-]{1,200})['"]\s*\))\s*\}""")
_ESCAPE_PATTERN = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_ESCAPE_SEQUENCES = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_KEY_VALUE_PATTERN = re.compile(r"((?:\\.|[^\\:=\s])*)\s*[:=]?\s*(.*)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class OozieProperty:
    """The unexpanded value of a property, and its source location."""

    line: SourceLocation
    value: str


def parse_properties(text: str, file: str) -> dict[str, OozieProperty]:
    """Parse a Java properties file. If a name occurs more than once, the last value wins."""
    found: dict[str, OozieProperty] = {}
    pending, start = "", 0
    for number, line in enumerate(text.split("\n"), 1):
        logical_line = pending + line.lstrip()
        if not pending:
            start = number
            if not logical_line or logical_line[0] in "#!":
                continue
        # An odd number of trailing backslashes continues the line.
        if (len(logical_line) - len(logical_line.rstrip("\\"))) % 2:
            pending = logical_line[:-1]
            continue
        pending = ""
        if key := _KEY_VALUE_PATTERN.fullmatch(logical_line):
            found[_unescape(key[1])] = OozieProperty(SourceLocation(file, start), _unescape(key[2]).rstrip())
    return found


def extract_properties(configuration: XmlElement) -> dict[str, OozieProperty]:
    """Return the properties that have values in a `<configuration>` or `<parameters>` element."""
    pairs = ((child.find("name"), child.find("value")) for child in configuration.children)
    return {name.text: OozieProperty(value.line, value.text) for name, value in pairs if name and value}


def load_config(file: str, directory: ConfinedFileReader, *, required: bool = False) -> dict[str, OozieProperty]:
    """Load a Java properties file, or a Hadoop XML configuration if the file name ends with `.xml`.

    Args:
        file: The path of the file, relative to `directory`.
        directory: The directory that may be read.
        required: Whether a missing file is an error. If it is not, a missing file yields no properties.

    Raises:
        InvalidWorkflowError: If the file cannot be read.
    """
    location = directory.get_location(file)
    try:
        text = directory.read(file)
    except UnreadableFileError as error:
        if isinstance(error, MissingFileError) and not required:
            return {}
        raise InvalidWorkflowError([f"{location}: {error}"]) from error
    return (
        extract_properties(parse_xml(text, location.file))
        if file.endswith(".xml")
        else parse_properties(text, location.file)
    )


def _unescape(text: str) -> str:
    def decode(found: re.Match[str]) -> str:
        sequence = found[1]
        return chr(int(sequence[1:], 16)) if len(sequence) > 1 else _ESCAPE_SEQUENCES.get(sequence, sequence)

    return _ESCAPE_PATTERN.sub(decode, text)


@dataclass
class OozieParameterCollector:
    """Collects the parameters of one workflow, which are the properties that its expressions refer to."""

    properties: Mapping[str, OozieProperty]
    """The properties that have a value, by Oozie name."""
    names: dict[str, str] = field(default_factory=dict)
    """Maps the Oozie name of each property that an expression uses to its parameter name."""

    referenced: set[str] = field(default_factory=set)
    """The properties whose values were substituted into other values."""

    def register(self, name: str) -> str:
        """Make an Oozie property a workflow parameter, and return the parameter's name.

        Raise `InvalidWorkflowError` if there are too many parameters.
        """
        if name not in self.names:
            if len(self.names) >= MAX_PARAMETERS:
                raise InvalidWorkflowError([f"the expressions use more than {MAX_PARAMETERS:,} properties"])
            base_name = re.sub(r"\W", "_", name, flags=re.ASCII)[:50].lstrip("0123456789") or "value"
            self.names[name] = make_unique_name(base_name, {DIRECTORY_PARAM, *self.names.values()}, "_")
        return self.names[name]

    def get_value(self, name: str) -> str | None:
        """Return the expanded value of a property, or None if it or a property that it refers to is undefined."""
        return self.expand(self.properties[name].value) if name in self.properties else None

    def expand(self, text: str) -> str | None:
        """Substitute properties in `text`. Return None if anything remains unresolved or the result is too long."""
        for _ in range(_MAX_EXPANSION_ROUNDS):
            named = _PROPERTY_PATTERN.findall(text[: MAX_VALUE_LENGTH + 1])
            if "${" not in text and len(text) <= MAX_VALUE_LENGTH:
                return text
            size = len(text) + sum(
                len(self.properties[name].value) if name in self.properties else MAX_VALUE_LENGTH for name in named
            )
            if not named or size > MAX_VALUE_LENGTH:
                return None
            self.referenced.update(named)
            text = _PROPERTY_PATTERN.sub(lambda found: self.properties[found[1]].value, text)
        return None

    def build_params(self) -> dict[str, Json]:
        """Return the `params` section, except the directory parameter. A parameter without a value is required."""
        values = {param_name: self.get_value(oozie_name) for oozie_name, param_name in self.names.items()}
        return {
            name: {"type": "string"} if value is None else {"type": "string", "default": value}
            for name, value in values.items()
        }


PropertyLookup = Callable[[str], str | None]
"""A function that returns the value that a workflow's caller sets for a property, or None."""


@dataclass
class OoziePropertyResolver:
    """Looks up and expands an Oozie workflow's properties at import time, including those that its caller overrides.

    Attributes:
        inherited: Looks up the values set by the caller (a parent workflow or a coordinator). They override the
            workflow's own values.
        parameters: The workflow's own properties.
        inherited_values: The results of `inherited` so far. The translation is valid for any caller that sets the same
            values.
    """

    inherited: PropertyLookup
    parameters: OozieParameterCollector
    inherited_values: dict[str, str | None] = field(default_factory=dict)
    _values: dict[str, str | None] = field(default_factory=dict)

    def get_value(self, name: str, depth: int = 0) -> str | None:
        """Return the value of a property, or None if it is undefined. Raises the same errors as `expand`."""
        if name not in self._values:
            value = self.inherited_values[name] = self.inherited(name)
            if value is None and name in self.parameters.properties:
                self.parameters.referenced.add(name)
                value = self.expand(self.parameters.properties[name].value, depth + 1)
            self._values[name] = value
        return self._values[name]

    def expand(self, text: str, depth: int = 0) -> str:
        """Substitute the known properties in `text` recursively, and leave all other expressions unchanged.

        Raises:
            UntranslatableError: If a property refers to itself or its value is too long.
        """
        size = len(text)

        def replacement(found: re.Match[str]) -> str:
            nonlocal size
            name = found[1] or found[2]
            if depth > _MAX_NESTING or size > MAX_VALUE_LENGTH:
                raise UntranslatableError(
                    f"the property {format_name(name)} refers to itself, or its value is too long"
                )
            value = self.get_value(name, depth)
            size += len(value or "")
            return found[0] if value is None else value

        return _REFERENCE_PATTERN.sub(replacement, text)


def format_path_hint(path: str) -> str:
    """Return advice for an Oozie path that was not found: to set the property that it uses, or to pass `--dir`."""
    if found := _REFERENCE_PATTERN.search(path):
        name = format_name(found[1] or found[2])
        return f"the property {name} has no value; set it with -D {name}=VALUE, or pass a file with --config"
    return "use --dir to name the directory that contains all the applications"
