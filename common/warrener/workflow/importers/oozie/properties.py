"""Properties become parameters: those of `job.properties`, of `<parameters>`, and those that a run must give."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from warrener.core.errors import InvalidWorkflow
from warrener.core.json_utils import Json
from warrener.core.validation import printable
from warrener.fs.confined import Folder, Line, Missing, Unreadable
from warrener.workflow.importers.base import free_name
from warrener.workflow.importers.oozie.document import Element, read_document
from warrener.workflow.importers.oozie.expressions import Untranslatable

FOLDER = "folder"
"""Our own parameter: the folder of the workflow."""
MAX_VALUE = 64 * 1024
"""How many characters a property may have with all those that it names."""

MAX_PARAMETERS = 1_000

_ROUNDS = 20
_MAX_NESTING = 10
_NAMED = re.compile(r"\$\{([\w.-]{1,200})\}")
_REFERENCE = re.compile(r"""\$\{\s*(?:([\w.-]{1,200})|wf:conf\(\s*['"]([\w.-]{1,200})['"]\s*\))\s*\}""")
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_ESCAPED = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_KEY = re.compile(r"((?:\\.|[^\\:=\s])*)\s*[:=]?\s*(.*)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Property:
    """A value, as it was written, and where."""

    line: Line
    value: str


def read_properties(text: str, file: str) -> dict[str, Property]:
    """Read a file in the format of Java's properties; the last line of a name counts."""
    found: dict[str, Property] = {}
    begun, start = "", 0
    for number, line in enumerate(text.split("\n"), 1):
        whole = begun + line.lstrip()
        if not begun:
            start = number
            if not whole or whole[0] in "#!":
                continue
        if (len(whole) - len(whole.rstrip("\\"))) % 2:  # the line goes on
            begun = whole[:-1]
            continue
        begun = ""
        if key := _KEY.fullmatch(whole):
            found[_unescaped(key[1])] = Property(Line(file, start), _unescaped(key[2]).rstrip())
    return found


def properties_in(configuration: Element) -> dict[str, Property]:
    """Return the properties with values in a `<configuration>` or `<parameters>` element."""
    every = ((one.first("name"), one.first("value")) for one in configuration.children)
    return {name.text: Property(value.line, value.text) for name, value in every if name and value}


def read_config(file: str, folder: Folder, *, required: bool = False) -> dict[str, Property]:
    """Read a Java properties file, or a Hadoop XML configuration if its name ends with `.xml`.

    Args:
        file: The path of the file below `folder`.
        folder: The directory that may be read.
        required: Whether a missing file is an error. Otherwise it has no properties.

    Raises:
        InvalidWorkflow: The file cannot be read.
    """
    place = folder.place(file)
    try:
        text = folder.read(file)
    except Unreadable as fault:
        if isinstance(fault, Missing) and not required:
            return {}
        raise InvalidWorkflow([f"{place}: {fault}"]) from fault
    return (
        properties_in(read_document(text, place.file)) if file.endswith(".xml") else read_properties(text, place.file)
    )


def _unescaped(text: str) -> str:
    def letter(found: re.Match[str]) -> str:
        said = found[1]
        return chr(int(said[1:], 16)) if len(said) > 1 else _ESCAPED.get(said, said)

    return _ESCAPE.sub(letter, text)


@dataclass
class Parameters:
    """The parameters of one workflow: those that its expressions ask for."""

    known: Mapping[str, Property]
    """The properties that have a value."""
    names: dict[str, str] = field(default_factory=dict)
    """Our names of the properties that were asked for."""

    read: set[str] = field(default_factory=set)
    """The properties whose values were put into others."""

    def use(self, name: str) -> str:
        """Return our name of a property; raises InvalidWorkflow if there are too many."""
        if name not in self.names:
            if len(self.names) >= MAX_PARAMETERS:
                raise InvalidWorkflow([f"its expressions name more than {MAX_PARAMETERS:,} properties"])
            wanted = re.sub(r"\W", "_", name, flags=re.ASCII)[:50].lstrip("0123456789") or "value"
            self.names[name] = free_name(wanted, {FOLDER, *self.names.values()}, "_")
        return self.names[name]

    def value(self, name: str) -> str | None:
        """Return the value of a property with those that it names put in; None if one of them has none."""
        return self.filled(self.known[name].value) if name in self.known else None

    def filled(self, text: str) -> str | None:
        """Put the values of properties into a text; None if it asks for something else, or becomes too long."""
        for _ in range(_ROUNDS):
            named = _NAMED.findall(text[: MAX_VALUE + 1])
            if "${" not in text and len(text) <= MAX_VALUE:
                return text
            size = len(text) + sum(len(self.known[name].value) if name in self.known else MAX_VALUE for name in named)
            if not named or size > MAX_VALUE:
                return None
            self.read.update(named)
            text = _NAMED.sub(lambda found: self.known[found[1]].value, text)
        return None

    def written(self) -> dict[str, Json]:
        """Return `params`, without our own folder. Those without a value must be given for each run."""
        values = {ours: self.value(theirs) for theirs, ours in self.names.items()}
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
    parameters: Parameters
    consulted: dict[str, str | None] = field(default_factory=dict)
    _values: dict[str, str | None] = field(default_factory=dict)

    def value(self, name: str, depth: int = 0) -> str | None:
        """Return the value of a property, or None if it has none; raises Untranslatable."""
        if name not in self._values:
            value = self.consulted[name] = self.inherited(name)
            if value is None and name in self.parameters.known:
                self.parameters.read.add(name)
                value = self.fill(self.parameters.known[name].value, depth + 1)
            self._values[name] = value
        return self._values[name]

    def fill(self, text: str, depth: int = 0) -> str:
        """Replace the known properties in a text, also nested ones, and keep the rest; raises Untranslatable."""
        size = len(text)

        def replacement(found: re.Match[str]) -> str:
            nonlocal size
            name = found[1] or found[2]
            if depth > _MAX_NESTING or size > MAX_VALUE:
                raise Untranslatable(f"the property {printable(name)} refers to itself, or its value is too long")
            value = self.value(name, depth)
            size += len(value or "")
            return found[0] if value is None else value

        return _REFERENCE.sub(replacement, text)


def advice_for_path(path: str) -> str:
    """Say how to make a path findable: by giving its first unknown property a value, or by choosing another folder."""
    if found := _REFERENCE.search(path):
        name = printable(found[1] or found[2])
        return f"the property {name} has no value: give it with -D {name}=VALUE, or name a file with --config"
    return "use --folder to name the directory that contains all the applications"
