"""XML from strangers: elements with their lines, and nothing that reaches beyond the text.

A document type is refused, as Oozie does: without one there are no entities, neither in other files nor within one
another. defusedxml refuses the same, but its elements do not know their lines, which every verdict names. So expat is
asked itself.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from xml.parsers import expat

from warrener.core.errors import InvalidWorkflowError
from warrener.core.validation import format_name
from warrener.fs.confined import SourceLocation
from warrener.workflow.importers.base import ImportReport, ImportStatus

MAX_CHARACTERS = 1_000_000
"""Oozie takes 100,000 by default."""
MAX_DEPTH = 50


@dataclass(slots=True)
class XmlElement:
    """An element, without the namespaces of its names. `text` is its own, without that of its children."""

    name: str
    attributes: dict[str, str]
    line: SourceLocation
    text: str = ""
    children: list[XmlElement] = field(default_factory=list)

    def find_all(self, name: str) -> Iterator[XmlElement]:
        """Go through the children of this name."""
        return (child for child in self.children if child.name == name)

    def find(self, name: str) -> XmlElement | None:
        return next(self.find_all(name), None)

    def __str__(self) -> str:
        attributes = "".join(f' {name}="{value[:80]}"' for name, value in list(self.attributes.items())[:4])
        return f"<{self.name}{attributes}>{self.text[:120]}"


def parse_xml(text: str, file: str) -> XmlElement:
    """Return the root of an XML text; raises InvalidWorkflow. `file` is the name for the places of its elements."""
    if len(text) > MAX_CHARACTERS:
        raise InvalidWorkflowError(
            [f"{SourceLocation(file, 1)}: an XML file has at most {MAX_CHARACTERS:,} characters here"]
        )
    builder = _TreeBuilder(file)
    try:
        builder.parser.Parse(text, True)
    except expat.ExpatError as error:
        message = f"this is no XML: {expat.errors.messages[error.code]}"
        raise InvalidWorkflowError([f"{SourceLocation(file, error.lineno)}: {message}"]) from error
    return builder.root


class _TreeBuilder:
    """Takes the events of one parser."""

    def __init__(self, file: str) -> None:
        self._file = file
        self._stack: list[tuple[XmlElement, list[str]]] = []
        self.root = XmlElement("", {}, SourceLocation(file, 1))
        self.parser = expat.ParserCreate()
        self.parser.StartDoctypeDeclHandler = self._reject_doctype
        self.parser.StartElementHandler = self._handle_start
        self.parser.EndElementHandler = self._handle_end
        self.parser.CharacterDataHandler = self._handle_text

    def _fail(self, message: str) -> None:
        raise InvalidWorkflowError([f"{SourceLocation(self._file, self.parser.CurrentLineNumber)}: {message}"])

    def _reject_doctype(self, *_: object) -> None:
        self._fail("a document type (<!DOCTYPE …>) and its entities are refused, as Oozie refuses them: remove it")

    def _handle_start(self, name: str, attributes: dict[str, str]) -> None:
        if len(self._stack) >= MAX_DEPTH:
            self._fail(f"'{format_name(name)}' lies more than {MAX_DEPTH} elements deep")
        line = SourceLocation(self._file, self.parser.CurrentLineNumber)
        element = XmlElement(
            _strip_namespace(name), {_strip_namespace(key): value for key, value in attributes.items()}, line
        )
        if self._stack:
            self._stack[-1][0].children.append(element)
        else:
            self.root = element
        self._stack.append((element, []))

    def _handle_text(self, text: str) -> None:
        self._stack[-1][1].append(text)

    def _handle_end(self, _: str) -> None:
        element, texts = self._stack.pop()
        element.text = "".join(texts).strip()


def _strip_namespace(name: str) -> str:
    return name.rpartition(":")[2]


def check_namespace(root: XmlElement, report: ImportReport) -> None:
    """Warn if the root element is in no namespace of Oozie. Oozie rejects such a file, so it cannot have run."""
    if not any(value.startswith("uri:oozie:") for value in root.attributes.values()):
        report.add_line(root.line, str(root))
        report.set_status(
            root.line, ImportStatus.PARTIAL, 'it has no xmlns="uri:oozie:…", so Oozie would reject this file'
        )
