"""Properties become parameters: those of `job.properties`, of `<parameters>`, and those that a run must give."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from warrener.core.errors import InvalidWorkflowError
from warrener.core.json_utils import Json
from warrener.core.validation import format_name
from warrener.fs.confined import ConfinedDirectory, MissingFileError, SourceLocation, UnreadableFileError
from warrener.workflow.importers.base import make_unique_name
from warrener.workflow.importers.oozie.document import XmlElement, parse_xml
from warrener.workflow.importers.oozie.expressions import UntranslatableError

DIRECTORY_PARAM = "folder"
"""Our own parameter: the folder of the workflow."""
MAX_VALUE_LENGTH = 64 * 1024
"""How many characters a property may have with all those that it names."""

MAX_PARAMETERS = 1_000

_MAX_EXPANSION_ROUNDS = 20
_MAX_NESTING = 10
_PROPERTY_PATTERN = re.compile(r"\$\{([\w.-]{1,200})\}")
_REFERENCE_PATTERN = re.compile(r"""\$\{\s*(?:([\w.-]{1,200})|wf:conf\(\s*['"]([\w.-]{1,200})['"]\s*\))\s*\}""")
_ESCAPE_PATTERN = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_ESCAPE_SEQUENCES = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_KEY_VALUE_PATTERN = re.compile(r"((?:\\.|[^\\:=\s])*)\s*[:=]?\s*(.*)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Property:
    """A value, as it was written, and where."""

    line: SourceLocation
    value: str


def parse_properties(text: str, file: str) -> dict[str, Property]:
    """Read a file in the format of Java's properties; the last line of a name counts."""
    found: dict[str, Property] = {}
    pending, start = "", 0
    for number, line in enumerate(text.split("\n"), 1):
        logical_line = pending + line.lstrip()
        if not pending:
            start = number
            if not logical_line or logical_line[0] in "#!":
                continue
        if (len(logical_line) - len(logical_line.rstrip("\\"))) % 2:  # the line goes on
            pending = logical_line[:-1]
            continue
        pending = ""
        if key := _KEY_VALUE_PATTERN.fullmatch(logical_line):
            found[_unescape(key[1])] = Property(SourceLocation(file, start), _unescape(key[2]).rstrip())
    return found


def extract_properties(configuration: XmlElement) -> dict[str, Property]:
    """Return the properties with values in a `<configuration>` or `<parameters>` element."""
    pairs = ((child.find("name"), child.find("value")) for child in configuration.children)
    return {name.text: Property(value.line, value.text) for name, value in pairs if name and value}


def load_config(file: str, directory: ConfinedDirectory, *, required: bool = False) -> dict[str, Property]:
    """Read a Java properties file, or a Hadoop XML configuration if its name ends with `.xml`.

    Args:
        file: The path of the file below `folder`.
        folder: The directory that may be read.
        required: Whether a missing file is an error. Otherwise it has no properties.

    Raises:
        InvalidWorkflow: The file cannot be read.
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
class WorkflowParameters:
    """The parameters of one workflow: those that its expressions ask for."""

    properties: Mapping[str, Property]
    """The properties that have a value."""
    names: dict[str, str] = field(default_factory=dict)
    """Our names of the properties that were asked for."""

    referenced: set[str] = field(default_factory=set)
    """The properties whose values were put into others."""

    def register(self, name: str) -> str:
        """Return our name of a property; raises InvalidWorkflow if there are too many."""
        if name not in self.names:
            if len(self.names) >= MAX_PARAMETERS:
                raise InvalidWorkflowError([f"its expressions name more than {MAX_PARAMETERS:,} properties"])
            wanted = re.sub(r"\W", "_", name, flags=re.ASCII)[:50].lstrip("0123456789") or "value"
            self.names[name] = make_unique_name(wanted, {DIRECTORY_PARAM, *self.names.values()}, "_")
        return self.names[name]

    def get_value(self, name: str) -> str | None:
        """Return the value of a property with those that it names put in; None if one of them has none."""
        return self.expand(self.properties[name].value) if name in self.properties else None

    def expand(self, text: str) -> str | None:
        """Put the values of properties into a text; None if it asks for something else, or becomes too long."""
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
        """Return `params`, without our own folder. Those without a value must be given for each run."""
        values = {param_name: self.get_value(oozie_name) for oozie_name, param_name in self.names.items()}
        return {
            name: {"type": "string"} if value is None else {"type": "string", "default": value}
            for name, value in values.items()
        }


PropertyLookup = Callable[[str], str | None]
"""Returns the value that the caller of a workflow gives to a property, or None."""


@dataclass
class PropertyResolver:
    """Fills in the properties of a workflow during the import, as one of its callers would set them.

    Attributes:
        inherited: The values from the caller (a parent workflow or a coordinator). They win over the workflow's own.
        parameters: The workflow's own properties.
        consulted: The results of `inherited` so far. The translation is valid for any caller with the same values.
    """

    inherited: PropertyLookup
    parameters: WorkflowParameters
    inherited_values: dict[str, str | None] = field(default_factory=dict)
    _values: dict[str, str | None] = field(default_factory=dict)

    def get_value(self, name: str, depth: int = 0) -> str | None:
        """Return the value of a property, or None if it has none; raises Untranslatable."""
        if name not in self._values:
            value = self.inherited_values[name] = self.inherited(name)
            if value is None and name in self.parameters.properties:
                self.parameters.referenced.add(name)
                value = self.expand(self.parameters.properties[name].value, depth + 1)
            self._values[name] = value
        return self._values[name]

    def expand(self, text: str, depth: int = 0) -> str:
        """Replace the known properties in a text, also nested ones, and keep the rest; raises Untranslatable."""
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
    """Say how to make a path findable: by giving its first unknown property a value, or by choosing another folder."""
    if found := _REFERENCE_PATTERN.search(path):
        name = format_name(found[1] or found[2])
        return f"the property {name} has no value: give it with -D {name}=VALUE, or name a file with --config"
    return "use --folder to name the directory that contains all the applications"
